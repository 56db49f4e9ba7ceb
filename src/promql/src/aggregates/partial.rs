//! Partial aggregations over some of the series, for pushdown.
//!
//! `count`, `group`, `min` and `max` return one row per group. `sum` and `avg` return two values per step: the sum
//! and its compensation, or the sum and the number of elements. `SumBounds` tells whether such sums can be added in
//! any order. `topk` and `bottomk` return all rows that can be in the final result.

use crate::api::SumBounds;
use crate::engine::{Column, Ctx, Res, Row, RowSink, Timeline};
use crate::plan::AggregateNode;
use crate::syntax::ast::AggOp;

use super::Groups;
use super::accumulator::GroupAccumulator;

/// Whether the partial result of an aggregation has two values per step.
pub(crate) fn has_halves(op: AggOp) -> bool {
    matches!(op, AggOp::Sum | AggOp::Avg)
}

impl Ctx<'_> {
    /// Passes on a row for every group, with the number of its first series, which orders the groups. Returns the bounds
    /// of the sums, or `None` when the result could depend on the order of the series in other parts.
    pub fn partial_rows(
        &self,
        a: &AggregateNode,
        tl: &Timeline,
        sink: RowSink<'_>,
    ) -> Res<Option<SumBounds>> {
        let (halves, counts) = (has_halves(a.op), matches!(a.op, AggOp::Count | AggOp::Group));
        let (mut groups, mut sums, mut charge) = (Groups::new(), SumBounds::default(), self.budget.charge());
        let mut is_exact = true;
        self.rows(&a.expr, tl, &mut |row| {
            self.count_row_work(&row)?;
            is_exact &= counts || !row.col.has_hists();
            if halves {
                sums.add(row.col.raw().iter().copied().filter(|v| Column::is_present(*v)));
            }
            let known = groups.list.len();
            let g = groups.find_group(&row, a, || (row.series, GroupAccumulator::new(a.op, tl.n)));
            if g == known {
                charge.add(2 * tl.n as u64)?;
                charge.add_bytes(2 * row.labels.heap_bytes() as u64)?;
            }
            groups.list[g].2.1.add(&row, &self.notes, a.expr.span);
            Ok(())
        })?;
        // The rows take the place of the accumulators.
        drop(charge);
        let order_matters =
            |v: &f64| Column::is_present(*v) && (v.is_nan() || (*v == 0.0 && v.is_sign_negative()));
        for (labels, drop_name, (series, fold)) in groups.list {
            let col = if halves { fold.into_halves() } else { fold.finish(&self.notes, a.expr.span) };
            is_exact &= halves || !col.raw().iter().any(order_matters);
            sink(Row { labels, drop_name, col, series })?;
        }
        Ok(is_exact.then_some(sums))
    }
}
