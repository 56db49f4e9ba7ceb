//! Blocks: writing them from the head, uploading, listing, compacting and deleting them in the bucket, and
//! the WAL archive.

pub mod block_copies;
pub mod block_loader;
pub mod block_uploader;
pub mod bucket_mirror;
pub mod catalogue;
pub mod former_buckets;
mod group_worker;
pub mod head_parts;
mod local_backend;
pub mod local_bucket;
pub mod local_compactor;
mod local_deletion;
mod local_retention;
pub mod recently_cut;
pub mod shared_bucket;
pub mod wal_archive;
pub mod wal_archiver;
pub mod wal_recovery;

pub use block_copies::{CopyPlacement, CopyReceiver, CopyStats, SecondCopies};
pub use block_loader::{BlockLoader, BlockLoaderSetup, WarmupState};
pub use block_uploader::{BlockUploader, BlockUploaderSetup, CutAll, CutReport};
pub use catalogue::{CatalogueActor, CatalogueHandle, Refresh, RefreshError, WithdrawBlocks};
pub use former_buckets::{FormerBuckets, FormerBucketsSetup, FormerSource};
pub use local_bucket::{LocalBucket, LocalBucketSetup, LocalBucketStats};
pub use local_compactor::{
    CleanTombstones, CompactNow, CompactionReport, DeleteSeries, LocalCompactor, SnapshotBlocks,
};
pub use wal_archiver::{FinishArchive, WalArchiveStats, WalArchiver, WalArchiverSetup};
pub use wal_recovery::{WalRecovery, WalRecoverySetup, WalRecoveryStats};
