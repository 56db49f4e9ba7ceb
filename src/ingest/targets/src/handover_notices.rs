//! HandoverNotices: messages between the old and the new owner of a replica slot.
//!
//! A node that took over a slot and has stored its first scrape notifies the previous owner, which then stops
//! scraping. Until then the previous owner regularly requests that notice. This module has the
//! call `Covered` for both messages, and keeps received notices until the pools read them.
//! If a message is lost, the
//! target is scraped twice for longer, until the previous owner repeats its request. Bound: `WAITING_MAX` notices and
//! as many requests; more are dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_model::ReplicaSlot;
use koios_peer_calls::PeerCalls;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::peer_messages::HexKey;

/// Most slots that wait until their pools read them.
pub const WAITING_MAX: usize = 100_000;
/// Most slots per message.
pub const SLOTS_PER_MESSAGE: usize = 1_000;

/// A slot that another node has scraped since a scheduled time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandoverNotice {
    /// Hash of the target.
    pub key: u64,
    /// Replica slot of the target.
    pub slot: ReplicaSlot,
    /// Scheduled time of the first scrape that the other node stored, wall-clock milliseconds.
    pub since_ms: i64,
}

koios_peer_calls::peer_call! {
    /// Notices about slots of a job, or a request for them.
    pub Covered = Action("covered", CoveredSlots) -> ();
}

/// The request of `Covered`.
#[derive(Serialize, Deserialize)]
pub struct CoveredSlots {
    job: String,
    /// The fields of `HandoverNotice`.
    slots: Vec<(HexKey, u8, i64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    /// Target and slot of each notice that `from` waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    awaited: Option<Vec<(HexKey, u8)>>,
}

impl CoveredSlots {
    /// The notices about slots of a job.
    pub fn notices(job: &str, notices: &[HandoverNotice]) -> Self {
        let slots =
            notices.iter().map(|notice| (HexKey(notice.key), notice.slot.0, notice.since_ms)).collect();
        Self { job: job.to_owned(), slots, from: None, awaited: None }
    }

    /// The request of `from`, which continues to scrape the slots until it gets the notices.
    pub fn request(job: &str, from: &str, slots: &[(u64, ReplicaSlot)]) -> Self {
        let awaited = slots.iter().map(|(key, slot)| (HexKey(*key), slot.0)).collect();
        Self { from: Some(from.to_owned()), awaited: Some(awaited), ..Self::notices(job, &[]) }
    }
}

/// A slot, and the node that waits for the notice about it.
pub type Awaited = (u64, ReplicaSlot, String);

/// Received notices and requests that the pools have not read yet.
#[derive(Debug, Default)]
pub struct HandoverNotices {
    waiting: Mutex<BTreeMap<String, Vec<HandoverNotice>>>,
    awaited: Mutex<BTreeMap<String, BTreeSet<Awaited>>>,
}

impl HandoverNotices {
    /// Takes the messages of peers.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let notices = self.clone();
        calls.register::<Covered, _>(move |message| {
            notices.receive(message);
            async { Ok(()) }
        });
    }

    fn receive(&self, mut message: CoveredSlots) {
        message.slots.truncate(SLOTS_PER_MESSAGE);
        let mut waiting = self.waiting.lock();
        let held: usize = waiting.values().map(Vec::len).sum();
        if held + message.slots.len() <= WAITING_MAX && !message.slots.is_empty() {
            let notice =
                |(HexKey(key), slot, since_ms)| HandoverNotice { key, slot: ReplicaSlot(slot), since_ms };
            waiting.entry(message.job.clone()).or_default().extend(message.slots.into_iter().map(notice));
        }
        drop(waiting);
        let Some((from, mut slots)) = message.from.zip(message.awaited) else { return };
        slots.truncate(SLOTS_PER_MESSAGE);
        let mut awaited = self.awaited.lock();
        let held: usize = awaited.values().map(BTreeSet::len).sum();
        if held + slots.len() <= WAITING_MAX && !slots.is_empty() {
            let slots = slots.into_iter().map(|(HexKey(key), slot)| (key, ReplicaSlot(slot), from.clone()));
            awaited.entry(message.job).or_default().extend(slots);
        }
    }

    /// Removes and returns the requests for slots of a job.
    pub fn take_awaited(&self, job: &str) -> BTreeSet<Awaited> {
        self.awaited.lock().remove(job).unwrap_or_default()
    }

    /// Removes everything about a job that no longer exists.
    pub fn forget(&self, job: &str) {
        self.waiting.lock().remove(job);
        self.awaited.lock().remove(job);
    }

    /// Removes and returns the notices about slots of a job.
    pub fn drain(&self, job: &str) -> Vec<HandoverNotice> {
        self.waiting.lock().remove(job).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn notices_and_requests_are_read_once() {
        let sent = [
            HandoverNotice { key: u64::MAX, slot: ReplicaSlot(1), since_ms: -5 },
            HandoverNotice { key: 7, slot: ReplicaSlot(0), since_ms: 1 << 50 },
        ];
        let body = json!(CoveredSlots::notices("j", &sent));
        let slots = json!([["ffffffffffffffff", 1, -5], ["0000000000000007", 0, 1i64 << 50]]);
        assert_eq!(body, json!({ "job": "j", "slots": slots }));
        let handover_notices = HandoverNotices::default();
        handover_notices.receive(from_value(body).unwrap());
        assert!(handover_notices.drain("other").is_empty());
        assert_eq!(handover_notices.drain("j"), sent);
        assert!(handover_notices.drain("j").is_empty());
        let body = json!(CoveredSlots::request("j", "n1", &[(7, ReplicaSlot(1)); 2]));
        let slot = json!(["0000000000000007", 1]);
        assert_eq!(body, json!({ "job": "j", "slots": [], "from": "n1", "awaited": [slot, slot] }));
        handover_notices.receive(from_value(body).unwrap());
        assert!(handover_notices.drain("j").is_empty() && handover_notices.take_awaited("other").is_empty());
        assert_eq!(handover_notices.take_awaited("j"), [(7, ReplicaSlot(1), "n1".to_owned())].into());
        assert!(handover_notices.take_awaited("j").is_empty());
    }

    #[test]
    fn nonsense_is_refused_and_a_flood_is_dropped() {
        let handover_notices = HandoverNotices::default();
        for bad in [json!({}), json!({"job": "j"}), json!({"job": "j", "slots": [["x", 0, 1]]})] {
            assert!(from_value::<CoveredSlots>(bad.clone()).is_err(), "{bad}");
        }
        let many = vec![HandoverNotice { key: 1, slot: ReplicaSlot(0), since_ms: 0 }; SLOTS_PER_MESSAGE + 5];
        for _ in 0..2 * WAITING_MAX / SLOTS_PER_MESSAGE {
            handover_notices.receive(CoveredSlots::notices("j", &many));
        }
        assert_eq!(handover_notices.drain("j").len(), WAITING_MAX);
    }
}
