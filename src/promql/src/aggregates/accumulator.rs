//! Accumulators of the simple aggregations: one per group, with one value per step.
//!
//! Sums and means use Kahan-Neumaier compensation. A mean whose sum would overflow is computed incrementally.
//! Variances use Welford's algorithm. If a step of `sum` or `avg` has both floats and histograms, it has no result.

use std::sync::Arc;

use koios_model::histogram::HistogramSum;
use koios_model::kahan::kahan_inc;
use koios_model::{CounterReset, FloatHistogram};

use crate::engine::{Annotations, CellRef, CellValue, Column, HistogramOperation, Row};
use crate::syntax::ast::{AggOp, Span};

/// State of one group.
pub(super) struct GroupAccumulator {
    op: AggOp,
    /// Number of elements per step. For `min` and `max`, whether there is any.
    counts: Vec<f64>,
    values: Vec<f64>,
    comps: Vec<f64>,
    /// Steps whose mean is computed incrementally.
    incremental: Option<Vec<bool>>,
    hists: Option<Vec<Option<HistogramAccumulator>>>,
    reconciled: bool,
    collision: bool,
}

/// Sum of the histograms at one step.
struct HistogramAccumulator {
    sum: HistogramSum,
    n: f64,
    incremental: bool,
    broken: bool,
    seen_reset: bool,
    seen_not_reset: bool,
    only: Option<Arc<FloatHistogram>>,
}

impl GroupAccumulator {
    pub fn new(op: AggOp, steps: usize) -> Self {
        let with_comps = matches!(op, AggOp::Sum | AggOp::Avg | AggOp::Stddev | AggOp::Stdvar);
        Self {
            op,
            counts: vec![0.0; steps],
            values: vec![0.0; steps],
            comps: if with_comps { vec![0.0; steps] } else { Vec::new() },
            incremental: None,
            hists: None,
            reconciled: false,
            collision: false,
        }
    }

    pub fn add(&mut self, row: &Row, notes: &Annotations, span: Span) {
        let ignored = matches!(self.op, AggOp::Min | AggOp::Max | AggOp::Stddev | AggOp::Stdvar);
        if ignored && row.col.has_hists() {
            notes.histogram_ignored(span, self.op.as_str());
        }
        if !row.col.has_hists() {
            return self.add_floats(&row.col);
        }
        for (i, cell) in row.col.present() {
            match (self.op, cell) {
                (AggOp::Count | AggOp::Group, _) => self.counts[i] += 1.0,
                (_, CellRef::Hist(h)) if !ignored => {
                    self.add_hist(i, h, notes, span, row.labels.metric_name())
                }
                (_, CellRef::Float(v)) => self.add_float(i, v),
                _ => {}
            }
        }
    }

    /// Merges a row that stands for several elements, as `partial` returns them. For `count` it has their number,
    /// for `sum` and `avg` the values of `into_halves`.
    pub fn merge_partial(&mut self, row: &Row) {
        match self.op {
            AggOp::Count => present(row.col.raw()).for_each(|(i, v)| self.counts[i] += v),
            AggOp::Sum | AggOp::Avg => {
                let (sums, rest) = row.col.raw().split_at(self.values.len());
                for (i, v) in present(sums) {
                    (self.values[i], self.comps[i]) = kahan_inc(*v, self.values[i], self.comps[i]);
                    if self.op == AggOp::Avg {
                        self.counts[i] += rest[i];
                    } else {
                        self.counts[i] = 1.0;
                        (self.values[i], self.comps[i]) = kahan_inc(rest[i], self.values[i], self.comps[i]);
                    }
                }
            }
            _ => self.add_floats(&row.col),
        }
    }

    /// The partial result for `merge_partial`, with two values per step: the sum and its compensation for `sum`,
    /// the sum and the number of elements for `avg`.
    pub fn into_halves(self) -> Column {
        let steps = self.values.len();
        let mut col = Column::absent(2 * steps);
        for i in (0..steps).filter(|i| self.counts[*i] > 0.0) {
            let rest = if self.op == AggOp::Avg { self.counts[i] } else { self.comps[i] };
            col.set_float(i, self.values[i]);
            col.set_float(steps + i, rest);
        }
        col
    }

    /// Adds a row without histograms. The common operators have their own loops, for speed.
    fn add_floats(&mut self, col: &Column) {
        match self.op {
            AggOp::Count | AggOp::Group => {
                let counts = self.counts.iter_mut().zip(col.raw());
                counts.for_each(|(count, v)| *count += if Column::is_present(*v) { 1.0 } else { 0.0 });
            }
            AggOp::Sum => self.add_sums(col.raw()),
            _ => present(col.raw()).for_each(|(i, v)| self.add_float(i, *v)),
        }
    }

    /// `kahan_inc` for all steps. It selects between results instead of branching, so that the compiler can use vector
    /// instructions.
    fn add_sums(&mut self, values: &[f64]) {
        let steps = self.values.iter_mut().zip(&mut self.comps).zip(&mut self.counts).zip(values);
        for (((sum, comp), count), &v) in steps {
            let (next, is_present) = (*sum + v, Column::is_present(v));
            let (large, small) = if sum.abs() >= v.abs() { (*sum, v) } else { (v, *sum) };
            let next_comp = if next.is_infinite() { 0.0 } else { *comp + ((large - next) + small) };
            *sum = if is_present { next } else { *sum };
            *comp = if is_present { next_comp } else { *comp };
            *count = if is_present { 1.0 } else { *count };
        }
    }

    fn add_float(&mut self, i: usize, v: f64) {
        self.counts[i] += 1.0;
        let n = self.counts[i];
        let value = &mut self.values[i];
        match self.op {
            AggOp::Sum => (*value, self.comps[i]) = kahan_inc(v, *value, self.comps[i]),
            AggOp::Min if n == 1.0 || v < *value || value.is_nan() => *value = v,
            AggOp::Max if n == 1.0 || v > *value || value.is_nan() => *value = v,
            AggOp::Avg => self.add_mean(i, v),
            AggOp::Stddev | AggOp::Stdvar => {
                // Here `comps` has the mean.
                if n == 1.0 {
                    self.comps[i] = v;
                    *value = if v.is_finite() { 0.0 } else { f64::NAN };
                } else {
                    let delta = v - self.comps[i];
                    self.comps[i] += delta / n;
                    *value += delta * (v - self.comps[i]);
                }
            }
            _ => {}
        }
    }

    fn add_mean(&mut self, i: usize, v: f64) {
        let n = self.counts[i];
        let is_incremental = self.incremental.as_ref().is_some_and(|m| m[i]);
        if n == 1.0 {
            self.values[i] = v;
            return;
        }
        if !is_incremental {
            let (sum, c) = kahan_inc(v, self.values[i], self.comps[i]);
            if !sum.is_infinite() {
                (self.values[i], self.comps[i]) = (sum, c);
                return;
            }
            let steps = self.values.len();
            self.incremental.get_or_insert_with(|| vec![false; steps])[i] = true;
            self.values[i] /= n - 1.0;
            self.comps[i] /= n - 1.0;
        }
        let q = (n - 1.0) / n;
        (self.values[i], self.comps[i]) = kahan_inc(v / n, q * self.values[i], q * self.comps[i]);
    }

    fn add_hist(&mut self, i: usize, h: &Arc<FloatHistogram>, notes: &Annotations, span: Span, metric: &str) {
        let steps = self.values.len();
        let hists = self.hists.get_or_insert_with(|| (0..steps).map(|_| None).collect());
        let Some(slot) = &mut hists[i] else {
            hists[i] = Some(HistogramAccumulator::new(h));
            return;
        };
        if slot.broken {
            return;
        }
        match slot.add(h, self.op == AggOp::Avg) {
            Some(reconciled) => self.reconciled |= reconciled,
            None => {
                slot.broken = true;
                notes.mixed_exponential_custom(span, metric);
            }
        }
    }

    pub fn finish(mut self, notes: &Annotations, span: Span) -> Column {
        let mut col = Column::absent(self.values.len());
        for i in 0..self.values.len() {
            let slot = self.hists.as_mut().and_then(|h| h[i].take());
            if let Some(slot) = slot {
                if self.counts[i] > 0.0 {
                    notes.mixed_floats_histograms_agg(span);
                    continue;
                }
                self.collision |= slot.seen_reset && slot.seen_not_reset;
                if !slot.broken {
                    col.set(i, slot.finish(self.op == AggOp::Avg).into());
                }
                continue;
            }
            if let Some(v) = self.float_result(i) {
                col.set(i, CellValue::Float(v));
            }
        }
        if self.collision {
            notes.reset_collision(span, HistogramOperation::Agg);
        }
        if self.reconciled {
            notes.mismatched_custom(span, HistogramOperation::Agg);
        }
        col
    }

    fn float_result(&self, i: usize) -> Option<f64> {
        let n = self.counts[i];
        if n == 0.0 {
            return None;
        }
        let v = self.values[i];
        Some(match self.op {
            AggOp::Count => n,
            AggOp::Group => 1.0,
            AggOp::Sum => v + self.comps[i],
            AggOp::Avg if self.incremental.as_ref().is_some_and(|m| m[i]) => v + self.comps[i],
            AggOp::Avg => v / n + self.comps[i] / n,
            AggOp::Stdvar => v / n,
            AggOp::Stddev => (v / n).sqrt(),
            _ => v,
        })
    }
}

/// The values that exist, with their steps.
fn present(values: &[f64]) -> impl Iterator<Item = (usize, &f64)> {
    values.iter().enumerate().filter(|(_, v)| Column::is_present(**v))
}

impl HistogramAccumulator {
    fn new(h: &Arc<FloatHistogram>) -> Self {
        let mut slot = Self {
            sum: HistogramSum::new(h),
            n: 1.0,
            incremental: false,
            broken: false,
            seen_reset: false,
            seen_not_reset: false,
            only: Some(h.clone()),
        };
        slot.track(h);
        slot
    }

    fn track(&mut self, h: &FloatHistogram) {
        self.seen_reset |= h.reset_hint == CounterReset::Reset;
        self.seen_not_reset |= h.reset_hint == CounterReset::NotReset;
    }

    /// Returns whether custom bounds had to be reconciled; `None` when the histograms cannot be combined.
    fn add(&mut self, h: &FloatHistogram, mean: bool) -> Option<bool> {
        self.track(h);
        self.only = None;
        add_to_sum(&mut self.sum, h, &mut self.n, &mut self.incremental, mean)
    }

    fn finish(self, mean: bool) -> FloatHistogram {
        if let Some(h) = self.only {
            let mut h = (*h).clone();
            h.compact();
            return h;
        }
        finish_sum(self.sum, self.n, self.incremental, mean)
    }
}

/// Adds a histogram to a sum or a mean, which becomes incremental before it overflows. `n` is the number of
/// histograms. Returns whether custom bounds had to be reconciled; `None` when the histograms cannot be combined.
pub(crate) fn add_to_sum(
    sum: &mut HistogramSum,
    h: &FloatHistogram,
    n: &mut f64,
    incremental: &mut bool,
    mean: bool,
) -> Option<bool> {
    *n += 1.0;
    if !mean {
        return sum.add(h, 1.0).ok().map(|m| m.bounds_reconciled);
    }
    if !*incremental {
        let mut next = sum.clone();
        let merged = next.add(h, 1.0).ok()?;
        if !next.has_overflow() {
            *sum = next;
            return Some(merged.bounds_reconciled);
        }
        *incremental = true;
        let before = *n - 1.0;
        sum.scale(|v| v / before);
    }
    let q = (*n - 1.0) / *n;
    sum.scale(|v| v * q);
    sum.add(h, *n).ok().map(|m| m.bounds_reconciled)
}

/// The final sum or mean.
pub(crate) fn finish_sum(mut sum: HistogramSum, n: f64, incremental: bool, mean: bool) -> FloatHistogram {
    if mean && !incremental {
        sum.scale(|v| v / n);
    }
    sum.finish()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_add_up_as_their_values_do(
            rows in proptest::collection::vec(proptest::collection::vec(proptest::option::of(proptest::num::f64::ANY), 5), 1..9),
        ) {
            let (mut by_rows, mut by_values) = (GroupAccumulator::new(AggOp::Sum, 5), GroupAccumulator::new(AggOp::Sum, 5));
            for row in rows {
                let mut col = Column::absent(5);
                for (i, v) in row.into_iter().enumerate().filter_map(|(i, v)| Some((i, v?))) {
                    col.set_float(i, v);
                    by_values.add_float(i, v);
                }
                by_rows.add_floats(&col);
            }
            let sums = |of: &GroupAccumulator| format!("{:?}", Vec::from_iter((0..5).map(|i| of.float_result(i))));
            prop_assert_eq!(sums(&by_rows), sums(&by_values));
        }
    }
}
