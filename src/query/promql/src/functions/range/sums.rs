//! `sum_over_time` and `avg_over_time`.

use koios_model::histogram::HistogramSum;
use koios_model::kahan::kahan_inc;
use koios_model::{CounterReset, FloatHistogram};

use crate::aggregates::{add_to_sum, finish_sum};
use crate::engine::{CellValue, HistogramOperation, Window};

use super::RangeContext;

/// The sum or mean of a window that has only floats or only histograms.
pub(super) fn sum(w: &Window<'_>, cx: &RangeContext<'_>, mean: bool) -> Option<CellValue> {
    if w.is_mixed() {
        cx.notes.mixed_floats_histograms(cx.span, cx.metric);
        return None;
    }
    if let Some(weights) = w.weights().filter(|_| mean) {
        return weighted_mean(w, weights, cx);
    }
    if w.hist_count > 0 {
        return histograms(w, cx, mean);
    }
    Some(if mean { float_mean(w.values()) } else { float_sum(w.values()) }.into())
}

/// The mean of the raw samples, where some samples are the means of several.
fn weighted_mean(w: &Window<'_>, weights: &[f64], cx: &RangeContext<'_>) -> Option<CellValue> {
    let total = float_sum(weights);
    let shares = weights.iter().map(|weight| weight / total);
    if w.hist_count == 0 {
        return Some(
            float_sum(&Vec::from_iter(w.values().iter().zip(shares).map(|(v, share)| v * share))).into(),
        );
    }
    let mut parts = w.hists().into_iter().zip(shares).map(|(h, share)| {
        let mut part = FloatHistogram { reset_hint: CounterReset::Gauge, ..(**h).clone() };
        part.mul(share);
        part
    });
    let mut mean = parts.next()?;
    if parts.any(|part| mean.add(&part).is_err()) {
        cx.notes.mixed_exponential_custom(cx.span, cx.metric);
        return None;
    }
    Some(mean.into())
}

pub(super) fn float_sum(values: &[f64]) -> f64 {
    let (s, c) = values.iter().fold((0.0, 0.0), |(s, c), v| kahan_inc(*v, s, c));
    if s.is_infinite() { s } else { s + c }
}

/// The mean. Computed incrementally from where the sum would overflow.
pub(super) fn float_mean(values: &[f64]) -> f64 {
    let (mut s, mut c) = (values[0], 0.0);
    for (i, v) in values.iter().enumerate().skip(1) {
        let (next, next_c) = kahan_inc(*v, s, c);
        if next.is_infinite() {
            return incremental_mean(&values[i..], i as f64, s, c);
        }
        (s, c) = (next, next_c);
    }
    let n = values.len() as f64;
    s / n + c / n
}

fn incremental_mean(rest: &[f64], before: f64, s: f64, c: f64) -> f64 {
    let (mut mean, mut c, mut n) = (s / before, c / before, before);
    for v in rest {
        n += 1.0;
        let q = (n - 1.0) / n;
        (mean, c) = kahan_inc(v / n, q * mean, q * c);
    }
    mean + c
}

fn histograms(w: &Window<'_>, cx: &RangeContext<'_>, mean: bool) -> Option<CellValue> {
    let hists = w.hists();
    let hinted = |reset_hint| hists.iter().any(|h| h.reset_hint == reset_hint);
    if hinted(CounterReset::Reset) && hinted(CounterReset::NotReset) {
        cx.notes.reset_collision(cx.span, HistogramOperation::Agg);
    }
    if let [only] = hists.as_slice() {
        return Some(CellValue::Hist((*only).clone()));
    }
    let mut total = HistogramSum::new(hists[0]);
    let (mut n, mut incremental) = (1.0, false);
    for h in &hists[1..] {
        match add_to_sum(&mut total, h, &mut n, &mut incremental, mean) {
            Some(true) => cx.notes.mismatched_custom(cx.span, HistogramOperation::Agg),
            Some(false) => {}
            None => {
                cx.notes.mixed_exponential_custom(cx.span, cx.metric);
                return None;
            }
        }
    }
    Some(finish_sum(total, n, incremental, mean).into())
}
