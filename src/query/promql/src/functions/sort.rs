//! Sorts instant vectors. The results of range queries are always sorted by labels, so there these functions only
//! add an annotation.

use std::cmp::Ordering;

use crate::aggregates::value_order;
use crate::engine::{Ctx, Res, Row, RowSink, Timeline, sorted};
use crate::plan::CallNode;
use crate::syntax::ast::Span;

use super::natural_sort::natural_cmp;

/// Work units for comparing two values, and for comparing one byte in natural order.
const COMPARISON: usize = 16;
const NATURAL_WORK: usize = 4;

impl Ctx<'_> {
    /// Sorts by value, NaN last. Histograms are left out.
    pub(super) fn sort_rows(&self, c: &CallNode, span: Span, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let mut collected = self.collect(&c.args[0], tl)?;
        let rows = &mut collected.rows;
        for row in rows.iter_mut().filter(|r| r.col.has_hists()) {
            self.count_row_work(row)?;
            row.col = row.col.map(|_, c| c.float().map(Into::into));
        }
        rows.retain(|r| !r.col.is_empty());
        if self.is_range() {
            self.notes.sort_in_range(span);
        } else {
            let descending = c.func.name == "sort_desc";
            let value = |row: &Row| row.col.get(0).float().unwrap_or(f64::NAN);
            let order = |a: &Row, b: &Row| value_order(value(a), value(b), descending);
            *rows = sorted(std::mem::take(rows), COMPARISON, self.control, order)?;
        }
        std::mem::take(rows).into_iter().try_for_each(sink)
    }

    /// Sorts by the values of labels in natural order. Equal elements are sorted by all labels.
    pub(super) fn sort_by_label_rows(
        &self,
        c: &CallNode,
        span: Span,
        tl: &Timeline,
        sink: RowSink<'_>,
    ) -> Res<()> {
        let mut collected = self.collect(&c.args[0], tl)?;
        if self.is_range() {
            self.notes.sort_in_range(span);
        }
        let names: Vec<&str> = c.args[1..].iter().map(|a| self.text(a)).collect();
        let descending = c.func.name == "sort_by_label_desc";
        let rows = std::mem::take(&mut collected.rows);
        let longest = rows.iter().map(|r| r.labels.heap_bytes()).max().unwrap_or(0);
        let rows = sorted(rows, NATURAL_WORK * longest, self.control, |a, b| {
            let by_names = names
                .iter()
                .map(|n| natural_cmp(a.labels.value(n), b.labels.value(n)))
                .find(|o| *o != Ordering::Equal);
            let order = by_names.unwrap_or_else(|| a.labels.cmp(&b.labels));
            if descending { order.reverse() } else { order }
        })?;
        rows.into_iter().try_for_each(sink)
    }
}
