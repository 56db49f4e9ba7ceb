//! For which sample times the head has changed, so that cached query results can be checked.
//!
//! Each change gives its time range a token that was never used before, also not by an earlier process. The writer
//! records it after the change is readable and before it is acknowledged: once for a batch, not for each sample.
//! Invariant: while the tokens of the ranges that overlap a time are the same, so are the samples of that time.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

/// Ranges are widened to multiples of this, so that batches share them. The usual step of dashboards, milliseconds.
const UNIT_MS: i64 = 15_000;
/// More ranges than this become one. Three hours of scrapes make about 1,500.
const RANGES_MAX: usize = 8192;

/// Inclusive ranges of sample times, each with the token of its last change.
#[derive(Debug)]
pub(crate) struct HeadChanges {
    /// By end and start, because most queries ask for recent times.
    ranges: BTreeMap<(i64, i64), u64>,
    last_token: u64,
}

impl Default for HeadChanges {
    fn default() -> Self {
        Self { ranges: BTreeMap::new(), last_token: RandomState::new().hash_one(0) }
    }
}

/// The next multiple of the unit. A step at such a time does not depend on later samples.
fn round_up(t: i64) -> i64 {
    t.saturating_add((UNIT_MS - t.rem_euclid(UNIT_MS)) % UNIT_MS)
}

impl HeadChanges {
    /// Records a change of samples from `min` to `max`. An empty range is ignored.
    pub(crate) fn record(&mut self, min: i64, max: i64) {
        if min > max {
            return;
        }
        let mut range = (round_up(max), round_up(min).saturating_sub(UNIT_MS - 1));
        if self.ranges.len() >= RANGES_MAX {
            let all = std::mem::take(&mut self.ranges).into_keys();
            range = all.fold(range, |a, b| (a.0.max(b.0), a.1.min(b.1)));
        }
        self.last_token = self.last_token.wrapping_add(1);
        self.ranges.insert(range, self.last_token);
    }

    /// Forgets the times before `before`, of which the head has no samples any more.
    pub(crate) fn truncate(&mut self, before: i64) {
        let old = self.ranges.extract_if(.., |(_, from), _| *from < before);
        if let Some(until) = old.map(|((until, _), _)| until).max() {
            self.record(before, until);
        }
    }

    /// Start, end and token of the ranges that overlap `mint..=maxt`.
    pub(crate) fn between(&self, mint: i64, maxt: i64) -> Vec<(i64, i64, u64)> {
        let ranges = self.ranges.range((mint, i64::MIN)..).filter(|((_, from), _)| *from <= maxt);
        ranges.map(|(&(until, from), &token)| (from, until, token)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_times_of_a_change_get_a_new_token() {
        let mut changes = HeadChanges::default();
        changes.record(1, 15_000);
        let first = changes.between(0, 15_000);
        changes.record(15_001, 90_000);
        assert_eq!(changes.between(0, 15_000), first);
        changes.record(7, 7);
        assert_ne!(changes.between(0, 15_000), first);
        changes.truncate(60_000);
        assert_eq!((changes.between(0, 45_000).len(), changes.between(90_000, 90_000).len()), (0, 1));
    }

    #[test]
    fn many_ranges_become_one_that_covers_them() {
        let mut changes = HeadChanges::default();
        (0..=RANGES_MAX as i64).for_each(|n| changes.record(n * UNIT_MS, n * UNIT_MS));
        assert_eq!((changes.ranges.len(), changes.between(0, 0).len()), (1, 1));
    }
}
