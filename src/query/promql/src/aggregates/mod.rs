//! Aggregation operators.
//!
//! Simple aggregations add each row to the accumulator of its group and then drop the row. So do `topk` and
//! `bottomk` for groups with many rows. `limitk` and `quantile` collect the rows of their argument.

mod accumulator;
mod bucket_sums;
mod count_values;
mod histogram_sums;
mod limit;
mod partial;
mod quantile;
mod sums;
mod topk;

use hashbrown::HashMap;
use koios_model::{Labels, METRIC_NAME};

use crate::api::MemoryCharge;
use crate::engine::{Column, Ctx, LabelIndex, Res, Row, RowSink, Timeline, Widening, sorted};
use crate::plan::{AggregateNode, MatrixArg, PlanNode};
use crate::syntax::ast::AggOp;

pub(crate) use accumulator::{add_to_sum, finish_sum};
pub(crate) use count_values::check_label_name;
pub(crate) use quantile::{quantile, quantile_sorted};
pub(crate) use topk::value_order;

impl AggregateNode {
    /// Whether a label tells the groups apart.
    pub(crate) fn groups_by(&self, name: &str) -> bool {
        let is_named = self.grouping.iter().any(|label| label == name);
        if self.without { name != METRIC_NAME && !is_named } else { is_named }
    }
}

/// Maximum number and size of the label sets whose groups are remembered.
const KNOWN_MAX: usize = 1024;
const KNOWN_BYTES_MAX: usize = 160;

/// Groups in order of first appearance.
pub(crate) struct Groups<T> {
    index: LabelIndex,
    /// Groups by all labels of a row. Many rows have the same few labels when only some of them are read.
    known: HashMap<Labels, usize>,
    /// Labels, whether the metric name must be dropped, and state of each group.
    pub list: Vec<(Labels, bool, T)>,
}

impl<T> Groups<T> {
    pub fn new() -> Self {
        Self { index: LabelIndex::default(), known: HashMap::new(), list: Vec::new() }
    }

    /// Finds or creates the group with exactly these labels. Returns its position.
    pub fn find(&mut self, labels: Labels, drop_name: bool, new: impl FnOnce() -> T) -> usize {
        self.find_in(&labels, |_| true, drop_name, new)
    }

    /// Finds or creates the group of a row.
    pub fn find_group(&mut self, row: &Row, a: &AggregateNode, new: impl FnOnce() -> T) -> usize {
        let is_short = row.labels.heap_bytes() <= KNOWN_BYTES_MAX;
        if is_short && let Some(g) = self.known.get(&row.labels) {
            self.list[*g].1 |= row.drop_name;
            return *g;
        }
        let g = self.find_in(&row.labels, |name| a.groups_by(name), row.drop_name, new);
        if is_short && self.known.len() < KNOWN_MAX {
            self.known.insert(row.labels.clone(), g);
        }
        g
    }

    /// Finds or creates a group. It drops its metric name if any of its rows does.
    fn find_in(
        &mut self,
        labels: &Labels,
        is_key: impl Fn(&str) -> bool,
        drop_name: bool,
        new: impl FnOnce() -> T,
    ) -> usize {
        let i = self.index.find_or_add(labels, &is_key);
        if i == self.list.len() {
            self.list.push((labels.filtered(is_key), false, new()));
        }
        self.list[i].1 |= drop_name;
        i
    }
}

impl Groups<Column> {
    /// One row for each group.
    pub fn into_rows(self) -> impl Iterator<Item = Row> {
        self.list.into_iter().map(|(labels, drop_name, col)| Row::new(labels, drop_name, col))
    }
}

impl Ctx<'_> {
    /// Evaluates an aggregation.
    pub fn aggregate_rows(&self, a: &AggregateNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        match a.op {
            AggOp::Topk | AggOp::Bottomk | AggOp::Limitk | AggOp::LimitRatio => self.pick_rows(a, tl, sink),
            AggOp::CountValues => self.count_values_rows(a, tl, sink),
            AggOp::Quantile => self.quantile_rows(a, tl, sink),
            _ => self.fold_rows(a, tl, sink),
        }
    }

    fn fold_rows(&self, a: &AggregateNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let mut charge = self.budget.charge();
        for (labels, drop_name, (series, fold)) in self.fold_groups(a, tl, &mut charge)?.list {
            self.count_work(labels.heap_bytes() + tl.n)?;
            let col = fold.finish(&self.notes, a.expr.span);
            if !col.is_empty() {
                sink(Row { labels, drop_name, col, series })?;
            }
        }
        Ok(())
    }

    /// Adds all rows to the accumulators of their groups, which are returned in the order of their first series.
    fn fold_groups(&self, a: &AggregateNode, tl: &Timeline, charge: &mut MemoryCharge) -> Res<FoldedGroups> {
        if let Some(given) = self.precomputed(&a.expr).filter(|given| given.partial) {
            return self.merge_partial_rows(a, given, tl, charge);
        }
        let mut groups = FoldedGroups::new();
        let (sorts, mut held) = (!a.expr.invariant && a.sorts_rows(), Vec::new());
        let is_subquery = |n: &PlanNode| matches!(n.as_matrix(), Some(MatrixArg::Subquery(_)));
        let has_subquery = sorts && a.expr.find(&is_subquery).is_some();
        let order = self.order_of(&a.expr).filter(|_| a.has_groups());
        self.rows(&a.expr, tl, &mut |row: Row| {
            self.count_row_work(&row)?;
            // The accumulator may have to be widened.
            self.count_work(tl.n)?;
            let g = groups.group_of(&row, a, charge)?;
            if let (Some(order), Some(series), Some(first)) = (order, row.series, &mut groups.list[g].2.0)
                && order.compare(series, *first).is_lt()
            {
                *first = series;
            }
            if sorts {
                // The operator that collected such rows has counted them. A subquery makes longer ones.
                charge.add(if has_subquery { row.col.sample_count() } else { 0 })?;
                held.push((g, row));
                return Ok(());
            }
            groups.list[g].2.1.charged(charge, |fold| fold.add(&row, &self.notes, a.expr.span))
        })?;
        let longest = held.iter().map(|(_, row)| row.labels.heap_bytes()).max().unwrap_or(0);
        for (g, row) in sorted(held, longest, self.control, |a, b| a.1.labels.cmp(&b.1.labels))? {
            self.count_row_work(&row)?;
            groups.list[g].2.1.charged(charge, |fold| fold.add(&row, &self.notes, a.expr.span))?;
        }
        groups.list = self.in_order(&a.expr, groups.list, |(_, _, (first, _))| *first)?;
        Ok(groups)
    }
}

/// The accumulator of each group, after `Row::series` of its first row.
type FoldedGroups = Groups<(Option<u32>, accumulator::GroupAccumulator)>;

impl FoldedGroups {
    /// Like `find_group`, and gives the group the steps of the row. Charges their memory.
    fn group_of(&mut self, row: &Row, a: &AggregateNode, charge: &mut MemoryCharge) -> Res<usize> {
        let before = self.list.len();
        let g = self
            .find_group(row, a, || (row.series, accumulator::GroupAccumulator::new(a.op, row.col.steps())));
        if self.list.len() > before {
            charge.add(3 * row.col.len() as u64)?;
            charge.add_bytes(2 * row.labels.heap_bytes() as u64)?;
        }
        let fold = &mut self.list[g].2.1;
        if let Some(widening) = Widening::of(fold.steps(), row.col.steps()) {
            fold.charged(charge, |fold| fold.widen(widening))?;
        }
        Ok(g)
    }
}
