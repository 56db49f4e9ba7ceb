//! Decides which nodes hold a target, without a gap when they change. Pure logic without I/O.
//!
//! A slot here is a position among the holders. Which of them asks the target in an interval is up to `scrape_turns`.
//!
//! Only nodes that know the target (`known_targets`) can own its slots. A new owner starts when its view changes. After
//! its first stored scrape it notifies the old owner from when on the slot is covered. The old owner stays a holder
//! until then, and asks the new one from time to time in case a message was lost.
//! The old owner stops by itself, after two intervals and ten seconds, only where no
//! notification would come: the slot no longer exists, or the new owner publishes no digest of its targets. When an
//! owner dies, the owner of the slot in the next view starts scraping.
//!
//! A target that left this node's service discovery while other nodes know it has moved to them, because a new
//! configuration reaches the nodes one after the other. Invariant: a scrape loop ends with staleness markers only when
//! no node knows its target any more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_cluster::NodeRole;
use koios_model::ReplicaSlot;

use crate::scrape_balancer::SlotAssignments;
use koios_cluster::ownership::owners;
use koios_cluster::view::cluster_view::{ClusterView, Member};

/// Pause between two requests that ask the new owner whether it has started, nanoseconds.
const ASK_NS: u64 = 5_000_000_000;
/// Maximum number of nodes that are notified of the start of one loop.
const TOLD_MAX: usize = 16;

/// How long the old owner keeps scraping a slot when nobody will notify it, milliseconds.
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

/// What the caller must do for a scrape loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverAction {
    /// Start scraping.
    Start {
        /// Hash of the target.
        key: u64,
        /// Replica slot to scrape.
        slot: ReplicaSlot,
    },
    /// Stop scraping.
    Stop {
        /// Hash of the target.
        key: u64,
        /// Replica slot that is no longer scraped here.
        slot: ReplicaSlot,
        /// Whether to write staleness markers: the target is gone, not just moved.
        mark_stale: bool,
    },
    /// Notify `to` that this node scrapes the slot since `since_ms`. The caller does not wait for a reply.
    NotifyOwner {
        /// Name of the old owner.
        to: String,
        /// Hash of the target.
        key: u64,
        /// Which of the target's replicas is meant.
        slot: ReplicaSlot,
        /// Scheduled time of the first scrape stored here, wall-clock milliseconds.
        since_ms: i64,
    },
    /// Ask `to`, the new owner of the slot, to notify this node when it has stored a scrape.
    Ask {
        /// Name of the new owner.
        to: String,
        /// Hash of the target.
        key: u64,
        /// Which of the target's replicas is meant.
        slot: ReplicaSlot,
    },
}

/// How a loop ends whose slot no longer belongs to this node.
#[derive(Debug)]
struct LeavingSlot {
    /// The new owner, if it can be asked.
    next: Option<String>,
    /// Time of the next request to it, monotonic nanoseconds.
    ask_ns: u64,
    /// If there is no owner to ask: when the loop ends by itself, monotonic nanoseconds.
    ends_ns: Option<u64>,
    /// Whether it then writes staleness markers.
    mark_stale: bool,
}

#[derive(Debug)]
struct SlotLoop {
    interval_ms: i64,
    /// Nodes to notify when a scrape was stored here.
    tell: BTreeSet<String>,
    /// Set when the slot belongs to another node.
    leaving: Option<LeavingSlot>,
    /// Scheduled time of the last scrape stored here, wall-clock milliseconds.
    last_ms: Option<i64>,
    /// Time since when the new owner covers the slot, wall-clock milliseconds.
    covered_ms: Option<i64>,
}

/// Owner of a slot according to this node's view.
enum OwnerState {
    /// This node.
    Here,
    /// Another node, and whether it answers `HandoverAction::Ask`.
    With(String, bool),
    /// Nobody: the target has fewer slots now.
    NoSlot,
    /// No node knows the target.
    Gone,
    /// No node is known to know the target, but the target list of some node has not arrived yet.
    Unclear,
}

/// The scrape loops of one node.
#[derive(Debug, Default)]
pub struct ScrapeHandover {
    loops: BTreeMap<(u64, ReplicaSlot), SlotLoop>,
    owners: BTreeMap<(u64, ReplicaSlot), String>,
}

impl ScrapeHandover {
    /// Takes a new view (the one that decides ownership), new targets or new slot assignments. Call it at every change,
    /// also before this node is ready, so that it knows the previous owners.
    pub fn update_with_assignments(
        &mut self,
        now_ns: u64,
        view: &ClusterView,
        replicas: u8,
        targets: &[HandoverTarget],
        moves: &SlotAssignments,
    ) -> Vec<HandoverAction> {
        let mut steps = Vec::new();
        let ready = view.ready_members(NodeRole::Scrape);
        let mut intervals: BTreeMap<u64, i64> = BTreeMap::new();
        let mut owners: BTreeMap<(u64, ReplicaSlot), String> = BTreeMap::new();
        for t in targets {
            intervals.insert(t.key, t.interval_ms);
            // The view's data about this node itself can be slightly outdated.
            let knows = |m: &&Arc<Member>| m.name == view.me || t.may_be_owned_by(&m.name, view);
            let candidates: Vec<_> = ready.iter().filter(knows).cloned().collect();
            for (i, m) in among(&candidates, t.key, replicas).iter().enumerate() {
                let slot = ReplicaSlot(i as u8);
                owners.insert((t.key, slot), moves.holder(t.key, slot, &m.name).to_owned());
            }
        }
        self.loops.retain(|&(key, slot), l| {
            let owner_state = match intervals.get(&key) {
                Some(interval_ms) => {
                    l.interval_ms = *interval_ms;
                    owner_state(view, owners.get(&(key, slot)))
                }
                None => elsewhere(view, &ready, (key, slot), replicas),
            };
            match l.settle(now_ns, owner_state) {
                Some(mark_stale) => {
                    steps.push(HandoverAction::Stop { key, slot, mark_stale });
                    false
                }
                None => true,
            }
        });
        for (&(key, slot), owner) in owners.iter().filter(|(_, o)| **o == view.me) {
            let before = self.owners.get(&(key, slot)).filter(|b| *b != owner);
            let interval_ms = intervals[&key];
            self.loops.entry((key, slot)).or_insert_with(|| {
                steps.push(HandoverAction::Start { key, slot });
                let tell = before.cloned().into_iter().collect();
                SlotLoop { interval_ms, tell, leaving: None, last_ms: None, covered_ms: None }
            });
        }
        self.owners = owners;
        steps.extend(self.wait(now_ns));
        steps
    }

    /// Stops the loops whose time has come and asks new owners where due. Call it about once per second while
    /// `is_waiting`.
    pub fn wait(&mut self, now_ns: u64) -> Vec<HandoverAction> {
        let mut steps = Vec::new();
        self.loops.retain(|&(key, slot), l| {
            let is_relieved = l.is_replaced();
            let Some(leaving) = &mut l.leaving else { return true };
            let is_over = leaving.ends_ns.is_some_and(|t| now_ns >= t);
            if is_relieved || is_over {
                steps.push(HandoverAction::Stop {
                    key,
                    slot,
                    mark_stale: !is_relieved && leaving.mark_stale,
                });
                return false;
            }
            if let Some(to) = leaving.next.clone().filter(|_| now_ns >= leaving.ask_ns) {
                leaving.ask_ns = now_ns + ASK_NS;
                steps.push(HandoverAction::Ask { to, key, slot });
            }
            true
        });
        steps
    }

    /// Records that the scrape scheduled at `due_ms` was stored.
    pub fn scrape_stored(&mut self, key: u64, slot: ReplicaSlot, due_ms: i64) -> Vec<HandoverAction> {
        let Some(l) = self.loops.get_mut(&(key, slot)) else { return Vec::new() };
        l.last_ms = Some(due_ms);
        if l.leaving.is_some() {
            return self.notify_previous_owner(key, slot);
        }
        let tell = std::mem::take(&mut l.tell).into_iter();
        tell.map(|to| HandoverAction::NotifyOwner { to, key, slot, since_ms: due_ms }).collect()
    }

    /// A peer reports that it covers the slot since `since_ms`. This counts only if the slot belongs to another node in
    /// this node's own view. With an outdated view both nodes hold the target for a while, but never none.
    pub fn covered_by_peer(&mut self, key: u64, slot: ReplicaSlot, since_ms: i64) -> Vec<HandoverAction> {
        if let Some(l) = self.loops.get_mut(&(key, slot)) {
            l.covered_ms = Some(l.covered_ms.map_or(since_ms, |t| t.min(since_ms)));
        }
        self.notify_previous_owner(key, slot)
    }

    /// The old owner `by` keeps scraping a slot until it learns that a scrape was stored here. It is notified after the
    /// next one.
    pub fn asked(&mut self, key: u64, slot: ReplicaSlot, by: &str) {
        let own = self.loops.get_mut(&(key, slot)).filter(|l| l.leaving.is_none());
        if let Some(l) = own.filter(|l| l.tell.len() < TOLD_MAX) {
            l.tell.insert(by.to_owned());
        }
    }

    /// Forgets the loops of a target whose end the caller takes care of.
    pub fn forget(&mut self, key: u64) {
        (0..ReplicaSlot::MAX).for_each(|slot| _ = self.loops.remove(&(key, ReplicaSlot(slot))));
    }

    /// Whether any loop is being handed over.
    pub fn is_waiting(&self) -> bool {
        self.loops.values().any(|l| l.leaving.is_some())
    }

    /// Whether a loop only runs until another node has taken over.
    pub fn is_lingering(&self, key: u64, slot: ReplicaSlot) -> bool {
        self.loops.get(&(key, slot)).is_some_and(|l| l.leaving.is_some())
    }

    fn notify_previous_owner(&mut self, key: u64, slot: ReplicaSlot) -> Vec<HandoverAction> {
        if self.loops.get(&(key, slot)).is_some_and(SlotLoop::is_replaced) {
            self.loops.remove(&(key, slot));
            return vec![HandoverAction::Stop { key, slot, mark_stale: false }];
        }
        Vec::new()
    }
}

/// Owner of a slot whose target this node knows.
fn owner_state(view: &ClusterView, owner: Option<&String>) -> OwnerState {
    match owner {
        Some(name) if *name == view.me => OwnerState::Here,
        Some(name) => OwnerState::with(view, name),
        None => OwnerState::NoSlot,
    }
}

/// Owner of a slot whose target left this node's service discovery.
fn elsewhere(
    view: &ClusterView,
    ready: &[Arc<Member>],
    (key, slot): (u64, ReplicaSlot),
    replicas: u8,
) -> OwnerState {
    let others = || ready.iter().filter(|m| m.name != view.me);
    let know: Vec<Arc<Member>> = others().filter(|m| view.known.has(&m.name, key)).cloned().collect();
    if know.is_empty() {
        return if others().any(|m| view.known.is_pending(&m.name)) {
            OwnerState::Unclear
        } else {
            OwnerState::Gone
        };
    }
    let owners = among(&know, key, replicas);
    owners.get(usize::from(slot.0)).map_or(OwnerState::NoSlot, |m| OwnerState::with(view, &m.name))
}

impl OwnerState {
    fn with(view: &ClusterView, name: &str) -> Self {
        let answers = view.members.get(name).is_some_and(|m| m.record.targets.is_some());
        OwnerState::With(name.to_owned(), answers)
    }
}

impl SlotLoop {
    /// Takes the new owner of the slot. `Some` means that the loop ends at once, with staleness markers if true.
    fn settle(&mut self, now_ns: u64, owner_state: OwnerState) -> Option<bool> {
        let linger_ns = overlap_ms(self.interval_ms) as u64 * 1_000_000;
        let (next, mark_stale) = match owner_state {
            OwnerState::Gone => return Some(true),
            OwnerState::Here => {
                (self.leaving, self.covered_ms) = (None, None);
                return None;
            }
            OwnerState::With(name, true) => (Some(name), false),
            OwnerState::With(_, false) | OwnerState::NoSlot => (None, false),
            OwnerState::Unclear => (None, true),
        };
        self.tell.clear();
        let old = self.leaving.take();
        let ends_ns = old.as_ref().and_then(|l| l.ends_ns).unwrap_or(now_ns + linger_ns);
        let ends_ns = next.is_none().then_some(ends_ns);
        let ask_ns = old.filter(|l| l.next == next).map_or(now_ns, |l| l.ask_ns);
        self.leaving = Some(LeavingSlot { next, ask_ns, ends_ns, mark_stale });
        None
    }

    /// Whether the slot belongs to another node whose first scrape follows the last one here without a missed scrape
    /// between them.
    fn is_replaced(&self) -> bool {
        let Some(since) = self.covered_ms.filter(|_| self.leaving.is_some()) else { return false };
        self.last_ms.is_none_or(|last| last.saturating_add(self.interval_ms) >= since)
    }
}

#[cfg(test)]
mod tests;
