//! Tracks whether the newest samples of a series have a regular interval.
//!
//! Keeps two numbers per series, updated with each append: how many of its newest samples are at equal
//! intervals, and the interval. A staleness marker is the last sample of its run. Code that changes samples other
//! than by appending calls `end`; counting then starts again with the next sample.

/// Scrape intervals are multiples of this, with hardly an exception. Milliseconds.
const INTERVAL_UNIT_MS: u32 = 100;

/// The newest samples of a series that have equal intervals.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Regular {
    /// Negative if the last one is a staleness marker.
    samples: i32,
    /// Interval in milliseconds. Meaningless with a single sample.
    step: u32,
}

impl Regular {
    /// Counts a sample at `t`, whose predecessor is at `last`.
    #[inline]
    pub(crate) fn add(&mut self, last: Option<i64>, t: i64, is_marker: bool) {
        let step = last.and_then(|last| u32::try_from(t - last).ok());
        match step {
            Some(step) if self.samples > 1 && step == self.step => {
                self.samples = self.samples.saturating_add(1);
            }
            Some(step) if self.samples > 0 => *self = Self { samples: 2, step },
            _ => *self = Self { samples: 1, step: 0 },
        }
        if is_marker {
            self.samples = -self.samples;
        }
    }

    /// Starts again: samples were changed.
    pub(crate) fn end(&mut self) {
        *self = Self::default();
    }

    /// Accounts for a truncation: samples before `first` are gone, the newest is at `last`.
    pub(crate) fn truncate(&mut self, first: i64, last: i64) {
        if self.first(last).is_some_and(|from| from < first) {
            let left = i32::try_from((last - first) / i64::from(self.step.max(1)) + 1).unwrap_or(1);
            self.samples = left * self.samples.signum();
        }
    }

    /// Time of the first regular sample, when the newest is at `last`.
    pub(crate) fn first(&self, last: i64) -> Option<i64> {
        let before = self.samples.unsigned_abs().checked_sub(1)?;
        Some(last - i64::from(before) * i64::from(self.step))
    }

    /// Whether the last interval is new and no multiple of a scrape interval, as where an exporter gives the times.
    pub(crate) fn has_own_times(&self) -> bool {
        self.samples.abs() == 2 && !self.step.is_multiple_of(INTERVAL_UNIT_MS)
    }

    pub(crate) fn ends_with_marker(&self) -> bool {
        self.samples < 0
    }

    pub(crate) fn step(&self) -> u32 {
        self.step
    }
}
