//! The state of a node's bucket: problems for `/cluster`, and the node's blocks in buckets that it used
//! before.
//!
//! A node that gets another bucket answers from the former one until its blocks are in the new one. They are
//! the node's own data, like its head: other nodes ask it for them. Those who find problems set them,
//! `CatalogueView` carries the state to queries and to the status page. Bounds: one problem of each kind, and
//! the few former buckets of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_model::{Reloadable, TimeRange};
use koios_objstore::Bucket;
use parking_lot::RwLock;

use crate::block_pool::BlockPool;
use crate::block_ranges::BlockRanges;
use crate::catalogue::CatalogueView;

/// A kind of problem. In the order in which they are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BucketIssue {
    /// The bucket cannot be opened or read.
    Read,
    /// Blocks cannot be written.
    Write,
    /// This cluster cannot be told from another one in the bucket.
    Installation,
    /// A former bucket cannot be read.
    Former,
    /// Blocks are still being copied from a former bucket.
    Moving,
    /// An archived WAL cannot be recovered, or only in part.
    Recovery,
    /// A block in the storage directory cannot be read, and is not imported.
    Import,
    /// The WAL of this node is not archived.
    Archive,
    /// Compaction or retention keeps failing.
    Compaction,
}

/// A problem for users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketNotice {
    /// What is wrong, and where.
    pub cause: String,
    /// What to do.
    pub advice: String,
}

/// A bucket that this node used before, with its blocks there.
pub struct FormerBucket {
    /// The bucket. It is only read, except for a directory of this node alone, which is emptied.
    pub bucket: Bucket,
    /// Opens its blocks.
    pub block_pool: Arc<BlockPool>,
    /// The times of the blocks that stay there, while no other node can read them.
    pub unreplicated: Reloadable<Option<TimeRange>>,
    left: RwLock<Arc<CatalogueView>>,
}

impl FormerBucket {
    /// A former bucket whose list of blocks is `left`.
    pub fn new(bucket: Bucket, block_pool: Arc<BlockPool>, left: CatalogueView) -> Self {
        Self { bucket, block_pool, unreplicated: Reloadable::default(), left: RwLock::new(Arc::new(left)) }
    }

    /// Blocks that are not in the current bucket yet.
    pub fn left(&self) -> Arc<CatalogueView> {
        self.left.read().clone()
    }

    /// Replaces that list. Before a block is removed from it, queries must find the block in the current
    /// bucket.
    pub fn set_left(&self, left: CatalogueView) {
        *self.left.write() = Arc::new(left);
    }
}

/// The problems of the bucket, and the former buckets that queries read too.
#[derive(Default)]
pub struct BucketStatus {
    notices: RwLock<BTreeMap<BucketIssue, BucketNotice>>,
    former: RwLock<Arc<Vec<Arc<FormerBucket>>>>,
    shared: AtomicBool,
    /// Which external labels the block pool shows.
    pub own_blocks: std::sync::OnceLock<crate::OwnBlocks>,
    /// What the block pool hides.
    pub expired: Reloadable<Option<Arc<crate::ExpiredSamples>>>,
}

impl std::fmt::Debug for BucketStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BucketStatus({:?}, {} former)", self.notices.read(), self.former().len())
    }
}

impl BucketStatus {
    /// Sets or removes the problem of one kind.
    pub fn set(&self, issue: BucketIssue, notice: Option<BucketNotice>) {
        let mut notices = self.notices.write();
        match notice {
            Some(notice) => drop(notices.insert(issue, notice)),
            None => drop(notices.remove(&issue)),
        }
    }

    /// As `set`, for work that also fails while the whole bucket does. That has its own problem.
    pub fn set_unless_away(&self, issue: BucketIssue, notice: Option<BucketNotice>) {
        self.set(issue, notice.filter(|_| !self.is_away()));
    }

    /// The problem of the first of these kinds that has one.
    pub fn first_notice(&self, issues: &[BucketIssue]) -> Option<BucketNotice> {
        let notices = self.notices.read();
        issues.iter().find_map(|issue| notices.get(issue)).cloned()
    }

    /// Whether the bucket as a whole cannot be read or written.
    pub fn is_away(&self) -> bool {
        self.notices.read().range(..=BucketIssue::Write).next().is_some()
    }

    /// Says that other nodes may write to the bucket too.
    pub fn set_shared(&self) {
        self.shared.store(true, Ordering::Relaxed);
    }

    /// Whether other nodes may write to the bucket too.
    pub fn is_shared(&self) -> bool {
        self.shared.load(Ordering::Relaxed)
    }

    /// All problems.
    pub fn notices(&self) -> BTreeMap<BucketIssue, BucketNotice> {
        self.notices.read().clone()
    }

    /// The former buckets from which this node still answers.
    pub fn former(&self) -> Arc<Vec<Arc<FormerBucket>>> {
        self.former.read().clone()
    }

    /// Replaces the former buckets.
    pub fn set_former(&self, former: Vec<Arc<FormerBucket>>) {
        *self.former.write() = Arc::new(former);
    }

    /// Blocks in former buckets for the inclusive range `[mint, maxt]`, as
    /// `CatalogueView::covering_block_ranges`.
    pub fn former_ranges(
        &self,
        mint: i64,
        maxt: i64,
        resolution_max: i64,
    ) -> Vec<(Arc<FormerBucket>, BlockRanges)> {
        let ranges =
            |f: &Arc<FormerBucket>| (f.clone(), f.left().covering_block_ranges(mint, maxt, resolution_max));
        self.former().iter().map(ranges).filter(|(_, found)| !found.is_empty()).collect()
    }

    /// Start of the oldest block in a former bucket, milliseconds.
    pub fn former_min_time(&self) -> Option<i64> {
        self.former().iter().filter_map(|f| f.left().min_time()).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_problem_of_each_kind_in_order() {
        let status = BucketStatus::default();
        let notice = |cause: &str| Some(BucketNotice { cause: cause.into(), advice: String::new() });
        status.set(BucketIssue::Write, notice("w"));
        status.set(BucketIssue::Read, notice("r"));
        status.set(BucketIssue::Read, notice("again"));
        let shown: Vec<_> = status.notices().into_values().map(|n| n.cause).collect();
        assert_eq!(shown, ["again", "w"]);
        status.set(BucketIssue::Read, None);
        assert_eq!(status.notices().len(), 1);
        assert_eq!((status.former_min_time(), status.former_ranges(0, 9, 0).len()), (None, 0));
    }
}
