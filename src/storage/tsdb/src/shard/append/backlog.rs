//! Takes the backlog of a sender: pushed samples that are older than all windows, but continue their series.
//!
//! They go into the head like others, also for times that are in blocks already, and the next cut makes further blocks of
//! them. Invariant: none is taken for the time of a cut between `refuse_before` and the end of its truncation, because the
//! block would lack it. The sender is told to try again.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::error::TsdbError;
use crate::shard::Shard;
use crate::types::SampleEntry;

impl Shard {
    /// The bound that backlogs set for `Shard::min_valid`.
    pub(in crate::shard) fn backlog_floor(&self) -> i64 {
        match self.opts.backlog_ms {
            0 => i64::MAX,
            reach => self.newest_time().saturating_sub(reach),
        }
    }

    /// Oldest time that a pushed sample of this batch may have.
    pub(super) fn pushed_floor(&self, entries: &[SampleEntry]) -> Result<i64, TsdbError> {
        let usual = self.append_floor();
        let floor = usual.min(self.backlog_floor()).max(self.min_valid);
        let Some(oldest) = entries.iter().map(|entry| entry.t).filter(|t| (floor..usual).contains(t)).min()
        else {
            return Ok(usual);
        };
        if oldest < self.sweep.as_ref().map_or(i64::MIN, |sweep| sweep.before).max(self.cutting_before) {
            return Err(TsdbError::Cutting);
        }
        self.view.backlog_batches.fetch_add(1, Relaxed);
        Ok(floor)
    }

    /// Takes backlogs again for the times of `refuse_before`. Call it after the checkpoint of the truncation, or when the cut
    /// has failed.
    pub fn end_cut(&mut self) {
        // A checkpoint that is still being written could get such samples, and a replay of the truncation would remove them.
        self.view.deletions.fetch_add(u64::from(self.cutting_before > i64::MIN), SeqCst);
        self.cutting_before = i64::MIN;
    }

    /// Keeps the bound true that the WAL has of its own samples, for the case that it is damaged.
    pub(in crate::shard) fn note_oldest(&self, t: i64) {
        if t < self.view.wal_oldest.load(Relaxed) {
            self.view.wal_oldest.store(t, Relaxed);
            self.wal.syncer().lower_oldest(t);
        }
    }
}
