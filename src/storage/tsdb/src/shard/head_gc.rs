//! Removes old samples, and series without samples, from the head in small steps (Prometheus' head GC).
//!
//! When all series of a large head end at once, removing them in one go would block appends for seconds. So the
//! work is done in steps of a few milliseconds, between which the shard's owner appends: first the chunks, then the
//! series, then their entries in the postings, then the gaps in the index. Between steps readers may see series without
//! samples and label values without series, but never wrong samples. Invariant: a series that gets a sample meanwhile stays.

use std::sync::atomic::Ordering::Relaxed;

use super::Shard;
use super::truncate::TruncateReport;
use crate::error::TsdbError;
use crate::head::cell::CellId;
use crate::head::index::{PairId, Renumbering};
use crate::wal::record::Truncation;

/// Cells checked in one step.
const CELLS: usize = 2048;
/// Series removed in one step.
const SERIES: usize = 512;
/// Postings checked in one step.
const POSTINGS: usize = 50_000;
/// Fixed cost of removing a label pair, counted in postings.
const PAIR_COST: usize = 50;
/// Number of gaps among the ordinals up to which the index is not renumbered.
const GAPS_MAX: usize = 4096;

/// A set of label pairs. A bit set, because sorting the pairs of a million series would take longer than one step
/// may.
#[derive(Default)]
pub(super) struct LabelPairSet {
    list: Vec<PairId>,
    /// One bit for each pair in the list.
    bits: Vec<u64>,
}

impl LabelPairSet {
    pub(super) fn add(&mut self, pair: PairId) {
        let (word, bit) = (pair as usize / 64, 1 << (pair % 64));
        if word >= self.bits.len() {
            self.bits.resize(word + 1, 0);
        }
        if self.bits[word] & bit == 0 {
            self.bits[word] |= bit;
            self.list.push(pair);
        }
    }
}

/// State of a GC run between two steps.
pub(super) struct HeadGc {
    pub(super) before: i64,
    /// Series without samples stay if their newest one was not older.
    pub(super) keep_from: i64,
    /// Whether there are such series.
    keeps: bool,
    cell: usize,
    /// Number of cells at the start. Later series have no old samples.
    cells: usize,
    /// Cells that had no samples left when they were checked.
    dead: Vec<CellId>,
    /// Label pairs of the removed series.
    pairs: LabelPairSet,
    renumbering: Option<Renumbering>,
    /// Oldest sample time that was found or appended since the start.
    pub(super) min_time: i64,
    report: TruncateReport,
}

impl Shard {
    /// Starts removing samples. From now on they are not counted.
    pub(super) fn begin_gc(&mut self, Truncation { before, accept_from }: Truncation) {
        self.min_valid = self.min_valid.max(accept_from);
        self.view.counters.min_time.fetch_max(before, Relaxed);
        self.sweep = Some(HeadGc {
            before,
            keep_from: accept_from,
            keeps: false,
            cell: 0,
            cells: self.table.hot.len(),
            dead: Vec::new(),
            pairs: LabelPairSet::default(),
            renumbering: None,
            min_time: i64::MAX,
            report: TruncateReport::default(),
        });
    }

    /// Does one step. Returns the report after the last one, also when no GC was started.
    pub(super) fn gc_step(&mut self) -> Result<Option<TruncateReport>, TsdbError> {
        let Some(mut sweep) = self.sweep.take() else { return Ok(Some(TruncateReport::default())) };
        let mut outcome = Ok(());
        if sweep.cell < sweep.cells {
            outcome = self.gc_samples(&mut sweep);
        } else if !sweep.dead.is_empty() {
            self.gc_series(&mut sweep);
        } else if !sweep.pairs.list.is_empty() {
            self.gc_postings(&mut sweep);
        } else if self.gc_gaps(&mut sweep) {
            self.end_gc(&sweep);
            return Ok(Some(sweep.report));
        }
        self.sweep = Some(sweep);
        outcome.map(|()| None)
    }

    fn gc_samples(&mut self, sweep: &mut HeadGc) -> Result<(), TsdbError> {
        let (from, rule) = (sweep.cell, self.rule());
        let to = (from + CELLS).min(sweep.cells);
        sweep.cell = to;
        let (mut had, mut has, mut outcome) = (0, 0, Ok(()));
        for cell in (from..to).map(CellId::at).filter(|c| self.table.hot[*c].id != 0) {
            let mut series = self.table.series(cell);
            debug_assert_eq!(series.id, self.table.hot[cell].id, "BUG: a cell belongs to another series");
            had += series.chunk_count() as u64;
            let truncated = series.truncate(sweep.before, rule);
            let newest = Some(self.table.hot[cell].last_t).filter(|t| *t > i64::MIN && *t >= sweep.keep_from);
            let is_known = self.knows_newest && newest.is_some() && newest > series.last_time();
            sweep.keeps |= is_known;
            match truncated {
                Ok(true) => sweep.min_time = sweep.min_time.min(series.first_time().unwrap_or(i64::MAX)),
                Ok(false) if is_known => {}
                Ok(false) => sweep.dead.push(cell),
                Err(e) => outcome = Err(e.into()),
            }
            has += series.chunk_count() as u64;
        }
        // The rest of a shortened out-of-order chunk may need two chunks.
        sweep.report.chunks_removed += had.saturating_sub(has);
        self.view.counters.chunks.fetch_sub(had.wrapping_sub(has), Relaxed);
        self.view.counters.totals.chunks_removed.fetch_add(had.saturating_sub(has), Relaxed);
        outcome
    }

    fn gc_series(&mut self, sweep: &mut HeadGc) {
        let from = sweep.dead.len().saturating_sub(SERIES);
        let dead: Vec<CellId> = sweep.dead.drain(from..).collect();
        let before = self.table.len();
        self.table.remove(&self.view, &dead, &mut sweep.pairs);
        sweep.report.series_removed += (before - self.table.len()) as u64;
        self.view.counters.set_series(self.table.len() as u64);
    }

    fn gc_postings(&mut self, sweep: &mut HeadGc) {
        let mut index = self.view.index.write();
        let mut cost = 0;
        while cost < POSTINGS {
            let Some(pair) = sweep.pairs.list.pop() else { break };
            cost += index.prune_postings(pair) + PAIR_COST;
        }
    }

    /// Renumbers the index if it has many gaps. Returns whether that is finished.
    fn gc_gaps(&mut self, sweep: &mut HeadGc) -> bool {
        let begun =
            sweep.renumbering.take().or_else(|| Renumbering::begin(&self.view.index.read(), GAPS_MAX));
        let Some(mut renumbering) = begun else { return true };
        let is_finished = renumbering.advance(&self.view.index.read(), POSTINGS);
        if is_finished {
            self.table.renumber(&self.view, renumbering);
        } else {
            sweep.renumbering = Some(renumbering);
        }
        is_finished
    }

    fn end_gc(&mut self, sweep: &HeadGc) {
        self.view.changes.lock().truncate(sweep.before.min(sweep.min_time));
        self.view.start_times.lock().truncate(sweep.keep_from.min(sweep.before));
        self.view.reserve_times.write().truncate(sweep.before, |id| self.table.cell_of(id).is_some());
        self.knows_newest = sweep.keeps;
        let counters = &self.view.counters;
        counters.min_time.store(sweep.min_time, Relaxed);
        if sweep.min_time == i64::MAX {
            counters.max_time.store(i64::MIN, Relaxed);
        }
    }

    /// Runs the whole GC at once.
    pub(super) fn gc_all(&mut self, truncation: Truncation) -> Result<TruncateReport, TsdbError> {
        self.begin_gc(truncation);
        self.finish_gc()
    }

    pub(super) fn finish_gc(&mut self) -> Result<TruncateReport, TsdbError> {
        loop {
            if let Some(report) = self.gc_step()? {
                return Ok(report);
            }
        }
    }
}
