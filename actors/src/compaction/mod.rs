//! Merges, downsamples and deletes blocks, in the own bucket of a node and in a shared one.

mod group_worker;
mod local_backend;
pub mod local_bucket;
pub mod local_compactor;
mod local_deletion;
mod local_retention;
pub mod policy;
pub mod shared_bucket;

pub use local_bucket::{LocalBucket, LocalBucketSetup, LocalBucketStats};
pub use local_compactor::{
    CleanTombstones, CompactNow, CompactionReport, DeleteSeries, LocalCompactor, SnapshotBlocks,
};
