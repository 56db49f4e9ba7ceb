//! A small set of sample times. It may contain more times than were added, never fewer.

use serde::{Deserialize, Serialize};

/// First and last millisecond.
pub type TimeRange = (i64, i64);

/// Ranges that are at most this far apart become one, milliseconds.
const GAP_MIN_MS: u64 = 10_000;
/// With more ranges, the closest two become one.
const RANGES_MAX: usize = 16;

/// Ascending ranges that do not overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeRanges(Vec<TimeRange>);

impl TimeRanges {
    /// Adds a range, unless it ends before it begins.
    pub fn add(&mut self, (from, until): TimeRange) {
        if from > until || self.contains((from, until)) {
            return;
        }
        self.0.insert(self.0.partition_point(|range| range.0 < from), (from, until));
        let is_full = |ranges: &[TimeRange]| ranges.len() > RANGES_MAX;
        while let Some((gap, at)) = self.smallest_gap()
            && (gap <= GAP_MIN_MS || is_full(&self.0))
        {
            let later = self.0.remove(at + 1);
            self.0[at].1 = self.0[at].1.max(later.1);
        }
    }

    /// Length of the smallest gap, and the position of the range before it.
    fn smallest_gap(&self) -> Option<(u64, usize)> {
        let gaps = self.0.windows(2).map(|pair| pair[1].0.saturating_sub(pair[0].1).max(0).unsigned_abs());
        gaps.zip(0..).min()
    }

    /// Whether all times of a range are in the set.
    pub fn contains(&self, (from, until): TimeRange) -> bool {
        self.0.iter().any(|range| range.0 <= from && until <= range.1)
    }

    /// Removes all times up to `t`, inclusive.
    pub fn remove_until(&mut self, t: i64) {
        self.0.retain(|range| range.1 > t);
        if let Some(first) = self.0.first_mut() {
            first.0 = first.0.max(t + 1);
        }
    }

    /// The ranges, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = TimeRange> + '_ {
        self.0.iter().copied()
    }

    /// Whether the set has no time.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Extend<TimeRange> for TimeRanges {
    fn extend<T: IntoIterator<Item = TimeRange>>(&mut self, ranges: T) {
        ranges.into_iter().for_each(|range| self.add(range));
    }
}

impl FromIterator<TimeRange> for TimeRanges {
    fn from_iter<T: IntoIterator<Item = TimeRange>>(ranges: T) -> Self {
        let mut all = Self::default();
        all.extend(ranges);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_ranges_become_one_and_the_start_can_be_removed() {
        let mut set =
            TimeRanges::from_iter([(50_000, 60_000), (0, 1), (9, 5), (5_000, 6_000), (55_000, 56_000)]);
        assert_eq!(set.0, [(0, 6_000), (50_000, 60_000)]);
        set.remove_until(50_000);
        assert_eq!(set.0, [(50_001, 60_000)]);
        set.add((i64::MIN, i64::MAX));
        set.remove_until(i64::MAX);
        assert!(set.is_empty());
    }

    #[test]
    fn no_time_is_lost_at_the_limit() {
        let times = || (0..100i64).map(|n| n * 37 % 100 * 60_000 + n);
        let set = TimeRanges::from_iter(times().map(|t| (t, t)));
        assert!(set.0.len() == RANGES_MAX && times().all(|t| set.contains((t, t))));
    }
}
