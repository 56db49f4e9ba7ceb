//! The bucket directory of this node. Only one change runs at a time, and no block is deleted while a query
//! reads it.
//!
//! Owns the retired blocks. A block without a replacement is first removed from the list of blocks; a block
//! with one is already hidden. Its files are deleted after the time `keep`, which is longer than any query.
//! After a crash in between, the next round finds the same blocks again. Only the default bucket of a node is
//! handled here. A configured bucket may be shared with other nodes, see `shared_bucket`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use koios_block::{BlockEntry, remove_block};
use koios_compact::bucket_plan::CompactionPolicy;
use koios_compact::retention::Retention;
use koios_model::{BlockId, Reloadable, RequestMemory};
use koios_node_storage::{BlockStorage, StorageError};
use koios_store::CatalogueView;
use koios_store::block_import::publish::list_block_objects;
use koios_store::disk_room::FileSystemRoom;
use parking_lot::Mutex;

use crate::activity::CompactionActivity;
use crate::failures::CompactionFailures;

const TIMEOUT: Duration = Duration::from_secs(60);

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

/// A block that will be deleted.
#[derive(Clone, Copy, Debug)]
struct RetiredBlock {
    /// Time of retirement, monotonic nanoseconds.
    since: u64,
    /// No other block replaces it, so it was removed from the list of blocks.
    withdrawn: bool,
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
    leaving: Mutex<BTreeMap<BlockId, RetiredBlock>>,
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

    /// Retires the blocks that another block in the list replaces.
    pub(crate) fn retire_superseded(&self, view: &CatalogueView) {
        let since = self.storage.clock.mono_ns();
        let mut leaving = self.leaving.lock();
        for id in view.blocks().keys().filter(|id| view.is_superseded(**id)) {
            leaving.entry(*id).or_insert(RetiredBlock { since, withdrawn: false });
        }
    }

    /// Retires blocks without a replacement: queries that start later do not see them. Blocks that they had
    /// replaced are retired too, because they would become visible again.
    pub(crate) async fn retire(&self, ids: &[BlockId]) -> Result<(), StorageError> {
        let (since, view) = (self.storage.clock.mono_ns(), self.storage.view());
        self.storage.block_ledger.lock().retire(ids);
        let gone: Vec<_> = ids.iter().filter_map(|id| view.blocks().get(id)).collect();
        let replaced =
            view.blocks().values().filter(|m| gone.iter().any(|g| g.supersedes(m))).map(|m| m.ulid);
        let withdrawn: Vec<BlockId> = {
            let mut leaving = self.leaving.lock();
            for id in ids.iter().copied().chain(replaced) {
                leaving.entry(id).or_insert(RetiredBlock { since, withdrawn: true }).withdrawn = true;
            }
            leaving.iter().filter(|(_, l)| l.withdrawn).map(|(id, _)| *id).collect()
        };
        if withdrawn.is_empty() {
            return Ok(());
        }
        // Always sends all of them, because the catalogue loses this list when it restarts.
        Ok(self.storage.catalogue.actor.withdraw(withdrawn, TIMEOUT).await?)
    }

    /// Deletes the files of blocks that were retired long enough ago. Returns their number.
    pub(crate) async fn remove_retired_files(&self, view: &CatalogueView) -> Result<usize, StorageError> {
        // On a full disk new samples matter more than a running query, which keeps the blocks that it has opened.
        let is_full = FileSystemRoom::of(&self.root).is_ok_and(|room| room.is_full());
        let (now, keep) =
            (self.storage.clock.mono_ns(), if is_full { 0 } else { self.setup.keep.as_nanos() as u64 });
        let due: Vec<BlockId> = {
            let mut leaving = self.leaving.lock();
            // The replacement of a block may have turned out to be corrupted meanwhile.
            let needed = |id: &BlockId| view.blocks().contains_key(id) && !view.is_superseded(*id);
            leaving.retain(|id, l| l.withdrawn || !needed(id));
            leaving.iter().filter(|(_, l)| now - l.since >= keep).map(|(id, _)| *id).collect()
        };
        let (mut removed, mut outcome) = (0, Ok(()));
        for id in due {
            outcome =
                outcome.and(self.remove_files(view, id).await.map(|is_gone| removed += usize::from(is_gone)));
        }
        outcome.map(|()| removed)
    }

    async fn remove_files(&self, view: &CatalogueView, id: BlockId) -> Result<bool, StorageError> {
        if !self.is_dispensable(view, id).await? {
            return Ok(false);
        }
        let root = self.root.clone();
        self.storage.pool.run(move || remove_block(&root, id).map_err(StorageError::from)).await??;
        // The space of a file is free only when it is no longer mapped.
        self.storage.block_pool.close_for_reload(id);
        self.leaving.lock().remove(&id);
        self.stats.removed.fetch_add(1, Ordering::Relaxed);
        tracing::info!(block = %id, "block deleted");
        Ok(true)
    }

    /// False if a retired block is still listed, and all blocks that replace it lack files.
    async fn is_dispensable(&self, view: &CatalogueView, id: BlockId) -> Result<bool, StorageError> {
        let Some(retired) = view.blocks().get(&id) else { return Ok(true) };
        let mut is_dispensable = true;
        for other in view.blocks().values().filter(|other| other.supersedes(retired)) {
            let objects = list_block_objects(&self.storage.bucket, other.ulid).await?;
            is_dispensable = objects.check_files(Some(other)).complete;
            if is_dispensable {
                break;
            }
        }
        Ok(is_dispensable)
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

    /// Ids of the retired blocks.
    pub(crate) fn retired_blocks(&self) -> BTreeSet<BlockId> {
        self.leaving.lock().keys().copied().collect()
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
                    koios_block::link_block(&entry, &dir)?;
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
