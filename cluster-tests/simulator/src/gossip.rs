//! Cluster membership in the simulation: a model of gossip that produces the real cluster views.
//!
//! Every second tick a node sends everything it knows of all nodes to two others, so heartbeats travel through third
//! parties as in chitchat. A node is dead after ten seconds without a new heartbeat. Peers are stored on disk with
//! their last records.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use koios_cluster::gossip::gossip_keys::HeadSummary;
use koios_cluster::ownership::replica_placement;
use koios_cluster::view::trouble::{Trouble, kept_roles};
use koios_cluster::{ClusterView, Liveness, Member, NodeRecord, NodeRole, NodeRoles, NodeState, TimeRange};
use koios_ledger::{Event, FIRST_COPY_MS, Scope};

use super::ingest::WINDOW_MS;
use super::node::{Process, ns};
use super::types::{Effect, Entry, Ms, Msg, NodeObservation};

/// A node is dead when its heartbeat has not changed for this long.
const DEAD_MS: Ms = 10_000;
/// How long a node listens before it becomes ready.
const LISTEN_MS: Ms = 5_000;
/// Maximum difference between two clocks.
const SKEW_MS: Ms = 15_000;
/// How long a node waits for peers to report what it has lost.
const RECALL_MS: Ms = 20_000;

/// What this node knows of a peer.
#[derive(Clone, Debug)]
pub struct Known {
    pub(super) entry: Entry,
    heard: Ms,
    liveness: Liveness,
}

impl Process {
    /// Loads the peers stored on disk. At its first start, a node knows the nodes of the first configuration.
    pub(super) fn learn_peers(&mut self) {
        for mut entry in std::mem::take(&mut self.disk.peers) {
            let node = entry.node;
            entry.record = Arc::new(NodeRecord::clone(&entry.record).from_peer_book());
            let liveness = Liveness::Dead { since: self.wall };
            self.known[node] = Some(Known { entry, heard: i64::MIN / 2, liveness });
        }
        self.known[self.me] = None;
    }

    pub(super) fn gossiped(&mut self, from: usize, entries: &[Entry]) {
        for e in entries {
            if e.node == self.me {
                self.known_by[from] |= e.generation == self.generation;
                continue;
            }
            let newer = match &self.known[e.node] {
                Some(k) => (e.generation, e.beat) > (k.entry.generation, k.entry.beat),
                None => true,
            };
            if !newer {
                continue;
            }
            let same = self.known[e.node].as_ref().is_some_and(|k| {
                k.entry.generation == e.generation
                    && k.liveness == Liveness::Alive
                    && Arc::ptr_eq(&k.entry.record, &e.record)
            });
            self.view_stale |= !same;
            if !same {
                self.record_in_book(e);
            }
            // Only here are entries from a disk passed on, or several old ones read after a pause.
            let is_steady = |k: &Known| e.node == from && (1..DEAD_MS / 2).contains(&(self.mono - k.heard));
            if !self.is_clock_wrong && self.known[e.node].as_ref().is_some_and(is_steady) {
                self.book.record_heard(&self.common.names[e.node], e.generation, self.wall);
            }
            let known = Known { entry: e.clone(), heard: self.mono, liveness: Liveness::Alive };
            self.known[e.node] = Some(known);
        }
    }

    /// The book notices what a peer has lost that comes back with another disk, or with an earlier copy of its own.
    fn record_in_book(&mut self, new: &Entry) {
        if self.known[new.node].as_ref().is_some_and(|old| old.entry.record.born != new.record.born) {
            self.out.push(Effect::Note(NodeObservation::SeesDiskLost));
        }
        let me = self.member(self.me, self.generation, Liveness::Alive, &self.record);
        let peer = self.member(new.node, new.generation, Liveness::Alive, &new.record);
        self.book.record_alive(&peer, &me, self.wall);
    }

    /// Answers a process with a new disk that asks what the previous disk held. A node that does not know that process
    /// yet does not answer.
    pub(super) fn recall(&mut self, from: usize, generation: u64) {
        let known = self.view.members.get(&self.common.names[from]).filter(|m| m.generation == generation);
        if let Some(head) = known.map(|m| m.record.head.clone()) {
            self.send(from, Msg::Remembered { all: head.lost, unreplicated: head.lost_unreplicated });
        }
    }

    pub(super) fn remembered(&mut self, from: usize, all: &[TimeRange], unreplicated: &[TimeRange]) {
        self.told.insert(from);
        self.disk.ledger.apply(Event::Lost { all, unreplicated });
    }

    /// Whether all living peers have reported what this node has lost, or had enough time to.
    fn has_recalled(&mut self) -> bool {
        let heard = self.known.iter().flatten().filter(|k| k.liveness == Liveness::Alive);
        let open: Vec<usize> = heard.map(|k| k.entry.node).filter(|n| !self.told.contains(n)).collect();
        let has_recalled = open.is_empty() || self.mono - self.started > RECALL_MS;
        self.disk.recalled |= has_recalled;
        if !has_recalled {
            let generation = self.generation;
            open.into_iter().for_each(|n| self.send(n, Msg::Recall(generation)));
        }
        has_recalled
    }

    /// Detects dead peers, updates this node's record, and publishes a new view if anything changed.
    pub(super) fn follow_membership(&mut self) {
        self.beat += 1;
        if self.ticks % 5 == 1 {
            self.disk.position = (!self.is_clock_wrong).then_some(self.wall);
        }
        for known in self.known.iter_mut().flatten() {
            if known.liveness == Liveness::Alive && self.mono - known.heard > DEAD_MS {
                known.liveness = Liveness::Dead { since: self.wall };
                self.view_stale = true;
            }
        }
        // This node's record depends on its current knowledge, and the view contains the record.
        self.publish();
        self.describe();
        self.publish();
        let unreached = self.view.living_peers().filter(|m| self.reach.is_ejected(&m.name, m.generation));
        let unreached = unreached.map(|m| m.name.clone()).collect();
        self.view.side.state.write().update(&self.view, unreached, true, self.wall);
        if self.ticks % 2 == 1 {
            self.spread();
        }
    }

    fn spread(&mut self) {
        let mine = Entry {
            node: self.me,
            generation: self.generation,
            beat: self.beat,
            record: self.record.clone(),
        };
        let mut all: Vec<Entry> = self.known.iter().flatten().map(|k| k.entry.clone()).collect();
        self.disk.peers.clone_from(&all);
        all.push(mine);
        let all = Rc::new(all);
        let n = self.common.names.len();
        // The receivers rotate, so that all nodes hear of a healthy node well within `DEAD_MS`.
        let first = 1 + (self.ticks / 2 * 2) as usize % (n - 1).max(1);
        for step in [first, first % n.max(2) + 1] {
            // Two different receivers, never this node itself.
            let to = (self.me + if step >= n { 1 } else { step }) % n;
            if to != self.me && (step == first || n > 2) {
                self.send(to, Msg::Gossip(all.clone()));
            }
        }
    }

    fn describe(&mut self) {
        let oldest = self.head.values().filter_map(|c| c.keys().next()).min().copied();
        let oldest = self.disk.blocks.values().map(|(meta, _)| meta.min_time).chain(oldest).min();
        // The out-of-order window starts at the newest sample of a series, which may be ahead of this node's clock. A
        // joining node publishes this too, because behind a partition it may become ready without others noticing.
        let min_time = Some(HeadSummary::min_time_bound(oldest, self.wall - SKEW_MS, WINDOW_MS, 10_000));
        let state = self.next_state();
        let min_time = if self.draining.is_some() { oldest } else { min_time };
        // When it becomes ready, and periodically after that.
        if state == NodeState::Ready && (!self.is_ready() || self.ticks.is_multiple_of(2)) {
            let ring = replica_placement::write_ring(&self.view, self.wall);
            let ready = self.view.ready_members(NodeRole::Scrape);
            let others = ready.iter().filter(|m| m.name != self.name()).count();
            let lone = self.view.known.lone();
            let near = !lone.node && others > 0;
            let far = ready.iter().filter(|m| m.record.zone != self.common.zones[self.me]).count();
            let far = replica_placement::survives_zone_loss(&ring) && !lone.zone && far > 0;
            let now_ms = self.wall;
            for (scope, has_peers) in [(Scope::Node, near), (Scope::Zone, far)] {
                self.disk.ledger.apply(if has_peers {
                    Event::PeersPresent { scope, now_ms, linger_ms: FIRST_COPY_MS }
                } else {
                    Event::PeersAbsent { scope, now_ms }
                });
            }
        }
        let mut head = HeadSummary { min_time, ..HeadSummary::default() };
        self.disk.ledger.describe(&mut head);
        let trouble = self.trouble.update(self.is_clock_wrong.then_some(Trouble::Clock), ns(self.mono));
        let roles = kept_roles(NodeRoles::all(), trouble, &self.view);
        let catalogue = self.catalogue.digest();
        let targets = Some(self.learner.own().digest());
        let r = &self.record;
        if (r.state, r.catalogue, r.targets, r.trouble, r.roles)
            != (state, catalogue, targets, trouble, roles)
            || r.head != head
        {
            let since = if r.state == state { r.since } else { self.wall };
            self.record = Arc::new(NodeRecord {
                head,
                state,
                since,
                catalogue,
                targets,
                trouble,
                roles,
                ..NodeRecord::clone(r)
            });
            self.view_stale = true;
        }
    }

    /// The node becomes ready when it has listened for a while, has heard a peer (unless there is none), and has read
    /// the bucket once. Its peers must have reported what it has lost. With a new disk, more than half of them must also know
    /// it.
    fn next_state(&mut self) -> NodeState {
        if self.draining.is_some() {
            return if self.head.is_empty() { NodeState::Leaving } else { NodeState::Draining };
        }
        if self.is_ready() {
            return NodeState::Ready;
        }
        let alone = self.common.first == 1;
        let heard = alone || self.known.iter().flatten().any(|k| k.liveness == Liveness::Alive);
        let listened = self.mono - self.started >= LISTEN_MS;
        let is_listed = self.catalogue_at.is_some() && self.catalogue.archives().unlisted_until.is_none();
        let looked = is_listed || self.mono - self.started >= 20_000;
        let ring = replica_placement::write_ring(&self.view, self.wall);
        let knows = |m: &Member| self.known_by[self.index_of(&m.name)];
        let known = !self.new || replica_placement::is_known_by_majority(&ring, self.name(), &knows);
        if !self.is_clock_wrong && heard && listened && looked && known && self.has_recalled() {
            NodeState::Ready
        } else {
            NodeState::Joining
        }
    }

    fn member(&self, node: usize, generation: u64, liveness: Liveness, record: &NodeRecord) -> Member {
        let (name, record) = (self.common.names[node].clone(), record.clone());
        Member { name, generation, gossip: record.rpc, liveness, record }
    }

    fn publish(&mut self) {
        if !std::mem::take(&mut self.view_stale) {
            return;
        }
        let mut members: BTreeMap<String, Arc<Member>> = BTreeMap::new();
        for k in self.known.iter().flatten() {
            let (name, entry) = (&self.common.names[k.entry.node], &k.entry);
            let record = &*entry.record;
            let same = self.view.members.get(name).filter(|m| {
                m.generation == entry.generation && m.liveness == k.liveness && m.record == *record
            });
            let m = same
                .cloned()
                .unwrap_or_else(|| Arc::new(self.member(entry.node, entry.generation, k.liveness, record)));
            members.insert(m.name.clone(), m);
        }
        let own = self.member(self.me, self.generation, Liveness::Alive, &self.record);
        self.book.complete(&mut members, own);
        let seq = self.view.seq + 1;
        let (me, cluster, known) = (self.name().to_owned(), "sim".into(), self.learner.known());
        let side = self.view.side.clone();
        self.view =
            Arc::new(ClusterView { seq, me, cluster, members, known, side, ..ClusterView::default() });
    }
}
