//! The leases that peers have granted to this node, and which requests they make needless. Pure.

use std::collections::HashMap;

use koios_cluster::Member;
use koios_model::{Clock, MatchType, Matcher};
use koios_store::ExternalLabelMode;
use xxhash_rust::xxh64::xxh64;

use super::TERM_NS;
use crate::request::fragment::FragmentRequest;

/// For how long after its request a lease is used, nanoseconds. The clocks of two nodes may differ in speed by a tenth.
const USED_NS: u64 = TERM_NS / 10 * 9;
/// Labels that are remembered for one peer.
const LABELS_MAX: usize = 128;

/// A moment by both clocks: the monotonic one stands still while a machine is suspended, and the other one may jump.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseTime {
    mono_ns: u64,
    wall_ms: i64,
}

impl LeaseTime {
    /// The current moment.
    pub fn now(clock: &dyn Clock) -> Self {
        Self { mono_ns: clock.mono_ns(), wall_ms: clock.now_ms() }
    }

    fn is_recent(self, now: Self) -> bool {
        now.mono_ns.saturating_sub(self.mono_ns) < USED_NS
            && now.wall_ms.abs_diff(self.wall_ms) < USED_NS / 1_000_000
    }
}

/// A lease as its holder knows it.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    /// The number that the peer gave it.
    pub number: u64,
    /// A moment before its request was sent.
    pub asked: LeaseTime,
}

impl Lease {
    /// Whether it has run out. It may be revoked earlier.
    fn is_over(&self, now: LeaseTime) -> bool {
        !self.asked.is_recent(now)
    }
}

#[derive(Debug, Default)]
struct PeerLeases {
    /// Leases with lower numbers are void, also those whose response is still on its way.
    revoked: u64,
    /// When `revoked` was set or a lease was added, monotonic nanoseconds.
    changed_ns: u64,
    /// Equality matchers that no series of the peer's head matches.
    lacks: Vec<(Matcher, Lease)>,
}

/// The leases of all peers.
#[derive(Debug, Default)]
pub struct HeldLeases {
    /// By the hash of name and generation.
    peers: HashMap<u64, PeerLeases>,
}

fn process_key(name: &str, generation: u64) -> u64 {
    xxh64(name.as_bytes(), generation)
}

/// Whether a request reads only a head, by the labels that its series are stored with. Leases are about no other.
pub fn can_be_leased(scope: &FragmentRequest) -> bool {
    scope.own
        && scope.blocks.is_empty()
        && !scope.whole_bucket
        && scope.label_mode == ExternalLabelMode::WithoutClusterLabels
}

/// Whether a matcher selects the series that have one label name and value.
pub fn names_label(matcher: &Matcher) -> bool {
    matcher.kind == MatchType::Equal && !matcher.value.is_empty()
}

impl HeldLeases {
    /// Records that no series in the head of `node` matches `label`. The catalogue of this node must have all blocks into
    /// which that head was cut lately: a node that is not asked cannot name them.
    pub fn add(&mut self, node: &Member, label: &Matcher, lease: Lease, now: LeaseTime) {
        let peer = self.peer(&node.name, node.generation, now);
        peer.lacks.retain(|(known, lease)| known != label && !lease.is_over(now));
        if peer.lacks.len() < LABELS_MAX && names_label(label) {
            peer.lacks.push((label.clone(), lease));
        }
    }

    /// Applies a revocation from a process.
    pub fn revoke(&mut self, name: &str, generation: u64, number: u64, now: LeaseTime) {
        let peer = self.peer(name, generation, now);
        peer.revoked = peer.revoked.max(number);
    }

    /// Whether a lease of `node` holds.
    fn is_valid(&self, node: &Member, lease: &Lease, now: LeaseTime) -> bool {
        let peer = self.peers.get(&process_key(&node.name, node.generation));
        !lease.is_over(now) && peer.is_none_or(|peer| lease.number >= peer.revoked)
    }

    /// Whether `node` has promised that it has nothing for a request. `now` must not be before the query began.
    pub fn excludes(
        &self,
        node: &Member,
        scope: &FragmentRequest,
        matchers: &[Matcher],
        now: LeaseTime,
    ) -> bool {
        let Some(peer) = self.peers.get(&process_key(&node.name, node.generation)) else { return false };
        can_be_leased(scope)
            && peer
                .lacks
                .iter()
                .any(|(label, lease)| matchers.contains(label) && self.is_valid(node, lease, now))
    }

    fn peer(&mut self, name: &str, generation: u64, now: LeaseTime) -> &mut PeerLeases {
        let key = process_key(name, generation);
        if !self.peers.contains_key(&key) {
            // What was revoked longer ago has run out too.
            self.peers.retain(|_, peer| now.mono_ns.saturating_sub(peer.changed_ns) < TERM_NS);
        }
        let peer = self.peers.entry(key).or_default();
        peer.changed_ns = peer.changed_ns.max(now.mono_ns);
        peer
    }
}
