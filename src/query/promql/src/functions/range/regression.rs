//! Linear regression over windows, and double exponential smoothing.

use koios_model::format::float_f;
use koios_model::kahan::{finite_inc, kahan_inc};

use crate::api::EvalError;
use crate::engine::{Res, Window};

use super::RangeContext;

/// Slope, and value at `at`, of the least-squares line. A constant input has slope exactly 0.
fn linear(times: &[i64], values: &[f64], at: i64) -> (f64, f64) {
    let first = values[0];
    if values.iter().all(|v| *v == first) {
        return if first.is_infinite() { (f64::NAN, f64::NAN) } else { (0.0, first) };
    }
    let finite =
        Some(sums(times, values, at, finite_inc)).filter(|sums| sums.iter().all(|sum| sum.is_finite()));
    let [x, y, xx, xy] = finite.unwrap_or_else(|| sums(times, values, at, kahan_inc));
    let n = values.len() as f64;
    let slope = (xy - x * y / n) / (xx - x * x / n);
    (slope, y / n - slope * x / n)
}

/// The compensated sums of the seconds since `at`, of the values, and of both times the seconds.
#[inline(never)]
fn sums(times: &[i64], values: &[f64], at: i64, add: impl Fn(f64, f64, f64) -> (f64, f64)) -> [f64; 4] {
    let (mut sums, mut errors) = ([0.0; 4], [0.0; 4]);
    for (t, y) in times.iter().zip(values) {
        let x = (t - at) as f64 / 1000.0;
        for (i, term) in [x, *y, x * x, x * y].into_iter().enumerate() {
            (sums[i], errors[i]) = add(term, sums[i], errors[i]);
        }
    }
    std::array::from_fn(|i| sums[i] + errors[i])
}

/// Whether there are enough floats for a line. Adds an info if there are histograms too.
fn two_floats(w: &Window<'_>, cx: &RangeContext<'_>) -> bool {
    if w.is_mixed() {
        cx.notes.histogram_ignored_in_range(cx.span, cx.metric);
    }
    w.float_count() >= 2
}

/// Slope of the line per second.
pub(super) fn deriv(w: &Window<'_>, cx: &RangeContext<'_>) -> Option<f64> {
    if !two_floats(w, cx) {
        return None;
    }
    let (times, values) = w.floats();
    Some(linear(&times, &values, times[0]).0)
}

/// The line's value a number of seconds after the evaluation time.
pub(super) fn predict(w: &Window<'_>, cx: &RangeContext<'_>) -> Option<f64> {
    if !two_floats(w, cx) {
        return None;
    }
    let (times, values) = w.floats();
    let (slope, at) = linear(&times, &values, cx.t);
    Some(slope * cx.params[0] + at)
}

/// Holt's double exponential smoothing.
pub(super) fn smoothing(w: &Window<'_>, cx: &RangeContext<'_>) -> Res<Option<f64>> {
    let [sf, tf] = cx.params;
    for (name, f) in [("smoothing", sf), ("trend", tf)] {
        if f <= 0.0 || f >= 1.0 {
            let (short, got) = (&name[..1], six_digits(f));
            let text = format!("invalid {name} factor. Expected: 0 < {short}f < 1, got: {got}");
            return Err(EvalError::exec(text));
        }
    }
    if !two_floats(w, cx) {
        return Ok(None);
    }
    let (_, values) = w.floats();
    let (mut before, mut now) = (0.0, values[0]);
    let mut trend = values[1] - values[0];
    for (i, v) in values.iter().enumerate().skip(1) {
        if i > 1 {
            trend = tf * (now - before) + (1.0 - tf) * trend;
        }
        let next = sf * v + (1.0 - sf) * (now + trend);
        (before, now) = (now, next);
    }
    Ok(Some(now))
}

/// Formats a number like Go's `%f`.
fn six_digits(v: f64) -> String {
    if v.is_finite() { format!("{v:.6}") } else { float_f(v) }
}
