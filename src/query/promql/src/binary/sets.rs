//! `and`, `or`, `unless`: many-to-many matching that does not change values.

use crate::api::MemoryCharge;
use crate::engine::{Ctx, LabelIndex, Res, Row, RowSink, Timeline};
use crate::plan::BinaryNode;
use crate::syntax::ast::{BinaryOp, VectorMatching};

use super::labels::is_matched;

/// For every match group, the steps at which any of its rows has a value.
struct GroupPresence<'a, 'c> {
    ctx: &'a Ctx<'c>,
    m: &'a VectorMatching,
    index: LabelIndex,
    steps: usize,
    /// All steps of the first group, then those of the second, and so on.
    present: Vec<bool>,
    charge: MemoryCharge,
}

impl GroupPresence<'_, '_> {
    fn add(&mut self, row: &Row) -> Res<()> {
        self.ctx.count_row_work(row)?;
        let (g, steps) = (self.index.find_or_add(&row.labels, |name| is_matched(name, self.m)), self.steps);
        if g * steps == self.present.len() {
            self.charge.add_bytes((steps + row.labels.heap_bytes()) as u64)?;
            self.ctx.count_work(steps)?;
            self.present.resize((g + 1) * steps, false);
        }
        row.col.mark_present(&mut self.present[g * steps..]);
        Ok(())
    }

    /// The part of `row` at the steps where its match group has a value (`wanted`), or where it has none.
    fn masked(&mut self, mut row: Row, wanted: bool) -> Res<Option<Row>> {
        self.ctx.count_row_work(&row)?;
        Ok(match self.index.find(&row.labels, |name| is_matched(name, self.m)) {
            None if wanted => None,
            None => Some(row),
            Some(g) => {
                let present = &self.present[g * self.steps..];
                if row.col.has_hists() {
                    row.col = row.col.map(|i, c| if present[i] == wanted { c.to_point() } else { None });
                } else {
                    row.col.retain_floats(&present[row.col.steps()], |_, is_present| is_present == wanted);
                }
                (!row.col.is_empty()).then_some(row)
            }
        })
    }
}

impl Ctx<'_> {
    pub(super) fn set_rows(&self, b: &BinaryNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let default = VectorMatching::default();
        let (m, charge) = (b.matching.as_ref().unwrap_or(&default), self.budget.charge());
        let mut presence = GroupPresence {
            ctx: self,
            m,
            index: LabelIndex::default(),
            steps: tl.n,
            present: Vec::new(),
            charge,
        };
        if b.op == BinaryOp::Or {
            let mut left = self.collect(&b.lhs, tl)?;
            let mut right = self.collect(&b.rhs, tl)?;
            left.rows.iter().try_for_each(|row| presence.add(row))?;
            let mut all = std::mem::take(&mut left.rows);
            for row in std::mem::take(&mut right.rows) {
                all.extend(presence.masked(row, false)?);
            }
            drop(presence);
            return self.emit_merged(all, sink);
        }
        self.rows(&b.rhs, tl, &mut |row| presence.add(&row))?;
        let wanted = b.op == BinaryOp::And;
        self.rows(&b.lhs, tl, &mut |row| match presence.masked(row, wanted)? {
            Some(row) => sink(row),
            None => Ok(()),
        })
    }
}
