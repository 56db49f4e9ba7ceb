//! ScrapeLoad: measures how much this node scrapes, and moves replica slots to peers when that is too much.
//!
//! The pools report what they scrape and follow the moved slots. `Discovery` calls `rebalance` every second,
//! and membership publishes the load by gossip. The pure type `koios_placement::ScrapeBalancer` decides which
//! slots move to which node. There are two messages, both JSON; it does no harm if one is lost:
//! `{"offered":{"from","generation","slots":[[key,slot,rate],…]}}` and the response `{"taken":{…}}` with the
//! accepted slots and the number of offered ones. Keys are in hexadecimal.
//!
//! Bound: the slots that the node scrapes, and the bounds of `koios_placement::scrape_balancer`.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_cluster::{ClusterView, Member};
use koios_model::{Clock, ReplicaSlot};
use koios_placement::ScrapeBalancer;
use koios_placement::scrape_balancer::{HeldSlot, OFFER_MAX, SlotAssignments, SlotKey};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::pool::SendToNode;

#[derive(Default)]
struct LoadState {
    balance: ScrapeBalancer,
    jobs: BTreeMap<String, Vec<HeldSlot>>,
    moves: Arc<SlotAssignments>,
}

/// See the module documentation.
pub struct ScrapeLoad {
    clock: Arc<dyn Clock>,
    inner: Mutex<LoadState>,
}

impl LoadState {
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
    pub fn rebalance(&self, view: &Arc<ClusterView>, replicas: u8, tell: &SendToNode) {
        let mut inner = self.inner.lock();
        let held: Vec<HeldSlot> = inner.jobs.values().flatten().copied().collect();
        let offers = inner.balance.update(self.clock.mono_ns(), view, replicas, &held);
        inner.note_moves();
        drop(inner);
        let Some(me) = view.local_member() else { return };
        for offer in offers {
            tell(offer.to.name.clone(), message("offered", me, &offer.slots, offer.slots.len()));
        }
    }

    /// Handles the offer of a peer and responds with the accepted slots.
    ///
    /// # Errors
    /// When the message is invalid.
    pub fn handle_offer(&self, offered: &Value, view: &ClusterView, tell: &SendToNode) -> Result<(), String> {
        let (from, slots, _) = read(offered)?;
        let mut inner = self.inner.lock();
        let taken = inner.balance.accept_offer(self.clock.mono_ns(), &from, &slots);
        inner.note_moves();
        drop(inner);
        let answer: Vec<(SlotKey, f64)> =
            slots.iter().filter(|(at, _)| taken.contains(at)).copied().collect();
        if let Some(me) = view.local_member() {
            tell(from.0, message("taken", me, &answer, slots.len()));
        }
        Ok(())
    }

    /// Handles the response to an offer.
    ///
    /// # Errors
    /// When the message is invalid.
    pub fn handle_accepted(&self, taken: &Value) -> Result<(), String> {
        let (by, slots, offered) = read(taken)?;
        let mut inner = self.inner.lock();
        inner.balance.offer_accepted(self.clock.mono_ns(), &by, offered, &slots);
        inner.note_moves();
        Ok(())
    }
}

fn message(word: &str, me: &Member, slots: &[(SlotKey, f64)], offered: usize) -> String {
    let slots: Vec<Value> =
        slots.iter().map(|((key, slot), rate)| json!([format!("{key:016x}"), slot.0, rate])).collect();
    json!({ word: { "from": me.name, "generation": me.generation, "offered": offered, "slots": slots } })
        .to_string()
}

type SlotMessage = ((String, u64), Vec<(SlotKey, f64)>, usize);

fn read(said: &Value) -> Result<SlotMessage, String> {
    let from = said["from"].as_str().ok_or("scrape load message: from is missing")?.to_owned();
    let generation = said["generation"].as_u64().ok_or("scrape load message: generation is missing")?;
    let slot = |v: &Value| {
        let key = u64::from_str_radix(v[0].as_str()?, 16).ok()?;
        Some(((key, ReplicaSlot(u8::try_from(v[1].as_u64()?).ok()?)), v[2].as_f64()?))
    };
    let slots = said["slots"].as_array().ok_or("scrape load message: slots are missing")?;
    let slots: Option<Vec<(SlotKey, f64)>> = slots.iter().take(OFFER_MAX).map(slot).collect();
    let slots = slots.ok_or("scrape load message: a slot is not [key, slot, rate]")?;
    let offered = said["offered"].as_u64().map_or(slots.len(), |n| n as usize);
    Ok(((from, generation), slots, offered))
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_model::ManualClock;

    #[test]
    fn nonsense_is_refused_and_strangers_give_nothing() {
        let scrape_load = ScrapeLoad::new(ManualClock::at(0));
        let silent: SendToNode = Arc::new(|_, _| {});
        let view = ClusterView::default();
        for bad in
            [json!({}), json!({"from": "a"}), json!({"from": "a", "generation": 1, "slots": [["x", 0, 1]]})]
        {
            let why = scrape_load.handle_offer(&bad, &view, &silent).unwrap_err();
            assert!(why.starts_with("scrape load message:"), "{why}");
            assert_eq!(scrape_load.handle_accepted(&bad).unwrap_err(), why);
        }
        let offer = json!({"from": "a", "generation": 1, "slots": [["00ff", 1, 2.5]]});
        assert_eq!(read(&offer).unwrap(), (("a".to_owned(), 1), vec![((255, ReplicaSlot(1)), 2.5)], 1));
        scrape_load.handle_offer(&offer, &view, &silent).unwrap();
        assert_eq!(
            (scrape_load.moved_slot_counts(), scrape_load.previous_owner(255, ReplicaSlot(1))),
            ((0, 0), None)
        );
    }
}
