//! Gets data into the bucket: blocks that are cut from the head, the archive of the WAL, blocks from elsewhere.
//!
//! | actor | messages from others | on its timer |
//! |---|---|---|
//! | `BlockUploader` | `CutAll` | writes complete ranges of the head to blocks, and ended series when room is short |
//! | `WalArchiver` | `FinishArchive` | uploads what is new in the WAL |
//!
//! `WalRecovery`, `FormerBuckets` and `backfill` take no requests and are supervised loops. `prometheus_import` runs
//! once, before `head_start` opens the shards.

pub mod backfill;
pub mod block_uploader;
pub mod early_cut;
pub mod former_buckets;
pub mod head_parts;
pub mod head_start;
pub mod prometheus_import;
pub mod recently_cut;
pub mod sidecar;
pub mod wal_archive;
pub mod wal_archiver;
mod wal_blocks;
pub mod wal_recovery;

pub use backfill::{BlockImporter, HistoryImport, ImportedBlocks, SeriesImporter};
pub use block_uploader::{BlockUploader, BlockUploaderSetup, CutAll, CutReport};
pub use former_buckets::{FormerBuckets, FormerBucketsSetup, FormerSource};
pub use wal_archive::metrics::WalArchivingStats;
pub use wal_archiver::{FinishArchive, WalArchiveStats, WalArchiver, WalArchiverSetup};
pub use wal_recovery::{WalRecovery, WalRecoveryStats};
