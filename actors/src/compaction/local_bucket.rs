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
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use koios_block::{BlockEntry, remove_block};
use koios_compact::bucket_plan::CompactionPolicy;
use koios_compact::retention::Retention;
use koios_model::{BlockId, Clock, Reloadable, RequestMemory};
use koios_objstore::Bucket;
use koios_store::disk_room::FileSystemRoom;
use koios_store::{BlockPool, CatalogueView};
use parking_lot::Mutex;

use crate::store::StorageError;
use crate::store::catalogue::{CatalogueHandle, WithdrawBlocks};
use koios_scheduler::ComputePool;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Dependencies of the local bucket.
pub struct LocalBucketSetup {
    /// The node's own directory, as an object store.
    pub bucket: Bucket,
    /// Its directory.
    pub root: PathBuf,
    /// The list of blocks in the bucket.
    pub catalogue: CatalogueHandle,
    /// The open blocks.
    pub block_pool: Arc<BlockPool>,
    /// Runs compaction.
    pub pool: ComputePool,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
    /// Memory that queries and other requests leave.
    pub memory: Arc<RequestMemory>,
    /// Compaction policy. Its block ranges come from `koios_compact::level_ranges`.
    pub policy: CompactionPolicy,
    /// Retention by time and size, for blocks of all resolutions together.
    pub retention: Reloadable<Retention>,
    /// Size of other data that counts for the retention size but is not deleted: the WAL, bytes.
    pub other_bytes: Arc<dyn Fn() -> u64 + Send + Sync>,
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
    pub(crate) setup: LocalBucketSetup,
    /// Counters.
    pub stats: LocalBucketStats,
    /// Allows one change at a time.
    pub(crate) change_lock: tokio::sync::Mutex<()>,
    /// Number of changes that wait for the lock. A running merge stops for them.
    waiting: AtomicUsize,
    stopped: AtomicBool,
    leaving: Mutex<BTreeMap<BlockId, RetiredBlock>>,
    /// Blocks that a merge could not process since the start of the process.
    pub(super) failed: Mutex<BTreeSet<BlockId>>,
    checked: AtomicBool,
}

impl LocalBucket {
    /// Does not change any file yet.
    pub fn new(setup: LocalBucketSetup) -> Arc<Self> {
        Arc::new(Self {
            setup,
            stats: LocalBucketStats::default(),
            change_lock: tokio::sync::Mutex::default(),
            waiting: AtomicUsize::new(0),
            stopped: AtomicBool::new(false),
            leaving: Mutex::default(),
            failed: Mutex::default(),
            checked: AtomicBool::new(false),
        })
    }

    /// Stops the running merge and starts no other.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
    }

    /// Whether a running merge should stop now.
    pub(super) fn should_stop(&self) -> bool {
        self.stopped.load(Ordering::Acquire) || self.waiting.load(Ordering::Acquire) > 0
    }

    /// Reads the bucket again and returns the new list of blocks.
    pub(crate) async fn refresh_view(&self) -> Result<Arc<CatalogueView>, StorageError> {
        self.setup.catalogue.refresh().await
    }

    /// Runs once: opens every block to detect corruption.
    pub(super) async fn check_on_start(&self, view: &CatalogueView) {
        if self.checked.swap(true, Ordering::AcqRel) {
            return;
        }
        for id in view.blocks().keys() {
            // The block pool records errors.
            let _ = self.setup.block_pool.get(*id).await;
        }
    }

    pub(super) async fn run_on_pool<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        Ok(self.setup.pool.run(job).await?)
    }

    /// Retires the blocks that another block in the list replaces.
    pub(super) fn retire_superseded(&self, view: &CatalogueView) {
        let since = self.setup.clock.mono_ns();
        let mut leaving = self.leaving.lock();
        for id in view.blocks().keys().filter(|id| view.is_superseded(**id)) {
            leaving.entry(*id).or_insert(RetiredBlock { since, withdrawn: false });
        }
    }

    /// Retires blocks without a replacement: queries that start later do not see them. Blocks that they had
    /// replaced are retired too, because they would become visible again.
    pub(crate) async fn retire(&self, ids: &[BlockId]) -> Result<(), StorageError> {
        let (since, view) = (self.setup.clock.mono_ns(), self.setup.catalogue.view.load_full());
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
        Ok(self.setup.catalogue.mailbox.ask(WithdrawBlocks(withdrawn), TIMEOUT).await?)
    }

    /// Deletes the files of blocks that were retired long enough ago. Returns their number.
    pub(super) async fn remove_retired_files(&self, view: &CatalogueView) -> Result<usize, StorageError> {
        // On a full disk new samples matter more than a running query, which keeps the blocks that it has opened.
        let is_full = FileSystemRoom::of(&self.setup.root).is_ok_and(|room| room.is_full());
        let (now, keep) =
            (self.setup.clock.mono_ns(), if is_full { 0 } else { self.setup.keep.as_nanos() as u64 });
        let due: Vec<BlockId> = {
            let mut leaving = self.leaving.lock();
            // The replacement of a block may have turned out to be corrupted meanwhile.
            let needed = |id: &BlockId| view.blocks().contains_key(id) && !view.is_superseded(*id);
            leaving.retain(|id, l| l.withdrawn || !needed(id));
            leaving.iter().filter(|(_, l)| now - l.since >= keep).map(|(id, _)| *id).collect()
        };
        for id in &due {
            let (root, id) = (self.setup.root.clone(), *id);
            self.run_on_pool(move || remove_block(&root, id).map_err(StorageError::from)).await??;
            // The space of a file is free only when it is no longer mapped.
            self.setup.block_pool.close_for_reload(id);
            self.leaving.lock().remove(&id);
            self.stats.removed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(block = %id, "block deleted");
        }
        Ok(due.len())
    }

    /// Ids of the retired blocks.
    pub(super) fn retired_blocks(&self) -> BTreeSet<BlockId> {
        self.leaving.lock().keys().copied().collect()
    }

    /// Creates the directory `dir` and links all visible, intact blocks into it.
    pub(super) async fn snapshot(self: &Arc<Self>, dir: PathBuf) -> Result<Vec<BlockId>, StorageError> {
        let announced = PendingChange::announce(self);
        let _turn = self.change_lock.lock().await;
        drop(announced);
        let view = self.refresh_view().await?;
        let sound = view.active_blocks().filter(|m| !view.damaged_blocks().contains_key(&m.ulid));
        let ids: Vec<BlockId> = sound.map(|m| m.ulid).collect();
        let (root, linked) = (self.setup.root.clone(), ids.clone());
        self.run_on_pool(move || {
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

/// While this exists, a running merge stops to release the lock.
pub(super) struct PendingChange<'a>(&'a LocalBucket);

impl<'a> PendingChange<'a> {
    pub(super) fn announce(blocks: &'a LocalBucket) -> Self {
        blocks.waiting.fetch_add(1, Ordering::AcqRel);
        Self(blocks)
    }
}

impl Drop for PendingChange<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}
