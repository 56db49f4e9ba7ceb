//! `changes` and `resets`: differences between consecutive samples.

use crate::engine::{CellRef, Window};
use crate::syntax::ast::RangeEdges;

use super::RangeContext;
use super::start_timestamps::reset_at;

/// The samples that are compared. An anchored window begins with the last sample at or before its start.
fn samples(w: &Window<'_>, cx: &RangeContext<'_>) -> Option<std::ops::Range<usize>> {
    if cx.edges == RangeEdges::Plain {
        return Some(w.from..w.to);
    }
    let times = w.times();
    if times[times.len() - 1] <= w.start {
        return None;
    }
    let inside = times.partition_point(|t| *t <= w.start);
    Some(w.from + inside.saturating_sub(1)..w.to)
}

/// Number of changes of the value. Two NaNs in a row are no change; a float next to a histogram is one.
pub(super) fn changes(w: &Window<'_>, cx: &RangeContext<'_>) -> Option<f64> {
    let range = samples(w, cx)?;
    let changed = |i: &usize| match (w.samples.cell(i - 1), w.samples.cell(*i)) {
        (CellRef::Float(a), CellRef::Float(b)) => a != b && !(a.is_nan() && b.is_nan()),
        (CellRef::Hist(a), CellRef::Hist(b)) => a != b,
        _ => true,
    };
    Some((range.start + 1..range.end).filter(changed).count() as f64)
}

/// Number of counter resets. A change between floats and histograms is a reset.
pub(super) fn resets(w: &Window<'_>, cx: &RangeContext<'_>) -> Option<f64> {
    let range = samples(w, cx)?;
    let with_starts = cx.use_starts && w.samples.starts.is_some();
    let reset = |i: &usize| match (w.samples.cell(i - 1), w.samples.cell(*i)) {
        (CellRef::Float(a), CellRef::Float(b)) => b < a || (with_starts && reset_at(w, *i)),
        (CellRef::Hist(a), CellRef::Hist(b)) => b.detect_reset(a) || (with_starts && reset_at(w, *i)),
        _ => true,
    };
    Some((range.start + 1..range.end).filter(reset).count() as f64)
}
