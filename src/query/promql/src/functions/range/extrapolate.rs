//! Extrapolation of a change beyond the samples of its window.

use crate::engine::{Window, WindowPiece};

/// Distances of a window in milliseconds.
#[derive(Clone, Copy)]
pub(super) struct WindowShape {
    to_start: f64,
    to_end: f64,
    /// From the first to the last sample.
    sampled: f64,
    /// Their number, at least 1.
    intervals: f64,
}

impl WindowShape {
    #[inline]
    fn new(times: &[i64], (start, end): (i64, i64)) -> Self {
        let (first, last) = times.first().zip(times.last()).map_or((start, end), |(a, b)| (*a, *b));
        Self {
            to_start: (first - start) as f64,
            to_end: (end - last) as f64,
            sampled: (last - first) as f64,
            intervals: (times.len() as i64 - 1).max(1) as f64,
        }
    }
}

/// How far the change in a window is extrapolated.
#[derive(Clone, Copy)]
pub(super) struct Extrapolation {
    /// All in seconds.
    sampled: f64,
    to_start: f64,
    to_end: f64,
    /// The factor for the change if no counter is near zero.
    pub usual: f64,
}

/// What a change is divided by.
pub(super) fn divisor(range_ms: i64, per_second: bool) -> f64 {
    if per_second { range_ms as f64 / 1000.0 } else { 1.0 }
}

impl Extrapolation {
    /// `covered` are the milliseconds in which the change took place.
    #[inline]
    fn new(shape: WindowShape, covered: f64, divisor: f64) -> Self {
        let (sampled, average) = (covered / 1000.0, shape.sampled / 1000.0 / shape.intervals);
        let limited = |seconds: f64| if seconds >= average * 1.1 { average / 2.0 } else { seconds };
        let (to_start, to_end) = (limited(shape.to_start / 1000.0), limited(shape.to_end / 1000.0));
        Self { sampled, to_start, to_end, usual: (sampled + to_start + to_end) / sampled / divisor }
    }

    /// For a window whose counter may be known to have been zero at some time.
    pub fn of_window(w: &Window<'_>, zero: Option<i64>, divisor: f64) -> Self {
        let shape = WindowShape::new(w.times(), (w.start, w.end));
        let Some(zero) = zero else { return Self::new(shape, shape.sampled, divisor) };
        Self::new(WindowShape { to_start: 0.0, ..shape }, (w.samples.times[w.to - 1] - zero) as f64, divisor)
    }

    /// Adds one for each window of a piece. The divisions have a loop of their own, which takes several steps at a time.
    #[inline(never)]
    pub fn of_piece(
        times: &[i64],
        piece: &WindowPiece<'_>,
        divisor: f64,
        shapes: &mut Vec<WindowShape>,
        out: &mut Vec<Self>,
    ) {
        let windows = piece.windows.iter().zip(piece.bounds);
        shapes.clear();
        shapes.extend(windows.map(|(&(from, to), bounds)| WindowShape::new(&times[from..to], *bounds)));
        out.extend(shapes.iter().map(|shape| Self::new(*shape, shape.sampled, divisor)));
    }

    /// The extrapolation to the left stops where a counter would be zero. In most cases that is far away, which a
    /// multiplication can show without the slower division.
    #[inline]
    pub fn may_reach_zero(&self, first: f64, change: f64) -> bool {
        let is_far = self.sampled * first > self.to_start * change * 1.000_001;
        !is_far && change > 0.0 && first >= 0.0
    }

    /// The factor for the change from the first value of the window.
    #[inline]
    pub fn factor(&self, counter: bool, first: f64, change: f64, divisor: f64) -> f64 {
        if counter && self.may_reach_zero(first, change) {
            let to_zero = self.sampled * (first / change);
            if to_zero < self.to_start {
                return (self.sampled + to_zero + self.to_end) / self.sampled / divisor;
            }
        }
        self.usual
    }
}
