//! `histogram_quantile`, `histogram_quantiles`, `histogram_fraction`, for classic and native histograms.
//!
//! Classic buckets are grouped once by all labels except `le`. Then each step is computed from the rows of the
//! buckets.

use koios_model::FloatHistogram;
use koios_model::format::{float_om, parse_go_float};

use crate::aggregates::{Groups, check_label_name};
use crate::engine::{
    CellRef, CollectedRows, Column, Ctx, ForcedMonotonicity, Res, Row, RowSink, Timeline, hull,
};
use crate::histograms::{ClassicBuckets, NanEffect, classic_fraction, classic_quantile, fraction, quantile};
use crate::plan::{CallNode, PlanNode};
use crate::syntax::ast::Span;

/// Label with the upper bound of a classic bucket.
const BUCKET: &str = "le";

/// The rows of one histogram.
#[derive(Default)]
struct HistogramRows<'r> {
    /// Upper bound and row of each classic bucket.
    buckets: Vec<(f64, &'r Row)>,
    native: Vec<&'r Row>,
}

/// One histogram at one step.
enum HistogramRef<'h> {
    Classic(&'h mut ClassicBuckets),
    Native(&'h FloatHistogram),
}

/// Work units for one classic bucket at one step, and for one native histogram.
const BUCKET_WORK: usize = 16;
const NATIVE_WORK: usize = 512;

impl Ctx<'_> {
    pub(super) fn quantile_function(&self, c: &CallNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let q = self.scalar(&c.args[0], tl)?;
        self.check_quantiles(&q, c.args[0].span);
        let input = self.collect(&c.args[1], tl)?;
        let rows = self.over_histograms(&input, &c.args[1], tl, |i, h, metric| {
            self.one_quantile(q[i], h, tl.at(i), metric, c.args[1].span)
        })?;
        self.emit_unnamed(rows, sink)
    }

    pub(super) fn quantiles_function(&self, c: &CallNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let label = self.text(&c.args[1]);
        check_label_name(label)?;
        let input = self.collect(&c.args[0], tl)?;
        let mut all = Vec::new();
        for arg in &c.args[2..] {
            let q = self.scalar(arg, tl)?;
            self.check_quantiles(&q, arg.span);
            let rows = self.over_histograms(&input, &c.args[0], tl, |i, h, metric| {
                self.one_quantile(q[i], h, tl.at(i), metric, c.args[0].span)
            })?;
            // The quantile may differ between steps, and so may the label.
            for row in rows {
                let mut by_value: Groups<Column> = Groups::new();
                for (i, cell) in row.col.present() {
                    self.count_work(row.labels.heap_bytes())?;
                    let labels = row.labels.with(label, &float_om(q[i]));
                    let g = by_value.find(labels, row.drop_name, || Column::absent(row.col.steps()));
                    if let CellRef::Float(v) = cell {
                        by_value.list[g].2.set_float(i, v);
                    }
                }
                all.extend(by_value.into_rows());
            }
        }
        self.emit_unnamed(all, sink)
    }

    pub(super) fn fraction_function(&self, c: &CallNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let lower = self.scalar(&c.args[0], tl)?;
        let upper = self.scalar(&c.args[1], tl)?;
        let span = c.args[2].span;
        let input = self.collect(&c.args[2], tl)?;
        let rows = self.over_histograms(&input, &c.args[2], tl, |i, h, metric| match h {
            HistogramRef::Classic(buckets) => classic_fraction(lower[i], upper[i], buckets),
            HistogramRef::Native(h) => {
                let (value, nans) = fraction(lower[i], upper[i], h);
                if nans {
                    self.notes.fraction_nan(span, metric);
                }
                value
            }
        })?;
        self.emit_unnamed(rows, sink)
    }

    fn check_quantiles(&self, q: &[f64], span: Span) {
        for q in q.iter().filter(|q| !(0.0..=1.0).contains(*q)) {
            self.notes.invalid_quantile(span, *q);
        }
    }

    fn one_quantile(&self, q: f64, h: HistogramRef<'_>, t: i64, metric: &str, span: Span) -> f64 {
        match h {
            HistogramRef::Classic(buckets) => {
                let (value, forced) = classic_quantile(q, buckets);
                if let Some(f) = forced {
                    let name = if self.delayed() { metric } else { "" };
                    self.notes.forced_monotonicity(
                        span,
                        name,
                        ForcedMonotonicity { first_ms: t, last_ms: t, ..f },
                    );
                }
                value
            }
            HistogramRef::Native(h) => {
                let (value, effect) = quantile(q, h);
                match effect {
                    NanEffect::None => {}
                    NanEffect::Result => self.notes.quantile_nan(span, metric),
                    NanEffect::Skew => self.notes.quantile_skew(span, metric),
                }
                value
            }
        }
    }

    fn emit_unnamed(&self, rows: Vec<Row>, sink: RowSink<'_>) -> Res<()> {
        let rows: Vec<Row> = rows.into_iter().map(|r| self.unnamed(r)).collect();
        if self.delayed() {
            return rows.into_iter().try_for_each(sink);
        }
        self.emit_merged(rows, sink)
    }

    /// The rows of each histogram.
    fn histogram_families<'r>(
        &self,
        input: &'r CollectedRows,
        arg: &PlanNode,
    ) -> Res<Groups<HistogramRows<'r>>> {
        let mut families: Groups<HistogramRows<'_>> = Groups::new();
        for row in &input.rows {
            self.count_row_work(row)?;
            let labels = row.labels.without(&[BUCKET]);
            let g = families.find(labels, row.drop_name, HistogramRows::default);
            let has_floats = row.col.present().any(|(_, c)| matches!(c, CellRef::Float(_)));
            let bound = row.labels.value(BUCKET);
            match parse_go_float(bound) {
                Some(bound) if has_floats => families.list[g].2.buckets.push((bound, row)),
                None if has_floats => {
                    self.notes.bad_bucket_label(arg.span, row.labels.metric_name(), bound);
                }
                _ => {}
            }
            if row.col.has_hists() {
                families.list[g].2.native.push(row);
            }
        }
        Ok(families)
    }

    /// Applies `f` to every histogram at every step.
    fn over_histograms(
        &self,
        input: &CollectedRows,
        arg: &PlanNode,
        tl: &Timeline,
        mut f: impl FnMut(usize, HistogramRef<'_>, &str) -> f64,
    ) -> Res<Vec<Row>> {
        let (mut out, mut charge) = (Vec::new(), self.budget.charge());
        let mut buckets = ClassicBuckets::new();
        for (labels, drop_name, mut family) in self.histogram_families(input, arg)?.list {
            // So each step finds them in order.
            family.buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
            self.count_work(tl.n)?;
            let metric = labels.metric_name();
            let rows = family.buckets.iter().map(|(_, row)| row).chain(&family.native);
            let Some(mut classic) = hull(rows.clone().map(|row| row.col.steps())).map(Column::absent) else {
                continue;
            };
            // The steps between the rows were not charged when they were collected.
            charge.add(classic.len().saturating_sub(rows.map(|row| row.col.len()).sum()) as u64)?;
            let mut native: Vec<Column> =
                family.native.iter().map(|row| Column::absent(row.col.steps())).collect();
            for i in classic.steps() {
                let (buckets_here, natives) = (family.buckets.len(), family.native.len());
                self.count_work(BUCKET_WORK * (1 + buckets_here) + NATIVE_WORK * natives)?;
                buckets.clear();
                buckets.extend(
                    family.buckets.iter().filter_map(|(bound, r)| Some((*bound, r.col.get(i).float()?))),
                );
                let mut mixed = false;
                for (row, col) in family.native.iter().zip(&mut native) {
                    let CellRef::Hist(h) = row.col.get(i) else {
                        continue;
                    };
                    if buckets.is_empty() {
                        col.set_float(i, f(i, HistogramRef::Native(h), metric));
                    } else {
                        mixed = true;
                        self.notes.mixed_classic_native(arg.span, metric);
                    }
                }
                if !mixed && !buckets.is_empty() {
                    classic.set_float(i, f(i, HistogramRef::Classic(&mut buckets), metric));
                }
            }
            for (row, col) in family.native.iter().zip(native) {
                out.push(Row::new(row.labels.clone(), row.drop_name, col));
            }
            out.push(Row::new(labels.clone(), drop_name, classic));
        }
        out.retain(|r| !r.col.is_empty());
        Ok(out)
    }
}
