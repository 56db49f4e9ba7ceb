//! ScrapeLoad: measures how much this node scrapes, and moves replica slots to peers when that is too much.
//!
//! The pools report what they scrape and follow the moved slots. `Discovery` calls `rebalance` every second,
//! and membership publishes the load by gossip. The pure type `koios_placement::ScrapeBalancer` decides which
//! slots move to which node. There are two messages, `Offered` and its response `Taken`. Losing one does no harm.
//!
//! Bound: the slots that the node scrapes, and the bounds of `koios_placement::scrape_balancer`.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_cluster::{ClusterView, Member};
use koios_model::{Clock, ReplicaSlot};
use koios_peer_calls::{NodeReports, PeerCalls, Report};
use koios_placement::ScrapeBalancer;
use koios_placement::scrape_balancer::{HeldSlot, OFFER_MAX, SlotAssignments, SlotKey};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::peer_messages::{HexKey, PeerNotifier};

koios_peer_calls::peer_call! {
    /// Slots that the sender wants to give to the called node.
    Offered = Action("offered", SlotMessage) -> ();
    /// The slots of an offer that the sender has accepted.
    Taken = Action("taken", SlotMessage) -> ();
}

#[derive(Serialize, Deserialize)]
struct SlotMessage {
    from: String,
    generation: u64,
    /// Number of slots in the offer.
    offered: Option<usize>,
    /// Target, slot, and samples per second.
    slots: Vec<(HexKey, u8, f64)>,
}

impl SlotMessage {
    fn new(me: &Member, slots: &[(SlotKey, f64)], offered: usize) -> Self {
        let slots = slots.iter().map(|&((key, slot), rate)| (HexKey(key), slot.0, rate)).collect();
        Self { from: me.name.clone(), generation: me.generation, offered: Some(offered), slots }
    }

    fn sender(&self) -> (String, u64) {
        (self.from.clone(), self.generation)
    }

    fn slots(&self) -> Vec<(SlotKey, f64)> {
        self.slots
            .iter()
            .take(OFFER_MAX)
            .map(|&(key, slot, rate)| ((key.0, ReplicaSlot(slot)), rate))
            .collect()
    }
}

/// Target, slot and receiver of each slot that a node has given away. The other holders must know where scrapes go.
#[derive(Serialize, Deserialize)]
struct GivenSlots(Vec<(HexKey, u8, String)>);

impl Report for GivenSlots {
    const NAME: &'static str = "given_slots";
}

#[derive(Default)]
struct LoadState {
    balance: ScrapeBalancer,
    jobs: BTreeMap<String, Vec<HeldSlot>>,
    moves: Arc<SlotAssignments>,
    all_moves: Arc<SlotAssignments>,
}

/// The scrape load of this node, and the slots that were moved because of it.
pub struct ScrapeLoad {
    clock: Arc<dyn Clock>,
    inner: Mutex<LoadState>,
}

impl LoadState {
    /// Publishes the slots that this node has given away, and reads those of its peers.
    fn share_moves(&mut self, view: &ClusterView, reports: &NodeReports) {
        let given =
            self.moves.given_by(&view.me).map(|((key, slot), to)| (HexKey(key), slot.0, to.to_owned()));
        reports.publish(Some(&GivenSlots(given.collect())));
        let mut all = (*self.moves).clone();
        for peer in view.peers().filter(|peer| peer.is_ready()) {
            for (key, slot, to) in reports.get::<GivenSlots>(peer).into_iter().flat_map(|given| given.0) {
                all.add((key.0, ReplicaSlot(slot)), &peer.name, to);
            }
        }
        if all != *self.all_moves {
            self.all_moves = Arc::new(all);
        }
    }

    fn note_moves(&mut self) {
        let moves = self.balance.assignments();
        if moves != *self.moves {
            self.moves = Arc::new(moves);
        }
    }
}

impl ScrapeLoad {
    /// No load yet.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, inner: Mutex::default() }
    }

    /// Sets the slots of a job that are assigned to this node, with their load.
    pub fn set_job_load(&self, job: &str, held: Vec<HeldSlot>) {
        self.inner.lock().jobs.insert(job.to_owned(), held);
    }

    /// Removes a job that no longer exists.
    pub fn remove(&self, job: &str) {
        self.inner.lock().jobs.remove(job);
    }

    /// Slots that are not scraped by the owner that the ranking selects. Returns the same `Arc` until they
    /// change.
    pub fn moves(&self) -> Arc<SlotAssignments> {
        self.inner.lock().moves.clone()
    }

    /// Like `moves`, with those between other nodes as far as they are known.
    pub fn all_moves(&self) -> Arc<SlotAssignments> {
        self.inner.lock().all_moves.clone()
    }

    /// The load as published by gossip, samples per second.
    pub fn gossiped_load(&self) -> Option<u32> {
        self.inner.lock().balance.gossiped_load()
    }

    /// Number of slots moved to peers, and taken from peers.
    pub fn moved_slot_counts(&self) -> (usize, usize) {
        self.inner.lock().balance.moved_slot_counts()
    }

    /// The node from which a slot was taken, and until when, wall-clock milliseconds.
    pub fn previous_owner(&self, key: u64, slot: ReplicaSlot) -> Option<(String, i64)> {
        let inner = self.inner.lock();
        let (from, until_ns) = inner.balance.previous_owner(&(key, slot))?;
        let left_ms = until_ns.saturating_sub(self.clock.mono_ns()) / 1_000_000;
        Some((from.to_owned(), self.clock.now_ms().saturating_add(left_ms as i64)))
    }

    /// Checks the load and offers slots to peers if it is too high.
    pub fn rebalance(&self, view: &Arc<ClusterView>, replicas: u8, peers: &PeerNotifier) {
        let mut inner = self.inner.lock();
        let held: Vec<HeldSlot> = inner.jobs.values().flatten().copied().collect();
        let offers = inner.balance.update(self.clock.mono_ns(), view, replicas, &held);
        inner.note_moves();
        inner.share_moves(view, peers.peers.reports());
        drop(inner);
        let Some(me) = view.local_member() else { return };
        for offer in offers {
            peers.send::<Offered>(&offer.to.name, SlotMessage::new(me, &offer.slots, offer.slots.len()));
        }
    }

    /// Takes the offers of peers, and their responses to the offers of this node.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls, peers: PeerNotifier) {
        let load = self.clone();
        calls.register::<Offered, _>(move |offer| {
            if let Some(response) = load.handle_offer(&offer, &peers.gossip.view()) {
                peers.send::<Taken>(&offer.from, response);
            }
            async { Ok(()) }
        });
        let load = self.clone();
        calls.register::<Taken, _>(move |taken| {
            load.handle_taken(&taken);
            async { Ok(()) }
        });
    }

    /// Returns the response, with the accepted slots.
    fn handle_offer(&self, offer: &SlotMessage, view: &ClusterView) -> Option<SlotMessage> {
        let slots = offer.slots();
        let mut inner = self.inner.lock();
        let taken = inner.balance.accept_offer(self.clock.mono_ns(), &offer.sender(), &slots);
        inner.note_moves();
        drop(inner);
        let accepted = Vec::from_iter(slots.iter().filter(|(slot, _)| taken.contains(slot)).copied());
        Some(SlotMessage::new(view.local_member()?, &accepted, slots.len()))
    }

    fn handle_taken(&self, taken: &SlotMessage) {
        let slots = taken.slots();
        let offered = taken.offered.unwrap_or(slots.len());
        let mut inner = self.inner.lock();
        inner.balance.offer_accepted(self.clock.mono_ns(), &taken.sender(), offered, &slots);
        inner.note_moves();
    }
}

#[cfg(test)]
mod tests {
    use koios_model::ManualClock;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn nonsense_is_refused_and_strangers_give_nothing() {
        let scrape_load = ScrapeLoad::new(ManualClock::at(0));
        for bad in
            [json!({}), json!({"from": "a"}), json!({"from": "a", "generation": 1, "slots": [["x", 0, 1]]})]
        {
            assert!(from_value::<SlotMessage>(bad.clone()).is_err(), "{bad}");
        }
        let offer: SlotMessage =
            from_value(json!({"from": "a", "generation": 1, "slots": [["00ff", 1, 2.5]]})).unwrap();
        assert_eq!(offer.sender(), ("a".to_owned(), 1));
        assert_eq!(offer.slots(), [((255, ReplicaSlot(1)), 2.5)]);
        scrape_load.handle_offer(&offer, &ClusterView::default());
        assert_eq!(
            (scrape_load.moved_slot_counts(), scrape_load.previous_owner(255, ReplicaSlot(1))),
            ((0, 0), None)
        );
    }
}
