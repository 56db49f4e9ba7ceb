//! Pushdown: evaluates parts of a plan on the nodes that have the series.
//!
//! Owns the evaluation of a part over some of the series (`evaluate_parts`), and the use of the resulting rows instead of the
//! part (`PrecomputedRows`). Only per-series expressions are pushed down. Where their order can show, rows come back with the labels of
//! their series, so the operators above get them in the same order as without pushdown.

use std::cell::Cell;
use std::sync::Arc;

use koios_model::{Labels, METRIC_NAME};

use crate::api::{
    EvalError, MemoryCharge, MemorySet, PushdownParts, PushdownRow, PushdownRows, QueryControl, SeriesSet,
    WireReader, WireWriter,
};
use crate::plan::{Consumer, Part, PlanNode, QueryPlan};

use super::{CellRef, Column, Ctx, Res, Row, SeriesSets};

/// A row with its encoded sums, if it is a partial result.
type ReceivedRow = (Row, Vec<u8>);

/// Rows of a part that other nodes evaluated.
pub(crate) struct PrecomputedRows {
    node: usize,
    pub partial: bool,
    /// Whether the rows lack labels or an order that only the text of an error would show.
    pub is_reduced: bool,
    /// `None` once they were used.
    pub rows: Cell<Option<Vec<ReceivedRow>>>,
    /// `PushdownRow::key` of each.
    pub keys: Vec<Labels>,
    /// Annotations and statistics, without rows.
    effects: Vec<PushdownRows>,
}

/// The selects of a plan that can be pushed down, each with the parts that read it.
pub(crate) fn pushdown_parts(plan: &QueryPlan) -> impl Iterator<Item = (PushdownParts, Vec<Part<'_>>)> {
    let mut selects = vec![(0, Vec::new()); plan.selects.len()];
    plan.root.each_select(&mut |select| selects[select.input].0 += 1);
    for part in plan.parts(|node| node.only_input().is_some()).0 {
        part.node.each_select(&mut |select| selects[select.input].1.push(part));
    }
    selects.into_iter().enumerate().filter_map(|(input, (uses, parts))| {
        let span = parts.first()?.node.span;
        let location = (u64::from(span.line), u64::from(span.col));
        let mut per_series = parts.iter().filter(|part| !matches!(part.consumer, Consumer::Partial(_)));
        let first = per_series.next();
        let steps = first.map_or(0, |part| part.tl.n);
        // A filter may leave few rows.
        let is_mostly_labels =
            steps == 1 && first.is_some_and(|part| part.sends_further_labels() && !part.node.has_filter());
        // Two rows for a series, each with its labels, cost more than its chunks.
        let is_worthwhile = parts.len() == uses && per_series.next().is_none();
        let what = PushdownParts { input, location, partial: steps == 0, steps, is_mostly_labels };
        is_worthwhile.then_some((what, parts))
    })
}

impl Ctx<'_> {
    /// The rows of a node that was pushed down.
    pub fn precomputed(&self, node: &PlanNode) -> Option<&PrecomputedRows> {
        let at = std::ptr::from_ref(node).addr();
        self.given.iter().find(|g| g.node == at)
    }

    /// Takes the rows of a part, and adds the annotations and statistics of the nodes that evaluated it.
    pub fn take_rows(&self, given: &PrecomputedRows) -> Res<Vec<ReceivedRow>> {
        for part in &given.effects {
            self.samples_read.set(self.samples_read.get().saturating_add(part.samples_read));
            self.samples_queryable.set(self.samples_queryable.get().saturating_add(part.samples_queryable));
            self.notes.add_texts(&part.warnings, &part.infos);
        }
        given.rows.take().ok_or_else(|| EvalError::unreadable("the rows of a part are needed twice"))
    }

    /// Passes on rows that other nodes evaluated.
    pub(super) fn stream_precomputed(&self, given: &PrecomputedRows, sink: super::RowSink<'_>) -> Res<()> {
        self.take_rows(given)?.into_iter().try_for_each(|(row, _)| {
            self.count_row_work(&row)?;
            sink(row)
        })
    }
}

/// The parts that `what` stands for, if this plan has the same ones.
pub(super) fn find<'p>(plan: &'p QueryPlan, what: &PushdownParts) -> Option<Vec<Part<'p>>> {
    let identity = |parts: &PushdownParts| (parts.input, parts.location, parts.partial);
    pushdown_parts(plan).find(|(own, _)| identity(own) == identity(what)).map(|(_, parts)| parts)
}

/// Evaluates the parts of a select over some of its series. `None` when they cannot be pushed down for these series.
pub(crate) fn evaluate_parts(
    plan: &QueryPlan,
    what: &PushdownParts,
    set: Box<dyn SeriesSet>,
    control: &QueryControl,
) -> Res<Option<Vec<PushdownRows>>> {
    let Some(parts) = find(plan, what) else { return Ok(None) };
    let mut sets: SeriesSets = (0..plan.selects.len()).map(|_| Box::<MemorySet>::default() as _).collect();
    sets[what.input] = set;
    let mut ctx = Ctx::for_sets(plan, sets, control)?;
    let mut charge = ctx.budget.charge();
    let all = parts.iter().map(|part| {
        ctx.reads_all_labels = matches!(part.consumer, Consumer::Rows);
        ctx.partition_part = Some(part.node);
        let input = &ctx.inputs[what.input];
        let mut reader = input.set.reader(None);
        ctx.part_rows(part, &mut charge, &mut |row| {
            // The operators of a part remove no other labels than the name and those that go with it.
            if ctx.reads_all_labels && row.labels.get(METRIC_NAME).is_some() {
                return Ok(row.labels.clone());
            }
            let series = row.series.expect("BUG: a row of a part without its series");
            reader.labels(input.position(series as usize))
        })
    });
    all.collect()
}

impl Ctx<'_> {
    /// The rows of a part, with the annotations and statistics since the last one. `None` when the part cannot be pushed
    /// down for these series. `key_of` returns the labels of the first series behind a row.
    pub(super) fn part_rows(
        &self,
        part: &Part<'_>,
        charge: &mut MemoryCharge,
        key_of: &mut dyn FnMut(&Row) -> Res<Labels>,
    ) -> Res<Option<PushdownRows>> {
        let mut rows = Vec::new();
        let mut send = |row: Row, encoded: Vec<u8>| {
            let key = if part.is_ordered { key_of(&row)? } else { row.labels.clone() };
            charge.add(row.col.sample_count())?;
            charge.add_bytes((key.heap_bytes() + row.labels.heap_bytes() + encoded.len()) as u64)?;
            rows.push(pushed(key, row, encoded));
            Ok(())
        };
        let (mut is_divisible, tl) = (true, &part.tl);
        match part.consumer {
            Consumer::Partial(a) if a.is_ranking() => {
                self.aggregate_rows(a, tl, &mut |row| send(row, Vec::new()))?
            }
            Consumer::Partial(a) => is_divisible = self.partial_rows(a, tl, &mut send)?,
            _ => self.raw_rows(part.node, tl, &mut |row| send(row, Vec::new()))?,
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
        first: row.col.steps().start,
        values: row.col.into_floats(),
        encoded: w.0,
    }
}

/// The reverse of `pushed`. `None` if the row is malformed.
fn received(row: PushdownRow, steps: usize, is_partial: bool) -> Option<ReceivedRow> {
    let fits = (1..=steps.checked_sub(row.first)?).contains(&row.values.len());
    let mut col = fits.then(|| Column::of_raw(row.first, row.values))?;
    let mut r = WireReader::new(if is_partial { &[] } else { &row.encoded });
    while !r.is_empty() {
        let step = r.number::<usize>().filter(|step| col.steps().contains(step))?;
        col.set_hist(step, Arc::new(r.histogram()?));
    }
    Some((Row::new(row.labels, row.drop_name, col), if is_partial { row.encoded } else { Vec::new() }))
}

/// Merges what nodes or sites have sent. Each has rows for each of the parts.
pub(super) fn merge_parts(parts: &[Part<'_>], sent: Vec<Vec<PushdownRows>>) -> Res<Vec<PrecomputedRows>> {
    if sent.iter().any(|rows| rows.len() != parts.len()) {
        return Err(EvalError::unreadable("a node has sent the rows of other parts"));
    }
    let mut sent = Vec::from_iter(sent.into_iter().map(Vec::into_iter));
    parts.iter().map(|part| merge_part(part, sent.iter_mut().filter_map(Iterator::next).collect())).collect()
}

/// Merges the rows of a part in the order of their series.
fn merge_part(part: &Part<'_>, mut parts: Vec<PushdownRows>) -> Res<PrecomputedRows> {
    let partial = matches!(part.consumer, Consumer::Partial(_));
    let mut all: Vec<PushdownRow> =
        parts.iter_mut().flat_map(|part| std::mem::take(&mut part.rows)).collect();
    if part.is_ordered {
        all.sort_by(|a, b| a.key.cmp(&b.key));
    }
    let keys = all.iter().map(|row| row.key.clone()).collect();
    let rows: Option<Vec<_>> = all.into_iter().map(|row| received(row, part.tl.n, partial)).collect();
    let rows = rows.ok_or_else(|| EvalError::unreadable("the rows of a node are malformed"))?;
    let (node, is_reduced) = (std::ptr::from_ref(part.node).addr(), part.is_matched && !part.is_ordered);
    Ok(PrecomputedRows { node, partial, is_reduced, rows: Some(rows).into(), keys, effects: parts })
}
