//! `rate`, `increase`, `delta` with extrapolation to the bounds of the range, and `irate`, `idelta`.
//!
//! The extrapolation rule: up to a boundary that is less than 1.1 average sample intervals away, otherwise by half
//! an average interval. For counters, at most to where the counter would have been zero.

use std::sync::Arc;

use koios_model::{CounterReset, FloatHistogram};

use crate::engine::{
    CellRef, CellValue, Ctx, HistogramOperation, RangeSeries, Res, Row, Timeline, Window, WindowBounds,
};

use super::RangeContext;
use super::extrapolate::{Extrapolation, WindowShape, divisor};
use super::start_timestamps::{check_overlap, reset_at, reset_by_start, zero_sample};

/// The change over the range, per second if requested.
pub(super) fn extrapolated(
    w: &Window<'_>,
    cx: &RangeContext<'_>,
    counter: bool,
    per_second: bool,
) -> Option<CellValue> {
    if w.is_mixed() {
        cx.notes.mixed_floats_histograms(cx.span, cx.metric);
        return None;
    }
    let with_starts = counter && cx.use_starts && w.samples.starts.is_some();
    let zero = if counter { zero_sample(w, cx) } else { None };
    if w.len() < 2 && zero.is_none() {
        return None;
    }
    if with_starts {
        check_overlap(w, cx);
    }
    let divisor = divisor(w.range_ms(), per_second);
    let reach = Extrapolation::of_window(w, zero, divisor);
    if w.hist_count == 0 {
        let first = w.values()[0];
        let between = float_change(w, counter, with_starts);
        let change = if zero.is_some() { between + first } else { between };
        return Some((change * reach.factor(counter, first, change, divisor)).into());
    }
    let hists = w.hists();
    // As in Prometheus, the result for a single sample keeps the hint of that sample. All others are gauges.
    let mut change = match hists[..] {
        [only] => only.as_ref().clone(),
        _ => histogram_change(w, cx, &hists, counter, with_starts)?,
    };
    if zero.is_some() && hists.len() > 1 {
        combine(&mut change, hists[0], false, cx)?;
        change.reset_hint = CounterReset::Gauge;
    }
    change.mul(reach.factor(counter, hists[0].count, change.count, divisor));
    Some(change.into())
}

/// `extrapolated` for series of floats without start timestamps. Gives the same values, bit for bit.
#[derive(Default)]
pub(super) struct FloatRate {
    /// The factors of the last piece, by step.
    factors: Vec<Extrapolation>,
    shapes: Vec<WindowShape>,
}

impl FloatRate {
    /// Creates the row of a series. This is a separate loop for speed, because most queries spend their time here. All
    /// calls must be for the same function, and there must be no other use of `frame` between them unless `forget` is
    /// called.
    pub fn row(
        &mut self,
        ctx: &Ctx<'_>,
        series: &RangeSeries<'_>,
        tl: &Timeline,
        frame: &WindowBounds,
        counter: bool,
        per_second: bool,
    ) -> Res<Row> {
        let samples = &series.samples;
        let (values, has_drops) = (&samples.values[..], counter && !samples.drops().is_empty());
        ctx.stepwise_row(series, tl, frame, |piece, col| {
            let divisor = divisor(piece.bounds[0].1 - piece.bounds[0].0, per_second);
            if !piece.is_repeated || self.factors.is_empty() {
                self.factors.clear();
                Extrapolation::of_piece(&samples.times, piece, divisor, &mut self.shapes, &mut self.factors);
            }
            let cells = col.raw_mut(piece.first);
            let done = if has_drops {
                0
            } else {
                usual_changes(values, piece.windows, &self.factors, counter, cells)
            };
            for (i, &(from, to)) in piece.windows.iter().enumerate().skip(done) {
                let [first, .., last] = values[from..to] else { continue };
                let change = if has_drops {
                    let (start, end) = piece.bounds[i];
                    float_change(&Window { samples, from, to, start, end, hist_count: 0 }, true, false)
                } else {
                    last - first
                };
                cells[i] = change * self.factors[i].factor(counter, first, change, divisor);
            }
            Ok(())
        })
    }

    /// Drops the factors, because another function has found the windows of a series.
    pub fn forget(&mut self) {
        self.factors.clear();
    }
}

/// Fills the cells of a series without resets, up to the first window in which a counter is near zero. Returns their
/// number. A loop without calls keeps its state in registers.
#[inline(never)]
fn usual_changes(
    values: &[f64],
    windows: &[(usize, usize)],
    factors: &[Extrapolation],
    counter: bool,
    cells: &mut [f64],
) -> usize {
    for (done, ((&(from, to), reach), cell)) in windows.iter().zip(factors).zip(cells).enumerate() {
        let [first, .., last] = values[from..to] else { continue };
        let change = last - first;
        if counter && reach.may_reach_zero(first, change) {
            return done;
        }
        *cell = change * reach.usual;
    }
    windows.len()
}

#[inline(never)]
fn float_change(w: &Window<'_>, counter: bool, with_starts: bool) -> f64 {
    let values = &w.samples.values;
    let (first, last) = (values[w.from], values[w.to - 1]);
    let mut change = last - first;
    if !counter {
        return change;
    }
    if with_starts || w.samples.hists.is_some() {
        for i in w.from + 1..w.to {
            if values[i] < values[i - 1] || (with_starts && reset_at(w, i)) {
                change += values[i - 1];
            }
        }
        return change;
    }
    // Resets are rare, and their positions were collected when the series was read.
    let drops = w.samples.drops();
    let from = drops.partition_point(|d| *d as usize <= w.from);
    for d in drops[from..].iter().take_while(|d| (**d as usize) < w.to) {
        change += values[*d as usize - 1];
    }
    change
}

fn histogram_change(
    w: &Window<'_>,
    cx: &RangeContext<'_>,
    hists: &[&Arc<FloatHistogram>],
    counter: bool,
    with_starts: bool,
) -> Option<FloatHistogram> {
    let last = hists[hists.len() - 1];
    let gauge = |h: &FloatHistogram| h.reset_hint == CounterReset::Gauge;
    if counter && hists.iter().any(|h| gauge(h)) {
        cx.notes.not_counter(cx.span, cx.metric);
    }
    let is_restarted = |i: usize| with_starts && reset_at(w, w.from + i);
    let reset = |i: usize| w.samples.drops().binary_search(&((w.from + i) as u32)).is_ok() || is_restarted(i);
    let blank = |like: &FloatHistogram| FloatHistogram {
        schema: like.schema,
        custom_values: like.custom_values.clone(),
        ..FloatHistogram::default()
    };
    // If the counter is reset after the first sample, that sample does not matter, not even its bucket layout.
    let blank = (counter && reset(1)).then(|| blank(hists[1]));
    let first = blank.as_ref().unwrap_or(hists[0]);
    if last.uses_custom_buckets() != first.uses_custom_buckets() {
        cx.notes.mixed_exponential_custom(cx.span, cx.metric);
        return None;
    }
    let custom = first.uses_custom_buckets();
    let inner = &hists[1..hists.len() - 1];
    if counter && inner.iter().any(|h| h.uses_custom_buckets() != custom) {
        cx.notes.mixed_exponential_custom(cx.span, cx.metric);
        return None;
    }
    let mut schema = first.schema.min(last.schema);
    if counter {
        schema = inner.iter().map(|h| h.schema).fold(schema, i32::min);
    }
    let mut change = last.copy_to_schema(schema);
    combine(&mut change, first, true, cx)?;
    if counter {
        // This adds nothing, but may give an annotation.
        if blank.is_some() && (hists[1].detect_reset(first) || is_restarted(1)) {
            combine(&mut change, first, false, cx)?;
        }
        for i in (2..hists.len()).filter(|i| reset(*i)) {
            combine(&mut change, hists[i - 1], false, cx)?;
        }
    } else if !gauge(hists[0]) || !gauge(last) {
        cx.notes.not_gauge(cx.span, cx.metric);
    }
    change.reset_hint = CounterReset::Gauge;
    Some(change)
}

/// Adds or subtracts. `None` with an annotation when the buckets cannot be combined. The caller handles resets, so
/// contradicting reset hints are not reported.
pub(super) fn combine(
    h: &mut FloatHistogram,
    other: &FloatHistogram,
    sub: bool,
    cx: &RangeContext<'_>,
) -> Option<()> {
    let merged = if sub { h.sub(other) } else { h.add(other) };
    match merged {
        Ok(m) => {
            if m.bounds_reconciled {
                cx.notes.mismatched_custom(
                    cx.span,
                    if sub { HistogramOperation::Sub } else { HistogramOperation::Add },
                );
            }
            Some(())
        }
        Err(_) => {
            cx.notes.mixed_exponential_custom(cx.span, cx.metric);
            None
        }
    }
}

/// `last_two` where both are floats.
#[inline(always)]
pub(super) fn last_two_floats(w: &Window<'_>, rate: bool, restarted: bool) -> Option<f64> {
    let (&[x, y], &[from, until]) = (w.values().last_chunk()?, w.times().last_chunk()?);
    let change = if rate && (y < x || restarted) { y } else { y - x };
    Some(if rate { change / ((until - from) as f64 / 1000.0) } else { change })
}

/// The change between the last two samples, per second for a rate.
#[inline(always)]
pub(super) fn last_two(w: &Window<'_>, cx: &RangeContext<'_>, rate: bool) -> Option<CellValue> {
    if w.len() < 2 {
        return None;
    }
    let (a, b) = (w.to - 2, w.to - 1);
    let interval = (w.samples.times[b] - w.samples.times[a]) as f64 / 1000.0;
    let restarted = rate
        && cx.use_starts
        && reset_by_start(w.samples.times[a], w.start_of(a), w.samples.times[b], w.start_of(b));
    match (w.samples.cell(a), w.samples.cell(b)) {
        (CellRef::Float(_), CellRef::Float(_)) => last_two_floats(w, rate, restarted).map(Into::into),
        (CellRef::Hist(x), CellRef::Hist(y)) => {
            let gauges = [x, y].map(|h| h.reset_hint == CounterReset::Gauge);
            if rate && gauges.contains(&true) {
                cx.notes.not_counter(cx.span, cx.metric);
            }
            if !rate && gauges.contains(&false) {
                cx.notes.not_gauge(cx.span, cx.metric);
            }
            let mut h = y.as_ref().clone();
            if !(rate && (restarted || y.detect_reset(x))) {
                combine(&mut h, x, true, cx)?;
            }
            if rate {
                h.div(interval);
            }
            h.reset_hint = CounterReset::Gauge;
            h.compact();
            Some(h.into())
        }
        _ => {
            cx.notes.mixed_floats_histograms(cx.span, cx.metric);
            None
        }
    }
}
