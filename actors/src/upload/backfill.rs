//! Imports blocks that are put into the storage directory, as `promtool tsdb create-blocks-from` does.
//!
//! A block is verified, gets the labels of this cluster and goes into the bucket. The original is not changed. A block
//! that still grows is left for later, and a damaged one until it changes. Every step can be repeated after a crash.

mod imported_blocks;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use koios_block::{Block, BlockEntry, BlockMeta, link_block};
use koios_compact::disk_usage::dir_bytes;
use koios_model::{BlockId, Labels, Reloadable, ReplicaSlot};
use koios_objstore::Bucket;
use koios_runtime::Tasks;
use koios_store::OwnBlocks;
use koios_tsdb::prometheus_import::import_block;
use tokio::sync::{Mutex, Notify};

pub use self::imported_blocks::ImportedBlocks;
use super::block_uploader::block_id;
use super::prometheus_import::thanos_section;
use crate::compaction::shared_bucket::publish::{BlockOrigin, PublishOutcome, publish};
use crate::store::{CatalogueHandle, StorageError};
use koios_scheduler::ComputePool;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure of the bucket or the disk.
const RETRY: Duration = Duration::from_secs(30);
/// How long the start of the node waits for the blocks that are there already.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of ids tried. The block keeps its own unless an upload under it was treated as abandoned.
const ATTEMPTS: u32 = 8;

/// Puts blocks into the bucket as data of this cluster, one at a time.
pub struct BlockImporter {
    /// Bucket for the blocks.
    pub bucket: Bucket,
    /// Whether the bucket belongs to this node alone.
    pub own_bucket: bool,
    /// The list of blocks in the bucket.
    pub catalogue: CatalogueHandle,
    /// Marks a block as data of this cluster.
    pub own_blocks: OwnBlocks,
    /// External labels of the configuration.
    pub external: Reloadable<Labels>,
    /// Runs the reading and writing of blocks.
    pub pool: ComputePool,
    /// Name of this node.
    pub node: String,
    /// Deleted after each block.
    pub staging: PathBuf,
}

struct Backfill {
    importer: BlockImporter,
    imported: ImportedBlocks,
    /// Sizes of the pending blocks at the last look, bytes; `None` before the first.
    sizes: Option<BTreeMap<BlockId, u64>>,
    /// Sizes at which blocks could not be read.
    damaged: BTreeMap<BlockId, u64>,
}

/// Starts to watch the storage directory `root`. `sidecar_dir` is the data directory of the node's Prometheus.
pub async fn start(tasks: &Tasks, importer: BlockImporter, root: &Path, sidecar_dir: Option<&Path>) {
    // There the blocks are in the bucket already, or the sidecar uploads them.
    let others = [importer.bucket.local_root(), sidecar_dir];
    if others.into_iter().flatten().any(|dir| dir.canonicalize().ok() == root.canonicalize().ok()) {
        return;
    }
    let imported = match ImportedBlocks::read(root) {
        Ok(imported) => imported,
        Err(why) => return tracing::error!(err = %why, "blocks in the storage directory are not imported"),
    };
    let backfill =
        Arc::new(Mutex::new(Backfill { importer, imported, sizes: None, damaged: BTreeMap::new() }));
    let checked = Arc::new(Notify::new());
    tasks.supervise("backfill", (backfill, checked.clone()), |(backfill, checked)| async move {
        loop {
            let result = backfill.lock().await.import_new().await;
            checked.notify_one();
            if let Err(why) = &result {
                tracing::warn!(err = %why, "cannot import a block from the storage directory, will retry");
            }
            tokio::time::sleep(if result.is_ok() { CHECK_INTERVAL } else { RETRY }).await;
        }
    });
    let _ = tokio::time::timeout(START_TIMEOUT, checked.notified()).await;
}

impl Backfill {
    async fn import_new(&mut self) -> Result<(), StorageError> {
        let pending = self.imported.pending()?;
        let sizes: BTreeMap<_, _> = pending.iter().map(|b| (b.id, dir_bytes(&b.path))).collect();
        self.damaged.retain(|id, size| sizes.get(id) == Some(size));
        let before = self.sizes.replace(sizes.clone()).unwrap_or_else(|| sizes.clone());
        let (mut result, mut has_new) = (Ok(()), false);
        for block in pending {
            let (path, size) = (block.path.clone(), sizes[&block.id]);
            if before.get(&block.id) != Some(&size) || self.damaged.contains_key(&block.id) {
                continue;
            }
            self.importer.bucket.check_writable()?;
            if let Err(why) = self.importer.on_pool(move || Block::open(&path).and_then(|b| b.verify())).await
            {
                tracing::error!(block = %block.id, err = %why, "block cannot be read and is not imported");
                self.damaged.insert(block.id, size);
                continue;
            }
            if let Err(why) = self.importer.import(block.clone()).await {
                result = Err(StorageError::context(format!("block {}", block.id), why));
                continue;
            }
            self.imported.add(&block);
            self.imported.save()?;
            has_new = true;
            tracing::info!(path = %block.path.display(), "block imported; the original can be deleted");
        }
        if has_new {
            self.importer.catalogue.refresh().await?;
        }
        result
    }
}

impl BlockImporter {
    /// Puts a block into the bucket. Queries see it after the next refresh of the catalogue.
    ///
    /// # Errors
    /// The error of the disk or the bucket. It is safe to repeat the call.
    pub async fn import(&self, block: BlockEntry) -> Result<(), StorageError> {
        let copied = self.copy_to_bucket(block).await;
        let _ = std::fs::remove_dir_all(&self.staging);
        copied
    }

    async fn copy_to_bucket(&self, block: BlockEntry) -> Result<(), StorageError> {
        let id = block.id;
        let staging = self.staging.clone();
        let mut view = self.catalogue.view.load_full();
        if !view.was_read() {
            view = self.catalogue.refresh().await?;
        }
        if view.contains_samples_of(id) {
            return Ok(());
        }
        let mut thanos = thanos_section(&self.external.get());
        let meta = BlockMeta::read(&block.path)?;
        // Imported blocks may overlap each other, and the list of the bucket may not have the last one yet.
        self.own_blocks.describe(&mut thanos, (meta.min_time, meta.max_time), &id.to_string(), view.blocks());
        let path = self.on_pool(move || import_block(&block, &staging, &thanos)).await?;
        if let Some(root) = self.bucket.local_root().filter(|_| self.own_bucket).map(PathBuf::from) {
            return self.on_pool(move || link_block(&BlockEntry { id, path }, &root).map(drop)).await;
        }
        let mut meta = BlockMeta::read(&path)?;
        let origin = BlockOrigin { by: self.node.clone(), ..BlockOrigin::default() };
        for attempt in 0..ATTEMPTS {
            if publish(&self.bucket, &path, &meta, &origin).await?.0 == PublishOutcome::Published {
                return Ok(());
            }
            meta.ulid = block_id(&id.to_string(), ReplicaSlot(0), (meta.min_time, meta.max_time), attempt);
        }
        Err(format!("{ATTEMPTS} uploads were aborted from outside. Check which program changes the bucket")
            .into())
    }

    /// Runs `work` on the compute pool.
    ///
    /// # Errors
    /// The error of `work` or of the pool.
    pub async fn on_pool<T: Send + 'static, E: Into<StorageError>>(
        &self,
        work: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, StorageError> {
        self.pool.run(move || work().map_err(Into::into)).await?
    }
}
