//! Detects counter resets by start timestamps.
//!
//! If a sample's start is after the previous sample, the counter began again from zero. A start exactly at the
//! previous sample has two meanings: delta temporality, or a cumulative series with an unknown start. The start of
//! the previous sample distinguishes them. A start that is zero, or not before the sample itself, has no meaning.

use crate::engine::Window;

use super::RangeContext;

/// Whether the counter was reset between two samples, according to their start timestamps.
pub(super) fn reset_by_start(prev_t: i64, prev_start: i64, t: i64, start: i64) -> bool {
    if start == 0 || start >= t {
        return false;
    }
    start > prev_t || (start == prev_t && prev_start != 0 && prev_start < prev_t)
}

/// Like `reset_by_start`, for the sample at `i` and the previous one.
pub(super) fn reset_at(w: &Window<'_>, i: usize) -> bool {
    let times = &w.samples.times;
    reset_by_start(times[i - 1], w.start_of(i - 1), times[i], w.start_of(i))
}

/// The start of the first sample if it is inside the window. The counter was zero at that time.
pub(super) fn zero_sample(w: &Window<'_>, cx: &RangeContext<'_>) -> Option<i64> {
    if !cx.use_starts || w.samples.starts.is_none() {
        return None;
    }
    let start = w.start_of(w.from);
    (start != 0 && start > w.start && start < w.samples.times[w.from]).then_some(start)
}

/// Warns about start timestamps that are before the previous sample but differ from its start.
pub(super) fn check_overlap(w: &Window<'_>, cx: &RangeContext<'_>) {
    let overlaps = (w.from + 1..w.to).any(|i| {
        let start = w.start_of(i);
        start != 0 && start < w.samples.times[i - 1] && start != w.start_of(i - 1)
    });
    if overlaps {
        cx.notes.start_overlap(cx.span, cx.metric);
    }
}
