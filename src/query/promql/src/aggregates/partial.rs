//! Partial aggregations over some of the series, for pushdown, and their merging.
//!
//! `count`, `group`, `min`, `max`, `sum` and `avg` return one row per group; the last two with their exact sums. `topk`
//! and `bottomk` need nothing here: they return all rows that can be in the final result.

use crate::api::{EvalError, MemoryCharge};
use crate::engine::{Ctx, PrecomputedRows, Res, Row, Timeline};
use crate::plan::AggregateNode;

use super::FoldedGroups;

impl Ctx<'_> {
    /// Passes on a row for every group, with the number of its first series, which orders the groups, and with its
    /// encoded sums. Returns false when the result could depend on the order of the series in other parts: of zeros with
    /// different signs, `min` and `max` return the first.
    pub fn partial_rows(
        &self,
        a: &AggregateNode,
        tl: &Timeline,
        sink: &mut dyn FnMut(Row, Vec<u8>) -> Res<()>,
    ) -> Res<bool> {
        // The rows take the place of the accumulators, so these are charged only while they are made.
        let groups = self.fold_groups(a, tl, &mut self.budget.charge())?;
        for (labels, drop_name, (series, fold)) in groups.list {
            self.count_work(labels.heap_bytes() + tl.n)?;
            let (col, encoded) = fold.into_partial(&self.notes, a.expr.span);
            if col.raw().iter().any(|v| *v == 0.0 && v.is_sign_negative()) {
                return Ok(false);
            }
            sink(Row { labels, drop_name, col, series }, encoded)?;
        }
        Ok(true)
    }

    /// Merges the partial results of all nodes.
    pub(super) fn merge_partial_rows(
        &self,
        a: &AggregateNode,
        given: &PrecomputedRows,
        tl: &Timeline,
        charge: &mut MemoryCharge,
    ) -> Res<FoldedGroups> {
        let mut groups = FoldedGroups::new();
        for (row, encoded) in self.take_rows(given)? {
            self.count_work(row.labels.heap_bytes() + tl.n + encoded.len())?;
            let g = groups.group_of(&row, a, charge)?;
            let merged = groups.list[g].2.1.charged(charge, |fold| fold.merge_partial(&row.col, &encoded))?;
            merged.ok_or_else(|| EvalError::unreadable("the partial sums of a node are malformed"))?;
        }
        Ok(groups)
    }
}
