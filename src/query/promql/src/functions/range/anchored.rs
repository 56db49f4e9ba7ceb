//! `rate`, `increase`, `delta` for anchored and smoothed ranges, which need no extrapolation.
//!
//! Anchored: from the last sample at or before the start of the range (or else the first sample inside) to the last
//! one inside. Smoothed: from the interpolated value at the start to that at the end.

use crate::engine::{CellValue, Window, interpolate};
use crate::syntax::ast::RangeEdges;

use super::{RangeContext, anchored_histogram};

/// Positions of the first and last sample that are used.
#[derive(Clone, Copy)]
pub(super) struct BoundarySamples {
    pub first: usize,
    pub last: usize,
    /// Whether the value at the start is interpolated between `first` and the next sample.
    pub left_between: bool,
    /// Whether the value at the end is interpolated between `last` and the previous sample.
    pub right_between: bool,
}

fn reach(w: &Window<'_>, smoothed: bool) -> Option<BoundarySamples> {
    let times = w.times();
    let first = times.partition_point(|t| *t <= w.start).saturating_sub(1);
    let last =
        if smoothed { times.partition_point(|t| *t < w.end).min(times.len() - 1) } else { times.len() - 1 };
    if times[last] <= w.start || times[first] > w.end {
        return None;
    }
    Some(BoundarySamples {
        first: w.from + first,
        last: w.from + last,
        left_between: smoothed && times[first] < w.start,
        right_between: smoothed && last > first && times[last] > w.end,
    })
}

/// The change over the range, per second if requested.
pub(super) fn rate(
    w: &Window<'_>,
    cx: &RangeContext<'_>,
    counter: bool,
    per_second: bool,
) -> Option<CellValue> {
    // The samples within the lookback count too, even those that the result would not use.
    if w.is_mixed() {
        cx.notes.mixed_floats_histograms(cx.span, cx.metric);
        return None;
    }
    let r = reach(w, cx.edges == RangeEdges::Smoothed)?;
    let seconds = if per_second { w.range_ms() as f64 / 1000.0 } else { 1.0 };
    if w.hist_count == 0 {
        return Some((floats(w, r, counter) / seconds).into());
    }
    let mut h = anchored_histogram::change(w, cx, r, counter)?;
    if per_second {
        h.div(seconds);
    }
    Some(h.into())
}

fn floats(w: &Window<'_>, r: BoundarySamples, counter: bool) -> f64 {
    let point = |i: usize| (w.samples.times[i], w.samples.values[i]);
    let left = if r.left_between {
        interpolate(point(r.first), point(r.first + 1), w.start, counter)
    } else {
        point(r.first).1
    };
    let right = if r.right_between {
        interpolate(point(r.last - 1), point(r.last), w.end, counter)
    } else {
        point(r.last).1
    };
    if counter {
        // The resets are added up first, which gives the rounding of Prometheus.
        let (mut prev, mut lost) = (left, 0.0);
        let inner = (r.first + 1..r.last).map(|i| point(i).1);
        for v in inner.chain([right]) {
            if v < prev {
                lost += prev;
            }
            prev = v;
        }
        return right - left + lost;
    }
    right - left
}
