//! A shard of the head: the only writer of its memory and its WAL.
//!
//! One actor or thread at a time owns it (`&mut self`). Readers use its `HeadView`. Invariant: memory changes only
//! after the WAL has the record of the change.

mod append;
mod append_states;
mod arrivals;
mod checkpoint;
mod checkpoint_restore;
mod delete;
mod ended_series;
mod exemplars;
mod head_gc;
mod metadata;
mod newest_samples;
mod out_of_order;
mod quarantine;
mod replay;
mod replay_checkpoint;
mod replay_floats;
mod replay_series;
mod series_table;
mod snapshot;
mod spill_chunks;
mod truncate;
mod wal_damage;
mod wal_part;
mod wal_repair;

pub use append::OpenBatch;
pub use checkpoint::{CheckpointJob, CheckpointReport};
pub use delete::{DeleteReport, HeadDeletion};
pub use ended_series::EndedSeries;
pub use replay::ReplayReport;
pub use truncate::TruncateReport;
pub use wal_damage::WalDamage;
pub use wal_part::WalPart;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use koios_model::Clock;

use crate::disk::{Disk, OsDisk};
use crate::error::TsdbError;
use crate::head::HeadView;
use crate::head::series::ChunkRule;
use crate::head::spill::ChunkSpill;
use crate::options::{ShardOptions, SyncMode};
use crate::types::Lsn;
use crate::wal::samples::WalSampleColumns;
use crate::wal::{Wal, WalSyncer};
use append::StagedBatch;
use head_gc::HeadGc;
use series_table::SeriesTable;

/// One slice of the head with its own WAL.
pub struct Shard {
    opts: ShardOptions,
    clock: Arc<dyn Clock>,
    view: Arc<HeadView>,
    metadata_order: metadata::SendingOrder,
    wal: Wal,
    /// The directory of the WAL that was replayed. Only for a part it is not that of `wal`.
    replayed_dir: PathBuf,
    table: SeriesTable,
    /// Reference for the next new series.
    next_id: u64,
    /// Samples before this time are refused, also those of a backlog, and a replay removes them. Restored after a restart.
    min_valid: i64,
    /// Samples before this time are refused because a block is being cut. Not restored after a restart.
    refused_before: i64,
    /// The same for backlogs, until `end_cut`.
    cutting_before: i64,
    /// Time of the newest sample, `i64::MIN` when there never was one. Restored after a restart.
    max_time: i64,
    /// Some series may have a newest sample that only a block has (`newest_samples`).
    knows_newest: bool,
    /// Time in the newest arrival record of the WAL, milliseconds; `i64::MIN` without one.
    last_arrival: i64,
    /// Samples in the segments after the newest checkpoint or snapshot.
    samples_to_replay: u64,
    columns: WalSampleColumns,
    staged: StagedBatch,
    frames: Vec<u8>,
    /// Encoded records of the batch's samples while it is staged.
    body: Vec<u8>,
    /// The WAL is being rewritten after a failed sync; nothing is accepted.
    sealed: bool,
    /// WAL files that must be in the quarantine before a checkpoint replaces them.
    to_quarantine: Vec<String>,
    spill: ChunkSpill,
    /// The running truncation.
    sweep: Option<HeadGc>,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Shard({}, {:?})", self.opts.shard, self.view)
    }
}

impl Shard {
    /// Opens a shard in its directory and replays its WAL. Creates the shard if it does not exist.
    ///
    /// # Errors
    /// `TsdbError` for options out of bounds, lack of memory, and directories that cannot be read or written. Damage in the WAL
    /// is not an error; it is listed in the report.
    pub fn open(opts: ShardOptions, clock: Arc<dyn Clock>) -> Result<(Self, ReplayReport), TsdbError> {
        Self::open_on(opts, clock, Arc::new(OsDisk))
    }

    /// Like `open`, with segments on another `Disk`: for tests with faults.
    ///
    /// # Errors
    /// Like `open`.
    pub fn open_on(
        opts: ShardOptions,
        clock: Arc<dyn Clock>,
        disk: Arc<dyn Disk>,
    ) -> Result<(Self, ReplayReport), TsdbError> {
        let dir = opts.dir.join(WAL_DIR);
        let (shard, report) = replay::open(opts, clock, disk, &dir, WalPart::WHOLE)?;
        let (min, max) = shard.sample_times();
        shard.view.changes.lock().record(min, max);
        Ok((shard, report))
    }

    /// The read-only side of the shard. Cheap to get, and may be kept for any time.
    pub fn view(&self) -> Arc<HeadView> {
        self.view.clone()
    }

    /// Uses no reference again that an earlier instance of this shard gave out, even if the WAL has lost it. Writers of
    /// this process may still hold such references.
    pub fn continue_after(&mut self, earlier: &HeadView) {
        self.next_id = self.next_id.max(earlier.index.read().series.last().map_or(0, |series| series.id + 1));
    }

    /// The handle that makes the WAL durable.
    pub fn syncer(&self) -> WalSyncer {
        self.wal.syncer()
    }

    /// When an append counts as durable. For the code that acknowledges it.
    pub fn sync_mode(&self) -> SyncMode {
        self.opts.wal.sync
    }

    /// Position up to which the WAL is written.
    pub fn lsn(&self) -> Lsn {
        self.wal.lsn()
    }

    /// Oldest time that an append may have now; `i64::MIN` while there is no limit. The limit is half a block range
    /// before the newest sample, or the out-of-order window when that is longer.
    fn append_floor(&self) -> i64 {
        self.min_valid.max(self.refused_before).max(self.window_floor())
    }

    /// Refuses samples before `t` from now on, without removing any. Call it on every shard before a block that
    /// ends at `t` is cut, so that no sample is added after its series was copied. Not restored after a restart.
    pub fn refuse_before(&mut self, t: i64) {
        self.refused_before = self.refused_before.max(t);
        self.cutting_before = self.cutting_before.max(t);
    }

    /// Changes the out-of-order window and the number of exemplars. Stored samples stay.
    ///
    /// # Errors
    /// `TsdbError::Options` for a value outside of its bounds. Nothing is changed then.
    pub fn set_limits(&mut self, out_of_order_window_ms: i64, exemplars_max: u32) -> Result<(), TsdbError> {
        let opts = ShardOptions { out_of_order_window_ms, exemplars_max, ..self.opts.clone() };
        opts.check()?;
        self.opts = opts;
        self.view.late_window_ms.store(out_of_order_window_ms, Relaxed);
        self.view.exemplars.write().resize(exemplars_max as usize);
        Ok(())
    }

    /// No sample is outside this range. The view's newest time does not count late samples after a flush.
    fn sample_times(&self) -> (i64, i64) {
        let (oldest, newest) = self.view.time_range();
        (oldest, newest.max(self.max_time))
    }

    fn wal_dir(&self) -> PathBuf {
        self.opts.dir.join(WAL_DIR)
    }

    fn rule(&self) -> ChunkRule {
        self.view.rule()
    }

    fn note_samples(&mut self, min: i64, max: i64, samples: u64, chunks: u64) {
        self.note_oldest(min);
        let c = &self.view.counters;
        self.max_time = self.max_time.max(max);
        if let Some(sweep) = &mut self.sweep {
            sweep.min_time = sweep.min_time.min(min);
        }
        c.samples_appended.fetch_add(samples, Relaxed);
        c.chunks.fetch_add(chunks, Relaxed);
        c.totals.chunks_created.fetch_add(chunks, Relaxed);
        c.min_time.fetch_min(min, Relaxed);
        c.max_time.fetch_max(max, Relaxed);
    }
}

/// Directory of the WAL inside the shard's directory.
pub(crate) const WAL_DIR: &str = "wal";
