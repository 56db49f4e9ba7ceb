//! Deletes samples from the head by matchers and time range.
//!
//! The WAL record lists the deleted series, so a replay does not evaluate the matchers again. Samples are removed
//! from their chunks at once, not masked. A series without samples stays until the next truncation. A deletion
//! begins a new segment, because values are encoded relative to earlier ones of the same segment. Invariant: no
//! checkpoint spans a deletion. One that is being written at that time is abandoned (`CheckpointJob::run`).

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use koios_model::Matcher;

use super::Shard;
use super::spill_chunks::PIECE;
use crate::error::TsdbError;
use crate::head::cell::CellId;
use crate::types::{HeadValue, Lsn};
use crate::wal::segment::put_frame;
use crate::wal::tombstones::{self, Tombstone};

/// The samples that a deletion removes from the head.
#[derive(Clone, Debug)]
pub struct HeadDeletion {
    /// A series must match all matchers of at least one set.
    pub sets: Vec<Vec<Matcher>>,
    /// First deleted timestamp, milliseconds.
    pub mint: i64,
    /// Last deleted timestamp, milliseconds.
    pub maxt: i64,
    /// Samples that arrived later stay (`arrivals`). Wall clock, milliseconds.
    pub arrived_until_ms: i64,
}

/// Result of a deletion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeleteReport {
    /// The deletion is durable once the syncer reports at least this position.
    pub lsn: Lsn,
    /// Series that had samples in the range.
    pub series: u64,
}

impl Shard {
    /// Deletes all samples with `mint <= t <= maxt` of the series that satisfy all matchers of any set. Readers no
    /// longer see them when this returns. Locks each such series in turn. Blocks on disk are not changed.
    ///
    /// # Errors
    /// `TsdbError::Unavailable`, `Poisoned`: nothing was deleted. `Chunk` when a chunk of the head does not decode;
    /// its samples stay.
    pub fn delete(&mut self, sets: &[Vec<Matcher>], mint: i64, maxt: i64) -> Result<DeleteReport, TsdbError> {
        self.apply_deletion(&HeadDeletion { sets: sets.to_vec(), mint, maxt, arrived_until_ms: i64::MAX })
    }

    /// Like `delete`, but spares the samples that arrived after the deletion. So it may be applied late, or twice.
    ///
    /// # Errors
    /// Like `delete`.
    pub fn apply_deletion(&mut self, deletion: &HeadDeletion) -> Result<DeleteReport, TsdbError> {
        let HeadDeletion { ref sets, mint, maxt, .. } = *deletion;
        let mut ids = Vec::new();
        for set in sets {
            let index = self.view.index.read();
            let found = index.matching(set);
            let found = found.into_iter().map(|ordinal| &index.series[ordinal as usize]);
            ids.extend(
                found.filter_map(|s| index.cell(s.cell)?.lock().has_between(mint, maxt).then_some(s.id)),
            );
        }
        ids.sort_unstable();
        ids.dedup();
        let stones = if ids.is_empty() { Vec::new() } else { self.plan_tombstones(&ids, deletion)? };
        let series = if stones.is_empty() { 0 } else { ids.len() as u64 };
        Ok(DeleteReport { lsn: self.write_tombstones(&stones, (mint, maxt))?, series })
    }

    /// Records tombstones within `mint..=maxt` in the WAL, and applies them.
    pub(super) fn write_tombstones(
        &mut self,
        stones: &[Tombstone],
        (mint, maxt): (i64, i64),
    ) -> Result<Lsn, TsdbError> {
        if stones.is_empty() {
            return Ok(self.wal.lsn());
        }
        self.ensure_writable()?;
        self.wal.rotate()?;
        self.frames.clear();
        for stone in stones {
            put_frame(&mut self.frames, |out| tombstones::encode(out, stone));
        }
        let lsn = self.wal.write(&self.frames)?;
        self.view.deletions.fetch_add(1, SeqCst);
        let (oldest, newest) = self.sample_times();
        let applied: Vec<_> = stones.iter().map(|stone| self.apply_tombstone(stone)).collect();
        self.update_counters();
        self.view.changes.lock().record(mint.max(oldest), maxt.min(newest));
        applied.into_iter().collect::<Result<(), _>>().map(|()| lsn)
    }

    /// One tombstone for each time range. Without samples that arrived after the deletion there is one range.
    fn plan_tombstones(&self, ids: &[u64], deletion: &HeadDeletion) -> Result<Vec<Tombstone>, TsdbError> {
        let mut later = self.samples_after(deletion.arrived_until_ms, ids)?;
        let mut by_range: BTreeMap<(i64, i64), Vec<u64>> = BTreeMap::new();
        for (id, cell) in ids.iter().filter_map(|id| Some((*id, self.table.cell_of(*id)?))) {
            let series = self.table.series(cell);
            let ranges = later.remove(&cell).unwrap_or_default().ranges_between(deletion.mint, deletion.maxt);
            for range in ranges.into_iter().filter(|(mint, maxt)| series.has_between(*mint, *maxt)) {
                by_range.entry(range).or_default().push(id);
            }
        }
        Ok(by_range.into_iter().map(|((mint, maxt), ids)| Tombstone::new(mint, maxt, &ids)).collect())
    }

    /// Removes the samples from memory. `update_counters` must follow.
    pub(super) fn apply_tombstone(&mut self, stone: &Tombstone) -> Result<(), TsdbError> {
        let (mut outcome, mut shortened) = (Ok(()), Vec::new());
        for &(first, last) in &stone.runs {
            // In a damaged record a run may name more references than exist.
            for id in first..=last.min(self.next_id) {
                if let Some(cell) = self.table.cell_of(id) {
                    outcome = outcome.and(self.delete_from_series(cell, stone.mint, stone.maxt));
                    shortened.push(cell);
                    if shortened.len() >= PIECE {
                        self.spill_cells(&mut shortened);
                    }
                }
            }
        }
        self.spill_cells(&mut shortened);
        outcome
    }

    fn delete_from_series(&mut self, cell: CellId, mint: i64, maxt: i64) -> Result<(), TsdbError> {
        self.table.series(cell).remove(mint, maxt, self.rule())?;
        if (mint..=maxt).contains(&self.table.hot[cell].last_t) {
            let (t, v) = self.table.series(cell).last().unwrap_or((i64::MIN, HeadValue::Float(0.0)));
            self.table.set_newest(cell, t, &v);
        }
        Ok(())
    }

    /// Computes the counters again from the series in memory.
    pub(super) fn update_counters(&self) {
        let (mut min_time, mut max_time, mut chunks) = (i64::MAX, i64::MIN, 0);
        for series in self.table.cells().map(|cell| self.table.series(cell)) {
            min_time = min_time.min(series.first_time().unwrap_or(i64::MAX));
            max_time = max_time.max(series.last_time().unwrap_or(i64::MIN));
            chunks += series.chunk_count() as u64;
        }
        let counters = &self.view.counters;
        counters.chunks.store(chunks, Relaxed);
        counters.min_time.store(min_time, Relaxed);
        counters.max_time.store(max_time, Relaxed);
    }
}
