//! What a run of the compaction has done.

use std::collections::BTreeMap;

use koios_model::BlockId;

/// Most skipped blocks in the report.
const PASSED_OVER_MAX: usize = 1000;

/// Result of a run.
#[derive(Clone, Debug, Default)]
pub struct WorkReport {
    /// Number of merges.
    pub merges: usize,
    /// Number of blocks that were merged.
    pub merged: usize,
    /// Number of samples written by merges.
    pub samples: u64,
    /// Number of blocks downsampled to 5 minutes and to 1 hour.
    pub coarse: [usize; 2],
    /// Number of blocks marked for deletion.
    pub marked: usize,
    /// Number of blocks deleted.
    pub deleted: usize,
    /// Bytes read from source blocks.
    pub bytes_read: u64,
    /// Bytes uploaded.
    pub bytes_written: u64,
    /// Skipped blocks with the reasons.
    pub passed_over: BTreeMap<BlockId, String>,
}

impl WorkReport {
    /// Adds the result of another run.
    pub fn add(&mut self, other: WorkReport) {
        self.merges += other.merges;
        self.merged += other.merged;
        self.samples += other.samples;
        self.coarse[0] += other.coarse[0];
        self.coarse[1] += other.coarse[1];
        self.marked += other.marked;
        self.deleted += other.deleted;
        self.bytes_read += other.bytes_read;
        self.bytes_written += other.bytes_written;
        self.passed_over.extend(other.passed_over);
        while self.passed_over.len() > PASSED_OVER_MAX {
            self.passed_over.pop_first();
        }
    }
}
