//! Carries out the plans of compaction, retention and deletion in a bucket.
//!
//! `group_worker` runs the steps, in the node's own directory (`local_round`) or in a `shared_bucket`.

pub mod activity;
mod failures;
pub mod group_worker;
pub mod index_sample;
pub mod label_bytes;
mod local_backend;
pub mod local_bucket;
mod local_deletion;
pub mod local_round;
pub mod policy;
mod removal_gate;
mod retention_history;
pub mod retention_list;
pub mod retention_preview;
pub mod series_deletion;
pub mod series_retention;
mod series_steps;
pub mod shared_bucket;
pub mod work_report;

pub use group_worker::GroupWorker;
pub use local_bucket::{LocalBucket, LocalBucketSetup, LocalBucketStats};
pub use series_deletion::SeriesDeletion;
pub use shared_bucket::block_merger::WorkerContext;
pub use shared_bucket::leases::LeaseManager;
pub use shared_bucket::scheduler::{CompactionConfig, SharedCompactorSetup};
pub use shared_bucket::stats::CompactionStats;
pub use work_report::WorkReport;

use std::sync::Arc;

/// Who changes the blocks in the bucket of this node.
#[derive(Clone)]
pub enum BucketCompaction {
    /// The bucket belongs to this node alone, and its compactor makes all changes.
    Own(Arc<LocalBucket>),
    /// The bucket is shared, and each change needs a lease.
    Shared(Arc<LeaseManager>),
}

impl BucketCompaction {
    /// The node's own bucket; `None` if the bucket is shared.
    pub fn own(&self) -> Option<&Arc<LocalBucket>> {
        if let Self::Own(local) = self { Some(local) } else { None }
    }
}

/// Small requests to the bucket that one task has in flight.
const REQUESTS_AT_ONCE: usize = 32;
