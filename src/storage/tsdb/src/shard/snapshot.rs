//! Snapshots: checkpoints that replace nothing, and only make the next start fast.
//!
//! A start reads the newest snapshot instead of the checkpoint and the segments before it, so its time depends on the
//! number of series and hardly on the age of the head. Those files stay: the WAL archive need not upload the whole head
//! again, deletions still find the arrival times, and a damaged snapshot, or a version that knows none, loses nothing.

use std::fs;
use std::path::Path;

use super::Shard;
use super::checkpoint::CheckpointJob;
use crate::error::TsdbError;
use crate::wal::segment::{list_snapshots, snapshot_path};

/// A snapshot is due after this many samples for each series. Writing it then adds about a tenth to the time that the
/// head took for them.
const SAMPLES_PER_SERIES: u64 = 48;

impl Shard {
    /// Begins a new segment and returns the job that writes a snapshot, if one is due. The job may run on any thread.
    ///
    /// # Errors
    /// `TsdbError::Unavailable` when no segment can be created.
    pub fn begin_snapshot_if_due(&mut self) -> Result<Option<CheckpointJob>, TsdbError> {
        let due = (SAMPLES_PER_SERIES * self.table.len() as u64).max(self.opts.wal.snapshot_samples_min);
        // A truncation and a repair end with a checkpoint.
        if self.samples_to_replay < due || self.sweep.is_some() || self.is_poisoned() {
            return Ok(None);
        }
        let job = self.begin_checkpoint()?;
        Ok(Some(CheckpointJob { snapshot_arrival: Some(self.last_arrival), ..job }))
    }
}

/// Deletes all snapshots but the newest, and that too unless `is_kept` accepts its number. Returns the one that is left.
pub(super) fn remove_snapshots(dir: &Path, is_kept: impl Fn(u64) -> bool) -> Result<Option<u64>, TsdbError> {
    let mut numbers = list_snapshots(dir).map_err(TsdbError::io("list", dir))?;
    let kept = numbers.pop_if(|newest| is_kept(*newest));
    for path in numbers.into_iter().map(|number| snapshot_path(dir, number)) {
        fs::remove_file(&path).map_err(TsdbError::io("remove", &path))?;
    }
    Ok(kept)
}
