//! Repairs the WAL after a failed sync, without a restart.
//!
//! A kernel that failed to write pages may mark them clean afterwards, so a second sync would prove nothing. But
//! memory still has every sample. So the old segments are abandoned, everything is written into a checkpoint with a
//! new segment after it, and the shard accepts writes again only when that is durable. Readers are not affected.

use super::Shard;
use super::checkpoint::CheckpointJob;
use crate::error::TsdbError;

impl Shard {
    /// Whether a sync failed. Nothing is accepted then until the WAL is repaired.
    pub fn is_poisoned(&self) -> bool {
        self.sealed || self.wal.syncer().is_poisoned()
    }

    /// Begins a new WAL after a failed sync. Returns the job that writes everything into it, which may run on any
    /// thread. Nothing is accepted until `end_repair`. If the job fails, call this again. `syncer` returns a
    /// different handle from now on.
    ///
    /// # Errors
    /// `TsdbError::Unavailable` when no segment can be created. The shard stays as it is.
    pub fn begin_repair(&mut self) -> Result<CheckpointJob, TsdbError> {
        self.fill_quarantine()?;
        self.wal = self.wal.restart()?;
        self.sealed = true;
        Ok(self.checkpoint_job())
    }

    /// Accepts writes again, after the job of `begin_repair` succeeded.
    pub fn end_repair(&mut self) {
        self.sealed = false;
    }

    /// Checks that the WAL accepts writes now.
    pub(super) fn ensure_writable(&mut self) -> Result<(), TsdbError> {
        if self.sealed {
            return Err(TsdbError::Poisoned("a repair is in progress".to_owned()));
        }
        self.wal.prepare()
    }
}
