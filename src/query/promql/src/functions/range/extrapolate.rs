//! Extrapolation of a change beyond the samples of its window.
//!
//! Series are scraped regularly and steps are regular, so most windows of a series have the same distances. The
//! results of divisions are reused from one window to the next. The final result stays the same, bit for bit.

use crate::engine::Window;

/// What is known about the time before the first sample.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SeriesStart {
    /// Nothing, so the change is extrapolated.
    Open,
    /// The counter was zero at this time.
    Zero(i64),
}

/// Time distances of a window in milliseconds, and its number of intervals.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct WindowShape {
    to_start: i64,
    to_end: i64,
    sampled: i64,
    /// The part of `sampled` from the start timestamp to the first sample. It does not count as an interval.
    from_zero: i64,
    intervals: usize,
    range: i64,
}

/// Factors for windows with these distances.
#[derive(Clone, Copy, Default)]
pub(super) struct Extrapolation {
    shape: WindowShape,
    /// All in seconds.
    sampled: f64,
    to_start: f64,
    to_end: f64,
    /// The factor without the limit for counters, first without and then with division by the range.
    plain: f64,
    per_second: f64,
}

/// The factor of a window in which no counter is near zero.
#[derive(Clone, Copy)]
pub(super) struct UsualFactor {
    pub factor: f64,
    sampled: f64,
    to_start: f64,
}

impl UsualFactor {
    /// The extrapolation to the left stops where a counter would be zero. In most cases that is far away, which a
    /// multiplication can show without the slower division.
    #[inline]
    pub fn holds_for(&self, first: f64, change: f64) -> bool {
        self.sampled * first > self.to_start * change * 1.000_001
    }
}

impl Extrapolation {
    #[inline(never)]
    fn new(shape: WindowShape) -> Self {
        let mut r = Self { shape, ..Self::default() };
        r.to_start = shape.to_start as f64 / 1000.0;
        r.to_end = shape.to_end as f64 / 1000.0;
        r.sampled = shape.sampled as f64 / 1000.0;
        let average = (shape.sampled - shape.from_zero) as f64 / 1000.0 / shape.intervals.max(1) as f64;
        let threshold = average * 1.1;
        if r.to_start >= threshold {
            r.to_start = average / 2.0;
        }
        if r.to_end >= threshold {
            r.to_end = average / 2.0;
        }
        r.plain = (r.sampled + r.to_start + r.to_end) / r.sampled;
        r.per_second = r.plain / (shape.range as f64 / 1000.0);
        r
    }

    /// Prepares for a window. Nothing is computed if it has the same distances as the previous one.
    #[inline]
    pub fn set_window(&mut self, w: &Window<'_>, left: SeriesStart) {
        let times = w.times();
        let first = match left {
            SeriesStart::Zero(t) => t,
            SeriesStart::Open => times[0],
        };
        let last = times[times.len() - 1];
        let shape = WindowShape {
            to_start: if left == SeriesStart::Open { first - w.start } else { 0 },
            to_end: w.end - last,
            sampled: last - first,
            from_zero: times[0] - first,
            intervals: times.len() - 1,
            range: w.range_ms(),
        };
        if self.shape != shape {
            *self = Self::new(shape);
        }
    }

    /// The factor for the change between the samples. `level` has the first value of a counter and its change, if
    /// the counter could reach zero.
    #[inline]
    pub fn factor(&self, level: Option<(f64, f64)>, per_second: bool) -> f64 {
        let usual = self.usual(per_second);
        match level {
            Some((first, change)) if !usual.holds_for(first, change) => {
                self.near_zero(first, change, per_second)
            }
            _ => usual.factor,
        }
    }

    /// The factor without the limit for counters.
    #[inline]
    pub fn usual(&self, per_second: bool) -> UsualFactor {
        let factor = if per_second { self.per_second } else { self.plain };
        UsualFactor { factor, sampled: self.sampled, to_start: self.to_start }
    }

    #[cold]
    #[inline(never)]
    fn near_zero(&self, first: f64, change: f64, per_second: bool) -> f64 {
        let to_zero = self.sampled * (first / change);
        if to_zero < self.to_start {
            let factor = (self.sampled + to_zero + self.to_end) / self.sampled;
            return if per_second { factor / (self.shape.range as f64 / 1000.0) } else { factor };
        }
        if per_second { self.per_second } else { self.plain }
    }
}

/// The factor for the change between the samples. `level` has the first value of a counter and its change, if the
/// counter could reach zero.
#[inline]
pub(super) fn factor(
    w: &Window<'_>,
    left: SeriesStart,
    level: Option<(f64, f64)>,
    per_second: bool,
    memo: &std::cell::Cell<Extrapolation>,
) -> f64 {
    let mut reach = memo.get();
    reach.set_window(w, left);
    memo.set(reach);
    reach.factor(level, per_second)
}
