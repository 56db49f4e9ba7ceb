//! A range of milliseconds since the Unix epoch.

use serde::{Deserialize, Serialize};

/// A time range, both ends inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeRange {
    /// First millisecond.
    pub from: i64,
    /// Last millisecond; `i64::MAX` while the range is still growing.
    pub until: i64,
}

impl TimeRange {
    /// All of time.
    pub const EVER: Self = Self { from: i64::MIN, until: i64::MAX };

    /// The time that is in both ranges.
    pub fn intersection(self, other: Self) -> Option<Self> {
        let (from, until) = (self.from.max(other.from), self.until.min(other.until));
        (from <= until).then_some(Self { from, until })
    }

    /// Sorts the ranges by time and merges those that overlap.
    pub fn merged(mut ranges: Vec<Self>) -> Vec<Self> {
        ranges.sort_by_key(|r| r.from);
        let mut merged: Vec<Self> = Vec::with_capacity(ranges.len());
        for r in ranges {
            match merged.last_mut() {
                Some(last) if r.from <= last.until => last.until = last.until.max(r.until),
                _ => merged.push(r),
            }
        }
        merged
    }
}
