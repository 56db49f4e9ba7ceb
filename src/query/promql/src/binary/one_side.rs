//! The "one" side of an operator between two vectors: its rows by match group, and the check for duplicates.
//!
//! A group may have several rows, as long as only one of them has a value at a step at which elements are matched.

use crate::api::MemoryCharge;
use crate::engine::{Ctx, LabelIndex, Res, Row};
use crate::plan::PlanNode;
use crate::syntax::ast::{MatchCardinality, VectorMatching};

use super::labels::{go_labels, is_matched, signature};

/// Stands for no row.
const NOBODY: u32 = u32::MAX;

/// The rows of the "one" side in a match group.
enum Partners {
    None,
    Only(usize),
    /// The first row with a value at each step.
    ByStep(Vec<u32>),
}

/// One match group.
pub(super) struct MatchGroup {
    partners: Partners,
    /// Number of its first row on the "many" side.
    pub first_many: Option<usize>,
}

/// The rows of the "one" side, and the match groups.
pub(super) struct OneSide<'a> {
    m: &'a VectorMatching,
    pub rows: Vec<Row>,
    /// Match group of each row.
    pub group_of: Vec<usize>,
    pub groups: Vec<MatchGroup>,
    index: LabelIndex,
    /// Whether two rows of a group have a value at the same step.
    pub has_overlap: bool,
    /// For tables that have all steps, however few the rows have.
    pub charge: MemoryCharge,
}

impl<'a> OneSide<'a> {
    /// Divides the rows into groups.
    pub fn new(ctx: &Ctx<'_>, m: &'a VectorMatching, rows: Vec<Row>, steps: usize) -> Res<Self> {
        let (group_of, groups) = (Vec::with_capacity(rows.len()), Vec::with_capacity(rows.len()));
        let (index, charge) = (LabelIndex::with_capacity(rows.len()), ctx.budget.charge());
        let mut side = Self { m, rows: Vec::new(), group_of, groups, index, has_overlap: false, charge };
        for (i, row) in rows.iter().enumerate() {
            ctx.count_row_work(row)?;
            let g = side.find_or_add(row);
            side.group_of.push(g);
            let partners = &mut side.groups[g].partners;
            if let Partners::Only(first) = *partners {
                ctx.count_work(steps)?;
                side.charge.add_bytes((steps * size_of::<u32>()) as u64)?;
                let mut table = vec![NOBODY; steps];
                rows[first].col.present().for_each(|(step, _)| table[step] = first as u32);
                *partners = Partners::ByStep(table);
            }
            let Partners::ByStep(table) = partners else {
                *partners = Partners::Only(i);
                continue;
            };
            for (step, _) in row.col.present() {
                side.has_overlap |= table[step] != NOBODY;
                table[step] = table[step].min(i as u32);
            }
        }
        Ok(Self { rows, ..side })
    }

    /// The match group of a row of either side.
    pub fn find(&mut self, row: &Row) -> Option<usize> {
        self.index.find(&row.labels, |name| is_matched(name, self.m))
    }

    /// Like `find`, but adds the group if it is new.
    pub fn find_or_add(&mut self, row: &Row) -> usize {
        let g = self.index.find_or_add(&row.labels, |name| is_matched(name, self.m));
        if g == self.groups.len() {
            self.groups.push(MatchGroup { partners: Partners::None, first_many: None });
        }
        g
    }

    /// The row of a group, if it has exactly one.
    pub fn only_row(&self, g: usize) -> Option<usize> {
        if let Partners::Only(row) = self.groups[g].partners { Some(row) } else { None }
    }

    /// The row of a group that has a value at a step.
    pub fn partner(&self, g: usize, step: usize) -> Option<usize> {
        match &self.groups[g].partners {
            Partners::None => None,
            Partners::Only(row) => self.rows[*row].col.get(step).is_some().then_some(*row),
            Partners::ByStep(table) => (table[step] != NOBODY).then_some(table[step] as usize),
        }
    }

    /// The first of the `active` steps at which a group has two elements, with the text of the error. Of several such
    /// groups, it names the first one of the "many" side. `node` is the operand of this side.
    pub fn duplicate(&self, ctx: &Ctx<'_>, node: &PlanNode, active: &[bool]) -> Res<Option<(usize, String)>> {
        if !self.has_overlap {
            return Ok(None);
        }
        let mut found = Vec::new();
        for (i, (row, &g)) in self.rows.iter().zip(&self.group_of).enumerate() {
            ctx.count_row_work(row)?;
            let steps = row.col.present().map(|(step, _)| step).filter(|step| active[*step]);
            let mut firsts = steps.filter_map(|step| Some((step, self.partner(g, step)?)));
            if let Some((step, first)) = firsts.find(|(_, first)| *first != i) {
                found.push((step, self.groups[g].first_many.unwrap_or(usize::MAX), g, [first, i]));
            }
        }
        let Some((step, _, _, pair)) = found.into_iter().min() else { return Ok(None) };
        let mut rows = pair.map(|row| self.rows[row].clone());
        let group = go_labels(&signature(&rows[0].labels, self.m));
        rows.iter_mut().try_for_each(ctx.label_restorer(node))?;
        let mut pair = rows.map(|row| go_labels(&row.labels));
        pair.sort();
        let side = if self.m.card == MatchCardinality::OneToMany { "left" } else { "right" };
        let text = format!(
            "found duplicate series for the match group {group} on the {side} hand-side of the operation: [{}, {}];many-to-many matching not allowed: matching labels must be unique on one side",
            pair[0], pair[1]
        );
        Ok(Some((step, text)))
    }
}
