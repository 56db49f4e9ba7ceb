//! The time series database of one core: a shard of the head in memory, its write-ahead log (WAL), and cutting
//! blocks.
//!
//! Owns the series and their chunks (`head`), the WAL with its checkpoints (`wal`), appending, replay and
//! truncation (`shard`), cutting a block out of one or more shards (`cut_block`), and importing the data
//! directory of a Prometheus (`prometheus_import`). Has no threads, timers or network, and no clock but the one
//! it is given. The actor that owns a shard groups syncs and decides when to cut a block.
//!
//! Invariants:
//! - A sample is in the WAL before it can be read.
//! - A batch becomes readable as a whole.
//! - Readers never wait for an append or a sync.
//! - Truncated samples do not come back after a restart.
//! - A WAL that failed to sync accepts no more writes until it is repaired or opened again.
//!
//! Out-of-order samples are accepted within a window and inserted between the others (`head/out_of_order`).
//! Exemplars have their own ring buffer (`head/exemplars`). A deletion removes samples from memory at once and
//! is written to the WAL (`shard/delete`).

mod cut_block;
mod disk;
mod encodings;
mod error;
mod head;
mod options;
pub mod prometheus_import;
mod reserve_times;
mod series_limit;
mod shard;
mod types;
mod wal;

pub use cut_block::{CutSeries, cut_block, next_cut_range, sample_count_and_digest};
pub use disk::{Disk, DiskFile, OsDisk};
pub use encodings::HeadEncodings;
pub use error::TsdbError;
pub use head::{Cardinality, FoundSeries, HeadState, HeadStats, HeadTotals, HeadView};
pub use options::{ShardOptions, SyncMode, WalOptions};
pub use series_limit::{HEADROOM_BYTES, RefusedSource, SeriesBudget, SeriesBudgets, SeriesLimit, SourceKind};
pub use shard::{
    CheckpointJob, CheckpointReport, DeleteReport, EndedSeries, HeadDeletion, OpenBatch, ReplayReport, Shard,
    TruncateReport, WalDamage, WalPart,
};
pub use types::{
    AppendBatch, AppendResult, ExemplarAppendResult, ExemplarEntry, ExemplarRejectReason, ExemplarStats,
    HeadValue, Lsn, RejectReason, ReserveScrape, SampleEntry, SeriesExemplars, SeriesKey, SeriesRef,
};
pub use wal::fields::BadRecord;
pub use wal::{WalFile, WalFileKind, WalSyncer, segment_numbers};

pub use koios_chunk::SeriesChunks;
