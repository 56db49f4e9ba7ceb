//! The bucket directory of this node, in which only one change runs at a time.
//!
//! Only the default bucket of a node is handled here. A configured bucket may be shared with other nodes, see
//! `shared_bucket`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use koios_block::BlockEntry;
use koios_compact::bucket_plan::CompactionPolicy;
use koios_compact::retention::Retention;
use koios_model::{BlockId, Reloadable, RequestMemory};
use koios_node_storage::{BlockStorage, StorageError};
use koios_store::CatalogueView;
use parking_lot::Mutex;

use crate::activity::CompactionActivity;
use crate::failures::CompactionFailures;
use crate::removal_gate::RetiredBlock;

/// The folder of a snapshot with the downsampled blocks, which Prometheus cannot read.
pub const DOWNSAMPLED_FOLDER: &str = "downsampled";

/// Settings of the local bucket.
pub struct LocalBucketSetup {
    /// Memory that queries and other requests leave.
    pub memory: Arc<RequestMemory>,
    /// Compaction policy. Its block ranges come from `koios_compact::level_ranges`.
    pub policy: CompactionPolicy,
    /// Retention by time and size, for blocks of all resolutions together.
    pub retention: Reloadable<Retention>,
    /// How long the files of a retired block are kept.
    pub keep: Duration,
}

/// Counters since the start of the process.
#[derive(Debug, Default)]
pub struct LocalBucketStats {
    /// Successful merges.
    pub compactions: AtomicU64,
    /// Failed merges and downsamplings.
    pub failed: AtomicU64,
    /// Blocks deleted because of the retention time.
    pub expired_by_time: AtomicU64,
    /// Blocks deleted because of the retention size.
    pub expired_by_size: AtomicU64,
    /// The end of the newest block that was deleted for either reason, milliseconds; 0 before the first.
    pub expired_until_ms: AtomicI64,
    /// Blocks whose files were deleted.
    pub removed: AtomicU64,
    /// Total size of all blocks at the last check, bytes.
    pub bytes: AtomicU64,
}

/// The local bucket and its pending changes. One instance per process.
pub struct LocalBucket {
    /// The blocks of this node.
    pub storage: Arc<BlockStorage>,
    /// The directory of the bucket.
    pub root: PathBuf,
    pub(crate) setup: LocalBucketSetup,
    /// Counters.
    pub stats: LocalBucketStats,
    /// The running step and the recent events.
    pub activity: CompactionActivity,
    /// Allows one change at a time.
    pub(crate) change_lock: tokio::sync::Mutex<()>,
    /// Number of changes that wait for the lock. A running merge stops for them.
    waiting: AtomicUsize,
    stopped: AtomicBool,
    pub(crate) leaving: Mutex<BTreeMap<BlockId, RetiredBlock>>,
    /// Blocks that a merge could not process since the start of the process.
    pub(crate) failed: Mutex<BTreeSet<BlockId>>,
    pub(crate) failures: CompactionFailures,
    checked: AtomicBool,
}

impl LocalBucket {
    /// Does not change any file yet.
    pub fn new(storage: Arc<BlockStorage>, root: PathBuf, setup: LocalBucketSetup) -> Arc<Self> {
        Arc::new(Self {
            storage,
            root,
            setup,
            stats: LocalBucketStats::default(),
            activity: CompactionActivity::default(),
            change_lock: tokio::sync::Mutex::default(),
            waiting: AtomicUsize::new(0),
            stopped: AtomicBool::new(false),
            leaving: Mutex::default(),
            failed: Mutex::default(),
            failures: CompactionFailures::default(),
            checked: AtomicBool::new(false),
        })
    }

    /// Stops the running merge and starts no other.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
    }

    /// Whether a running merge should stop now.
    pub(crate) fn should_stop(&self) -> bool {
        self.stopped.load(Ordering::Acquire) || self.waiting.load(Ordering::Acquire) > 0
    }

    /// Takes `change_lock`. A running merge stops to release it.
    pub(crate) async fn lock_for_change(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.waiting.fetch_add(1, Ordering::AcqRel);
        let _pending = PendingChange(self);
        self.change_lock.lock().await
    }

    /// Runs once: opens every block to detect corruption.
    pub(crate) async fn check_on_start(&self, view: &CatalogueView) {
        if self.checked.swap(true, Ordering::AcqRel) {
            return;
        }
        for id in view.blocks().keys() {
            // The block pool records errors.
            let _ = self.storage.block_pool.get(*id).await;
        }
    }

    /// Moves a damaged block out of the bucket, into `quarantine/` below the storage path.
    pub async fn set_aside(&self, id: BlockId) -> Result<(), StorageError> {
        let _lock = self.lock_for_change().await;
        let (from, folder) = (self.root.join(id.to_string()), self.storage.dir.join("quarantine"));
        let to = folder.join(format!("{id}-{}", self.storage.clock.now_ms()));
        tracing::warn!(block = %id, dir = %to.display(), "damaged block set aside; other nodes have its samples");
        let moved = move || {
            std::fs::create_dir_all(&folder)
                .and_then(|()| std::fs::rename(&from, to))
                .map_err(StorageError::file(&from))
        };
        self.storage.pool.run(moved).await??;
        self.storage.block_pool.forget(id);
        self.storage.catalogue.refresh().await?;
        Ok(())
    }

    /// Creates the directory `dir` and links all visible blocks into it. A damaged one still has its sound series.
    pub async fn snapshot(self: &Arc<Self>, dir: PathBuf) -> Result<Vec<BlockId>, StorageError> {
        let _lock = self.lock_for_change().await;
        let view = self.storage.catalogue.refresh().await?;
        // Its samples may be intact, so a backup must not lack them unnoticed.
        if let Some((id, _, why)) = view.blocks_without_meta(i64::MIN).next() {
            return Err(
                format!("block {id} cannot be read: {why}. Restore it, or mark it for deletion").into()
            );
        }
        let sound = view.active_blocks().filter(|m| !view.damaged_blocks().contains_key(&m.ulid));
        let ids = Vec::from_iter(sound.map(|m| m.ulid).chain(view.irreplaceable_damage().map(|(id, ..)| id)));
        let (root, linked) = (self.root.clone(), ids.clone());
        self.storage
            .pool
            .run(move || {
                std::fs::create_dir_all(&dir).map_err(StorageError::file(&dir))?;
                for id in linked {
                    let entry = BlockEntry { id, path: root.join(id.to_string()) };
                    let is_downsampled = view.blocks().get(&id).is_some_and(|meta| meta.resolution() > 0);
                    let folder = if is_downsampled { dir.join(DOWNSAMPLED_FOLDER) } else { dir.clone() };
                    koios_block::link_block(&entry, &folder)?;
                }
                Ok::<(), StorageError>(())
            })
            .await??;
        Ok(ids)
    }
}

/// Ends the count of a change that waits for the lock, also if its wait is cancelled.
struct PendingChange<'a>(&'a LocalBucket);

impl Drop for PendingChange<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}
