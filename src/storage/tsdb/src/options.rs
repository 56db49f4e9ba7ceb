//! Options of a shard and their bounds.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_model::RequestMemory;

use crate::encodings::HeadEncodings;
use crate::error::TsdbError;
use crate::series_limit::SeriesLimit;

/// Longest range of one block, milliseconds. A head chunk never spans more, and its length is stored in 32
/// bits.
pub(crate) const BLOCK_RANGE_MAX_MS: i64 = 31 * 86_400_000;
/// Most entries of one batch.
pub(crate) const BATCH_ENTRIES_MAX: usize = 1 << 20;

/// When a write counts as durable. The shard only writes. Its owner syncs and acknowledges accordingly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncMode {
    /// Acknowledge after the sync that covers the batch.
    #[default]
    Batch,
    /// Acknowledge after the write, and sync at this interval.
    Interval(Duration),
    /// Acknowledge after the write, and leave syncing to the operating system.
    Os,
}

/// Options of the write-ahead log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// When to acknowledge writes.
    pub sync: SyncMode,
    /// Size of a segment in bytes after which a new one begins.
    pub segment_bytes: u64,
    /// Fewest samples between two snapshots. Fewer are replayed in a moment.
    pub snapshot_samples_min: u64,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self { sync: SyncMode::Batch, segment_bytes: 64 << 20, snapshot_samples_min: 1 << 20 }
    }
}

/// Options of a shard.
#[derive(Clone, Debug)]
pub struct ShardOptions {
    /// Directory of this shard. No other shard uses it.
    pub dir: PathBuf,
    /// Number of the shard, for messages.
    pub shard: u16,
    /// Time range of a block, and the longest time a chunk may span; milliseconds.
    pub block_range_ms: i64,
    /// Target number of samples per chunk.
    pub samples_per_chunk: u16,
    /// How far ahead of the clock a sample may be, milliseconds.
    pub future_limit_ms: i64,
    /// How far behind the newest sample of the shard an out-of-order sample may be, milliseconds. 0 accepts
    /// none.
    pub out_of_order_window_ms: i64,
    /// How far behind the newest sample of the shard a pushed one may be that continues its series, milliseconds. With 0 it
    /// has the limits of scraped ones.
    pub backlog_ms: i64,
    /// Limit on the number of series, usually shared with the other shards of a node.
    pub series_limit: Arc<SeriesLimit>,
    /// The memory that a replay may take.
    pub replay_memory: Arc<RequestMemory>,
    /// Maximum number of exemplars in this shard. 0 accepts none.
    pub exemplars_max: u32,
    /// Whether closed chunks are written to unnamed files in `dir`, so that they need no memory.
    pub spill: bool,
    /// Optional chunk encodings and start timestamps.
    pub encodings: HeadEncodings,
    /// Whether the WAL records when samples arrived, so that a deletion can spare later ones.
    pub records_arrivals: bool,
    /// Options of the WAL.
    pub wal: WalOptions,
}

impl ShardOptions {
    /// Defaults: blocks of two hours, 120 samples per chunk, samples at most 10 minutes ahead and 30 minutes
    /// behind, 10 million series, 100,000 exemplars, closed chunks on disk.
    pub fn new(dir: impl Into<PathBuf>, shard: u16) -> Self {
        Self {
            dir: dir.into(),
            shard,
            block_range_ms: 2 * 3_600_000,
            samples_per_chunk: 120,
            future_limit_ms: 600_000,
            out_of_order_window_ms: 1_800_000,
            backlog_ms: 0,
            series_limit: Arc::default(),
            replay_memory: RequestMemory::unlimited(),
            exemplars_max: 100_000,
            spill: true,
            encodings: HeadEncodings::default(),
            records_arrivals: false,
            wal: WalOptions::default(),
        }
    }

    /// Checks the bounds.
    ///
    /// # Errors
    /// `TsdbError::Options` for a value outside of its bounds.
    pub(crate) fn check(&self) -> Result<(), TsdbError> {
        let bad = |what: String| Err(TsdbError::Options(what));
        if !(1..=BLOCK_RANGE_MAX_MS).contains(&self.block_range_ms) {
            return bad(format!(
                "block range {} ms is not within 1..={BLOCK_RANGE_MAX_MS}",
                self.block_range_ms
            ));
        }
        if !(4..=8192).contains(&self.samples_per_chunk) {
            return bad(format!("{} samples per chunk is not within 4..=8192", self.samples_per_chunk));
        }
        if !(1024..=(1 << 30)).contains(&self.wal.segment_bytes) {
            return bad(format!("segments of {} bytes are not within 1 KiB..=1 GiB", self.wal.segment_bytes));
        }
        if self.future_limit_ms < 0 {
            return bad(format!("future limit {} ms is negative", self.future_limit_ms));
        }
        if !(0..=BLOCK_RANGE_MAX_MS).contains(&self.out_of_order_window_ms) {
            return bad(format!(
                "out-of-order window {} ms is not within 0..={BLOCK_RANGE_MAX_MS}",
                self.out_of_order_window_ms
            ));
        }
        Ok(())
    }
}
