//! Publishes the state of this node by gossip, and decides which member list assigns targets and blocks to nodes.
//!
//! The state is the summary of the node's own data, the digest of the blocks that it sees in the bucket, whether it is
//! still loading blocks, its scrape load, and the hash of its member list. `OwnershipFreeze` may keep an earlier list.
//!
//! Invariant: a state is published together with the data that it refers to. A peer that learns that this node is ready
//! also learns which data only this node has.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_cluster::gossip::gossip_keys::{HeadSummary, SKEW_MS, TimeRange};
use koios_cluster::join::peer_book::replaced_before;
use koios_cluster::ownership::ownership_freeze::FREEZE_NS;
use koios_cluster::ownership::replica_placement::{survives_zone_loss, write_ring};
use koios_cluster::{ClusterView, Gossip, NodeRole, NodeState, OwnershipFreeze};
use koios_heads::HeadViews;
use koios_heads::write_failures::WriteFailures;
use koios_ledger::{Event, FIRST_COPY_MS, Scope, SharedLedger};
use koios_model::Clock;
use koios_node_storage::{CatalogueHandle, WarmupState};
use koios_store::CatalogueView;
use tokio::sync::watch;

/// The oldest time of the head is rounded to five minutes, so that the published value rarely changes.
const MIN_TIME_STEP_MS: i64 = 300_000;

/// Dependencies of the publisher.
#[derive(Clone)]
pub struct MembershipSetup {
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// The head of this node.
    pub heads: Arc<HeadViews>,
    /// Whether it stores what it gets.
    pub failures: Arc<WriteFailures>,
    /// The blocks that this node sees.
    pub catalogue: CatalogueHandle,
    /// Which data of this node is unreplicated or lost.
    pub ledger: SharedLedger,
    /// No sample is kept longer than this, milliseconds.
    pub longest_retention_ms: Arc<dyn Fn() -> i64 + Send + Sync>,
    /// Number of nodes that store each target.
    pub replicas: u8,
    /// Receives the version of the member list that assigns targets and blocks to nodes.
    pub ownership_view: watch::Sender<Arc<ClusterView>>,
    /// Shared with the block loader: whether blocks are still being loaded, and when ownership may change.
    pub warmup_state: Arc<WarmupState>,
    /// How long the set of nodes must be unchanged before targets or blocks are given up, nanoseconds.
    pub settled_ns: u64,
    /// Samples per second that this node scrapes.
    pub load: Arc<dyn Fn() -> Option<u32> + Send + Sync>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

/// As `NodeRecord::stored_blocks`. Gossip has no form for a range that ends before 1970.
fn stored_blocks(catalogue: &CatalogueView) -> Option<TimeRange> {
    let from = catalogue.min_time().filter(|_| catalogue.status().is_shared())?;
    let until = catalogue.blocks().values().map(|meta| meta.max_time.saturating_sub(1)).fold(0, i64::max);
    Some(TimeRange { from, until })
}

/// Publishes the state of this node, and decides which member list assigns targets and blocks.
pub struct StatePublisher {
    setup: MembershipSetup,
    freeze: OwnershipFreeze,
}

impl StatePublisher {
    /// Has published nothing yet.
    pub fn new(setup: MembershipSetup) -> Self {
        Self { freeze: OwnershipFreeze::default().with_settle_time(setup.settled_ns), setup }
    }

    /// Publishes the summary of this node, with `state` if the state changed.
    pub fn publish(&mut self, state: Option<NodeState>) {
        let view = self.setup.gossip.view();
        let now_ns = self.setup.clock.mono_ns();
        let ownership_view = self.freeze.update(now_ns, &view);
        self.setup.ownership_view.send_if_modified(|last| {
            let changed = !Arc::ptr_eq(last, &ownership_view);
            *last = ownership_view;
            changed
        });
        let warmup_state = &self.setup.warmup_state;
        warmup_state.settled.store(self.freeze.is_settled(now_ns), Ordering::Relaxed);
        let warming = warmup_state.warming.load(Ordering::Relaxed);
        let now = self.setup.clock.now_ms();
        let mut ledger = self.setup.ledger.lock();
        // Under the lock, so that the ledger never goes back to an older list.
        let catalogue = self.setup.catalogue.view.load_full();
        ledger.apply(Event::Listed { catalogue: &catalogue, now_ms: now });
        drop(ledger);
        // The member list does not have the new state yet: it follows what is published here.
        let record = self.setup.gossip.record();
        let published = state.unwrap_or(record.state);
        let mut head = self.head_summary(&view, &catalogue);
        self.update_ledger(&view, &catalogue, head.min_time, published == NodeState::Ready);
        let (hash, digest, load) = (view.ring_hash(), catalogue.digest(), (self.setup.load)());
        let is_new_list = catalogue.was_read() && (digest != record.catalogue || record.has_unread_bucket());
        let stored_blocks = if is_new_list { stored_blocks(&catalogue) } else { record.stored_blocks };
        self.setup.gossip.update_record(|r| {
            if let Some(state) = state.filter(|s| *s != r.state) {
                (r.state, r.since) = (state, now);
            }
            self.setup.ledger.lock().describe(&mut head);
            if warmup_state.held_by_others.load(Ordering::Relaxed) {
                head = HeadSummary {
                    lost: head.lost,
                    lost_unreplicated: head.lost_unreplicated,
                    ..HeadSummary::default()
                };
            }
            r.head = head;
            r.ring_hash = hash;
            r.catalogue = digest;
            r.stored_blocks = stored_blocks;
            r.warming = warming;
            r.load = load;
        });
    }

    /// Summary of the head, without what the ledger says.
    fn head_summary(&self, view: &ClusterView, catalogue: &CatalogueView) -> HeadSummary {
        let stats = self.setup.heads.stats();
        let mut min_time = stats.filter(|s| s.min_time <= s.max_time).map(|s| s.min_time);
        if is_private_bucket(view) {
            // A block without a readable `meta.json` may be older than all others.
            let damaged = catalogue.blocks_without_meta(i64::MIN).map(|_| 0);
            min_time = damaged.chain(min_time).chain(catalogue.min_time()).min();
        }
        min_time = [min_time, catalogue.status().former_min_time()].into_iter().flatten().min();
        let min_time = if view.local_member().is_none_or(|m| m.record.takes_samples()) {
            let window = stats.map_or(0, |s| s.out_of_order_window_ms) + SKEW_MS;
            Some(HeadSummary::min_time_bound(min_time, self.setup.clock.now_ms(), window, MIN_TIME_STEP_MS))
        } else {
            // Without new samples, the oldest time of the head cannot move back.
            min_time.map(round_down)
        };
        let series = stats.map_or(0, |s| s.series);
        let series_log2 = (u64::BITS - series.leading_zeros()) as u8;
        let unstored = self.setup.failures.unstored(self.setup.clock.now_ms(), |range| {
            let has_failed = |m: &koios_cluster::Member| {
                m.record.head.unstored.is_some_and(|r| r.from <= range.until && range.from <= r.until)
            };
            let mut peers = view.peers().filter(|m| !m.has_left() && m.record.takes_samples()).peekable();
            peers.peek().is_some() && peers.all(|m| m.is_alive() && !has_failed(m))
        });
        HeadSummary { min_time, series_log2, unstored, ..HeadSummary::default() }
    }

    /// Whether all new samples get a copy on another node, and in another zone. That takes a second holder for each target.
    /// For zones, remote write must also not acknowledge samples with all copies in one.
    fn has_peers(&self, view: &ClusterView) -> (bool, bool) {
        if self.setup.replicas <= 1 {
            return (false, false);
        }
        let Some(me) = view.local_member() else { return (false, false) };
        // The copies of a node that only receives are on other receivers.
        let only_receives = me.record.roles.has(NodeRole::Receive) && !me.record.roles.has(NodeRole::Scrape);
        let ready = view.ready_members(if only_receives { NodeRole::Receive } else { NodeRole::Scrape });
        let near = ready.iter().any(|m| m.name != me.name);
        let far = ready.iter().any(|m| m.record.zone != me.record.zone);
        let outlives = survives_zone_loss(&write_ring(view, self.setup.clock.now_ms()));
        let lone = view.known.lone();
        (near && !lone.node, far && outlives && !lone.zone)
    }

    /// Tells the ledger of the peers and of the age of the data, and has it saved. `is_ready`: whether the node is published as
    /// ready together with it.
    fn update_ledger(
        &self,
        view: &ClusterView,
        catalogue: &CatalogueView,
        min_time: Option<i64>,
        is_ready: bool,
    ) {
        let ledger = &self.setup.ledger;
        let now_ms = self.setup.clock.now_ms();
        if is_ready {
            // While ownership is frozen, no other node takes over targets.
            let frozen = if self.freeze.is_frozen() { (FREEZE_NS / 1_000_000) as i64 } else { 0 };
            let linger_ms = FIRST_COPY_MS + frozen;
            let (near, far) = self.has_peers(view);
            for (scope, has_peers) in [(Scope::Node, near), (Scope::Zone, far)] {
                ledger.apply(if has_peers {
                    Event::PeersPresent { scope, now_ms, linger_ms }
                } else {
                    Event::PeersAbsent { scope, now_ms }
                });
            }
        }
        // Until the bucket is read, older ranges may be in blocks of this node.
        if catalogue.was_read()
            && let Some(oldest) = min_time
        {
            ledger.apply(Event::OldestSample(oldest));
        }
        // A clock that is far ahead must not end a loss.
        let is_clock_right = is_ready && self.setup.gossip.health().clock.is_usable(&*self.setup.clock);
        if is_clock_right && let Some(me) = view.local_member() {
            let retained_from = now_ms.saturating_sub((self.setup.longest_retention_ms)());
            let recovered_until = catalogue.archives().recovered_until.get(&me.name).copied();
            let wanted_from = round_down(retained_from.max(0)).max(recovered_until.unwrap_or(0));
            ledger.apply(Event::LossesAged {
                replaced_before: replaced_before(me.record.born, now_ms),
                wanted_from,
            });
        }
        ledger.save();
    }
}

fn round_down(t: i64) -> i64 {
    t.div_euclid(MIN_TIME_STEP_MS) * MIN_TIME_STEP_MS
}

/// Whether no other known node uses the bucket of this node.
fn is_private_bucket(view: &ClusterView) -> bool {
    let Some(me) = view.local_member() else { return true };
    !view.members.values().any(|m| m.name != me.name && m.record.bucket == me.record.bucket)
}
