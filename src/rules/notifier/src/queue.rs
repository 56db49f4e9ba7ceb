//! The alerts that wait for one Alertmanager. Pure; methods return how many alerts they dropped.
//!
//! Bounds: the configured number of alerts and `BYTES_MAX`. The oldest alerts are dropped first.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// Maximum size of the waiting alerts. The queues of one set share the texts.
const BYTES_MAX: usize = 128 << 20;
/// How long a delivery is retried. By then a rule has sent a newer state, with the default resend delay.
const RETRY_MS: i64 = 60_000;
pub(crate) const QUEUE_FULL: &str = "the queue is full; see --alertmanager.notification-queue-capacity";

#[derive(Clone)]
pub(crate) struct QueuedAlert {
    pub json: Arc<str>,
    /// Hash of its labels.
    pub key: u64,
    pub queued_ms: i64,
    pub ends_at_ms: i64,
}

pub(crate) struct AlertQueue {
    alerts: VecDeque<QueuedAlert>,
    capacity: usize,
    bytes: usize,
    /// The end of each firing alert that was refused or had no room, and has not arrived since; at most `capacity` of them.
    dropped: HashMap<u64, i64>,
    drop_reason: String,
}

impl AlertQueue {
    pub fn new(capacity: usize) -> Self {
        Self {
            alerts: VecDeque::new(),
            capacity,
            bytes: 0,
            dropped: HashMap::new(),
            drop_reason: String::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.alerts.len()
    }

    pub fn push(&mut self, alerts: &[QueuedAlert]) -> usize {
        let all = self.len() + alerts.len();
        for alert in alerts {
            self.bytes += alert.json.len();
            self.alerts.push_back(alert.clone());
            while self.len() > self.capacity || self.bytes > BYTES_MAX {
                if let Some(oldest) = self.pop() {
                    self.record_dropped(&oldest, QUEUE_FULL);
                }
            }
        }
        all - self.len()
    }

    pub fn record_dropped(&mut self, alert: &QueuedAlert, why: &str) {
        if self.dropped.remove(&alert.key).is_some() || self.dropped.len() < self.capacity {
            self.dropped
                .extend((alert.ends_at_ms > alert.queued_ms).then_some((alert.key, alert.ends_at_ms)));
        }
        why.clone_into(&mut self.drop_reason);
    }

    pub fn record_delivered(&mut self, batch: &[QueuedAlert]) {
        batch.iter().for_each(|alert| _ = self.dropped.remove(&alert.key));
    }

    /// Why alerts were dropped, if one of them still fires.
    pub fn undelivered(&mut self, now_ms: i64) -> Option<String> {
        self.dropped.retain(|_, ends_at_ms| *ends_at_ms > now_ms);
        (!self.dropped.is_empty()).then(|| self.drop_reason.clone())
    }

    fn pop(&mut self) -> Option<QueuedAlert> {
        self.alerts.pop_front().inspect(|alert| self.bytes -= alert.json.len())
    }

    /// Takes the oldest alerts. A firing alert whose end has passed while it waited is dropped, because Alertmanager
    /// would take it as resolved.
    pub fn take_batch(&mut self, size: usize, now_ms: i64) -> (Vec<QueuedAlert>, usize) {
        let before = self.len();
        let is_valid = |a: &QueuedAlert| a.ends_at_ms <= a.queued_ms || a.ends_at_ms > now_ms;
        let batch: Vec<_> = std::iter::from_fn(|| self.pop()).filter(is_valid).take(size).collect();
        let dropped = before - self.len() - batch.len();
        (batch, dropped)
    }

    /// Puts a batch that was not delivered in front again, and drops all alerts that are too old for a retry.
    pub fn put_back(&mut self, mut batch: Vec<QueuedAlert>, now_ms: i64) -> usize {
        batch.extend(std::iter::from_fn(|| self.pop()));
        let all = batch.len();
        batch.retain(|alert| now_ms - alert.queued_ms < RETRY_MS);
        self.push(&batch);
        all - self.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(json: &str, queued_ms: i64, ends_at_ms: i64) -> QueuedAlert {
        QueuedAlert { json: json.into(), key: json.len() as u64, queued_ms, ends_at_ms }
    }

    fn rest(queue: &mut AlertQueue, now_ms: i64) -> String {
        queue.take_batch(9, now_ms).0.iter().map(|a| &*a.json).collect()
    }

    #[test]
    fn a_retry_keeps_order_and_capacity() {
        let mut queue = AlertQueue::new(3);
        assert_eq!(queue.push(&["a", "b", "c", "d"].map(|name| alert(name, 0, 0))), 1);
        let (batch, _) = queue.take_batch(2, 0);
        queue.push(&[alert("e", 0, 0)]);
        assert_eq!(queue.put_back(batch, 1), 1);
        assert_eq!((rest(&mut queue, 1).as_str(), queue.bytes), ("cde", 0));
    }

    #[test]
    fn a_dropped_alert_is_reported_until_it_arrives_or_ends() {
        let (mut queue, [first, second]) = (AlertQueue::new(1), ["a", "bb"].map(|name| alert(name, 0, 50)));
        queue.push(&[first.clone(), second.clone()]);
        queue.record_delivered(std::slice::from_ref(&second));
        assert_eq!(queue.undelivered(1).as_deref(), Some(QUEUE_FULL));
        queue.record_delivered(&[first]);
        assert_eq!(queue.undelivered(1), None);
        queue.record_dropped(&second, "refused");
        assert_eq!([49, 50].map(|now_ms| queue.undelivered(now_ms).is_some()), [true, false]);
    }

    #[test]
    fn outdated_alerts_are_not_sent() {
        let mut queue = AlertQueue::new(9);
        queue.push(&[alert("expired", 10, 20), alert("resolved ", 10, 5), alert("firing", 10, 40)]);
        assert_eq!(rest(&mut queue, 30), "resolved firing");
        assert_eq!(queue.put_back(vec![alert("old", 0, 0), alert("new", 1, 0)], RETRY_MS), 1);
        assert_eq!(rest(&mut queue, RETRY_MS), "new");
    }
}
