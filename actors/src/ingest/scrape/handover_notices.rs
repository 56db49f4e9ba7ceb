//! HandoverNotices: messages between the old and the new owner of a replica slot.
//!
//! A node that took over a slot and has stored its first scrape notifies the previous owner, which then stops
//! scraping. Until then the previous owner regularly asks for that notice. This module owns the message
//! format (JSON, `{"covered":{"job":…,"slots":[[key,slot,since_ms],…],"from":…,"awaited":[[key,slot],…]}}`,
//! keys in hexadecimal) and keeps received notices until the pools read them. If a message is lost, the
//! target is scraped twice for longer, until the previous owner asks again. Bound: `WAITING_MAX` notices and
//! as many requests; more are dropped.

use std::collections::{BTreeMap, BTreeSet};

use koios_model::ReplicaSlot;
use parking_lot::Mutex;
use serde_json::{Value, json};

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

/// The notice about slots of a job.
pub fn message(job: &str, slots: &[HandoverNotice]) -> String {
    let slots: Vec<Value> =
        slots.iter().map(|c| json!([format!("{:016x}", c.key), c.slot.0, c.since_ms])).collect();
    json!({ "covered": { "job": job, "slots": slots } }).to_string()
}

/// The request of `from`, which continues to scrape the slots until it gets the notice.
pub fn question(job: &str, from: &str, slots: &[(u64, ReplicaSlot)]) -> String {
    let slots: Vec<Value> = slots.iter().map(|(key, slot)| json!([format!("{key:016x}"), slot.0])).collect();
    json!({ "covered": { "job": job, "slots": [], "from": from, "awaited": slots } }).to_string()
}

/// A slot, and the node that waits for the notice about it.
pub type Awaited = (u64, ReplicaSlot, String);

/// Received notices and requests that the pools have not read yet.
#[derive(Debug, Default)]
pub struct HandoverNotices {
    waiting: Mutex<BTreeMap<String, Vec<HandoverNotice>>>,
    awaited: Mutex<BTreeMap<String, BTreeSet<Awaited>>>,
}

fn key_and_slot(v: &Value) -> Option<(u64, ReplicaSlot)> {
    Some((u64::from_str_radix(v[0].as_str()?, 16).ok()?, ReplicaSlot(u8::try_from(v[1].as_u64()?).ok()?)))
}

impl HandoverNotices {
    /// Parses and keeps the content of `covered`.
    ///
    /// # Errors
    /// When the content is invalid; then nothing of it is kept.
    pub fn receive(&self, covered: &Value) -> Result<(), String> {
        let job = covered["job"].as_str().ok_or("covered: job is missing")?;
        let read = |v: &Value| {
            let (key, slot) = key_and_slot(v)?;
            Some(HandoverNotice { key, slot, since_ms: v[2].as_i64()? })
        };
        let slots = covered["slots"].as_array().ok_or("covered: slots are missing")?;
        let slots: Option<Vec<HandoverNotice>> = slots.iter().take(SLOTS_PER_MESSAGE).map(read).collect();
        let slots = slots.ok_or("covered: a slot is not [key, slot, since]")?;
        let mut waiting = self.waiting.lock();
        let held: usize = waiting.values().map(Vec::len).sum();
        if held + slots.len() <= WAITING_MAX && !slots.is_empty() {
            waiting.entry(job.to_owned()).or_default().extend(slots);
        }
        drop(waiting);
        self.handle_request(job, covered)
    }

    fn handle_request(&self, job: &str, covered: &Value) -> Result<(), String> {
        let (Some(from), Some(slots)) = (covered["from"].as_str(), covered["awaited"].as_array()) else {
            return Ok(());
        };
        let slots: Option<Vec<(u64, ReplicaSlot)>> =
            slots.iter().take(SLOTS_PER_MESSAGE).map(key_and_slot).collect();
        let slots = slots.ok_or("covered: an awaited slot is not [key, slot]")?;
        let mut awaited = self.awaited.lock();
        let held: usize = awaited.values().map(BTreeSet::len).sum();
        if held + slots.len() <= WAITING_MAX && !slots.is_empty() {
            let slots = slots.into_iter().map(|(key, slot)| (key, slot, from.to_owned()));
            awaited.entry(job.to_owned()).or_default().extend(slots);
        }
        Ok(())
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
    use super::*;

    #[test]
    fn what_is_said_is_heard_once() {
        let said = [
            HandoverNotice { key: u64::MAX, slot: ReplicaSlot(1), since_ms: -5 },
            HandoverNotice { key: 7, slot: ReplicaSlot(0), since_ms: 1 << 50 },
        ];
        let body: Value = serde_json::from_str(&message("j", &said)).unwrap();
        let handover_notices = HandoverNotices::default();
        handover_notices.receive(&body["covered"]).unwrap();
        assert!(handover_notices.drain("other").is_empty());
        assert_eq!(handover_notices.drain("j"), said);
        assert!(handover_notices.drain("j").is_empty());
        let asked: Value =
            serde_json::from_str(&question("j", "n1", &[(7, ReplicaSlot(1)), (7, ReplicaSlot(1))])).unwrap();
        handover_notices.receive(&asked["covered"]).unwrap();
        assert!(handover_notices.drain("j").is_empty() && handover_notices.take_awaited("other").is_empty());
        assert_eq!(handover_notices.take_awaited("j"), [(7, ReplicaSlot(1), "n1".to_owned())].into());
        assert!(handover_notices.take_awaited("j").is_empty());
    }

    #[test]
    fn nonsense_is_refused_and_a_flood_is_dropped() {
        let handover_notices = HandoverNotices::default();
        for bad in [json!({}), json!({"job": "j"}), json!({"job": "j", "slots": [["x", 0, 1]]})] {
            assert!(handover_notices.receive(&bad).unwrap_err().starts_with("covered:"), "{bad}");
        }
        let many = vec![HandoverNotice { key: 1, slot: ReplicaSlot(0), since_ms: 0 }; SLOTS_PER_MESSAGE + 5];
        let body: Value = serde_json::from_str(&message("j", &many)).unwrap();
        for _ in 0..2 * WAITING_MAX / SLOTS_PER_MESSAGE {
            handover_notices.receive(&body["covered"]).unwrap();
        }
        assert_eq!(handover_notices.drain("j").len(), WAITING_MAX);
    }
}
