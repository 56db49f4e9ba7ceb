//! The state of one target that its scraper shares with the handlers of calls, so that these never wait for the scraper.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use koios_placement::scrape_turns::{ScrapeTiming, ScrapeTurns, TargetNodes};
use koios_scrape::{Contact, Target, next_due, start_time};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::scrape::Scrape;

/// The scrapes of one target on this node.
pub struct SharedTurns {
    /// Decides what happens next.
    pub turns: Mutex<ScrapeTurns<Arc<Scrape>>>,
    /// Wakes the scraper after others have changed `turns`.
    pub changed: Notify,
    /// That of the running request.
    pub contact: Mutex<Contact>,
    /// Size of the last page of which no series was refused, bytes. So much is taken even when memory is short.
    pub usual_bytes: AtomicU64,
}

pub(super) fn timing(target: &Target) -> ScrapeTiming {
    let interval_ms = target.interval_ms.max(1);
    let due = next_due(target.key, interval_ms, 0);
    ScrapeTiming { interval_ms, delay_ms: start_time(interval_ms, due) - due, timeout_ms: target.timeout_ms }
}

impl SharedTurns {
    pub(super) fn new(target: &Target) -> Self {
        Self {
            turns: Mutex::new(ScrapeTurns::new(timing(target))),
            changed: Notify::new(),
            contact: Mutex::default(),
            usual_bytes: AtomicU64::new(0),
        }
    }

    /// Makes this node a holder of the target, or tells it of a change.
    pub fn schedule(&self, target: &Target, nodes: TargetNodes, now_ms: i64) {
        self.turns.lock().schedule(nodes, timing(target), next_due(target.key, target.interval_ms, now_ms));
        self.changed.notify_one();
    }

    /// Makes this node a substitute, which only takes scrapes.
    pub fn unschedule(&self) {
        self.turns.lock().unschedule();
        self.changed.notify_one();
    }

    /// Has the scraper end when it has finished the scrapes that have begun.
    pub fn stop(&self) {
        self.turns.lock().stop();
        self.changed.notify_one();
    }
}
