//! Tells from a few numbers that one copy of a series adds nothing to another, although their times differ.
//!
//! All holders of a target store the same scrapes. So a copy that began late, ended early or has a gap lies on the grid of a whole one.

/// The samples of a copy that a query uses are at `first`, at `last`, and at multiples of `step` from these. Times are milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeGrid {
    /// Time of the first one.
    pub first: i64,
    /// Time of the last one.
    pub last: i64,
    /// 0 for a single sample.
    pub step: u32,
    /// Whether each of these times has a sample, and none is a staleness marker.
    pub is_full: bool,
    /// Whether the query uses nothing before `first` of any copy, because it takes the newest sample.
    pub hides_earlier: bool,
}

impl TimeGrid {
    /// Whether the query uses no sample of the `other` copy beside this one.
    pub fn covers(&self, other: &Self) -> bool {
        let has_all_times = || {
            (self.hides_earlier || self.first <= other.first)
                && other.last <= self.last
                && other.step.is_multiple_of(self.step)
                && other.last.abs_diff(self.last).is_multiple_of(self.step.into())
        };
        (self.hides_earlier && other.last < self.first) || (self.is_full && has_all_times())
    }
}
