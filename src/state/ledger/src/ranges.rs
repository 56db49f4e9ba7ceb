//! A bounded set of times. It may contain too much, never too little: past `RANGES_MAX`, the oldest ranges are merged.

use koios_cluster::TimeRange;
use koios_cluster::gossip::gossip_keys::limit_ranges;
use serde::{Deserialize, Serialize};

const RANGES_MAX: usize = 64;

/// Ranges in time order. Both ends are inclusive, and one that still grows ends at `i64::MAX`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RangeSet(Vec<TimeRange>);

impl std::ops::Deref for RangeSet {
    type Target = [TimeRange];

    fn deref(&self) -> &[TimeRange] {
        &self.0
    }
}

impl FromIterator<TimeRange> for RangeSet {
    fn from_iter<I: IntoIterator<Item = TimeRange>>(ranges: I) -> Self {
        Self(limit_ranges(&TimeRange::merged(Vec::from_iter(ranges)), RANGES_MAX))
    }
}

impl RangeSet {
    pub fn covers(&self, range: TimeRange) -> bool {
        self.iter().any(|r| r.from <= range.from && range.until <= r.until)
    }

    pub fn add(&mut self, range: TimeRange) {
        if !self.covers(range) {
            *self = self.iter().copied().chain([range]).collect();
        }
    }

    pub fn remove(&mut self, range: TimeRange) {
        let before = range.from.checked_sub(1).map(|until| TimeRange { from: i64::MIN, until });
        let after = range.until.checked_add(1).map(|from| TimeRange { from, until: i64::MAX });
        *self = self.within(&Vec::from_iter(before.into_iter().chain(after)));
    }

    /// The times that are in `others` too.
    pub fn within(&self, others: &[TimeRange]) -> Self {
        self.iter().flat_map(|own| others.iter().filter_map(|other| own.intersection(*other))).collect()
    }

    /// Removes the ranges that end before `oldest`.
    pub fn prune(&mut self, oldest: i64) {
        self.0.retain(|r| r.until >= oldest);
    }

    /// Lets a range grow from `from` on, unless one does. One that begins after `now_ms` is from a clock that has been set
    /// back since.
    pub fn open(&mut self, from: i64, now_ms: i64) {
        if !self.iter().any(|r| r.until == i64::MAX && r.from <= now_ms) {
            self.add(TimeRange { from, until: i64::MAX });
        }
    }

    /// Ends the range that grows, if there is one.
    pub fn close(&mut self, until: i64) {
        self.0.iter_mut().filter(|r| r.until == i64::MAX).for_each(|r| r.until = until);
    }

    pub fn is_open(&self) -> bool {
        self.last().is_some_and(|r| r.until == i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(from: i64, until: i64) -> TimeRange {
        TimeRange { from, until }
    }

    #[test]
    fn old_ranges_are_pruned_and_a_removal_splits_a_range() {
        let mut set = RangeSet::from_iter([range(380, 412), range(80, 212)]);
        set.add(range(90, 95));
        assert_eq!(set.len(), 2);
        set.prune(300);
        set.remove(range(i64::MIN, 379));
        set.remove(range(390, 400));
        assert_eq!(*set, [range(380, 389), range(401, 412)]);
        set.remove(TimeRange::EVER);
        assert!(set.is_empty());
    }

    #[test]
    fn past_its_bound_a_set_loses_no_time() {
        let all = Vec::from_iter((0..200).map(|n| range(n * 10, n * 10 + 1)));
        let mut set = RangeSet::default();
        all.iter().for_each(|r| set.add(*r));
        assert!(set.len() <= RANGES_MAX && all.iter().all(|r| set.covers(*r)));
    }
}
