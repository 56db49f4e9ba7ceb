//! Bounded load for nodes that scrape (Mirrokni, Thorup and Zadimoghaddam, "Consistent hashing with bounded loads",
//! 2017): a node with more than its share of samples gives replica slots to the next nodes in rank. Pure logic without
//! I/O.
//!
//! Rendezvous hashing spreads targets, not samples: one target may return as many samples as a thousand others. Only
//! its owner knows how many samples a target returns, so the owner decides. If it scrapes more than `OVERLOAD_FACTOR`
//! times the mean samples per second of the ready nodes, it offers slots to nodes that stay below `FULL_LOAD_FACTOR`
//! times the mean with them. The difference between the two factors is the hysteresis. Both sides remember an accepted
//! slot for `SLOT_MOVE_NS` and treat it as the receiver's. The move itself is a normal handover (`scrape_handover`): no
//! gap and no staleness marker.
//!
//! Invariants:
//!   * A slot moves only after the receiver has accepted it, so it always has an owner, or two for a moment.
//!   * An accepted slot is not passed on.
//!   * Nothing moves while a load is unknown, while nodes come and go, or below `SAMPLES_PER_SECOND_MIN`.
//!   * A move ends after its time, when either process ends, when the slot no longer belongs to the giving node by
//!     rank, or when the receiver gets another slot of the target by rank.
//!   * The receiver only suspends a move for what it sees of the cluster. The giving node may never see the same, for
//!     example because it was paused, and go on relying on the move.
//!
//! Bounds: `OFFER_MAX` slots per offer, `MOVED_SLOTS_MAX` slots given and as many taken.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_cluster::NodeRole;
use koios_model::ReplicaSlot;

use crate::scrape_handover::{candidates, slot_owners};
use koios_cluster::ownership::ranked;
use koios_cluster::view::cluster_view::{ClusterView, Member};

/// A node whose load is above this multiple of the mean gives slots away.
pub const OVERLOAD_FACTOR: f64 = 1.25;
/// Load, as a multiple of the mean, up to which slots are given and accepted.
pub const FULL_LOAD_FACTOR: f64 = 1.2;
/// Samples per second below which a node never counts as overloaded.
pub const SAMPLES_PER_SECOND_MIN: f64 = 1_000.0;
/// How long a slot stays with its receiver, nanoseconds.
pub const SLOT_MOVE_NS: u64 = 600_000_000_000;
/// A slot that would still be too much for its owner is offered to its receiver again this long before the move ends,
/// nanoseconds.
const RENEW_NS: u64 = 120_000_000_000;
/// Pause between offers, and how long the set of ready nodes must have been unchanged, nanoseconds.
const ROUND_NS: u64 = 10_000_000_000;
const SETTLED_NS: u64 = 20_000_000_000;
/// How long the gossiped load of a receiver may lack the slots it was given, and how long a node that refused gets no
/// offers, nanoseconds.
const FRESH_NS: u64 = 30_000_000_000;
const REFUSED_NS: u64 = 60_000_000_000;
/// Maximum number of slots in one offer.
pub const OFFER_MAX: usize = 256;
/// Maximum number of slots given, and of slots taken.
pub const MOVED_SLOTS_MAX: usize = 10_000;
/// The gossiped load is updated when it has changed by more than this fraction.
const STEP: f64 = 0.1;

/// Hash of a target, and its replica slot.
pub type SlotKey = (u64, ReplicaSlot);

/// A slot that this node scrapes and owns, by rank or because it accepted it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HeldSlot {
    /// Hash of the target.
    pub key: u64,
    /// Which of the target's replicas is meant.
    pub slot: ReplicaSlot,
    /// Samples per second; `None` before the first scrape.
    pub rate: Option<f64>,
}

/// Slots that are scraped by another node than their owner by rank.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotAssignments(BTreeMap<SlotKey, (String, String)>);

impl SlotAssignments {
    /// The slots that a node has given away, each with its receiver.
    pub fn given_by(&self, node: &str) -> impl Iterator<Item = (SlotKey, &str)> {
        self.0.iter().filter(move |(_, (from, _))| from == node).map(|(slot, (_, to))| (*slot, to.as_str()))
    }

    /// Adds the move of a slot that has none yet.
    pub fn add(&mut self, slot: SlotKey, from: &str, to: String) {
        self.0.entry(slot).or_insert((from.to_owned(), to));
    }

    /// Node that scrapes a slot whose owner by rank is `owner`.
    pub fn holder<'a>(&'a self, key: u64, slot: ReplicaSlot, owner: &'a str) -> &'a str {
        match self.0.get(&(key, slot)) {
            Some((from, to)) if from == owner => to,
            _ => owner,
        }
    }
}

/// Slots that `to` is asked to take, each with its samples per second.
#[derive(Clone, Debug, PartialEq)]
pub struct SlotOffer {
    /// Node that gets the offer.
    pub to: Arc<Member>,
    /// Offered slots.
    pub slots: Vec<(SlotKey, f64)>,
}

/// A slot that is scraped by another node than its owner by rank.
#[derive(Clone, Debug, PartialEq)]
struct MovedSlot {
    /// Name and generation of the other node.
    with: (String, u64),
    until_ns: u64,
    since_ns: u64,
    rate: f64,
}

/// The slots that one node gave away and took.
#[derive(Debug, Default)]
pub struct ScrapeBalancer {
    given: BTreeMap<SlotKey, MovedSlot>,
    taken: BTreeMap<SlotKey, MovedSlot>,
    /// Slots that were taken, but whose move is not valid in the current view.
    suspended: BTreeMap<SlotKey, MovedSlot>,
    refused: BTreeMap<String, u64>,
    view: Arc<ClusterView>,
    replicas: u8,
    ring_hash: u64,
    changed_ns: u64,
    next_ns: u64,
    load: Option<f64>,
    gossiped_load: Option<u32>,
}

impl ScrapeBalancer {
    /// Takes the view that decides ownership and all slots held here, and returns the offers to send. Call it about
    /// once per second.
    pub fn update(
        &mut self,
        now_ns: u64,
        view: &Arc<ClusterView>,
        replicas: u8,
        held: &[HeldSlot],
    ) -> Vec<SlotOffer> {
        let ring_hash = view.ring_hash();
        if ring_hash != self.ring_hash {
            (self.ring_hash, self.changed_ns) = (ring_hash, now_ns);
        }
        (self.view, self.replicas) = (view.clone(), replicas);
        self.expire(now_ns);
        self.sum_load(held);
        if now_ns < self.next_ns || now_ns.saturating_sub(self.changed_ns) < SETTLED_NS {
            return Vec::new();
        }
        self.next_ns = now_ns + ROUND_NS;
        self.make_offers(now_ns, held)
    }

    /// Removes moves that have ended.
    fn expire(&mut self, now_ns: u64) {
        let (view, replicas) = (self.view.clone(), self.replicas);
        let is_there = |(name, generation): &(String, u64)| {
            view.members.get(name).is_some_and(|m| m.is_ready() && m.generation == *generation)
        };
        let may_move = |(key, slot): &SlotKey, from: &str, to: &str| {
            let owners = slot_owners(&view, *key, replicas);
            owners.get(usize::from(slot.0)).is_some_and(|o| o.name == from)
                && owners.iter().all(|o| o.name != to)
                && view.known.may_own(to, *key)
        };
        self.given
            .retain(|at, m| now_ns < m.until_ns && is_there(&m.with) && may_move(at, &view.me, &m.with.0));
        let accepted = std::mem::take(&mut self.suspended).into_iter().chain(std::mem::take(&mut self.taken));
        (self.taken, self.suspended) = accepted
            .filter(|(_, m)| now_ns < m.until_ns)
            .partition(|(at, m)| is_there(&m.with) && may_move(at, &m.with.0, &view.me));
        self.refused.retain(|_, until_ns| now_ns < *until_ns);
    }

    /// Adds up the load of this node. It is unknown while more than a tenth of the slots was never scraped.
    fn sum_load(&mut self, held: &[HeldSlot]) {
        let mut sum = 0.0;
        let mut unknown = 0;
        let mut taken = self.taken.clone();
        for h in held {
            let moved = taken.remove(&(h.key, h.slot));
            sum += h.rate.or(moved.map(|m| m.rate)).unwrap_or_else(|| {
                unknown += 1;
                0.0
            });
        }
        // Slots that were accepted but are not scraped yet.
        sum += taken.values().map(|m| m.rate).sum::<f64>();
        self.load = (unknown * 10 <= held.len()).then_some(sum);
        self.gossiped_load = match (self.load, self.gossiped_load) {
            (None, _) => None,
            (Some(load), Some(published))
                if (load - f64::from(published)).abs() <= STEP * f64::from(published) =>
            {
                Some(published)
            }
            (Some(load), _) => Some(load.round().min(f64::from(u32::MAX)) as u32),
        };
    }

    /// Samples per second of this node for gossip, in steps, so that the value changes rarely.
    pub fn gossiped_load(&self) -> Option<u32> {
        self.gossiped_load
    }

    /// Mean load of all ready nodes that scrape; `None` while one of them is unknown.
    fn mean(&self) -> Option<f64> {
        let nodes = self.view.ready_members(NodeRole::Scrape);
        let load =
            |m: &Arc<Member>| if m.name == self.view.me { self.load } else { m.record.load.map(f64::from) };
        let loads: Vec<f64> = nodes.iter().map(load).collect::<Option<_>>()?;
        (loads.len() > 1).then(|| loads.iter().sum::<f64>() / loads.len() as f64)
    }

    fn make_offers(&mut self, now_ns: u64, held: &[HeldSlot]) -> Vec<SlotOffer> {
        let (Some(mean), Some(mut load)) = (self.mean(), self.load) else { return Vec::new() };
        let mut out: BTreeMap<String, Vec<(SlotKey, f64)>> = BTreeMap::new();
        // Slots that come back soon and would overload this node again.
        let mut with_returns = load;
        for (at, m) in self.given.iter().filter(|(_, m)| m.until_ns < now_ns + RENEW_NS) {
            with_returns += m.rate;
            let slots = out.entry(m.with.0.clone()).or_default();
            if with_returns > FULL_LOAD_FACTOR * mean && slots.len() < OFFER_MAX {
                slots.push((*at, m.rate));
            }
        }
        if load > OVERLOAD_FACTOR * mean && load > SAMPLES_PER_SECOND_MIN {
            let mut room = self.free_capacity(now_ns, mean);
            let own = |h: &&HeldSlot| !self.taken.contains_key(&(h.key, h.slot));
            let mut slots: Vec<(SlotKey, f64)> =
                held.iter().filter(own).filter_map(|h| Some(((h.key, h.slot), h.rate?))).collect();
            slots.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
            let mut given = self.given.len();
            // Take the largest slots that do not exceed the excess load. If all exceed it, take the smallest one.
            let smallest = slots.last().copied();
            let fitting = slots.into_iter().filter(|(_, rate)| *rate > 0.0);
            for (at, rate) in fitting {
                let excess = load - FULL_LOAD_FACTOR * mean;
                let may = rate <= excess || Some(at) == smallest.map(|s| s.0);
                if excess <= 0.0 || given >= MOVED_SLOTS_MAX || !may {
                    continue;
                }
                let Some(to) = self.pick_receiver(at, rate, &room) else { continue };
                let slots = out.entry(to.clone()).or_default();
                if slots.len() < OFFER_MAX {
                    slots.push((at, rate));
                    given += 1;
                    load -= rate;
                    *room.entry(to).or_default() -= rate;
                }
            }
        }
        let member = |(name, slots): (String, Vec<_>)| {
            Some(SlotOffer { to: self.view.members.get(&name)?.clone(), slots })
        };
        out.into_iter().filter(|(_, slots)| !slots.is_empty()).filter_map(member).collect()
    }

    /// Samples per second that each other node can still take.
    fn free_capacity(&self, now_ns: u64, mean: f64) -> BTreeMap<String, f64> {
        let mut room = BTreeMap::new();
        for m in self.view.ready_members(NodeRole::Scrape) {
            if m.name != self.view.me && !self.refused.contains_key(&m.name) {
                let fresh =
                    |g: &&MovedSlot| g.with.0 == m.name && now_ns.saturating_sub(g.since_ns) < FRESH_NS;
                let coming: f64 = self.given.values().filter(fresh).map(|g| g.rate).sum();
                let load = m.record.load.map_or(f64::INFINITY, f64::from);
                room.insert(m.name.clone(), FULL_LOAD_FACTOR * mean - load - coming);
            }
        }
        room
    }

    /// The highest-ranked node that knows the target and has capacity: first in this zone, then in a zone without
    /// another slot of the target, then anywhere.
    fn pick_receiver(&self, (key, slot): SlotKey, rate: f64, room: &BTreeMap<String, f64>) -> Option<String> {
        let owners = slot_owners(&self.view, key, self.replicas);
        let zone = &self.view.local_member()?.record.zone;
        let used: BTreeSet<&String> = owners.iter().map(|m| &m.record.zone).collect();
        let fits = |m: &&Arc<Member>| {
            !owners.iter().any(|o| o.name == m.name)
                && !self.given.iter().any(|((k, s), g)| *k == key && *s != slot && g.with.0 == m.name)
                && room.get(&m.name).is_some_and(|room| rate <= *room)
        };
        let ranked = ranked(&candidates(&self.view, key), key);
        let order = |m: &&Arc<Member>| match &m.record.zone {
            z if z == zone => 0,
            z if !used.contains(z) => 1,
            _ => 2,
        };
        ranked.iter().filter(fits).min_by_key(order).map(|m| m.name.clone())
    }

    /// Decides about an offer of `from` and returns the accepted slots. A slot that was accepted before is accepted
    /// again, and for longer.
    pub fn accept_offer(
        &mut self,
        now_ns: u64,
        from: &(String, u64),
        slots: &[(SlotKey, f64)],
    ) -> Vec<SlotKey> {
        self.expire(now_ns);
        let is_ready = |m: &Arc<Member>| m.is_ready() && m.generation == from.1;
        let me = self.view.me.clone();
        let (Some(mean), Some(mut load)) = (self.mean(), self.load) else { return Vec::new() };
        if !self.view.members.get(&from.0).is_some_and(is_ready) || from.0 == me {
            return Vec::new();
        }
        let mut accepted = Vec::new();
        for (at, rate) in slots.iter().take(OFFER_MAX).filter(|(_, rate)| rate.is_finite() && *rate >= 0.0) {
            let (key, slot) = *at;
            let owners = slot_owners(&self.view, key, self.replicas);
            let is_theirs = owners.get(usize::from(slot.0)).is_some_and(|o| o.name == from.0);
            let has_another = owners.iter().any(|o| o.name == me)
                || self
                    .taken
                    .range((key, ReplicaSlot(0))..=(key, ReplicaSlot(u8::MAX)))
                    .any(|((_, s), _)| *s != slot);
            let is_known = self.taken.contains_key(at);
            let knows = self.view.known.may_own(&me, key);
            let fits = is_known
                || (load + rate <= FULL_LOAD_FACTOR * mean
                    && self.taken.len() + self.suspended.len() < MOVED_SLOTS_MAX);
            if is_theirs && !has_another && knows && fits {
                load += if is_known { 0.0 } else { *rate };
                let moved = MovedSlot {
                    with: from.clone(),
                    until_ns: now_ns + SLOT_MOVE_NS,
                    since_ns: now_ns,
                    rate: *rate,
                };
                self.suspended.remove(at);
                self.taken.insert(*at, moved);
                accepted.push(*at);
            }
        }
        self.load = Some(load);
        accepted
    }

    /// Records which of the offered slots the node `by` has accepted.
    pub fn offer_accepted(
        &mut self,
        now_ns: u64,
        by: &(String, u64),
        offered: usize,
        taken: &[(SlotKey, f64)],
    ) {
        for (at, rate) in taken {
            let moved = MovedSlot {
                with: by.clone(),
                until_ns: now_ns + SLOT_MOVE_NS,
                since_ns: now_ns,
                rate: *rate,
            };
            self.given.insert(*at, moved);
        }
        if taken.len() < offered {
            self.refused.insert(by.0.clone(), now_ns + REFUSED_NS);
        }
        self.expire(now_ns);
    }

    /// All slots, given and taken, that are not scraped by their owner by rank.
    pub fn assignments(&self) -> SlotAssignments {
        let me = &self.view.me;
        let given = self.given.iter().map(|(at, m)| (*at, (me.clone(), m.with.0.clone())));
        let taken = self.taken.iter().map(|(at, m)| (*at, (m.with.0.clone(), me.clone())));
        SlotAssignments(given.chain(taken).collect())
    }

    /// The node that a slot was taken from, and until when, monotonic nanoseconds.
    pub fn previous_owner(&self, at: &SlotKey) -> Option<(&str, u64)> {
        self.taken.get(at).map(|m| (m.with.0.as_str(), m.until_ns))
    }

    /// Number of slots given and taken.
    pub fn moved_slot_counts(&self) -> (usize, usize) {
        (self.given.len(), self.taken.len())
    }
}

#[cfg(test)]
mod tests;
