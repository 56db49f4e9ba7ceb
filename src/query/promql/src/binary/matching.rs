//! Operators between two vectors with one-to-one or many-to-one matching.
//!
//! Match groups are computed once per series, not once per step. The side that may have several elements per group
//! is called "many" (the left one, unless `group_right`), the other one "one". The checks and their order follow
//! Prometheus: duplicates on the "one" side are an error even when nothing matches them; if a side is empty and
//! there is no `fill`, nothing is checked. Of several errors, the one at the earliest step is reported.
//!
//! Results are kept until the end, because those with equal labels are merged. Below an aggregation that is not needed
//! when the rows of the "many" side cannot give equal labels (`BinaryNode::is_only_grouped`). Each result is then passed
//! on at once, with only some of its labels.

use std::ops::Range;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use koios_model::Labels;

use crate::api::{EvalError, MemoryCharge};
use crate::engine::{CellRef, CellValue, Column, Ctx, Res, Row, RowSink, Timeline, drop_metadata};
use crate::plan::BinaryNode;
use crate::syntax::ast::{MatchCardinality, NumberLiteral, Span, VectorMatching};

use super::labels::signature;
use super::one_side::OneSide;
use super::{arithmetic, changes_schema};

/// Work units for matching one row at one step, and for one byte of its labels.
const STEP_WORK: usize = 8;

/// State of the matching.
struct VectorMatcher<'a, 'c> {
    ctx: &'a Ctx<'c>,
    b: &'a BinaryNode,
    m: &'a VectorMatching,
    span: Span,
    steps: usize,
    one: OneSide<'a>,
    fill_many: Option<f64>,
    fill_one: Option<f64>,
    /// Whether results are passed on after each row of the "many" side.
    is_streamed: bool,
    /// Number of rows of the "many" side so far.
    many_count: usize,
    /// Steps at which elements are matched. Only known if the "one" side may have duplicates.
    active: Vec<bool>,
    /// For each group and step, whether an element of the "many" side has matched. `None` if that does not matter.
    matched: Option<Vec<bool>>,
    out: MatchOutput,
    /// The error at the earliest step.
    error: Option<(usize, &'static str)>,
}

struct MatchOutput {
    charge: MemoryCharge,
    rows: Vec<Row>,
    index: HashMap<Labels, usize>,
    /// Match group of each result row, to distinguish the two errors about duplicates.
    makers: Vec<usize>,
    /// `Row::series` of the present row of the "many" side.
    series: Option<u32>,
}

impl Ctx<'_> {
    pub(super) fn matched_rows(
        &self,
        b: &BinaryNode,
        span: Span,
        tl: &Timeline,
        sink: RowSink<'_>,
    ) -> Res<()> {
        let default = VectorMatching::default();
        let m = b.matching.as_ref().unwrap_or(&default);
        let (many_node, one_node) = b.many_and_one();
        if b.streams_many() {
            let one = self.collect(one_node, tl)?;
            let mut matcher = VectorMatcher::new(self, b, m, span, tl, one.rows)?;
            matcher.is_streamed = true;
            if matcher.one.has_overlap && self.order_of(many_node).is_some() {
                // The error about duplicates names the first group in the order of this side.
                let many = self.collect(many_node, tl)?;
                for row in self.in_order(many_node, many.rows, |row| row.series)? {
                    matcher.add_many(row, sink)?;
                }
            } else {
                self.rows(many_node, tl, &mut |row| matcher.add_many(row, sink))?;
            }
            return matcher.finish(sink);
        }
        let (left, right) = (self.collect(&b.lhs, tl)?, self.collect(&b.rhs, tl)?);
        let (mut many, mut one) = (left.rows, right.rows);
        if m.card == MatchCardinality::OneToMany {
            std::mem::swap(&mut many, &mut one);
        }
        let mut matcher = VectorMatcher::new(self, b, m, span, tl, one)?;
        // Rows that differ only in a label that the operator replaces give equal results.
        let loses_label = |row: &Row| m.include.iter().any(|name| row.labels.get(name).is_some());
        matcher.is_streamed = b.is_only_grouped && !many.iter().any(loses_label);
        let mut restore_labels =
            (b.is_only_grouped && !matcher.is_streamed).then(|| self.label_restorer(many_node));
        for mut row in many {
            if let Some(restore_labels) = &mut restore_labels {
                restore_labels(&mut row)?;
            }
            matcher.add_many(row, sink)?;
        }
        matcher.finish(sink)
    }
}

impl<'a, 'c> VectorMatcher<'a, 'c> {
    fn new(
        ctx: &'a Ctx<'c>,
        b: &'a BinaryNode,
        m: &'a VectorMatching,
        span: Span,
        tl: &Timeline,
        one: Vec<Row>,
    ) -> Res<Self> {
        // As in Prometheus, `group_right` swaps the operands but not the fill values: `fill_left` always stands in
        // for the "many" side.
        let fill = |number: &Option<NumberLiteral>| number.as_ref().map(|n| n.value);
        let (fill_many, fill_one) = (fill(&m.fill_left), fill(&m.fill_right));
        let (mut one, one_node) = (OneSide::new(ctx, m, one, tl.n)?, b.many_and_one().1);
        if one.has_overlap && ctx.order_of(one_node).is_some() {
            // The error about duplicates names the first rows.
            one = OneSide::new(ctx, m, ctx.in_order(one_node, one.rows, |row| row.series)?, tl.n)?;
        }
        // Another partition may have elements on the "many" side at any step.
        let is_active = fill_many.is_some() || fill_one.is_some() || ctx.partition_part.is_some();
        let tracks = fill_many.is_some() || m.card == MatchCardinality::OneToOne;
        let flags = if tracks { one.groups.len() * tl.n } else { 0 };
        one.charge.add_bytes(flags as u64)?;
        Ok(Self {
            ctx,
            b,
            m,
            span,
            steps: tl.n,
            fill_many,
            fill_one,
            is_streamed: false,
            many_count: 0,
            active: vec![is_active; if one.has_overlap { tl.n } else { 0 }],
            matched: tracks.then(|| vec![false; flags]),
            one,
            out: MatchOutput::new(ctx),
            error: None,
        })
    }

    /// Matches the next row of the "many" side.
    fn add_many(&mut self, row: Row, sink: RowSink<'_>) -> Res<()> {
        self.ctx.count_row_work(&row)?;
        row.col.mark_present(&mut self.active);
        let group =
            if self.fill_one.is_some() { Some(self.one.find_or_add(&row)) } else { self.one.find(&row) };
        let Some(g) = group else { return Ok(()) };
        self.ctx.count_work(STEP_WORK * (self.steps + row.labels.heap_bytes()))?;
        let is_first = *self.one.groups[g].first_many.get_or_insert(self.many_count) == self.many_count;
        self.many_count += 1;
        self.out.series = row.series;
        if let Some(matched) = self.matched.as_mut().filter(|matched| matched.len() == g * self.steps) {
            self.one.charge.add_bytes(self.steps as u64)?;
            matched.resize((g + 1) * self.steps, false);
        }
        match self.one.only_row(g) {
            Some(one) if (is_first || self.matched.is_none()) && self.is_plain_pair(&row, one) => {
                return self.pair_of_floats(row, one, g, sink);
            }
            _ => self.step_by_step(&row, g)?,
        }
        if !self.is_streamed {
            return Ok(());
        }
        self.out.pass_on(self.ctx, sink)
    }

    /// Adds the results of `fill` for the "many" side, reports the first error, and passes on the results that are left.
    fn finish(mut self, sink: RowSink<'_>) -> Res<()> {
        if let Some(value) = self.fill_many {
            (0..self.one.rows.len()).try_for_each(|i| self.unmatched_one(i, value))?;
        }
        let duplicate = self.one.duplicate(self.ctx, self.b.many_and_one().1, &self.active)?;
        let errors = duplicate.into_iter().chain(self.error.map(|(step, text)| (step, text.to_owned())));
        if let Some((_, text)) = errors.min_by_key(|(step, _)| *step) {
            return Err(EvalError::exec(text));
        }
        self.out.pass_on(self.ctx, sink)
    }

    fn fail(&mut self, step: usize, text: &'static str) {
        if self.error.is_none_or(|(first, _)| step < first) {
            self.error = Some((step, text));
        }
    }

    /// Matches a row of the "many" side in group `g`, in any case.
    fn step_by_step(&mut self, row: &Row, g: usize) -> Res<()> {
        // The partner of the last result, which is `None` for `fill`, and the row of that result.
        let mut last: Option<(Option<usize>, usize)> = None;
        for (step, cell) in row.col.present() {
            let partner = self.one.partner(g, step);
            if partner.is_none() && self.fill_one.is_none() {
                continue;
            }
            let other = match partner {
                Some(p) => self.one.rows[p].col.get(step),
                None => self.fill_one.map_or(CellRef::None, CellRef::Float),
            };
            // As in Prometheus, types that cannot be combined are no match, but a false comparison is one.
            let Some((point, is_kept)) = self.operate(cell, other) else { continue };
            if let Some(matched) = &mut self.matched
                && std::mem::replace(&mut matched[g * self.steps + step], true)
                && self.m.card == MatchCardinality::OneToOne
            {
                self.fail(
                    step,
                    "multiple matches for labels: many-to-one matching must be explicit (group_left/group_right)",
                );
                continue;
            }
            if !is_kept {
                continue;
            }
            let target = match last.filter(|(before, _)| *before == partner) {
                Some((_, target)) => target,
                None => {
                    let labels = match partner {
                        Some(p) => self.result_labels(&row.labels, &self.one.rows[p].labels),
                        None => self.result_labels(&row.labels, &signature(&row.labels, self.m)),
                    };
                    self.ctx.count_work(STEP_WORK * labels.heap_bytes())?;
                    self.out.row(labels, self.b.return_bool && self.ctx.delayed(), row.col.steps(), g)?
                }
            };
            last = Some((partner, target));
            self.put(target, step, g, point);
        }
        Ok(())
    }

    /// Whether the simple and frequent case applies: two rows of floats, arithmetic, no `fill`.
    fn is_plain_pair(&self, many: &Row, one: usize) -> bool {
        let filled = self.fill_many.is_some() || self.fill_one.is_some();
        let hists = many.col.has_hists() || self.one.rows[one].col.has_hists();
        changes_schema(self.b.op) && !self.b.return_bool && !filled && !hists
    }

    /// Computes all steps of such a pair at once.
    fn pair_of_floats(&mut self, mut row: Row, one: usize, g: usize, sink: RowSink<'_>) -> Res<()> {
        let other = &self.one.rows[one];
        let swapped = self.m.card == MatchCardinality::OneToMany;
        let Some(partners) = row.col.narrow_to(&other.col) else { return Ok(()) };
        row.col.retain_floats(partners, |_, partner| Column::is_present(partner));
        arithmetic(&mut row.col, self.b.op, partners, swapped);
        if row.col.is_empty() {
            return Ok(());
        }
        if let Some(matched) = &mut self.matched {
            row.col.mark_present(&mut matched[g * self.steps..]);
        }
        if self.is_streamed && self.m.include.is_empty() {
            // The aggregation above does not look at the metric name of floats.
            return sink(Row { drop_name: false, ..row });
        }
        let labels = self.result_labels(&row.labels, &other.labels);
        if self.is_streamed {
            return sink(Row { labels, drop_name: false, ..row });
        }
        let (target, is_new) = self.out.find_or_add(labels, false, g)?;
        if is_new {
            // The memory of the column was reserved for the row when it was collected.
            self.out.rows[target].col = row.col;
            return Ok(());
        }
        self.out.charge.add(self.out.rows[target].col.widen(row.col.steps()))?;
        for (step, cell) in row.col.present() {
            if let Some(point) = cell.to_point() {
                self.put(target, step, g, point);
            }
        }
        Ok(())
    }

    /// Adds the results for a row of the "one" side at steps where nothing matched it.
    fn unmatched_one(&mut self, i: usize, fill: f64) -> Res<()> {
        let (g, row) = (self.one.group_of[i], self.one.rows[i].clone());
        self.ctx.count_work(STEP_WORK * (self.steps + row.labels.heap_bytes()))?;
        let labels = self.result_labels(&signature(&row.labels, self.m), &row.labels);
        let mut target = None;
        for (step, cell) in row.col.present() {
            if self.matched.as_ref().is_some_and(|matched| matched[g * self.steps + step]) {
                continue;
            }
            let Some((point, true)) = self.operate(CellRef::Float(fill), cell) else {
                continue;
            };
            let drop = self.b.return_bool && self.ctx.delayed();
            let t = match target {
                Some(t) => t,
                None => *target.insert(self.out.row(labels.clone(), drop, row.col.steps(), g)?),
            };
            self.put(t, step, g, point);
        }
        Ok(())
    }

    fn put(&mut self, target: usize, step: usize, g: usize, point: CellValue) {
        if self.out.rows[target].col.get(step).is_some() {
            let same_group = self.out.makers[target] == g;
            let text = if same_group && self.m.card != MatchCardinality::OneToOne {
                "multiple matches for labels: grouping labels must ensure unique matches"
            } else {
                "vector cannot contain metrics with the same labelset"
            };
            self.fail(step, text);
            return;
        }
        self.out.rows[target].col.set(step, point);
    }

    /// Applies the operator with its sides in the order of the query. Also returns whether the result is kept.
    fn operate(&self, many: CellRef<'_>, one: CellRef<'_>) -> Option<(CellValue, bool)> {
        let swapped = self.m.card == MatchCardinality::OneToMany;
        let (l, r) = if swapped { (one, many) } else { (many, one) };
        let (point, keep) = self.ctx.element(self.b.op, l, r, self.span)?;
        if self.b.return_bool {
            return Some((CellValue::Float(f64::from(u8::from(keep))), true));
        }
        Some((point, keep))
    }

    fn result_labels(&self, many: &Labels, one: &Labels) -> Labels {
        let mut labels = if changes_schema(self.b.op) { drop_metadata(many) } else { many.clone() };
        if self.b.return_bool && !self.ctx.delayed() {
            labels = drop_metadata(&labels);
        }
        if self.m.card == MatchCardinality::OneToOne {
            return if self.m.on { labels.keep(&self.m.labels) } else { labels.without(&self.m.labels) };
        }
        self.m.include.iter().fold(labels, |labels, name| labels.with(name, one.value(name)))
    }
}

impl MatchOutput {
    fn new(ctx: &Ctx<'_>) -> Self {
        Self {
            charge: ctx.budget.charge(),
            rows: Vec::new(),
            index: HashMap::new(),
            makers: Vec::new(),
            series: None,
        }
    }

    /// Passes on all results so far, and forgets them.
    fn pass_on(&mut self, ctx: &Ctx<'_>, sink: RowSink<'_>) -> Res<()> {
        self.index.clear();
        self.makers.clear();
        self.rows.drain(..).filter(|row| !row.col.is_empty()).try_for_each(sink)?;
        self.charge = ctx.budget.charge();
        Ok(())
    }

    /// The position of the row with these labels. It gets cells for these steps.
    fn row(&mut self, labels: Labels, drop_name: bool, steps: Range<usize>, group: usize) -> Res<usize> {
        let (at, is_new) = self.find_or_add(labels, drop_name, group)?;
        if is_new {
            self.charge.add(steps.len() as u64)?;
            self.rows[at].col = Column::absent(steps);
        } else {
            self.charge.add(self.rows[at].col.widen(steps))?;
        }
        Ok(at)
    }

    /// The position of the row with these labels, and whether it is new and needs a column.
    fn find_or_add(&mut self, labels: Labels, drop_name: bool, group: usize) -> Res<(usize, bool)> {
        Ok(match self.index.entry(labels) {
            Entry::Occupied(o) => (*o.get(), false),
            Entry::Vacant(v) => {
                let labels = v.key().clone();
                self.charge.add_bytes(labels.heap_bytes() as u64)?;
                self.makers.push(group);
                self.rows.push(Row { labels, drop_name, col: Column::absent(0..1), series: self.series });
                (*v.insert(self.rows.len() - 1), true)
            }
        })
    }
}
