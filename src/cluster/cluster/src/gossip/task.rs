//! The gossip task: it owns chitchat's handle, publishes this node's record, and turns what it receives into views.
//!
//! The generation of a member is that of its process. Gossip identities change more often:
//!   * A gossip task that ended is started again under a higher generation.
//!   * A node can meet a higher generation of its own name at its own address. That is its own earlier process, from a
//!     disk that was lost. The node then continues one above it.
//!   * The advertised address is part of the identity, so a new address means a new identity.
//!
//! Peers still see the same process in all of these cases. The task never waits for the disk.
//!
//! Bounds: restarts at most every 2 s, and about every 30 s when they follow one another closely. A node that has just
//! started contacts up to 120 peers itself.

mod views;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chitchat::{ChitchatHandle, ChitchatId};
use koios_runtime::{Backoff, Ticker};
use tokio::sync::{mpsc, oneshot, watch};

use super::engine::{IdentityState, own_pairs, spawn};
use super::heartbeats::{DuplicateNode, HeartbeatTracker, SILENT_MAX};
use super::{GossipHealth, GossipOptions, IDS_BYTES_MAX};
use crate::error::ClusterError;
use crate::gossip::gossip_keys::NodeRecord;
use crate::gossip::peer_record::PeerRecord;
use crate::gossip::transport::TransportStats;
use crate::join::identity::{GENERATION_FILE, generation_after};
use crate::join::peer_book::KnownPeer;
use crate::join::peer_book::{BookEntry, PeerBook};
use crate::state_writer::StateWriter;
use crate::view::cluster_view::{ClusterView, Member, pause_factor};
use crate::view::known_targets::KnownTargets;
use crate::view::notice::Notice;

const ROUND: Duration = Duration::from_millis(100);
const GREETINGS: u32 = 8;
/// Rounds after which the peer book is written: normally, and when there is a new peer.
const BOOK_ROUNDS: u64 = 100;
const NEWS_ROUNDS: u64 = 10;
/// After a round that came this late, the machine counts as overloaded, nanoseconds.
const LATE_NS: u64 = 500_000_000;
/// Peers that are contacted at once when this node's record changes; fewer in a large cluster.
const PEERS_NOTIFIED: usize = 8;
const RESTART_PAUSE: Duration = Duration::from_secs(2);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A task that ran for at least this long resets the pause before a restart.
const RAN_WELL_NS: u64 = 60_000_000_000;
/// Peers that a node which has just started contacts itself each time, in turn. The failure detector needs three
/// heartbeats to count a node as alive, and those take several intervals through third parties.
const INTRODUCED: usize = 8;
/// How many times it does that.
const INTRODUCTIONS: u32 = 15;
const INTRODUCTION_ROUNDS: u64 = 2;
/// One of the peers that gossip has forgotten is tried again after this many intervals.
const SEARCH_INTERVALS: u32 = 2;
/// While there are too many identities, the grace period of dead ones is divided by this.
const CROWDED_GRACE_DIVISOR: u32 = 10;

/// Peers that a restarted engine uses as seeds, and the number of intervals it may need to learn of the others.
const SEEDS_MAX: usize = 32;
const KEPT_INTERVALS: u32 = 15;

type TaskResult = Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>>;

/// See `Gossip::book_entries`, `Gossip::learn` and `Gossip::acknowledge_loss`.
pub enum BookRequest {
    Read(oneshot::Sender<Vec<BookEntry>>),
    Learn(Vec<BookEntry>, oneshot::Sender<()>),
    AcknowledgeLoss(String, oneshot::Sender<()>),
}

/// Channels between the gossip task and the `Gossip` service.
pub struct GossipChannels {
    pub view_tx: watch::Sender<Arc<ClusterView>>,
    pub record_rx: watch::Receiver<NodeRecord>,
    pub known_rx: watch::Receiver<Arc<KnownTargets>>,
    pub greet_rx: mpsc::Receiver<SocketAddr>,
    pub peer_record_rx: mpsc::Receiver<PeerRecord>,
    pub book_rx: mpsc::Receiver<BookRequest>,
    pub advertise_rx: watch::Receiver<SocketAddr>,
    pub notices_rx: watch::Receiver<Vec<Notice>>,
    pub rival_tx: watch::Sender<Option<DuplicateNode>>,
}

/// State of the gossip task.
pub struct GossipTask {
    options: GossipOptions,
    id: ChitchatId,
    handle: ChitchatHandle,
    channels: GossipChannels,
    stats: Arc<TransportStats>,
    health: Arc<GossipHealth>,
    book: PeerBook,
    generation_file: StateWriter,
    /// The next process begins above this.
    saved_generation: u64,
    /// The last seeds that were introduced, and how often each is still contacted.
    greetings: Vec<(SocketAddr, u32)>,
    dead_since: BTreeMap<(String, u64), i64>,
    heard: HashMap<ChitchatId, IdentityState>,
    /// Records that nodes sent over TCP connections, and when they arrived, monotonic nanoseconds.
    peer_record: BTreeMap<String, (PeerRecord, u64)>,
    /// The peers that were heard for the last view. The peer book has those that were alive.
    booked: BTreeMap<String, Arc<Member>>,
    heartbeats: HeartbeatTracker,
    /// Higher generation of an earlier process of this node, once one was seen.
    past: u64,
    crowded: bool,
    /// Version of this node's keys after the last write here.
    own_version: u64,
    /// The record of that write, if all its values fitted.
    written: Option<NodeRecord>,
    introductions: u32,
    /// Until then, peers stay in the view that a restarted engine has not heard of yet; monotonic nanoseconds.
    kept_until_ns: u64,
    started_ns: u64,
    /// When the last round began, and until when the machine counts as overloaded; monotonic nanoseconds.
    round_ns: u64,
    overloaded_until_ns: u64,
    /// The round from which on identities are counted again.
    health_round: u64,
    /// Pauses before restarts of chitchat that follow one another closely.
    backoff: Backoff,
}

impl GossipTask {
    /// Starts chitchat.
    ///
    /// # Errors
    /// `ClusterError::Bind` when the port is taken, `Gossip` when chitchat does not start.
    pub async fn start(
        options: GossipOptions,
        channels: GossipChannels,
        stats: Arc<TransportStats>,
        health: Arc<GossipHealth>,
    ) -> Result<Self, ClusterError> {
        let id = ChitchatId::new(options.node.clone(), options.generation, options.advertise);
        let record = channels.record_rx.borrow().clone();
        let handle = spawn(&options, &id, options.dead_grace, &record, &stats).await?;
        health.generation.store(id.generation_id, Ordering::Relaxed);
        Ok(Self {
            book: PeerBook::open(&options.state_dir),
            generation_file: StateWriter::new(options.state_dir.join(GENERATION_FILE)),
            saved_generation: options.generation,
            greetings: Vec::new(),
            started_ns: options.clock.mono_ns(),
            round_ns: options.clock.mono_ns(),
            overloaded_until_ns: 0,
            health_round: 0,
            options,
            id,
            handle,
            channels,
            stats,
            health,
            dead_since: BTreeMap::new(),
            heard: HashMap::new(),
            peer_record: BTreeMap::new(),
            booked: BTreeMap::new(),
            heartbeats: HeartbeatTracker::default(),
            past: 0,
            crowded: false,
            own_version: 0,
            written: None,
            introductions: INTRODUCTIONS,
            kept_until_ns: 0,
            backoff: Backoff::new(2 * RESTART_PAUSE, RESTART_PAUSE_MAX),
        })
    }

    /// Runs until the service is dropped.
    pub async fn run(&mut self) {
        let mut ticker = Ticker::new(ROUND);
        let mut ended: TaskResult = Box::pin(self.handle.termination_watcher());
        let mut round: u64 = 0;
        self.health_round = 0;
        loop {
            let (mut has_own_news, stride) = (false, self.stride());
            // Rounds without work are left out, because waking costs more than their work would.
            let has_greeted = self.greetings.iter().all(|(_, left)| *left == 0);
            let rounds = if has_greeted && self.introductions == 0 { stride } else { 1 };
            ticker.set_interval(ROUND * rounds as u32);
            let mut step = 1;
            tokio::select! {
                () = ticker.tick() => step = rounds,
                changed = self.channels.record_rx.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    has_own_news = self.announce_record(round).await;
                }
                Some(seed) = self.channels.greet_rx.recv() => self.add_greeting(seed),
                Some(peer_record) = self.channels.peer_record_rx.recv() => self.add_peer_record(peer_record),
                Some(request) = self.channels.book_rx.recv() => self.answer(request),
                why = &mut ended => {
                    let err = why.err().map(|e| e.to_string());
                    tracing::error!(err, "gossip task ended; starting it again with a new generation");
                    self.health.restarts.fetch_add(1, Ordering::Relaxed);
                    self.wait_before_restart().await;
                    self.restart().await;
                    ended = Box::pin(self.handle.termination_watcher());
                }
            }
            round += step - round % step;
            self.note_round(stride);
            if round.is_multiple_of(2) {
                self.greet();
            }
            if round.is_multiple_of(INTRODUCTION_ROUNDS) && self.introductions > 0 {
                let attempt = (INTRODUCTIONS - self.introductions) as usize;
                let count = self.fewer(INTRODUCED);
                self.introductions -= u32::from(self.sync_peers(attempt * count, count) > 0);
            }
            if has_own_news || round.is_multiple_of(stride) || round.is_multiple_of(BOOK_ROUNDS) {
                self.write_own_keys().await;
                self.listen(round).await;
            }
            if self.needs_new_identity() {
                // After this the port is free.
                let _ = self.handle.initiate_shutdown();
                let _ = tokio::time::timeout(RESTART_PAUSE, &mut ended).await;
                self.restart().await;
                ended = Box::pin(self.handle.termination_watcher());
            }
            if round.is_multiple_of(self.rounds_in(SEARCH_INTERVALS)) {
                self.contact_forgotten_peer(round);
            }
            let is_due = round.is_multiple_of(BOOK_ROUNDS) || self.book.has_unsaved_peer();
            if is_due && round.is_multiple_of(NEWS_ROUNDS) {
                self.book.prune(self.options.clock.now_ms(), self.dead_ms_max());
                self.book.save();
            }
        }
    }

    /// The longest time that a peer of the book can count as dead, milliseconds.
    fn dead_ms_max(&self) -> i64 {
        let view = self.channels.view_tx.borrow().clone();
        // The first view lacks the peers of the book.
        let is_shown = |(name, peer): (&String, &KnownPeer)| peer.removed || view.members.contains_key(name);
        let has_peers = view.members.len() > 1 || self.book.iter().all(is_shown);
        if has_peers { self.health.clock.dead_ms_max(&view, &*self.options.clock) } else { 0 }
    }

    /// Tells some peers of a change of this node's record before the next round. In a large cluster the ring hash and
    /// the load wait for it: they change on all nodes at once, and nothing waits for them. Returns whether the change
    /// was told.
    async fn announce_record(&mut self, round: u64) -> bool {
        let (view, record) =
            (self.channels.view_tx.borrow().clone(), self.channels.record_rx.borrow().clone());
        let is_routine = view.local_member().is_some_and(|me| {
            me.record == NodeRecord { ring_hash: me.record.ring_hash, load: me.record.load, ..record }
        });
        self.write_own_keys().await;
        let is_urgent = !is_routine || view.members.len() <= PEERS_NOTIFIED;
        if is_urgent {
            self.sync_peers(round as usize, self.fewer(PEERS_NOTIFIED));
        }
        is_urgent
    }

    /// How many exchanges are begun in place of `count`. The cost of one grows with the cluster.
    fn fewer(&self, count: usize) -> usize {
        count.div_ceil(pause_factor(self.heard.len()) as usize)
    }

    /// Rounds between two looks at chitchat's state. It divides `NEWS_ROUNDS`, and is at most an interval.
    fn stride(&self) -> u64 {
        let most = u64::from(2 * pause_factor(self.heard.len()) - 1).min(self.rounds_in(1));
        [5, 2].into_iter().find(|stride| *stride <= most).unwrap_or(1)
    }

    /// Notices when this task cannot run in time. Heartbeats are then late too, and that says nothing about the peers.
    fn note_round(&mut self, stride: u64) {
        let now_ns = self.options.clock.mono_ns();
        let late_ns = LATE_NS + (stride - 1) * ROUND.as_nanos() as u64;
        if now_ns.saturating_sub(std::mem::replace(&mut self.round_ns, now_ns)) > late_ns {
            self.overloaded_until_ns = now_ns + (self.options.interval * SILENT_MAX).as_nanos() as u64;
        }
    }

    fn rounds_in(&self, intervals: u32) -> u64 {
        ((self.options.interval * intervals).as_nanos() / ROUND.as_nanos()).max(1) as u64
    }

    /// Contacts one peer of the peer book that gossip has forgotten. Otherwise two halves of a cluster that were
    /// partitioned for longer than the grace period would never find each other again, nor would a node that lost its
    /// only seed.
    fn contact_forgotten_peer(&self, attempt: u64) {
        let heard: BTreeSet<&str> = self.heard.keys().map(|id| &*id.node_id).collect();
        let forgotten = |(name, _): &(&String, _)| !heard.contains(name.as_str());
        let addresses: Vec<SocketAddr> = self.book.iter().filter(forgotten).map(|(_, p)| p.gossip).collect();
        let attempt = attempt / self.rounds_in(SEARCH_INTERVALS);
        if let Some(address) = addresses.get(attempt as usize % addresses.len().max(1)) {
            let _ = self.handle.gossip(*address);
        }
    }

    fn add_greeting(&mut self, seed: SocketAddr) {
        let has_room = self.greetings.len() < SEEDS_MAX;
        self.greetings.retain(|(other, left)| *other != seed && (has_room || *left > 0));
        self.greetings.push((seed, GREETINGS));
    }

    /// Contacts the seeds, each until a member is known at its address.
    fn greet(&mut self) {
        for (seed, left) in self.greetings.iter_mut().filter(|(_, left)| *left > 0) {
            let _ = self.handle.gossip(*seed);
            let is_known = self.heard.keys().any(|id| id.gossip_advertise_addr == *seed);
            *left = if is_known { 0 } else { *left - 1 };
        }
    }

    /// Exchanges state at once with up to `count` peers, from number `first` on, and returns how many. This includes
    /// peers not known to be alive: a node that has just started knows that of none.
    fn sync_peers(&self, first: usize, count: usize) -> usize {
        let may_live = |(id, h): &(&ChitchatId, &IdentityState)| {
            (h.live || self.introductions > 0) && id.node_id != self.id.node_id
        };
        let mut peers: Vec<SocketAddr> =
            self.heard.iter().filter(may_live).map(|(id, _)| id.gossip_advertise_addr).collect();
        peers.sort_unstable();
        peers.dedup();
        // Nodes start at different peers.
        let own = peers.partition_point(|a| *a < self.options.advertise);
        let turned = peers.iter().cycle().skip((own + first) % peers.len().max(1));
        turned.take(count.min(peers.len())).filter(|addr| self.handle.gossip(**addr).is_ok()).count()
    }

    /// Waits before the task is started again, for longer when it ended soon after its last start.
    async fn wait_before_restart(&mut self) {
        let now_ns = self.options.clock.mono_ns();
        let in_a_row = now_ns.saturating_sub(self.started_ns) < RAN_WELL_NS;
        let pause = if in_a_row {
            self.backoff.next_pause()
        } else {
            self.backoff.reset();
            RESTART_PAUSE
        };
        self.health.silent.store(true, Ordering::Relaxed);
        tokio::time::sleep(pause).await;
    }

    /// Starts chitchat again, under a higher generation than any before.
    async fn restart(&mut self) {
        loop {
            let above = self.id.generation_id.max(self.past).saturating_add(1);
            self.saved_generation = generation_after(Some(self.saved_generation), &*self.options.clock);
            self.generation_file.write(self.saved_generation.to_string());
            let generation = self.saved_generation.max(above);
            let id = ChitchatId::new(self.options.node.clone(), generation, self.options.advertise);
            let record = self.channels.record_rx.borrow().clone();
            let grace = if self.crowded {
                self.options.dead_grace / CROWDED_GRACE_DIVISOR
            } else {
                self.options.dead_grace
            };
            self.keep_peers();
            let spawned = spawn(&self.options, &id, grace, &record, &self.stats).await;
            koios_telemetry::log_state!(level: ERROR, spawned.as_ref().err(), "gossip does not start, will retry");
            if let Ok(handle) = spawned {
                tracing::warn!(generation, "gossip restarted");
                (self.handle, self.id) = (handle, id);
                (self.introductions, self.own_version) = (INTRODUCTIONS, 0);
                self.started_ns = self.options.clock.mono_ns();
                self.health.generation.store(generation, Ordering::Relaxed);
                self.health.silent.store(false, Ordering::Relaxed);
                return;
            }
            self.health.silent.store(true, Ordering::Relaxed);
            tokio::time::sleep(RESTART_PAUSE).await;
        }
    }

    /// A restarted engine knows no peers. It uses the living ones as seeds, and they do not count as dead meanwhile.
    fn keep_peers(&mut self) {
        let living = self.heard.iter().filter(|(id, h)| h.live && id.node_id != self.id.node_id);
        let living: Vec<SocketAddr> =
            living.map(|(id, _)| id.gossip_advertise_addr).take(SEEDS_MAX).collect();
        if !living.is_empty() {
            self.options.seeds = living;
        }
        // The addresses of the peers may be outdated too, as when all have started before the network.
        self.greetings.iter_mut().for_each(|(_, left)| *left = GREETINGS);
        let kept = self.options.interval * KEPT_INTERVALS;
        self.kept_until_ns = self.options.clock.mono_ns() + kept.as_nanos() as u64;
    }

    /// Whether gossip must continue under a new identity although its task runs. Reasons: the node has another address,
    /// an earlier process of it has a higher generation, or so many identities are known that a message will soon not
    /// hold them.
    fn needs_new_identity(&mut self) -> bool {
        let advertise = *self.channels.advertise_rx.borrow_and_update();
        if advertise != self.options.advertise {
            let before = std::mem::replace(&mut self.options.advertise, advertise);
            tracing::info!(%before, now = %advertise, "peers are told another address of this node");
            return true;
        }
        if self.past > self.id.generation_id {
            tracing::warn!(
                past = self.past,
                "peers know a later start of this node than its data directory. The data directory may be lost \
                     or restored from an old copy"
            );
            return true;
        }
        let bytes = self.health.identity_bytes();
        if !self.crowded && bytes > IDS_BYTES_MAX * 3 / 4 {
            let ids = self.health.identity_count();
            tracing::error!(
                ids,
                bytes,
                "too many node starts in a short time: gossip messages are almost full. Dead nodes are removed earlier"
            );
            self.crowded = true;
            return true;
        }
        self.crowded &= bytes > IDS_BYTES_MAX / 4;
        false
    }

    /// Writes this node's keys. Chitchat ignores equal values. Peers that remember an earlier process of the same
    /// generation can write here too. Then every key is written again; otherwise peers would keep the old value of each
    /// key whose version has not grown.
    async fn write_own_keys(&mut self) {
        let record = self.channels.record_rx.borrow_and_update().clone();
        let left = self.own_version;
        if self.written.as_ref() == Some(&record)
            && self.handle.with_chitchat(|c| c.self_node_state().max_version()).await == left
        {
            return;
        }
        let (pairs, blocked) = own_pairs(&record, self.options.generation);
        if blocked > 0 {
            self.health.blocked.fetch_add(blocked, Ordering::Relaxed);
        }
        self.written = (blocked == 0).then_some(record);
        self.own_version = self
            .handle
            .with_chitchat(|c| {
                let state = c.self_node_state();
                let foreign = state.max_version() > left;
                for (key, value) in &pairs {
                    if foreign {
                        state.set(key, "");
                    }
                    state.set(key, value);
                }
                state.max_version()
            })
            .await;
    }
}
