//! `topk` and `bottomk`: the largest or smallest elements.
//!
//! Rows are processed as they arrive. A small group keeps its rows. A large group keeps only the best candidates of
//! each step, so its memory does not grow with the number of series. Equal values rank by the order of their
//! series; NaN ranks last.

use std::cmp::Ordering;
use std::sync::Arc;

use hashbrown::HashMap;
use koios_model::Labels;

use crate::api::{MemoryCharge, QueryMemory};
use crate::engine::{Column, Ctx, Res, Row, RowSink, Timeline};
use crate::plan::AggregateNode;
use crate::syntax::ast::AggOp;

use super::Groups;

/// Work units for ranking one element.
const RANK_WORK: usize = 8;
/// A group keeps up to this many complete rows, or this many times k.
const FEW: usize = 64;
const FEW_TIMES: usize = 8;

/// A value and its row number.
type RankedValue = (f64, u32);

/// The order of `sort` and `bottomk`, or of `sort_desc` and `topk`. NaN comes last in both.
#[inline]
pub(crate) fn value_order(a: f64, b: f64, is_descending: bool) -> Ordering {
    let order = if is_descending { b.partial_cmp(&a) } else { a.partial_cmp(&b) };
    order.unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

/// How values are ranked.
#[derive(Clone, Copy)]
struct Ranking<'a> {
    top: bool,
    /// Labels of the series by row number. Empty if rows arrive in the order of their series.
    series: &'a [Labels],
}

impl Ranking<'_> {
    #[inline]
    fn order(self, a: &RankedValue, b: &RankedValue) -> Ordering {
        let series = |v: &RankedValue| (self.series.get(v.1 as usize), v.1);
        value_order(a.0, b.0, self.top).then_with(|| series(a).cmp(&series(b)))
    }
}

/// The candidates of one step: at least the best `k` values so far, and at most twice as many.
#[derive(Default)]
struct TopCandidates {
    kept: Vec<RankedValue>,
    /// A value that does not rank before this one is not a candidate.
    worst: Option<RankedValue>,
}

impl TopCandidates {
    #[inline]
    fn add(&mut self, by: Ranking<'_>, k: usize, new: RankedValue) {
        if k == 0 || self.worst.is_some_and(|w| by.order(&new, &w) == Ordering::Greater) {
            return;
        }
        self.kept.push(new);
        if self.kept.len() >= 2 * k {
            self.kept.select_nth_unstable_by(k - 1, |a, b| by.order(a, b));
            self.kept.truncate(k);
            self.worst = self.kept.last().copied();
        }
    }
}

/// State of one group.
struct TopkGroup {
    few: Vec<(u32, Column)>,
    best: Vec<TopCandidates>,
    held: MemoryCharge,
}

impl TopkGroup {
    fn add(
        &mut self,
        n: u32,
        col: Column,
        by: Ranking<'_>,
        counts: &[usize],
        budget: &Arc<QueryMemory>,
    ) -> Res<()> {
        let most = counts.iter().copied().max().unwrap_or(0);
        if self.best.is_empty() {
            if self.few.len() < most.saturating_mul(FEW_TIMES).saturating_add(FEW) {
                self.held.add(col.len() as u64)?;
                self.few.push((n, col));
                return Ok(());
            }
            let candidates: u64 = counts.iter().map(|k| 2 * *k as u64 + 3).sum();
            let held = budget.reserve(candidates)?;
            self.best = counts.iter().map(|_| TopCandidates::default()).collect();
            for (n, col) in std::mem::take(&mut self.few) {
                self.rank(n, &col, by, counts);
            }
            self.held = held;
        }
        self.rank(n, &col, by, counts);
        Ok(())
    }

    fn rank(&mut self, n: u32, col: &Column, by: Ranking<'_>, counts: &[usize]) {
        for (step, (best, k)) in self.best.iter_mut().zip(counts).enumerate() {
            if let Some(v) = col.get(step).float() {
                best.add(by, *k, (v, n));
            }
        }
    }

    /// The best values of a step, in order.
    fn chosen(&mut self, step: usize, by: Ranking<'_>, k: usize) -> Vec<RankedValue> {
        let mut all = match self.best.get_mut(step) {
            Some(best) => std::mem::take(&mut best.kept),
            None => self.few.iter().filter_map(|(n, col)| Some((col.get(step).float()?, *n))).collect(),
        };
        if k > 0 && k < all.len() {
            all.select_nth_unstable_by(k - 1, |a, b| by.order(a, b));
        }
        all.truncate(k);
        all.sort_by(|a, b| by.order(a, b));
        all
    }
}

impl Ctx<'_> {
    pub(super) fn ranked_rows(
        &self,
        a: &AggregateNode,
        counts: &[usize],
        tl: &Timeline,
        sink: RowSink<'_>,
    ) -> Res<()> {
        let by = Ranking { top: a.op == AggOp::Topk, series: &[] };
        let mut groups: Groups<TopkGroup> = Groups::new();
        let mut rows: Vec<(Labels, bool)> = Vec::new();
        let mut charge = self.budget.reserve(0)?;
        self.rows(&a.expr, tl, &mut |row| {
            self.count_row_work(&row)?;
            self.count_work(RANK_WORK * tl.n)?;
            if row.col.has_hists() {
                self.notes.histogram_ignored(a.expr.span, a.op.as_str());
            }
            charge.add_bytes(row.labels.heap_bytes() as u64)?;
            let held = self.budget.reserve(0)?;
            let new = || TopkGroup { few: Vec::new(), best: Vec::new(), held };
            let g = groups.find_group(&row, a, new);
            groups.list[g].2.add(rows.len() as u32, row.col, by, counts, &self.budget)?;
            rows.push((row.labels, row.drop_name));
            Ok(())
        })?;
        // Most rows are among the best only at a few steps.
        let mut picked: HashMap<u32, Vec<(u32, f64)>> = HashMap::new();
        let mut order = Vec::new();
        for (_, _, ranking) in &mut groups.list {
            for (step, k) in counts.iter().enumerate() {
                self.count_work(RANK_WORK * (1 + ranking.few.len() + 2 * k))?;
                for (v, n) in ranking.chosen(step, by, *k) {
                    charge.add(1)?;
                    let steps = picked.entry(n).or_default();
                    if steps.is_empty() {
                        order.push(n);
                    }
                    steps.push((step as u32, v));
                }
            }
            (ranking.few, ranking.best) = (Vec::new(), Vec::new());
        }
        // The order of the result matters only in an instant query.
        if tl.n > 1 {
            order.sort_unstable();
        }
        for n in order {
            let (Some(steps), (labels, drop_name)) = (picked.remove(&n), &rows[n as usize]) else { continue };
            let mut col = Column::absent(tl.n);
            steps.into_iter().for_each(|(step, v)| col.set_float(step as usize, v));
            sink(Row { labels: labels.clone(), drop_name: *drop_name, col })?;
        }
        Ok(())
    }
}

/// Collects the rows that can be in the result once all series are known. For pushdown. Series may come in any
/// order: sorting them would cost more than all the rest.
pub(crate) struct PartialRanks<'a> {
    by: &'a AggregateNode,
    counts: Vec<usize>,
    groups: Groups<TopkGroup>,
    series: Vec<Labels>,
    /// For each of `series` the labels of its row, and whether the metric name must be dropped.
    rows: Vec<(Labels, bool)>,
}

impl<'a> PartialRanks<'a> {
    /// `counts` has the parameter k of each step.
    pub fn new(by: &'a AggregateNode, counts: Vec<usize>) -> Self {
        Self { by, counts, groups: Groups::new(), series: Vec::new(), rows: Vec::new() }
    }

    /// Adds the row of a series. Returns its size in bytes.
    pub fn add(&mut self, key: Labels, row: Row, budget: &Arc<QueryMemory>) -> Res<usize> {
        let held = budget.reserve(0)?;
        let new = || TopkGroup { few: Vec::new(), best: Vec::new(), held };
        let g = self.groups.find_group(&row, self.by, new);
        let bytes = key.heap_bytes() + row.labels.heap_bytes();
        self.series.push(key);
        let by = Ranking { top: self.by.op == AggOp::Topk, series: &self.series };
        self.groups.list[g].2.add(self.rows.len() as u32, row.col, by, &self.counts, budget)?;
        self.rows.push((row.labels, row.drop_name));
        Ok(bytes)
    }

    /// Passes series labels and row to `give` for every series that is in the top k of these series.
    pub fn finish(mut self, mut give: impl FnMut(Labels, Row)) {
        let mut picked: std::collections::BTreeMap<u32, Column> = Default::default();
        let by = Ranking { top: self.by.op == AggOp::Topk, series: &self.series };
        for (_, _, ranking) in &mut self.groups.list {
            for (step, k) in self.counts.iter().enumerate() {
                for (v, n) in ranking.chosen(step, by, *k) {
                    let col = picked.entry(n).or_insert_with(|| Column::absent(self.counts.len()));
                    col.set_float(step, v);
                }
            }
        }
        for (n, col) in picked {
            let (labels, drop_name) = std::mem::take(&mut self.rows[n as usize]);
            give(std::mem::take(&mut self.series[n as usize]), Row { labels, drop_name, col });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{EvalLimits, QueryControl};

    #[test]
    fn equal_values_rank_by_their_series_in_any_order_of_arrival() {
        let series: Vec<Labels> =
            (0..1000).map(|n| Labels::from_pairs([("n", format!("{:03}", (n + 1) * 7919 % 1000))])).collect();
        let by = Ranking { top: true, series: &series };
        let budget = QueryMemory::new(&EvalLimits::default(), &QueryControl::new());
        let mut group = TopkGroup { few: Vec::new(), best: Vec::new(), held: budget.reserve(0).unwrap() };
        (0..1000).for_each(|n| group.add(n, Column::floats(vec![1.0]), by, &[3], &budget).unwrap());
        let chosen: Vec<_> =
            group.chosen(0, by, 3).iter().filter_map(|v| series[v.1 as usize].get("n")).collect();
        assert_eq!(chosen, ["000", "001", "002"]);
    }

    #[test]
    fn many_rows_rank_as_few_do() {
        let budget = QueryMemory::new(&EvalLimits::default(), &QueryControl::new());
        let values = |n: u32| {
            vec![f64::from(n * 7919 % 101), if n.is_multiple_of(7) { f64::NAN } else { f64::from(n % 5) }]
        };
        for (top, k) in [(true, 3), (false, 3), (true, 1), (false, 40), (true, 2000)] {
            let (counts, by) = ([k, k], Ranking { top, series: &[] });
            let held = budget.reserve(0).unwrap();
            let mut ranking = TopkGroup { few: Vec::new(), best: Vec::new(), held };
            for n in 0..1000 {
                ranking.add(n, Column::floats(values(n)), by, &counts, &budget).unwrap();
            }
            assert_eq!(ranking.best.is_empty(), k == 2000);
            for step in 0..2 {
                let mut want: Vec<RankedValue> = (0..1000).map(|n| (values(n)[step], n)).collect();
                want.sort_by(|a, b| by.order(a, b));
                want.truncate(k);
                let got = ranking.chosen(step, by, k);
                let rows = |r: &[RankedValue]| r.iter().map(|r| r.1).collect::<Vec<_>>();
                assert_eq!(rows(&got), rows(&want), "top {top}, k {k}, step {step}");
            }
        }
    }
}
