//! Learns which targets are behind the digests that peers gossip.
//!
//! A digest that equals a known one, of this node or of another peer, needs no request. Otherwise one of the peers that
//! publish it is asked, after a short delay, because most changes reach every node within seconds. Until that peer
//! answers, its last known set counts for `TRUSTED_NS`, and after that none: two nodes that scrape a target are better
//! than none. Bounds: `FETCHES_MAX` requests at a time, `OWN_KEPT` earlier sets of this node, one set per peer. Equal
//! sets are stored once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::own_history::{EarlierTargets, OwnHistory};
use super::{KnownTargets, NodeTargets, SingleOwnerTargets, TargetKeys};
use crate::NodeRole;
use crate::view::cluster_view::{ClusterView, Member};

/// How long this node waits before it asks about an unknown digest, in case its own targets change to the same set,
/// nanoseconds.
const TIMEOUT_NS: u64 = 1_000_000_000;
/// Pause before a peer is asked again, nanoseconds.
const AGAIN_NS: u64 = 5_000_000_000;
/// How long the last known set of a peer counts while its current one is unknown, nanoseconds.
const TRUSTED_NS: u64 = 10_000_000_000;
/// How long some target must have only one possible owner before this is reported, nanoseconds. New targets normally
/// reach every node within this time.
const LONE_NS: u64 = 5_000_000_000;
/// Maximum number of requests per update.
const FETCHES_MAX: usize = 8;
/// Maximum number of remembered targets that this node has dropped.
const DROPPED_MAX: usize = 100_000;
/// Number of remembered earlier sets of this node. With them a peer gets only the changes.
const OWN_KEPT: usize = 8;

/// A request to a peer for the targets that it knows.
#[derive(Clone, Debug)]
pub struct TargetFetch {
    /// Peer to ask.
    pub from: Arc<Member>,
    /// Its last set that is known here.
    pub base: Arc<TargetKeys>,
}

#[derive(Debug)]
struct PeerTargets {
    generation: u64,
    keys: Arc<TargetKeys>,
    /// Since when its digest is unknown, monotonic nanoseconds.
    open_ns: Option<u64>,
    /// Earliest time of the next request, monotonic nanoseconds.
    next_ns: u64,
}

impl PeerTargets {
    fn new(generation: u64) -> Self {
        Self { generation, keys: Arc::default(), open_ns: None, next_ns: 0 }
    }
}

/// State of the learner on one node.
#[derive(Debug, Default)]
pub struct TargetLearner {
    own: VecDeque<Arc<TargetKeys>>,
    history: OwnHistory,
    /// Whether this node has been ready with a list of each ready peer.
    has_started: bool,
    /// Targets that this node knew and dropped. They do not count as missing just because a dead node knew them too.
    dropped: BTreeSet<u64>,
    peers: BTreeMap<String, PeerTargets>,
    /// Inputs from which `known` was built.
    basis: Vec<(String, u64, bool, &'static str)>,
    known: Arc<KnownTargets>,
    /// Whether targets have only one possible owner now, and since when any has, monotonic nanoseconds.
    lone: (SingleOwnerTargets, Option<u64>),
    /// Since when other nodes are ready and all of them lack a target, monotonic nanoseconds.
    differs_since_ns: Option<u64>,
}

impl TargetLearner {
    /// Sets the targets that this node knows now.
    pub fn set_own(&mut self, keys: TargetKeys) {
        if self.own.front().is_none_or(|own| **own != keys) {
            self.dropped.extend(self.own().without(&keys).iter());
            self.dropped.retain(|key| !keys.contains(*key));
            if self.dropped.len() > DROPPED_MAX {
                self.dropped.clear();
            }
            self.basis.clear();
            self.own.push_front(Arc::new(keys));
            self.own.truncate(OWN_KEPT);
        }
    }

    /// The targets that this node knows.
    pub fn own(&self) -> Arc<TargetKeys> {
        self.own.front().cloned().unwrap_or_default()
    }

    /// An earlier set of this node, by its digest.
    pub fn own_before(&self, digest: u64) -> Option<Arc<TargetKeys>> {
        self.own.iter().find(|k| k.digest() == digest).cloned()
    }

    /// Records the targets that a peer reported.
    pub fn record_targets(&mut self, from: &str, keys: TargetKeys) {
        if let Some(peer) = self.peers.get_mut(from) {
            (peer.keys, peer.open_ns) = (Arc::new(keys), None);
        }
    }

    /// Takes the latest view and returns the requests to send. Call it about once per second.
    pub fn update(&mut self, now_ns: u64, view: &ClusterView) -> Vec<TargetFetch> {
        let mut sets: BTreeMap<u64, Arc<TargetKeys>> =
            self.peers.values().map(|p| (p.keys.digest(), p.keys.clone())).collect();
        // This node's sets come last, so that they replace equal ones.
        sets.extend(self.own.iter().rev().map(|k| (k.digest(), k.clone())));
        sets.entry(0).or_default();
        self.peers.retain(|name, _| view.members.contains_key(name));
        let (mut fetches, mut asked) = (Vec::new(), BTreeSet::new());
        for m in view.peers() {
            let Some(digest) = m.record.targets else {
                self.peers.remove(&m.name);
                continue;
            };
            let peer = self.peers.entry(m.name.clone()).or_insert_with(|| PeerTargets::new(m.generation));
            if peer.generation != m.generation {
                // Another process, perhaps with another configuration.
                *peer = PeerTargets::new(m.generation);
            }
            if let Some(keys) = sets.get(&digest) {
                (peer.keys, peer.open_ns) = (keys.clone(), None);
                continue;
            }
            let due_ns = (*peer.open_ns.get_or_insert(now_ns) + TIMEOUT_NS).max(peer.next_ns);
            if now_ns >= due_ns && m.is_alive() && fetches.len() < FETCHES_MAX && asked.insert(digest) {
                peer.next_ns = now_ns + AGAIN_NS;
                fetches.push(TargetFetch { from: m.clone(), base: peer.keys.clone() });
            }
        }
        self.rebuild(now_ns, view);
        fetches
    }

    /// The known targets of all nodes; the same `Arc` until they change.
    pub fn known(&self) -> Arc<KnownTargets> {
        self.known.clone()
    }

    /// What a node finds at its start is not new to its peers. But until it has their lists it cannot tell, so all is new.
    fn earlier_targets(&mut self, now_ns: u64, view: &ClusterView) -> EarlierTargets {
        let is_ready = |name: &str| view.members.get(name).is_some_and(|m| m.is_ready());
        let is_awaited = |p: &PeerTargets| {
            p.keys.is_empty() && p.open_ns.is_some_and(|since| now_ns.saturating_sub(since) <= TRUSTED_NS)
        };
        if !self.has_started && self.peers.iter().any(|(name, peer)| is_ready(name) && is_awaited(peer)) {
            return EarlierTargets::default();
        }
        if !self.has_started || self.peers.is_empty() {
            self.history = OwnHistory::default();
        }
        self.has_started |= is_ready(&view.me);
        let own = self.own();
        self.history.update(now_ns, own)
    }

    fn rebuild(&mut self, now_ns: u64, view: &ClusterView) {
        let mut nodes: BTreeMap<String, NodeTargets> = BTreeMap::new();
        for (name, peer) in &self.peers {
            let is_stale = peer.open_ns.is_some_and(|since| now_ns.saturating_sub(since) > TRUSTED_NS);
            let keys = if is_stale { Arc::default() } else { peer.keys.clone() };
            nodes.insert(name.clone(), NodeTargets { keys, is_current: peer.open_ns.is_none() });
        }
        if let Some(own) = self.own.front() {
            nodes.insert(view.me.clone(), NodeTargets { keys: own.clone(), is_current: true });
        }
        let line = |(name, n): (&String, &NodeTargets)| {
            let state = view.members.get(name).map_or("", |m| m.shown_state());
            (name.clone(), n.keys.digest(), n.is_current, state)
        };
        let basis: Vec<_> = nodes.iter().map(line).collect();
        if basis != self.basis {
            let mut known = KnownTargets { nodes, lone: self.known.lone, ..KnownTargets::default() };
            known.find_unscraped(view, &self.dropped);
            self.lone.0 = known.find_lone(view);
            (self.basis, self.known) = (basis, Arc::new(known));
        }
        let (lone, since_ns) = &mut self.lone;
        let since = (*lone != SingleOwnerTargets::default()).then(|| since_ns.unwrap_or(now_ns));
        *since_ns = since;
        let lone = if since.is_none_or(|t| now_ns >= t + LONE_NS) { *lone } else { self.known.lone };
        let earlier = Some(self.earlier_targets(now_ns, view));
        let differs_from_peers = self.differs_from_peers(now_ns, view);
        let last = &*self.known;
        if lone != last.lone || differs_from_peers != last.differs_from_peers || earlier != last.earlier {
            self.known = Arc::new(KnownTargets { lone, differs_from_peers, earlier, ..last.clone() });
        }
    }

    fn differs_from_peers(&mut self, now_ns: u64, view: &ClusterView) -> bool {
        let has_peers = view.ready_members(NodeRole::Scrape).iter().any(|m| m.name != view.me);
        let differs = has_peers && self.lone.0.node;
        self.differs_since_ns = differs.then(|| self.differs_since_ns.unwrap_or(now_ns));
        self.differs_since_ns.is_some_and(|since| now_ns >= since + LONE_NS)
    }
}
