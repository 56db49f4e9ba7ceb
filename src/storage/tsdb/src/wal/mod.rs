//! The write-ahead log (WAL) of one shard: segments, their records, writing and syncing.
//!
//! Owns the files `NNNNNNNN.wal` and the framing (`docs/internals/formats/wal.md`). Writing and syncing are separate: the
//! shard writes a batch with one call, and a `WalSyncer` on another thread makes everything written so far durable.
//! Invariants: the bytes of a failed write are cut off before anything else is written; after a failed sync the WAL
//! is closed, and a closed WAL never accepts or confirms anything again. A new one replaces it (`Wal::restart`).

pub(crate) mod checkpoint_series;
pub(crate) mod exemplars;
pub(crate) mod fields;
mod files;
pub(crate) mod flipped_bit;
pub(crate) mod histograms;
pub(crate) mod metadata;
pub(crate) mod record;
pub(crate) mod reserve_times;
pub(crate) mod samples;
pub(crate) mod segment;
pub(crate) mod start_timestamps;
pub(crate) mod synced_position;
mod syncer;
pub(crate) mod tombstones;
mod writer;

pub use files::{WalFile, WalFileKind};
pub use segment::segment_numbers;
pub use syncer::WalSyncer;
pub(crate) use writer::Wal;
