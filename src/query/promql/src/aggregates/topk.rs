//! `topk` and `bottomk`: the largest or smallest elements.
//!
//! Rows are processed as they arrive. A small group keeps its rows. A large group keeps only the best candidates of
//! each step, so its memory does not grow with the number of series. Equal values rank by the order of their
//! series; NaN ranks last. Only the rows of the result need all their labels.

use std::cmp::Ordering;
use std::sync::Arc;

use hashbrown::HashMap;
use koios_model::Labels;

use crate::api::{MemoryCharge, QueryMemory};
use crate::engine::{Column, Ctx, Res, Row, RowSink, SeriesOrder, Timeline, hull};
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
/// A row without its values: `labels`, `drop_name` and `series`.
type Candidate = (Labels, bool, Option<u32>);
/// The values of a row in the result: as a column from a small group, or with their steps from a large one.
type PickedRow = (Option<Column>, Vec<(u32, f64)>);

/// The order of `sort` and `bottomk`, or of `sort_desc` and `topk`. NaN comes last in both.
#[inline]
pub(crate) fn value_order(a: f64, b: f64, is_descending: bool) -> Ordering {
    let order = if is_descending { b.partial_cmp(&a) } else { a.partial_cmp(&b) };
    order.unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

/// The order of the result.
#[derive(Clone, Copy)]
struct Ranking<'a> {
    is_top: bool,
    /// If set, rows are numbered by `Row::series`. If not, their numbers are in the order of their series.
    series: Option<SeriesOrder<'a>>,
}

impl Ranking<'_> {
    #[inline]
    fn order(self, a: &RankedValue, b: &RankedValue) -> Ordering {
        let of_rows = || self.series.map_or(a.1.cmp(&b.1), |series| series.compare(a.1, b.1));
        value_order(a.0, b.0, self.is_top).then_with(of_rows)
    }
}

/// The candidates of one step: at least the best `k + 1` values so far, and at most twice as many. The last shows a tie.
struct TopCandidates {
    kept: Vec<RankedValue>,
    /// A value that ranks after this one is not a candidate. NaN while every value is one.
    worst: RankedValue,
}

impl TopCandidates {
    #[inline]
    fn refuses(&self, new: RankedValue, ranking: Ranking<'_>) -> bool {
        let is_no_better = if ranking.is_top { new.0 <= self.worst.0 } else { new.0 >= self.worst.0 };
        is_no_better && (ranking.series.is_none() || ranking.order(&new, &self.worst).is_gt())
    }

    fn add(&mut self, new: RankedValue, k: usize, ranking: Ranking<'_>) {
        if k == 0 {
            return;
        }
        self.kept.push(new);
        if self.kept.len() >= 2 * (k + 1) {
            self.worst = *self.kept.select_nth_unstable_by(k, |a, b| ranking.order(a, b)).1;
            self.kept.truncate(k + 1);
        }
    }
}

/// State of one group.
struct TopkGroup<'a> {
    ranking: Ranking<'a>,
    few: Vec<(u32, Column)>,
    best: Vec<TopCandidates>,
    held: MemoryCharge,
    /// Whether `chosen` has taken a value and left out an equal one.
    has_tie: bool,
}

impl<'a> TopkGroup<'a> {
    fn new(ranking: Ranking<'a>, budget: &Arc<QueryMemory>) -> Self {
        Self { ranking, few: Vec::new(), best: Vec::new(), held: budget.charge(), has_tie: false }
    }

    /// Adds the row with number `n`, and returns whether it may be in the result. `counts` has the parameter k of each step.
    fn add(&mut self, n: u32, col: Column, counts: &[usize]) -> Res<bool> {
        if self.best.is_empty() {
            if counts.iter().any(|k| self.few.len() < k.saturating_mul(FEW_TIMES).saturating_add(FEW)) {
                self.held.add(col.len() as u64)?;
                self.few.push((n, col));
                return Ok(true);
            }
            let candidates: u64 = counts.iter().map(|k| 2 * *k as u64 + 5).sum();
            self.held.add(candidates)?;
            self.best =
                counts.iter().map(|_| TopCandidates { kept: Vec::new(), worst: (f64::NAN, 0) }).collect();
            for (n, col) in std::mem::take(&mut self.few) {
                self.rank(n, &col, counts);
            }
            self.held.set(candidates)?;
        }
        Ok(self.rank(n, &col, counts))
    }

    /// Returns whether the row is a candidate at any step.
    fn rank(&mut self, n: u32, col: &Column, counts: &[usize]) -> bool {
        let mut is_candidate = false;
        // The mark for no value is a NaN, which is never refused.
        for (step, (best, v)) in col.steps().zip(self.best[col.steps()].iter_mut().zip(col.raw())) {
            if !best.refuses((*v, n), self.ranking)
                && let Some(v) = col.get(step).float()
            {
                best.add((v, n), counts[step], self.ranking);
                is_candidate = true;
            }
        }
        is_candidate
    }

    /// The best values of a step, in order. They are put together in `all`.
    fn chosen<'v>(&mut self, step: usize, k: usize, all: &'v mut Vec<RankedValue>) -> &'v [RankedValue] {
        all.clear();
        match self.best.get(step) {
            Some(best) => all.extend_from_slice(&best.kept),
            None => all.extend(self.few.iter().filter_map(|(n, col)| Some((col.get(step).float()?, *n)))),
        }
        let order = |a: &RankedValue, b: &RankedValue| self.ranking.order(a, b);
        if k > 0 && k < all.len() {
            let (_, last, others) = all.select_nth_unstable_by(k - 1, order);
            self.has_tie |= others.iter().any(|other| value_order(other.0, last.0, false).is_eq());
        }
        all.truncate(k);
        all.sort_by(order);
        all
    }

    /// Moves the values of the result to `picked`. Their memory stays charged to this group.
    fn pick(
        &mut self,
        ctx: &Ctx<'_>,
        counts: &[usize],
        picked: &mut HashMap<u32, PickedRow>,
        scratch: &mut Vec<RankedValue>,
    ) -> Res<()> {
        let size = self.few.len();
        let steps = hull(self.few.iter().map(|(_, col)| col.steps())).unwrap_or_default();
        for (step, k) in steps.clone().zip(&counts[steps]).filter(|(_, k)| **k < size) {
            ctx.count_work(RANK_WORK * (size + 2 * k))?;
            self.remove_others(step, *k, scratch);
        }
        for (n, col) in std::mem::take(&mut self.few).into_iter().filter(|(_, col)| !col.is_empty()) {
            ctx.count_work(counts.len())?;
            picked.entry(n).or_default().0 = Some(col);
        }
        for (step, k) in counts.iter().enumerate().take(self.best.len()) {
            ctx.count_work(RANK_WORK * (1 + 2 * k))?;
            let chosen = self.chosen(step, *k, scratch);
            self.held.add(chosen.len() as u64)?;
            chosen.iter().for_each(|&(v, n)| picked.entry(n).or_default().1.push((step as u32, v)));
        }
        self.best = Vec::new();
        Ok(())
    }

    /// Leaves only the best `k` values of a step in the rows of a small group.
    fn remove_others(&mut self, step: usize, k: usize, scratch: &mut Vec<RankedValue>) {
        let (ranking, worst) = (self.ranking, self.chosen(step, k, scratch).last().copied());
        for (n, col) in &mut self.few {
            if let Some(v) = col.get(step).float()
                && worst.is_none_or(|worst| ranking.order(&(v, *n), &worst).is_gt())
            {
                col.remove_float(step);
            }
        }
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
        let mut groups: Groups<TopkGroup<'_>> = Groups::new();
        // The rows that may be in the result, by ascending number.
        let mut rows: Vec<(u32, Candidate)> = Vec::new();
        let (is_top, series_order) = (a.op == AggOp::Topk, self.order_of(&a.expr));
        let mut charge = self.budget.charge();
        // Groups are in the order of their first rows. So a node or site sends these too, even without values.
        let sends_first_rows =
            a.has_groups() && self.partition_part.is_some_and(|part| std::ptr::eq(part, &a.expr));
        let mut order = Vec::new();
        self.rows(&a.expr, tl, &mut |mut row| {
            self.count_row_work(&row)?;
            self.count_work(RANK_WORK * tl.n)?;
            if row.col.has_hists() {
                self.notes.histogram_ignored(a.expr.span, a.op.as_str());
                row.col = row.col.map(|_, cell| cell.float().map(Into::into));
            }
            let ranking = Ranking { is_top, series: row.series.and(series_order) };
            let n = ranking.series.and(row.series).unwrap_or(rows.len() as u32);
            let g = groups.find_group(&row, a, || TopkGroup::new(ranking, &self.budget));
            if sends_first_rows && tl.n == 1 && g == order.len() {
                order.push(n);
            }
            if groups.list[g].2.add(n, row.col, counts)? {
                charge.add_bytes(row.labels.heap_bytes() as u64)?;
                rows.push((n, (row.labels, row.drop_name, row.series)));
            }
            Ok(())
        })?;
        // Most rows of a large group are among the best only at a few steps, so they get their columns last.
        let mut picked: HashMap<u32, PickedRow> = order.iter().map(|n| (*n, PickedRow::default())).collect();
        let mut scratch = Vec::new();
        for (_, _, group) in &mut groups.list {
            if let [k] = counts {
                order.extend(group.chosen(0, *k, &mut scratch).iter().map(|(_, n)| n));
            }
            group.pick(self, counts, &mut picked, &mut scratch)?;
        }
        if groups.list.iter().any(|(_, _, group)| group.has_tie) && a.ranks_unordered_rows() {
            self.has_unordered_ties.set(true);
        }
        // The order of the result matters only in an instant query.
        if tl.n > 1 {
            order = rows.iter().map(|(n, _)| *n).collect();
        }
        let mut restore_labels = self.label_restorer(&a.expr);
        for n in order {
            let Some((col, steps)) = picked.remove(&n) else { continue };
            let at = rows.partition_point(|(number, _)| *number < n);
            let (labels, drop_name, series) = std::mem::take(&mut rows[at].1);
            let range =
                hull(steps.iter().map(|(step, _)| *step as usize..*step as usize + 1)).unwrap_or(0..1);
            let mut row =
                Row { labels, drop_name, col: col.unwrap_or_else(|| Column::absent(range)), series };
            steps.into_iter().for_each(|(step, v)| row.col.set_float(step as usize, v));
            restore_labels(&mut row)?;
            sink(row)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{EvalLimits, QueryControl};

    #[test]
    fn equal_values_rank_by_their_series() {
        let mut group = TopkGroup::new(
            Ranking { is_top: true, series: None },
            &QueryMemory::new(&EvalLimits::default(), &QueryControl::new()),
        );
        let kept = (0..1000).filter(|n| group.add(*n, Column::floats(vec![1.0]), &[3]).unwrap()).count();
        assert_eq!(kept, FEW + 3 * FEW_TIMES);
        assert_eq!(group.chosen(0, 3, &mut Vec::new()), [(1.0, 0), (1.0, 1), (1.0, 2)]);
    }

    #[test]
    fn only_a_tie_for_the_last_place_counts() {
        let budget = QueryMemory::new(&EvalLimits::default(), &QueryControl::new());
        for (rows, k) in [10, 1000].into_iter().flat_map(|rows| (1..5).map(move |k| (rows, k))) {
            for turn in (0..rows).step_by(3) {
                let mut group = TopkGroup::new(Ranking { is_top: false, series: None }, &budget);
                for n in 0..rows {
                    // Each value is there twice.
                    let value = f64::from((n * 7919 + turn) % (rows / 2));
                    group.add(n, Column::floats(vec![value]), &[k]).unwrap();
                }
                group.chosen(0, k, &mut Vec::new());
                assert_eq!(group.has_tie, k % 2 == 1, "{rows} rows, k {k}, turn {turn}");
            }
        }
    }

    #[test]
    fn many_rows_rank_as_few_do() {
        let budget = QueryMemory::new(&EvalLimits::default(), &QueryControl::new());
        let values = |n: u32| {
            vec![f64::from(n * 7919 % 101), if n.is_multiple_of(7) { f64::NAN } else { f64::from(n % 5) }]
        };
        for (top, k) in [(true, 3), (false, 3), (true, 1), (false, 40), (true, 2000)] {
            let mut group = TopkGroup::new(Ranking { is_top: top, series: None }, &budget);
            for n in 0..1000 {
                group.add(n, Column::floats(values(n)), &[k, k]).unwrap();
            }
            assert_eq!(group.best.is_empty(), k == 2000);
            for step in 0..2 {
                let mut want: Vec<RankedValue> = (0..1000).map(|n| (values(n)[step], n)).collect();
                want.sort_by(|a, b| group.ranking.order(a, b));
                want.truncate(k);
                let got = group.chosen(step, k, &mut Vec::new()).to_vec();
                let rows = |r: &[RankedValue]| r.iter().map(|r| r.1).collect::<Vec<_>>();
                assert_eq!(rows(&got), rows(&want), "top {top}, k {k}, step {step}");
            }
        }
    }
}
