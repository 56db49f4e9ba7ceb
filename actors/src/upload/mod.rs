//! Gets data into the bucket: blocks that are cut from the head, the archive of the WAL, blocks from elsewhere.

pub mod backfill;
pub mod block_uploader;
pub mod former_buckets;
pub mod head_parts;
pub mod prometheus_import;
pub mod recently_cut;
pub mod sidecar;
pub mod wal_archive;
pub mod wal_archiver;
pub mod wal_recovery;

pub use backfill::{BlockImporter, ImportedBlocks};
pub use block_uploader::{BlockUploader, BlockUploaderSetup, CutAll, CutReport};
pub use former_buckets::{FormerBuckets, FormerBucketsSetup, FormerSource};
pub use wal_archive::metrics::WalArchivingStats;
pub use wal_archiver::{FinishArchive, WalArchiveStats, WalArchiver, WalArchiverSetup};
pub use wal_recovery::{WalRecovery, WalRecoveryStats};
