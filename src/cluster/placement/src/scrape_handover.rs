//! Decides which targets a node holds. Pure logic without I/O.
//!
//! A slot here is a position among the holders. Only nodes that know a target (`known_targets`) can hold it. A new holder starts
//! when its view changes. A former one is **leaving**: it keeps its turn until an interval has got its scrape without it
//! (`ScrapeTurns::is_relieved`), so no message is needed and no gap arises.
//!
//! A target that left this node's service discovery while other nodes know it has moved to them, because a new
//! configuration reaches the nodes one after the other. Invariant: a target ends with staleness markers only when
//! no node knows it any more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_cluster::NodeRole;
use koios_model::ReplicaSlot;

use crate::scrape_balancer::SlotAssignments;
use koios_cluster::ownership::owners;
use koios_cluster::view::cluster_view::{ClusterView, Member};

/// For how long a node keeps a target of which it hears nothing, milliseconds.
pub fn overlap_ms(interval_ms: i64) -> i64 {
    2 * interval_ms.max(0) + 10_000
}

/// Nodes that can own slots of the target with hash `key`: ready nodes that scrape and know it.
pub fn candidates(view: &ClusterView, key: u64) -> Vec<Arc<Member>> {
    let mut ready = view.ready_members(NodeRole::Scrape);
    ready.retain(|m| view.known.may_own(&m.name, key));
    ready
}

/// The owner of each slot of the target with hash `key`: slot `i` belongs to the `i`-th candidate, in rank order over
/// distinct zones. There are never more slots than candidates.
pub fn slot_owners(view: &ClusterView, key: u64, replicas: u8) -> Vec<Arc<Member>> {
    among(&candidates(view, key), key, replicas)
}

fn among(candidates: &[Arc<Member>], key: u64, replicas: u8) -> Vec<Arc<Member>> {
    let wanted = usize::from(replicas.clamp(1, ReplicaSlot::MAX)).min(candidates.len());
    owners(candidates, key, wanted)
}

/// What the ownership decision needs to know of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandoverTarget {
    /// Hash of the target.
    pub key: u64,
    /// Time between scrapes, milliseconds.
    pub interval_ms: i64,
    /// Whether it is of a new version of its job, which reaches the nodes one after the other.
    pub is_of_new_version: bool,
}

impl HandoverTarget {
    /// Whether a peer may own this target of this node. One that service discovery has just found is expected there too.
    pub(crate) fn may_be_owned_by(&self, peer: &str, view: &ClusterView) -> bool {
        view.known.may_own_soon(peer, self.key, if self.is_of_new_version { 0 } else { self.interval_ms })
    }
}

/// A target that this node holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldTarget {
    /// The position that this node has among the holders, or has had last.
    pub slot: ReplicaSlot,
    /// Whether other nodes are its holders now.
    pub is_leaving: bool,
    interval_ms: i64,
    /// Since when no node is known to know it, while the list of some node has not arrived. Monotonic nanoseconds.
    unclear_since_ns: Option<u64>,
}

/// The targets that one node holds.
#[derive(Debug, Default)]
pub struct ScrapeHandover {
    held: BTreeMap<u64, HeldTarget>,
}

impl ScrapeHandover {
    /// Takes a new view (the one that decides ownership), new targets or new slot assignments. Call it at every change, and
    /// about once a second while `is_waiting`. Returns the targets that it has held and that no node knows any more.
    pub fn update(
        &mut self,
        now_ns: u64,
        view: &ClusterView,
        replicas: u8,
        targets: &[HandoverTarget],
        moves: &SlotAssignments,
    ) -> Vec<u64> {
        let ready = view.ready_members(NodeRole::Scrape);
        self.held.values_mut().for_each(|held| held.is_leaving = true);
        for t in targets {
            // The view's data about this node itself can be slightly outdated.
            let knows = |m: &&Arc<Member>| m.name == view.me || t.may_be_owned_by(&m.name, view);
            let owners = among(&Vec::from_iter(ready.iter().filter(knows).cloned()), t.key, replicas);
            let mut slots = (0..).map(ReplicaSlot).zip(&owners);
            if let Some((slot, _)) = slots.find(|(slot, m)| moves.holder(t.key, *slot, &m.name) == view.me) {
                let held = HeldTarget {
                    slot,
                    is_leaving: false,
                    interval_ms: t.interval_ms,
                    unclear_since_ns: None,
                };
                self.held.insert(t.key, held);
            }
        }
        let known_here = BTreeSet::from_iter(targets.iter().map(|t| t.key));
        let others = || ready.iter().filter(|m| m.name != view.me);
        let is_pending = others().any(|m| view.known.is_pending(&m.name));
        let has_vanished = |key: &u64, held: &mut HeldTarget| {
            if known_here.contains(key) || others().any(|m| view.known.has(&m.name, *key)) {
                held.unclear_since_ns = None;
                return false;
            }
            let unclear_ms = (now_ns - *held.unclear_since_ns.get_or_insert(now_ns)) / 1_000_000;
            !is_pending || unclear_ms >= overlap_ms(held.interval_ms).unsigned_abs()
        };
        self.held.extract_if(.., has_vanished).map(|(key, _)| key).collect()
    }

    /// Forgets a target that others have taken over, or whose end the caller takes care of.
    pub fn forget(&mut self, key: u64) {
        self.held.remove(&key);
    }

    /// Whether time alone may end a target.
    pub fn is_waiting(&self) -> bool {
        self.held.values().any(|held| held.unclear_since_ns.is_some())
    }

    /// The targets by their keys.
    pub fn held(&self) -> &BTreeMap<u64, HeldTarget> {
        &self.held
    }

    /// The keys of the leaving targets that other nodes may take over.
    pub fn leaving(&self) -> impl Iterator<Item = u64> {
        self.held
            .iter()
            .filter(|(_, held)| held.is_leaving && held.unclear_since_ns.is_none())
            .map(|(key, _)| *key)
    }
}

#[cfg(test)]
mod tests;
