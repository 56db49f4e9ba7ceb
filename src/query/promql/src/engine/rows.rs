//! Evaluates plan nodes as a stream of rows: calls the operator of each node, and removes metric names.

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use koios_model::{Labels, METRIC_NAME};

use crate::api::EvalError;
use crate::plan::{PlanNode, PlanNodeKind};

use super::{CellRef, CellValue, Column, Ctx, Res, Row, RowSink, Timeline};

/// Work units of a function for one element.
const MAP_WORK: usize = 16;

/// Labels that describe the metric itself.
pub(crate) const METADATA_LABELS: [&str; 3] = [METRIC_NAME, "__type__", "__unit__"];

/// Removes the metric name and the other metadata labels.
pub(crate) fn drop_metadata(labels: &Labels) -> Labels {
    labels.without(&METADATA_LABELS)
}

pub(crate) fn same_labelset() -> EvalError {
    EvalError::exec("vector cannot contain metrics with the same labelset")
}

impl Ctx<'_> {
    /// Merges rows with equal labels whose values are at different steps.
    ///
    /// # Errors
    /// `Execution` when two of them have a value at the same step.
    pub fn merge_rows(&self, rows: Vec<Row>) -> Res<Vec<Row>> {
        let mut seen: HashMap<Labels, usize> = HashMap::with_capacity(rows.len());
        let mut out: Vec<Row> = Vec::with_capacity(rows.len());
        let mut charge = self.budget.charge();
        for row in rows {
            self.count_row_work(&row)?;
            match seen.entry(row.labels.clone()) {
                Entry::Vacant(v) => {
                    v.insert(out.len());
                    out.push(row);
                }
                Entry::Occupied(o) => {
                    let col = &mut out[*o.get()].col;
                    // The steps between two rows were not charged when they were collected.
                    charge.add(col.widen(row.col.steps()).saturating_sub(row.col.len() as u64))?;
                    self.count_work(col.len())?;
                    if !col.merge(&row.col) {
                        return Err(same_labelset());
                    }
                }
            }
        }
        Ok(out)
    }

    /// Like `merge_rows`, but passes the result to `sink`.
    pub fn emit_merged(&self, rows: Vec<Row>, sink: RowSink<'_>) -> Res<()> {
        self.merge_rows(rows)?.into_iter().try_for_each(sink)
    }

    /// Evaluates a vector expression and passes its rows to `sink`.
    pub fn rows(&self, node: &PlanNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        if node.invariant && tl.n > 1 {
            return self.raw_rows(node, &tl.first(), &mut |mut row| {
                row.col = row.col.repeat(tl.n);
                sink(row)
            });
        }
        self.raw_rows(node, tl, sink)
    }

    pub(super) fn raw_rows(&self, node: &PlanNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        self.control.check()?;
        if let Some(given) = self.precomputed(node) {
            return self.stream_precomputed(given, sink);
        }
        if self.parallel_rows(node, tl, sink)? {
            return Ok(());
        }
        match &node.kind {
            PlanNodeKind::Select(s) => self.instant_rows(s, tl, sink),
            PlanNodeKind::Paren(inner) | PlanNodeKind::Unary(false, inner) => self.rows(inner, tl, sink),
            PlanNodeKind::Unary(true, inner) => self.mapped(inner, tl, true, sink, |_, c| negate(c)),
            PlanNodeKind::Binary(b) => self.binary_rows(b, node.span, tl, sink),
            PlanNodeKind::Call(c) => self.call_rows(c, node, tl, sink),
            PlanNodeKind::Aggregate(a) => self.aggregate_rows(a, tl, sink),
            PlanNodeKind::Number(_) | PlanNodeKind::Text(_) | PlanNodeKind::Matrix(_) => {
                Err(EvalError::exec("expression is not an instant vector"))
            }
        }
    }

    /// Applies `f` to every value of `node`. With `drop`, the metric name is removed.
    pub fn mapped(
        &self,
        node: &PlanNode,
        tl: &Timeline,
        drop: bool,
        sink: RowSink<'_>,
        mut f: impl FnMut(usize, CellRef<'_>) -> Option<CellValue>,
    ) -> Res<()> {
        self.mapped_columns(node, tl, drop, sink, &mut |col| *col = col.map(&mut f))
    }

    /// Like `mapped`, with a function that changes all steps of a row.
    pub fn mapped_columns(
        &self,
        node: &PlanNode,
        tl: &Timeline,
        drop: bool,
        sink: RowSink<'_>,
        f: &mut dyn FnMut(&mut Column),
    ) -> Res<()> {
        let mut map = |mut row: Row| -> Res<Row> {
            self.count_work(MAP_WORK * row.col.len())?;
            f(&mut row.col);
            Ok(if drop { self.unnamed(row) } else { row })
        };
        if !drop || self.stays_unique(node) {
            return self.rows(node, tl, &mut |row| {
                let row = map(row)?;
                if row.col.is_empty() { Ok(()) } else { sink(row) }
            });
        }
        let all = self.collect(node, tl)?;
        let mut rows = all.rows.into_iter().map(map).collect::<Res<Vec<Row>>>()?;
        rows.retain(|r| !r.col.is_empty());
        self.emit_merged(rows, sink)
    }

    /// Removes the metric name, or marks it for removal at the end.
    pub fn unnamed(&self, mut row: Row) -> Row {
        if self.delayed() {
            row.drop_name = true;
        } else {
            row.labels = drop_metadata(&row.labels);
        }
        row
    }

    /// Whether the rows of `node` still have different labels without their metric names.
    pub fn stays_unique(&self, node: &PlanNode) -> bool {
        self.delayed() || node.mapped_select().is_some_and(|select| select.stays_unique)
    }
}

fn negate(c: CellRef<'_>) -> Option<CellValue> {
    match c {
        CellRef::None => None,
        CellRef::Float(v) => Some((-v).into()),
        CellRef::Hist(h) => {
            let mut h = (**h).clone();
            h.mul(-1.0);
            Some(h.into())
        }
    }
}
