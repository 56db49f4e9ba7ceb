//! Removes samples from the head that a block now serves.
//!
//! First a record in a new WAL segment says which samples no longer count. Then they are removed from memory, and
//! then a checkpoint replaces the old segments. If a crash prevents a later step, a restart finds the record and
//! does not restore the samples.

use std::sync::atomic::Ordering::SeqCst;

use super::Shard;
use super::checkpoint::{CheckpointJob, CheckpointReport};
use crate::error::TsdbError;
use crate::wal::record::{Truncation, encode_truncate};
use crate::wal::segment::put_frame;

/// Result of a truncation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TruncateReport {
    /// Removed series: those without samples.
    pub series_removed: u64,
    /// By how many chunks the head has shrunk.
    pub chunks_removed: u64,
    /// The checkpoint that replaced the old segments.
    pub checkpoint: CheckpointReport,
}

impl Shard {
    /// Removes all samples before `before` and the series without samples, writes a checkpoint, and deletes the
    /// segments that it replaces. Call it only when a block serves the samples. Waits until the checkpoint is
    /// written; `truncate_memory` does not.
    ///
    /// # Errors
    /// `TsdbError`. When the checkpoint fails, the samples are removed from memory and the old segments stay.
    pub fn truncate(&mut self, before: i64) -> Result<TruncateReport, TsdbError> {
        let (mut report, job) = self.truncate_memory(before)?;
        report.checkpoint = job.run()?;
        Ok(report)
    }

    /// The part of `truncate` that needs the writer. The returned job writes the checkpoint. It may run on any
    /// thread while this shard goes on appending.
    ///
    /// # Errors
    /// `TsdbError::Unavailable`, `Poisoned`: nothing was changed. `Chunk` when a chunk that crosses `before` does
    /// not decode.
    pub fn truncate_memory(&mut self, before: i64) -> Result<(TruncateReport, CheckpointJob), TsdbError> {
        self.begin_truncate(before)?;
        let report = self.finish_gc()?;
        Ok((report, self.checkpoint_job()))
    }

    /// Starts the work of `truncate_memory`. Call `truncate_step` until it is finished; appends are possible in
    /// between.
    ///
    /// # Errors
    /// `TsdbError::Unavailable`, `Poisoned`: nothing was changed.
    pub fn begin_truncate(&mut self, before: i64) -> Result<(), TsdbError> {
        self.begin_truncation(Truncation { before, accept_from: before })
    }

    /// Like `begin_truncate`, at a stop, when blocks have samples that are still within the window for late
    /// ones. After the next start the shard accepts what it would have accepted without the stop. The caller
    /// uses `refuse_before` until then.
    ///
    /// # Errors
    /// As `begin_truncate`.
    pub fn begin_flush(&mut self, before: i64) -> Result<(), TsdbError> {
        self.knows_newest = true;
        self.begin_truncation(Truncation { before, accept_from: before.min(self.window_floor()) })
    }

    fn begin_truncation(&mut self, Truncation { before, accept_from }: Truncation) -> Result<(), TsdbError> {
        if self.opts.backlog_ms > 0 && self.cutting_before < before {
            return Err(TsdbError::CutInterrupted(self.opts.shard));
        }
        let truncation = Truncation { before, accept_from: accept_from.min(self.backlog_floor()) };
        self.finish_gc()?;
        self.ensure_writable()?;
        self.wal.rotate()?;
        self.frames.clear();
        put_frame(&mut self.frames, |out| encode_truncate(out, truncation));
        self.wal.write(&self.frames)?;
        self.begin_gc(truncation);
        // Series that have ended do not stay for as long as a backlog may come.
        self.sweep.iter_mut().for_each(|sweep| sweep.keep_from = accept_from);
        self.view.wal_oldest.fetch_max(accept_from, SeqCst);
        Ok(())
    }

    /// Does a few milliseconds of the truncation or flush. Returns the report and the checkpoint's job after
    /// the last step.
    ///
    /// # Errors
    /// `Chunk` when a chunk that crosses the limit does not decode: it stays, and the next step continues.
    /// `Unavailable`, `Poisoned` when no new segment can be created for the checkpoint.
    pub fn truncate_step(&mut self) -> Result<Option<(TruncateReport, CheckpointJob)>, TsdbError> {
        Ok(self.gc_step()?.map(|report| (report, self.checkpoint_job())))
    }

    /// Begins a new segment and returns the job that replaces all older ones by a checkpoint. Makes the next start
    /// fast after a planned stop.
    ///
    /// # Errors
    /// `TsdbError::Unavailable`, `Poisoned`.
    pub fn begin_checkpoint(&mut self) -> Result<CheckpointJob, TsdbError> {
        self.fill_quarantine()?;
        self.wal.rotate()?;
        Ok(self.checkpoint_job())
    }

    pub(super) fn checkpoint_job(&mut self) -> CheckpointJob {
        self.samples_to_replay = 0;
        CheckpointJob {
            view: self.view.clone(),
            syncer: self.syncer(),
            dir: self.wal_dir(),
            segment: self.wal.segment(),
            next_id: self.next_id,
            min_valid: self.min_valid,
            newest: self.max_time,
            newest_samples: self.encode_newest(),
            series: self.table.len() as u64,
            snapshot_arrival: None,
            deletions: self.view.deletions.load(SeqCst),
        }
    }
}
