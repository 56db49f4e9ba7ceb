//! The extra scrapes at the start of a new cluster, so that its first query has data.
//!
//! They are outside the schedule and have their real time as timestamp, so no other node may make them too
//! (`docs/internals/decisions/scraping.md`). Bounds: once for each target, 100 targets, the first 10 s of scraping.

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_cluster::{ClusterView, TimeRange};
use koios_ledger::{Scope, SharedLedger};
use koios_scrape::next_due;
use parking_lot::Mutex;

/// They all run at the same moment.
const TARGETS_MAX: usize = 100;
/// Time for service discovery to find the other targets after the first one.
const WINDOW_MS: i64 = 10_000;
/// Targets with at most this interval wait for their schedule.
const SHORT_INTERVAL_MS: i64 = 5_000;
/// A scheduled scrape that is due within this time is soon enough.
const SOON_MS: i64 = 250;

/// Decides which targets get an extra scrape. Shared by all scrape pools of a node.
pub struct FirstScrapes {
    is_first_start: bool,
    ledger: SharedLedger,
    /// When the first scraper started, and the keys of the targets that got an extra scrape.
    state: Mutex<Option<(i64, BTreeSet<u64>)>>,
}

impl FirstScrapes {
    /// `is_first_start`: no process used the storage directory before.
    pub fn new(is_first_start: bool, ledger: SharedLedger) -> Arc<Self> {
        Arc::new(Self { is_first_start, ledger, state: Mutex::default() })
    }

    /// Whether a scraper that starts now scrapes the target with this key at once.
    pub fn admit(&self, view: &ClusterView, key: u64, interval_ms: i64, now_ms: i64) -> bool {
        let oldest = view.members.values().min_by_key(|m| m.generation);
        oldest.is_some_and(|m| m.name == view.me) && self.admit_on_oldest(key, interval_ms, now_ms)
    }

    fn admit_on_oldest(&self, key: u64, interval_ms: i64, now_ms: i64) -> bool {
        let mut state = self.state.lock();
        let (begun_ms, keys) = state.get_or_insert_with(|| (now_ms, BTreeSet::new()));
        self.is_first_start
            && now_ms - *begun_ms < WINDOW_MS
            && interval_ms > SHORT_INTERVAL_MS
            && next_due(key, interval_ms, now_ms) - now_ms > SOON_MS
            && keys.len() < TARGETS_MAX
            // The samples have no replica. Only for such a time do peers know that, and get a copy.
            && self.ledger.lock().is_declared(Scope::Node, TimeRange { from: now_ms, until: now_ms + 1 })
            && keys.insert(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alone_until(until: i64, is_first_start: bool) -> Arc<FirstScrapes> {
        let ledger = SharedLedger::open("no-such-place".as_ref(), 0);
        ledger.apply(koios_ledger::Event::Declared(Scope::Node, TimeRange { from: 0, until }));
        FirstScrapes::new(is_first_start, ledger)
    }

    #[test]
    fn only_targets_that_would_wait_at_the_first_start_are_scraped_at_once() {
        let first = alone_until(i64::MAX, true);
        assert!(first.admit_on_oldest(30_000, 60_000, 0));
        assert!(!first.admit_on_oldest(30_000, 60_000, 1), "the other slot of the target");
        assert!(!first.admit_on_oldest(200, 60_000, 0), "due in 200 ms");
        assert!(!first.admit_on_oldest(4_000, 5_000, 0), "a short interval");
        assert!(!first.admit_on_oldest(30_001, 60_000, WINDOW_MS), "found later");
        assert_eq!((1_000..2_000).filter(|key| first.admit_on_oldest(*key, 60_000, 0)).count(), 99);
        assert!(!alone_until(i64::MAX, false).admit_on_oldest(30_000, 60_000, 0), "a restart");
        assert!(!alone_until(5, true).admit_on_oldest(30_000, 60_000, 6), "peers expect replicas");
    }
}
