//! `and`, `or`, `unless`: many-to-many matching that does not change values.

use hashbrown::HashMap;
use koios_model::Labels;

use crate::engine::{Ctx, Res, Row, RowSink, Timeline};
use crate::plan::BinaryNode;
use crate::syntax::ast::{BinaryOp, VectorMatching};

use super::labels::signature;

/// For every match group, the steps at which any of its rows has a value.
struct GroupPresence {
    groups: HashMap<Labels, Vec<bool>>,
}

impl GroupPresence {
    fn of(ctx: &Ctx<'_>, rows: &[Row], m: &VectorMatching, steps: usize) -> Res<Self> {
        let mut groups: HashMap<Labels, Vec<bool>> = HashMap::new();
        for row in rows {
            ctx.count_row_work(row)?;
            let group = groups.entry(signature(&row.labels, m)).or_insert_with(|| vec![false; steps]);
            for (i, _) in row.col.present() {
                group[i] = true;
            }
        }
        Ok(Self { groups })
    }

    /// The part of `row` at the steps where its match group has a value (`wanted`), or where it has none.
    fn masked(&self, ctx: &Ctx<'_>, mut row: Row, m: &VectorMatching, wanted: bool) -> Res<Option<Row>> {
        ctx.count_row_work(&row)?;
        Ok(match self.groups.get(&signature(&row.labels, m)) {
            None if wanted => None,
            None => Some(row),
            Some(group) => {
                row.col = row.col.map(|i, c| if group[i] == wanted { c.to_point() } else { None });
                (!row.col.is_empty()).then_some(row)
            }
        })
    }
}

impl Ctx<'_> {
    pub(super) fn set_rows(&self, b: &BinaryNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let default = VectorMatching::default();
        let m = b.matching.as_ref().unwrap_or(&default);
        if b.op == BinaryOp::Or {
            let mut left = self.collect(&b.lhs, tl)?;
            let mut right = self.collect(&b.rhs, tl)?;
            let presence = GroupPresence::of(self, &left.rows, m, tl.n)?;
            let mut all = std::mem::take(&mut left.rows);
            for row in std::mem::take(&mut right.rows) {
                all.extend(presence.masked(self, row, m, false)?);
            }
            return self.emit_merged(all, sink);
        }
        let right = self.collect(&b.rhs, tl)?;
        let presence = GroupPresence::of(self, &right.rows, m, tl.n)?;
        drop(right);
        let wanted = b.op == BinaryOp::And;
        self.rows(&b.lhs, tl, &mut |row| match presence.masked(self, row, m, wanted)? {
            Some(row) => sink(row),
            None => Ok(()),
        })
    }
}
