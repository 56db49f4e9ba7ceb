//! Linear interpolation between samples, and smoothed instant selectors.

use koios_model::{CounterReset, FloatHistogram, SampleColumns, is_stale};

use crate::plan::SelectNode;

use super::{CellValue, Column, Ctx, Res, Row, RowSink, Timeline};

/// The value at `t` on the line between two floats. A counter that was reset in between is assumed to start from
/// zero.
pub(crate) fn interpolate(a: (i64, f64), b: (i64, f64), t: i64, counter: bool) -> f64 {
    let from = if counter && b.1 < a.1 { 0.0 } else { a.1 };
    from + (b.1 - from) * fraction(a.0, b.0, t)
}

fn fraction(a: i64, b: i64, t: i64) -> f64 {
    (t - a) as f64 / (b - a) as f64
}

/// Like `interpolate`, for histograms. `None` when one has exponential and the other custom buckets.
pub(crate) fn interpolate_hist(
    a: (i64, &FloatHistogram),
    b: (i64, &FloatHistogram),
    t: i64,
    counter: bool,
) -> Option<FloatHistogram> {
    if a.1.uses_custom_buckets() != b.1.uses_custom_buckets() {
        return None;
    }
    let f = fraction(a.0, b.0, t);
    if counter && b.1.detect_reset(a.1) {
        let mut h = b.1.clone();
        h.mul(f);
        return Some(h);
    }
    let mut step = b.1.clone();
    step.sub(a.1).ok()?;
    step.mul(f);
    let reset_hint = a.1.reset_hint;
    let mut h = a.1.clone();
    h.add(&step).ok()?;
    h.reset_hint = if reset_hint == CounterReset::Gauge { reset_hint } else { CounterReset::Unknown };
    Some(h)
}

/// The samples of one series for a smoothed selector.
struct SmoothedSamples<'a> {
    columns: &'a SampleColumns,
    /// Positions of samples that are no staleness markers.
    live: Vec<usize>,
    lookback: i64,
}

/// The value of a smoothed selector at a step.
enum SmoothedValue {
    Nothing,
    Value(CellValue),
    MixedTypes,
    MixedSchemas,
}

impl SmoothedSamples<'_> {
    /// The value at `t`. `next` is the number of live samples at or before it.
    fn at(&self, t: i64, next: usize) -> SmoothedValue {
        let c = self.columns;
        let (from, to) = (t.saturating_sub(self.lookback), t.saturating_add(self.lookback));
        if c.histograms.is_some() && self.mixed(from, to) {
            return SmoothedValue::MixedTypes;
        }
        let Some(before) = next.checked_sub(1).map(|n| self.live[n]) else {
            return SmoothedValue::Nothing;
        };
        if c.times[before] <= from {
            return SmoothedValue::Nothing;
        }
        let after = self.live.get(next).copied().filter(|&n| c.times[n] <= to && c.times[before] < t);
        match (c.histogram(before), after) {
            (Some(h), Some(n)) => {
                let Some(g) = c.histogram(n) else {
                    return SmoothedValue::MixedTypes;
                };
                let counter = h.reset_hint != CounterReset::Gauge;
                match interpolate_hist((c.times[before], h), (c.times[n], g), t, counter) {
                    Some(h) => SmoothedValue::Value(h.into()),
                    None => SmoothedValue::MixedSchemas,
                }
            }
            (None, Some(n)) => {
                let a = (c.times[before], c.values[before]);
                SmoothedValue::Value(interpolate(a, (c.times[n], c.values[n]), t, false).into())
            }
            (Some(h), None) => SmoothedValue::Value(CellValue::Hist(h.clone())),
            (None, None) => SmoothedValue::Value(c.values[before].into()),
        }
    }

    /// Whether the samples in `(from, to]` have both floats and histograms.
    fn mixed(&self, from: i64, to: i64) -> bool {
        let inside = |i: &&usize| self.columns.times[**i] > from && self.columns.times[**i] <= to;
        let kinds = self.live.iter().filter(inside).map(|&i| self.columns.histogram(i).is_some());
        let (hists, floats): (Vec<bool>, Vec<bool>) = kinds.partition(|h| *h);
        !hists.is_empty() && !floats.is_empty()
    }
}

/// Work units of one step with histograms.
const STEP_WORK: usize = 64;

impl Ctx<'_> {
    /// Evaluates a smoothed instant selector. Values between two samples are interpolated; after the last sample
    /// its value stays.
    pub(super) fn smoothed_rows(&self, select: &SelectNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let lookback = self.plan.params.lookback_ms;
        let frame = self.lookback_windows(select).widened(1, lookback);
        self.each_series(select, |number, labels, columns| {
            let live = (0..columns.len()).filter(|&i| !is_stale(columns.values[i])).collect();
            let smoothed = SmoothedSamples { columns, live, lookback };
            let metric = labels.metric_name();
            let mut col = Column::absent(frame.steps(&columns.times, tl));
            let mut next = 0;
            for i in col.steps() {
                self.count_work(STEP_WORK)?;
                let t = select.reference(tl.at(i));
                while next < smoothed.live.len() && columns.times[smoothed.live[next]] <= t {
                    next += 1;
                }
                match smoothed.at(t, next) {
                    SmoothedValue::Nothing => {}
                    SmoothedValue::Value(p) => col.set(i, p),
                    SmoothedValue::MixedTypes => self.notes.mixed_floats_histograms(select.span, metric),
                    SmoothedValue::MixedSchemas => self.notes.mixed_exponential_custom(select.span, metric),
                }
            }
            if col.is_empty() {
                return Ok(());
            }
            sink(Row { labels, drop_name: false, col, series: Some(number) })
        })
    }
}
