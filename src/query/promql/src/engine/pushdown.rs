//! Pushdown: evaluates parts of a plan on the nodes that have the series.
//!
//! Owns the choice of these parts (`pushdown_parts`), their evaluation over some of the series (`evaluate_part`),
//! and the use of the resulting rows instead of the part (`PrecomputedRows`). Only parts whose rows depend on a
//! single series each are pushed down. The rows come back with the labels of their series, so the operators above
//! get the same rows in the same order as without pushdown.
//!
//! Below some aggregations only partial results are transferred. `count`, `group`, `min`, `max`, `sum` and `avg`
//! get one row per group, `topk` and `bottomk` only the rows that can be in the result. An operand in which the other
//! operand only looks up its partners is reduced to the labels that are matched. So is the other one, with the grouping
//! labels, if the results are only summed or counted and the order of the groups is not shown.

use std::sync::Arc;

use koios_model::{Labels, METRIC_NAME};

use crate::api::{
    EvalError, MemorySet, PushdownPart, PushdownRow, PushdownRows, QueryControl, QueryMemory, SeriesSet,
    WireReader, WireWriter,
};
use crate::plan::{AggregateNode, BinaryNode, PlanNode, PlanNodeKind, QueryPlan};
use crate::syntax::ast::{AggOp, BinaryOp, MatchCardinality, ValueType};

use super::parallel::{LEVELS, selects};
use super::{CellRef, Column, Ctx, Res, Row, SeriesSets, Timeline};

/// Rows of a part that other nodes evaluated.
pub(crate) struct PrecomputedRows {
    node: usize,
    pub partial: bool,
    /// Whether the rows lack labels that only the text of an error would show.
    pub is_reduced: bool,
    /// Each with its encoded sums, if it is a partial result.
    pub rows: Vec<(Row, Vec<u8>)>,
    /// `PushdownRow::key` of each.
    pub keys: Vec<Labels>,
    /// Annotations and statistics, without rows.
    effects: Vec<PushdownRows>,
}

/// What uses the result of a node.
#[derive(Clone, Copy)]
pub(super) enum Consumer<'p> {
    /// Something that needs more than its rows.
    Function,
    /// Something that needs its rows in their order.
    Rows,
    /// An operator that finds rows by some of their labels, whatever their order.
    Lookup,
    /// An aggregation that can be computed from partial results.
    Partial(&'p AggregateNode),
}

impl Consumer<'_> {
    pub(super) fn of_operand(b: &BinaryNode, operand: &PlanNode) -> Self {
        if looked_up(b).is_some_and(|node| std::ptr::eq(node, operand)) { Self::Lookup } else { Self::Rows }
    }
}

/// A part of a plan that can be pushed down.
struct PushdownCandidate<'p> {
    what: PushdownPart,
    node: &'p PlanNode,
    consumer: Consumer<'p>,
}

/// The parts of a plan that can be pushed down.
pub(crate) fn pushdown_parts(plan: &QueryPlan) -> Vec<PushdownPart> {
    pushdown_candidates(plan).into_iter().map(|s| s.what).collect()
}

fn pushdown_candidates(plan: &QueryPlan) -> Vec<PushdownCandidate<'_>> {
    let control = QueryControl::new();
    let ctx = Ctx::new(plan, Arc::default(), &control, QueryMemory::new(&plan.params.limits, &control));
    let mut spots = Vec::new();
    ctx.find_spots(&plan.root, Consumer::Rows, &mut spots);
    spots.retain(|s| uses(&plan.root, s.what.input) == 1);
    spots
}

/// Number of selectors that use a select.
fn uses(node: &PlanNode, input: usize) -> usize {
    match node.as_select() {
        Some(select) => usize::from(select.input == input),
        None => node.children().map(|child| uses(child, input)).sum(),
    }
}

impl Ctx<'_> {
    /// Finds the parts at or below `node`.
    fn find_spots<'p>(
        &self,
        node: &'p PlanNode,
        consumer: Consumer<'p>,
        spots: &mut Vec<PushdownCandidate<'p>>,
    ) {
        if node.ty != ValueType::Vector {
            return;
        }
        if !matches!(consumer, Consumer::Function)
            && (!node.invariant || !self.is_range())
            && let Some(input) = self.single_select_input(node, LEVELS)
        {
            let location = (u64::from(node.span.line), u64::from(node.span.col));
            let what = PushdownPart { input, location, partial: matches!(consumer, Consumer::Partial(_)) };
            return spots.push(PushdownCandidate { what, node, consumer });
        }
        match &node.kind {
            PlanNodeKind::Paren(e) | PlanNodeKind::Unary(_, e) => {
                let is_in_function = matches!(consumer, Consumer::Function);
                self.find_spots(e, if is_in_function { consumer } else { Consumer::Rows }, spots);
            }
            PlanNodeKind::Binary(b) => {
                node.children().for_each(|e| self.find_spots(e, Consumer::of_operand(b, e), spots));
            }
            PlanNodeKind::Aggregate(a) if self.has_unordered_join(node, a) => {
                a.expr.unwrap_parens().children().for_each(|e| self.find_spots(e, Consumer::Lookup, spots));
            }
            PlanNodeKind::Aggregate(a) if is_divisible(a) && !self.shows_order_of_groups(a) => {
                self.find_spots(&a.expr, Consumer::Partial(a), spots)
            }
            PlanNodeKind::Aggregate(a) => self.find_spots(&a.expr, Consumer::Rows, spots),
            PlanNodeKind::Call(c) => {
                c.args.iter().for_each(|e| self.find_spots(e, Consumer::Function, spots))
            }
            _ => {}
        }
    }

    /// Whether the argument of an aggregation is a join that needs neither the order nor all labels of its operands.
    pub(super) fn has_unordered_join(&self, node: &PlanNode, a: &AggregateNode) -> bool {
        let PlanNodeKind::Binary(b) = &a.expr.unwrap_parens().kind else { return false };
        // The result of a range query is sorted by labels.
        let hides_order = a.grouping.is_empty() || (self.is_range() && is_operand_of(&self.plan.root, node));
        let adds = matches!(a.op, AggOp::Sum | AggOp::Avg | AggOp::Count | AggOp::Group);
        adds && hides_order && b.streams_many() && looked_up(b).is_some()
    }

    /// Whether a ranking returns its groups in the order of their first series, which its best rows do not tell.
    fn shows_order_of_groups(&self, a: &AggregateNode) -> bool {
        is_ranking(a) && (a.without || !a.grouping.is_empty()) && self.timeline().n == 1
    }

    /// The rows of a node that was pushed down.
    pub fn precomputed(&self, node: &PlanNode) -> Option<&PrecomputedRows> {
        let at = std::ptr::from_ref(node).addr();
        self.given.iter().find(|g| g.node == at)
    }

    /// Adds the annotations and statistics of the nodes that evaluated a part.
    pub fn add_side_effects(&self, given: &PrecomputedRows) {
        for part in &given.effects {
            self.samples_read.set(self.samples_read.get().saturating_add(part.samples_read));
            self.samples_queryable.set(self.samples_queryable.get().saturating_add(part.samples_queryable));
            self.notes.add_texts(&part.warnings, &part.infos);
        }
    }

    /// Passes on rows that other nodes evaluated.
    pub(super) fn stream_precomputed(&self, given: &PrecomputedRows, sink: super::RowSink<'_>) -> Res<()> {
        self.add_side_effects(given);
        given.rows.iter().try_for_each(|(row, _)| {
            self.count_row_work(row)?;
            sink(row.clone())
        })
    }
}

/// Whether only binary operators and parentheses lie between `root` and `node`.
fn is_operand_of(root: &PlanNode, node: &PlanNode) -> bool {
    let is_operator = matches!(root.kind, PlanNodeKind::Binary(_) | PlanNodeKind::Paren(_));
    std::ptr::eq(root, node) || (is_operator && root.children().any(|child| is_operand_of(child, node)))
}

/// The operand whose order and other labels do not reach the result of an operator with `on`.
fn looked_up(b: &BinaryNode) -> Option<&PlanNode> {
    let m = b.matching.as_ref().filter(|m| m.on && m.fill_left.is_none() && m.fill_right.is_none())?;
    let are_vectors = b.lhs.ty == ValueType::Vector && b.rhs.ty == ValueType::Vector;
    let operand = if m.card == MatchCardinality::OneToMany { &b.lhs } else { &b.rhs };
    (are_vectors && b.op != BinaryOp::Or).then_some(operand)
}

/// Whether an aggregation can be computed from partial results.
pub(super) fn is_divisible(a: &AggregateNode) -> bool {
    match a.op {
        AggOp::Count | AggOp::Group | AggOp::Min | AggOp::Max | AggOp::Sum | AggOp::Avg => true,
        _ => is_ranking(a) && !a.param.as_ref().is_some_and(selects),
    }
}

fn is_ranking(a: &AggregateNode) -> bool {
    matches!(a.op, AggOp::Topk | AggOp::Bottomk)
}

fn find<'p>(plan: &'p QueryPlan, what: &PushdownPart) -> Option<PushdownCandidate<'p>> {
    pushdown_candidates(plan).into_iter().find(|spot| spot.what == *what)
}

/// Evaluates a part of a plan over some of its series. `None` when the part cannot be pushed down for these series.
pub(crate) fn evaluate_part(
    plan: &QueryPlan,
    what: &PushdownPart,
    set: Box<dyn SeriesSet>,
    control: &QueryControl,
) -> Res<Option<PushdownRows>> {
    let Some(spot) = find(plan, what) else { return Ok(None) };
    let mut sets: SeriesSets = (0..plan.selects.len()).map(|_| Box::<MemorySet>::default() as _).collect();
    sets[what.input] = set;
    let reads_all_labels = matches!(spot.consumer, Consumer::Rows);
    let ctx = Ctx { reads_all_labels, ..Ctx::for_sets(plan, sets, control)? };
    let input = &ctx.inputs[what.input];
    let mut reader = input.set.reader(None);
    ctx.part_rows(spot.node, spot.consumer, &ctx.timeline(), &mut |row| {
        // The operators of a part remove no other labels than the name and those that go with it.
        if reads_all_labels && row.labels.get(METRIC_NAME).is_some() {
            return Ok(row.labels.clone());
        }
        reader.labels(input.position(row.series.expect("BUG: a row of a part without its series") as usize))
    })
}

impl Ctx<'_> {
    /// The rows of a part, with the annotations and statistics since the last one. `None` when the part cannot be pushed
    /// down for these series. `key_of` returns the labels of the first series behind a row.
    pub(super) fn part_rows(
        &self,
        node: &PlanNode,
        consumer: Consumer<'_>,
        tl: &Timeline,
        key_of: &mut dyn FnMut(&Row) -> Res<Labels>,
    ) -> Res<Option<PushdownRows>> {
        let (mut rows, mut charge) = (Vec::new(), self.budget.charge());
        let mut send = |row: Row, encoded: Vec<u8>| {
            let key = if matches!(consumer, Consumer::Lookup) { row.labels.clone() } else { key_of(&row)? };
            charge.add(row.col.sample_count())?;
            charge.add_bytes((key.heap_bytes() + row.labels.heap_bytes() + encoded.len()) as u64)?;
            rows.push(pushed(key, row, encoded));
            Ok(())
        };
        let mut is_divisible = true;
        match consumer {
            Consumer::Partial(a) if is_ranking(a) => {
                self.aggregate_rows(a, tl, &mut |row| send(row, Vec::new()))?
            }
            Consumer::Partial(a) => is_divisible = self.partial_rows(a, tl, &mut send)?,
            _ => self.raw_rows(node, tl, &mut |row| send(row, Vec::new()))?,
        }
        let (samples_read, samples_queryable) = (self.samples_read.take(), self.samples_queryable.take());
        let (warnings, infos) = self.notes.finish();
        Ok(is_divisible.then_some(PushdownRows { rows, warnings, infos, samples_read, samples_queryable }))
    }
}

/// A row for another node. Its histograms are encoded, each after its step.
fn pushed(key: Labels, row: Row, encoded: Vec<u8>) -> PushdownRow {
    let mut w = WireWriter(encoded);
    if row.col.has_hists() {
        for (step, cell) in row.col.present() {
            if let CellRef::Hist(h) = cell {
                w.number(step as u64);
                w.histogram(h);
            }
        }
    }
    PushdownRow {
        key,
        labels: row.labels,
        drop_name: row.drop_name,
        values: row.col.into_floats(),
        encoded: w.0,
    }
}

/// The reverse of `pushed`. `None` if the row is malformed.
fn received(row: PushdownRow, steps: usize, is_partial: bool) -> Option<(Row, Vec<u8>)> {
    let mut col = Some(Column::of_raw(row.values)).filter(|col| col.len() == steps)?;
    let mut r = WireReader::new(if is_partial { &[] } else { &row.encoded });
    while !r.is_empty() {
        let step = r.number::<usize>().filter(|step| *step < steps)?;
        col.set_hist(step, Arc::new(r.histogram()?));
    }
    Some((Row::new(row.labels, row.drop_name, col), if is_partial { row.encoded } else { Vec::new() }))
}

/// The rows that all nodes have sent for a part.
pub(super) fn to_precomputed(
    plan: &QueryPlan,
    what: &PushdownPart,
    parts: Vec<PushdownRows>,
) -> Res<PrecomputedRows> {
    let spot =
        find(plan, what).ok_or_else(|| EvalError::exec("rows for a part that the plan does not have"))?;
    let p = &plan.params;
    merge_parts(spot.node, spot.consumer, Timeline::new(p.start_ms, p.end_ms, p.step_ms).n, parts)
}

/// Merges the rows of a part in the order of their series.
pub(super) fn merge_parts(
    node: &PlanNode,
    consumer: Consumer<'_>,
    steps: usize,
    mut parts: Vec<PushdownRows>,
) -> Res<PrecomputedRows> {
    let partial = matches!(consumer, Consumer::Partial(_));
    let mut all: Vec<PushdownRow> =
        parts.iter_mut().flat_map(|part| std::mem::take(&mut part.rows)).collect();
    let is_reduced = matches!(consumer, Consumer::Lookup);
    if !is_reduced {
        all.sort_by(|a, b| a.key.cmp(&b.key));
    }
    let keys = all.iter().map(|row| row.key.clone()).collect();
    let rows: Option<Vec<_>> = all.into_iter().map(|row| received(row, steps, partial)).collect();
    let rows = rows.ok_or_else(|| EvalError::unreadable("the rows of a node are malformed"))?;
    let node = std::ptr::from_ref(node).addr();
    Ok(PrecomputedRows { node, partial, is_reduced, rows, keys, effects: parts })
}
