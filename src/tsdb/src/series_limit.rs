//! The limit on the number of series in the head. All shards of a node share it, however the series are
//! divided among them.
//!
//! Invariant: `taken` is the number of series in all shards that share the limit. A replay adds the series
//! that were accepted earlier, even beyond the limit. The report series of scrapes (`up` and others) have
//! some more room than all others, so that a target whose samples are refused still has `up`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use koios_model::Labels;
use koios_model::metadata::REPORT_SERIES;

/// Default maximum for one shard.
const SERIES_MAX: u64 = 10_000_000;
/// Report series that are accepted beyond the limit: those of 2,000 targets.
const REPORT_ROOM: u64 = 16_000;

/// Number of series of several shards, and its limit.
#[derive(Debug)]
pub struct SeriesLimit {
    taken: AtomicU64,
    refused: AtomicU64,
    max: u64,
}

impl Default for SeriesLimit {
    fn default() -> Self {
        Self::new(SERIES_MAX)
    }
}

impl SeriesLimit {
    /// A limit of `max` series for all shards that share it.
    pub fn new(max: u64) -> Self {
        Self { taken: AtomicU64::new(0), refused: AtomicU64::new(0), max }
    }

    /// Maximum number of series.
    pub fn max(&self) -> u64 {
        self.max
    }

    /// Number of series in all shards.
    pub fn taken(&self) -> u64 {
        self.taken.load(Relaxed)
    }

    /// Total number of samples that were refused because of the limit.
    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Counts a new series if there is room for it.
    fn try_add(&self, labels: &Labels) -> bool {
        let add_below =
            |max: u64| self.taken.fetch_update(Relaxed, Relaxed, |n| (n < max).then_some(n + 1)).is_ok();
        let is_report = || REPORT_SERIES.contains(&labels.metric_name());
        let added = add_below(self.max) || (is_report() && add_below(self.max.saturating_add(REPORT_ROOM)));
        if !added {
            self.refused.fetch_add(1, Relaxed);
        }
        added
    }
}

/// The series that one shard has counted. They are no longer counted after it is dropped.
#[derive(Debug, Default)]
pub(crate) struct CountedSeries {
    limit: Arc<SeriesLimit>,
    count: u64,
}

impl CountedSeries {
    pub(crate) fn new(limit: Arc<SeriesLimit>) -> Self {
        Self { limit, count: 0 }
    }

    /// Counts a new series if there is room for it.
    pub(crate) fn try_add(&mut self, labels: &Labels) -> bool {
        let added = self.limit.try_add(labels);
        self.count += u64::from(added);
        added
    }

    /// Counts a series that was accepted before a restart.
    pub(crate) fn add_known(&mut self) {
        self.limit.taken.fetch_add(1, Relaxed);
        self.count += 1;
    }

    pub(crate) fn remove_one(&mut self) {
        self.limit.taken.fetch_sub(1, Relaxed);
        self.count -= 1;
    }
}

impl Drop for CountedSeries {
    fn drop(&mut self) {
        self.limit.taken.fetch_sub(self.count, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_series_have_room_beyond_the_limit() {
        let limit = Arc::new(SeriesLimit::new(2));
        let [sales, up] = ["sales", "up"].map(|n| Labels::from_pairs([("__name__", n)]));
        let (mut a, mut b) = (CountedSeries::new(limit.clone()), CountedSeries::new(limit.clone()));
        assert!(a.try_add(&sales) && b.try_add(&up) && !a.try_add(&sales) && !b.try_add(&sales));
        assert!(b.try_add(&up));
        assert_eq!((limit.taken(), limit.refused()), (3, 2));
        drop(b);
        assert!(a.try_add(&sales) && !a.try_add(&sales));
        a.add_known();
        a.remove_one();
        a.remove_one();
        assert!(a.try_add(&sales) && limit.taken() == 2);
    }
}
