//! The alerts that wait for one Alertmanager. Pure; methods return how many alerts they dropped.
//!
//! Bounds: the configured number of alerts and `BYTES_MAX`. The oldest alerts are dropped first.

use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum size of the waiting alerts. The queues of one set share the texts.
const BYTES_MAX: usize = 128 << 20;
/// How long a delivery is retried. By then a rule has sent a newer state, with the default resend delay.
const RETRY_MS: i64 = 60_000;

#[derive(Clone)]
pub(crate) struct QueuedAlert {
    pub json: Arc<str>,
    pub queued_ms: i64,
    pub ends_at_ms: i64,
}

pub(crate) struct AlertQueue {
    alerts: VecDeque<QueuedAlert>,
    capacity: usize,
    bytes: usize,
}

impl AlertQueue {
    pub fn new(capacity: usize) -> Self {
        Self { alerts: VecDeque::new(), capacity, bytes: 0 }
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
                self.pop();
            }
        }
        all - self.len()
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
        QueuedAlert { json: json.into(), queued_ms, ends_at_ms }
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
    fn outdated_alerts_are_not_sent() {
        let mut queue = AlertQueue::new(9);
        queue.push(&[alert("expired", 10, 20), alert("resolved ", 10, 5), alert("firing", 10, 40)]);
        assert_eq!(rest(&mut queue, 30), "resolved firing");
        assert_eq!(queue.put_back(vec![alert("old", 0, 0), alert("new", 1, 0)], RETRY_MS), 1);
        assert_eq!(rest(&mut queue, RETRY_MS), "new");
    }
}
