//! Accumulators of the simple aggregations: one per group, with one value for each step from its first to its last.
//!
//! Sums and means are exact (`sums`, `histogram_sums`), so the order of the rows does not matter for them. Variances use
//! Welford's algorithm. If a step of `sum` or `avg` has both floats and histograms, it has no result.

use std::ops::Range;

use koios_model::FloatHistogram;
use koios_model::histogram::HistogramSum;

use super::histogram_sums::HistogramSums;
use super::sums::ExactSums;
use crate::api::{Floats, MemoryCharge, WireReader, WireWriter};
use crate::engine::{Annotations, CellRef, Column, Res, Row, Widening};
use crate::syntax::ast::{AggOp, Span};

/// State of one group. Its `steps` must include those of each row that is added.
pub(super) struct GroupAccumulator {
    op: AggOp,
    /// The step at which the arrays begin.
    first: usize,
    /// Number of floats per step. For `count` and `group`, of all elements.
    counts: Floats,
    /// The extreme so far, or the sum of squared differences from `means`.
    values: Vec<f64>,
    means: Vec<f64>,
    /// Only for `sum` and `avg`, like `hists`.
    sums: ExactSums,
    /// By step. Empty until there is a histogram.
    hists: Vec<Option<HistogramSums>>,
    /// What these have on the heap.
    hist_bytes: usize,
}

fn is_sum(op: AggOp) -> bool {
    matches!(op, AggOp::Sum | AggOp::Avg)
}

impl GroupAccumulator {
    pub fn new(op: AggOp, steps: Range<usize>) -> Self {
        let (first, steps) = (steps.start, steps.len());
        let unset = |is_used: bool| vec![f64::NAN; if is_used { steps } else { 0 }];
        let has_means = matches!(op, AggOp::Stddev | AggOp::Stdvar);
        Self {
            op,
            first,
            counts: Floats::filled(0.0, steps),
            values: unset(has_means || matches!(op, AggOp::Min | AggOp::Max)),
            means: unset(has_means),
            sums: ExactSums::new(if is_sum(op) { steps } else { 0 }),
            hists: Vec::new(),
            hist_bytes: 0,
        }
    }

    #[inline]
    pub fn steps(&self) -> Range<usize> {
        self.first..self.first + self.counts.len()
    }

    pub fn widen(&mut self, widening: Widening) {
        let len = self.counts.len();
        if is_sum(self.op) {
            self.sums = self.sums.widened(len + widening.added, std::iter::once((widening.before, len)));
        }
        self.first -= widening.before;
        widening.apply_to_floats(&mut self.counts, 0.0);
        widening.apply(&mut self.values, f64::NAN);
        widening.apply(&mut self.means, f64::NAN);
        widening.apply(&mut self.hists, None);
    }

    /// Makes a change, and charges the memory that it adds. A group counts as three floats for each step. Histograms and
    /// sums of very different terms need more.
    #[inline]
    pub fn charged<T>(&mut self, charge: &mut MemoryCharge, change: impl FnOnce(&mut Self) -> T) -> Res<T> {
        let size = |own: &Self| {
            (
                own.counts.len() + own.sums.floats().max(2 * own.counts.len()),
                own.hist_bytes + size_of_val(&*own.hists),
            )
        };
        let (before, result, after) = (size(self), change(self), size(self));
        if after != before {
            charge.add((after.0 - before.0) as u64)?;
            charge.add_bytes((after.1 - before.1) as u64)?;
        }
        Ok(result)
    }

    pub fn add(&mut self, row: &Row, notes: &Annotations, span: Span) {
        let ignored = matches!(self.op, AggOp::Min | AggOp::Max | AggOp::Stddev | AggOp::Stdvar);
        if ignored && row.col.has_hists() {
            notes.histogram_ignored(span, self.op.as_str());
        }
        if !row.col.has_hists() {
            return self.add_floats(&row.col);
        }
        let metric = row.labels.metric_name();
        for (step, cell) in row.col.present() {
            let i = step - self.first;
            match (self.op, cell) {
                (AggOp::Count | AggOp::Group, _) => self.counts[i] += 1.0,
                (_, CellRef::Hist(h)) if !ignored => self.hist_bytes += self.hists_at(i).add(h, metric),
                (_, CellRef::Float(v)) => self.add_float(i, v),
                _ => {}
            }
        }
    }

    fn hists_at(&mut self, i: usize) -> &mut HistogramSums {
        if self.hists.is_empty() {
            self.hists = vec![None; self.counts.len()];
        }
        self.hists[i].get_or_insert_default()
    }

    /// The result for some of the series, as a column and `PushdownRow::encoded`. That counts steps from the column's first.
    pub fn into_partial(self, notes: &Annotations, span: Span) -> (Column, Vec<u8>) {
        if !is_sum(self.op) {
            return (self.finish(notes, span), Vec::new());
        }
        let mut w = WireWriter(Vec::with_capacity(8 * (self.sums.floats() + 1)));
        self.sums.write(&mut w);
        for (step, sums) in self.hists.iter().enumerate().filter_map(|(i, sums)| Some((i, sums.as_ref()?))) {
            w.number(step as u64);
            sums.write(&mut w);
        }
        (Column::of_raw(self.first, self.counts), w.0)
    }

    /// Merges a result of `into_partial`. `None` if it is malformed.
    pub fn merge_partial(&mut self, col: &Column, encoded: &[u8]) -> Option<()> {
        let from = col.steps().start - self.first;
        if is_sum(self.op) {
            let (mut r, steps) = (WireReader::new(encoded), col.len());
            self.sums.merge(&ExactSums::read(&mut r, steps)?, |step| from + step);
            while !r.is_empty() {
                let step = r.number::<usize>().filter(|step| *step < steps)?;
                self.hist_bytes += self.hists_at(from + step).merge(&mut r)?;
            }
        }
        match self.op {
            AggOp::Count | AggOp::Sum | AggOp::Avg => {
                present(col.raw()).for_each(|(i, v)| self.counts[from + i] += v)
            }
            _ => self.add_floats(col),
        }
        Some(())
    }

    /// Adds a row without histograms. The common operators have their own loops, for speed.
    fn add_floats(&mut self, col: &Column) {
        let (from, values) = (col.steps().start - self.first, col.raw());
        // A step without a value has a NaN, which replaces no number.
        let extremes = self.values.get_mut(from..).unwrap_or_default().iter_mut().zip(values);
        match self.op {
            AggOp::Sum | AggOp::Avg => self.sums.add_row(from, values),
            AggOp::Min => extremes.for_each(|(min, v)| *min = smaller(*min, *v)),
            AggOp::Max => extremes.for_each(|(max, v)| *max = larger(*max, *v)),
            AggOp::Count | AggOp::Group => {}
            _ => return present(values).for_each(|(i, v)| self.add_float(from + i, *v)),
        }
        let counts = self.counts[from..].iter_mut().zip(values);
        counts.for_each(|(count, v)| *count += if Column::is_present(*v) { 1.0 } else { 0.0 });
    }

    #[inline(always)]
    fn add_float(&mut self, i: usize, v: f64) {
        self.counts[i] += 1.0;
        if is_sum(self.op) {
            return self.sums.add(i, v);
        }
        let (n, value) = (self.counts[i], &mut self.values[i]);
        match self.op {
            AggOp::Min => *value = smaller(*value, v),
            AggOp::Max => *value = larger(*value, v),
            AggOp::Stddev | AggOp::Stdvar => {
                if n == 1.0 {
                    self.means[i] = v;
                    *value = if v.is_finite() { 0.0 } else { f64::NAN };
                } else {
                    let delta = v - self.means[i];
                    self.means[i] += delta / n;
                    *value += delta * (v - self.means[i]);
                }
            }
            _ => {}
        }
    }

    pub fn finish(self, notes: &Annotations, span: Span) -> Column {
        let (counts, mut col) = (&self.counts[..], Column::absent(self.steps()));
        match self.op {
            AggOp::Count => col.set_counted(counts, counts, |n, _| n),
            AggOp::Group => col.set_counted(counts, counts, |_, _| 1.0),
            AggOp::Sum => col.set_counted(counts, &self.sums.into_sums(), |_, sum| sum),
            AggOp::Avg => {
                let counted = counts.iter().enumerate().filter(|(_, n)| **n != 0.0);
                counted.for_each(|(i, n)| col.set_float(self.first + i, self.sums.mean(i, *n)));
            }
            AggOp::Stdvar => col.set_counted(counts, &self.values, |n, squares| squares / n),
            AggOp::Stddev => col.set_counted(counts, &self.values, |n, squares| (squares / n).sqrt()),
            // Which of several NaNs is left depends on their order.
            _ => col.set_counted(counts, &self.values, |_, v| if v.is_nan() { f64::NAN } else { v }),
        }
        for (i, sums) in self.hists.iter().enumerate().filter_map(|(i, sums)| Some((i, sums.as_ref()?))) {
            match sums.finish(self.op == AggOp::Avg, counts[i] > 0.0, notes, span) {
                Some(h) => col.set(self.first + i, h.into()),
                None => col.remove_float(self.first + i),
            }
        }
        col
    }
}

/// Of equal values the first, and NaN only if both are.
#[inline]
fn smaller(first: f64, second: f64) -> f64 {
    if (second < first) | first.is_nan() { second } else { first }
}

/// Like `smaller`.
#[inline]
fn larger(first: f64, second: f64) -> f64 {
    if (second > first) | first.is_nan() { second } else { first }
}

/// The values that exist, with their positions.
fn present(values: &[f64]) -> impl Iterator<Item = (usize, &f64)> {
    values.iter().enumerate().filter(|(_, v)| Column::is_present(**v))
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
            op in proptest::sample::select(&[AggOp::Sum, AggOp::Min, AggOp::Max][..]),
        ) {
            let (mut by_rows, mut by_values) = (GroupAccumulator::new(op, 0..5), GroupAccumulator::new(op, 0..5));
            for row in rows {
                let mut col = Column::absent(0..5);
                for (i, v) in row.into_iter().enumerate().filter_map(|(i, v)| Some((i, v?))) {
                    col.set_float(i, v);
                    by_values.add_float(i, v);
                }
                by_rows.add_floats(&col);
            }
            let bits = |of: GroupAccumulator| {
                Vec::from_iter(of.finish(&Annotations::default(), Span::default()).raw().iter().map(|v| v.to_bits()))
            };
            prop_assert_eq!(bits(by_rows), bits(by_values));
        }
    }
}
