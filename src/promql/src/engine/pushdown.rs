//! Pushdown: evaluates parts of a plan on the nodes that have the series.
//!
//! Owns the choice of these parts (`pushdown_parts`), their evaluation over some of the series (`evaluate_part`),
//! and the use of the resulting rows instead of the part (`PrecomputedRows`). Only parts whose rows depend on a
//! single series each are pushed down. The rows come back with the labels of their series, so the operators above
//! get the same rows in the same order as without pushdown.
//!
//! Below some aggregations only partial results are transferred. `count`, `group`, `min`, `max`, `sum` and `avg`
//! get one row per group, `topk` and `bottomk` only the rows that can be in the result. The result of the first
//! four does not depend on how the elements are divided, except for which of several equal zeros or NaNs is
//! returned. If there are such values, or histograms or warnings, the part is not pushed down. For sums and means,
//! `SumBounds` tells whether the order could matter. In that case the rows of all series are requested.

use std::sync::Arc;

use koios_model::Labels;

use crate::aggregates::has_halves;
use crate::api::{
    EvalError, MemorySet, PushdownPart, PushdownRow, PushdownRows, QueryControl, QueryMemory, SeriesSet,
    SumBounds,
};
use crate::plan::{AggregateNode, PlanNode, PlanNodeKind, QueryPlan};
use crate::syntax::ast::{AggOp, ValueType};

use super::parallel::{LEVELS, selects};
use super::{Column, Ctx, Res, Row, SeriesSets, Timeline};

/// Rows of a part that other nodes evaluated.
pub(crate) struct PrecomputedRows {
    node: usize,
    pub partial: bool,
    rows: Vec<Row>,
    infos: Vec<String>,
    read: u64,
    queryable: u64,
}

/// A part of a plan that can be pushed down.
struct PushdownCandidate<'p> {
    what: PushdownPart,
    node: &'p PlanNode,
    around: Option<&'p AggregateNode>,
}

/// The parts of a plan that can be pushed down.
pub(crate) fn pushdown_parts(plan: &QueryPlan) -> Vec<PushdownPart> {
    pushdown_candidates(plan).into_iter().map(|s| s.what).collect()
}

fn pushdown_candidates(plan: &QueryPlan) -> Vec<PushdownCandidate<'_>> {
    let control = QueryControl::new();
    let ctx = Ctx::new(plan, Arc::default(), &control, QueryMemory::new(&plan.params.limits, &control));
    let mut spots = Vec::new();
    ctx.find_spots(&plan.root, true, None, &mut spots);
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
    /// Finds the parts at or below `node`. `rows` tells whether the operators above use only the rows of `node`.
    fn find_spots<'p>(
        &self,
        node: &'p PlanNode,
        rows: bool,
        around: Option<&'p AggregateNode>,
        spots: &mut Vec<PushdownCandidate<'p>>,
    ) {
        if node.ty != ValueType::Vector {
            return;
        }
        if rows
            && (!node.invariant || !self.is_range())
            && let Some(input) = self.single_select_input(node, LEVELS)
        {
            let around = around.filter(|a| is_divisible(a));
            let mean = around.is_some_and(|a| a.op == AggOp::Avg);
            let place = (u64::from(node.span.line), u64::from(node.span.col));
            spots.push(PushdownCandidate {
                what: PushdownPart { input, place, partial: around.is_some(), mean },
                node,
                around,
            });
            return;
        }
        match &node.kind {
            PlanNodeKind::Paren(e) | PlanNodeKind::Unary(_, e) => self.find_spots(e, rows, None, spots),
            PlanNodeKind::Binary(b) => {
                [&b.lhs, &b.rhs].into_iter().for_each(|e| self.find_spots(e, true, None, spots))
            }
            PlanNodeKind::Aggregate(a) => self.find_spots(&a.expr, true, Some(a), spots),
            // A function may use its arguments in another way than by their rows.
            PlanNodeKind::Call(c) => c.args.iter().for_each(|e| self.find_spots(e, false, None, spots)),
            _ => {}
        }
    }

    /// The rows of a node that was pushed down.
    pub fn precomputed(&self, node: &PlanNode) -> Option<&PrecomputedRows> {
        let at = std::ptr::from_ref(node).addr();
        self.given.iter().find(|g| g.node == at)
    }

    /// Passes on rows that other nodes evaluated.
    pub(super) fn stream_precomputed(&self, given: &PrecomputedRows, sink: super::RowSink<'_>) -> Res<()> {
        self.samples_read.set(self.samples_read.get() + given.read);
        self.samples_queryable.set(self.samples_queryable.get() + given.queryable);
        given.infos.iter().for_each(|text| self.notes.add_info(text));
        given.rows.iter().try_for_each(|row| {
            self.count_row_work(row)?;
            sink(row.clone())
        })
    }
}

/// Whether an aggregation can be computed from partial results.
fn is_divisible(a: &AggregateNode) -> bool {
    match a.op {
        AggOp::Count | AggOp::Group | AggOp::Min | AggOp::Max | AggOp::Sum | AggOp::Avg => true,
        _ => is_ranking(a) && !a.param.as_ref().is_some_and(selects),
    }
}

fn is_ranking(a: &AggregateNode) -> bool {
    matches!(a.op, AggOp::Topk | AggOp::Bottomk)
}

/// Finds a part in a plan. With `partial` unset, it may be the one-row-per-series form of a part that has groups.
fn find<'p>(plan: &'p QueryPlan, what: &PushdownPart) -> Option<PushdownCandidate<'p>> {
    let is_meant = |s: &PushdownCandidate<'_>| (s.what.input, s.what.place) == (what.input, what.place);
    let spot =
        pushdown_candidates(plan).into_iter().find(is_meant).filter(|s| s.what.partial || !what.partial)?;
    let around = spot.around.filter(|_| what.partial);
    Some(PushdownCandidate { what: what.clone(), around, ..spot })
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
    Ctx::for_sets(plan, sets, control)?.part_rows(&spot)
}

impl Ctx<'_> {
    fn part_rows(self, spot: &PushdownCandidate<'_>) -> Res<Option<PushdownRows>> {
        let done = self.rows_with_keys(spot)?;
        let (samples_read, samples_queryable) = (self.samples_read.get(), self.samples_queryable.get());
        let (warnings, infos) = self.notes.finish();
        let done = done.filter(|_| warnings.is_empty());
        Ok(done.map(|(rows, sums)| PushdownRows { rows, infos, samples_read, samples_queryable, sums }))
    }

    /// The rows of a part, and the bounds of their sums. `None` when the part cannot be pushed down for these series.
    fn rows_with_keys(&self, spot: &PushdownCandidate<'_>) -> Res<Option<(Vec<PushdownRow>, SumBounds)>> {
        let (tl, input) = (self.timeline(), &self.inputs[spot.what.input]);
        let (mut rows, mut charge, mut reader) = (Vec::new(), self.budget.charge(), input.set.reader(None));
        let mut has_hists = false;
        let mut send = |row: Row| {
            let number = row.series.expect("BUG: a row of a part without its series");
            let key = reader.labels(input.position(number as usize))?;
            charge.add(row.col.sample_count())?;
            charge.add_bytes((key.heap_bytes() + row.labels.heap_bytes()) as u64)?;
            has_hists |= row.col.has_hists();
            rows.push(pushed(key, row));
            Ok(())
        };
        let sums = match spot.around {
            Some(a) if is_ranking(a) => {
                self.aggregate_rows(a, &tl, &mut send).map(|()| Some(SumBounds::default()))?
            }
            Some(a) => self.partial_rows(a, &tl, &mut send)?,
            None => {
                let mut restore_labels = self.label_restorer(spot.node);
                self.raw_rows(spot.node, &tl, &mut |mut row| {
                    restore_labels(&mut row).and_then(|()| send(row))
                })?;
                Some(SumBounds::default())
            }
        };
        Ok(sums.filter(|_| !has_hists).map(|sums| (rows, sums)))
    }
}

fn pushed(key: Labels, row: Row) -> PushdownRow {
    PushdownRow { key, labels: row.labels, drop_name: row.drop_name, values: row.col.into_raw() }
}

/// Merges the rows of all nodes in the order of their series.
pub(crate) fn to_precomputed(
    plan: &QueryPlan,
    what: &PushdownPart,
    parts: Vec<PushdownRows>,
) -> Res<PrecomputedRows> {
    let spot =
        find(plan, what).ok_or_else(|| EvalError::exec("rows for a part that the plan does not have"))?;
    let p = &plan.params;
    let steps = Timeline::new(p.start_ms, p.end_ms, p.step_ms).n;
    let width = if spot.around.is_some_and(|a| has_halves(a.op)) { 2 * steps } else { steps };
    let node = std::ptr::from_ref(spot.node).addr();
    let (mut all, mut infos, mut read, mut queryable) = (Vec::new(), Vec::new(), 0, 0);
    for part in parts {
        all.extend(part.rows);
        infos.extend(part.infos);
        read += part.samples_read;
        queryable += part.samples_queryable;
    }
    all.sort_by(|a, b| a.key.cmp(&b.key));
    let rows = all.into_iter().map(|r| {
        if r.values.len() != width {
            return Err(EvalError::exec(format!("a row of {} values instead of {width}", r.values.len())));
        }
        Ok(Row::new(r.labels, r.drop_name, Column::of_raw(r.values)))
    });
    let rows = rows.collect::<Res<Vec<Row>>>()?;
    Ok(PrecomputedRows { node, partial: spot.what.partial, rows, infos, read, queryable })
}
