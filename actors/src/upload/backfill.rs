//! Imports blocks that are put into the storage directory, as `promtool tsdb create-blocks-from` does.
//!
//! A block is verified, gets the labels of this cluster and goes into the bucket. The original is not changed. A block
//! that still grows is left for later, and a damaged one until it changes. Every step can be repeated after a crash.
//! `series_importer` sends series the same way, for the backfill of rules and for `koios import` (`history_import`).

mod history_import;
mod imported_blocks;
mod series_importer;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockEntry, BlockMeta, link_block};
use koios_compact::disk_usage::dir_bytes;
use koios_model::{BlockId, ReplicaSlot};
use koios_runtime::Tasks;
use koios_tenant::BLOCK_LABEL;
use koios_tsdb::prometheus_import::import_block;
use tokio::sync::{Mutex, Notify};

pub use self::history_import::{HistoryImport, HistoryImportError};
pub use self::imported_blocks::ImportedBlocks;
pub use self::series_importer::SeriesImporter;
use super::block_uploader::block_id;
use super::prometheus_import::thanos_section;
use crate::compaction::shared_bucket::publish::{BlockOrigin, PublishOutcome, publish};
use crate::store::{NodeStorage, StorageError};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure of the bucket or the disk.
const RETRY: Duration = Duration::from_secs(30);
/// How long the start of the node waits for the blocks that are there already.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of ids tried. The block keeps its own unless an upload under it was treated as abandoned.
const ATTEMPTS: u32 = 8;

/// Puts blocks into the bucket as data of this cluster, one at a time.
pub struct BlockImporter {
    /// The head and the blocks of this node.
    pub storage: Arc<NodeStorage>,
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

/// Starts to watch the storage directory. `sidecar_dir` is the data directory of the node's Prometheus.
pub async fn start(tasks: &Tasks, importer: BlockImporter, sidecar_dir: Option<&Path>) {
    let root = &importer.storage.dir;
    // There the blocks are in the bucket already, or the sidecar uploads them.
    let others = [importer.storage.bucket.local_root(), sidecar_dir];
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
            self.importer.storage.bucket.check_writable()?;
            if let Err(why) = self.importer.on_pool(move || Block::open(&path).and_then(|b| b.verify())).await
            {
                tracing::error!(block = %block.id, err = %why, "block cannot be read and is not imported");
                self.damaged.insert(block.id, size);
                continue;
            }
            if let Err(why) = self.importer.import(block.clone(), None).await {
                result = Err(StorageError::context(format!("block {}", block.id), why));
                continue;
            }
            self.imported.add(&block);
            self.imported.save()?;
            has_new = true;
            tracing::info!(path = %block.path.display(), "block imported; the original can be deleted");
        }
        if has_new {
            self.importer.storage.catalogue.refresh().await?;
        }
        result
    }
}

/// The Thanos section of an imported block. `None` is the default tenant.
fn block_description(storage: &NodeStorage, tenant: Option<&str>) -> ThanosMeta {
    let mut thanos = thanos_section(&storage.external.get());
    thanos.labels.extend(tenant.map(|tenant| (BLOCK_LABEL.to_owned(), tenant.to_owned())));
    thanos
}

impl BlockImporter {
    /// Puts a block of this tenant into the bucket. Queries see it after the next refresh of the catalogue.
    ///
    /// # Errors
    /// The error of the disk or the bucket. It is safe to repeat the call.
    pub async fn import(&self, block: BlockEntry, tenant: Option<&str>) -> Result<(), StorageError> {
        let copied = self.copy_to_bucket(block, tenant).await;
        let _ = std::fs::remove_dir_all(&self.staging);
        copied
    }

    async fn copy_to_bucket(&self, block: BlockEntry, tenant: Option<&str>) -> Result<(), StorageError> {
        let id = block.id;
        let staging = self.staging.clone();
        let mut view = self.storage.view();
        if !view.was_read() {
            view = self.storage.catalogue.refresh().await?;
        }
        if view.contains_samples_of(id) {
            return Ok(());
        }
        let mut thanos = block_description(&self.storage, tenant);
        let meta = BlockMeta::read(&block.path)?;
        // Imported blocks may overlap each other, and the list of the bucket may not have the last one yet.
        self.storage.own_blocks().describe(
            &mut thanos,
            (meta.min_time, meta.max_time),
            &id.to_string(),
            view.blocks(),
        );
        let path = self.on_pool(move || import_block(&block, &staging, &thanos)).await?;
        if let Some(root) = self.storage.own_root().map(PathBuf::from) {
            return self.on_pool(move || link_block(&BlockEntry { id, path }, &root).map(drop)).await;
        }
        let mut meta = BlockMeta::read(&path)?;
        let origin = BlockOrigin::of_node(&self.storage.node);
        for attempt in 0..ATTEMPTS {
            if publish(&self.storage.bucket, &path, &meta, &origin).await?.0 == PublishOutcome::Published {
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
        self.storage.pool.run(move || work().map_err(Into::into)).await?
    }
}
