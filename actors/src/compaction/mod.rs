//! Merges, downsamples and deletes blocks, in the own bucket of a node and in a shared one.
//!
//! | actor | messages from others | on its timer |
//! |---|---|---|
//! | `LocalCompactor` | `CompactNow`, `CleanTombstones`, `SnapshotBlocks` | runs a round |
//! | `SharedCompactor` | | `RoundDue`, then `RoundFinished` |
//!
//! The status of the compactions is published in `CompactionStats`, and read without a message.

pub(crate) mod activity;
mod group_worker;
mod local_backend;
pub mod local_bucket;
pub mod local_compactor;
mod local_deletion;
mod local_retention;
pub mod policy;
pub mod shared_bucket;

use std::sync::Arc;

pub use local_bucket::{LocalBucket, LocalBucketSetup, LocalBucketStats};
pub use local_compactor::{CleanTombstones, CompactNow, CompactionReport, LocalCompactor, SnapshotBlocks};

/// Who changes the blocks in the bucket of this node.
#[derive(Clone)]
pub enum BucketCompaction {
    /// The bucket belongs to this node alone, and its compactor makes all changes.
    Own(Arc<LocalBucket>),
    /// The bucket is shared, and each change needs a lease.
    Shared(Arc<shared_bucket::LeaseManager>),
}

impl BucketCompaction {
    /// The node's own bucket; `None` if the bucket is shared.
    pub fn own(&self) -> Option<&Arc<LocalBucket>> {
        if let Self::Own(local) = self { Some(local) } else { None }
    }
}
