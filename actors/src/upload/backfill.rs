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

use koios_block::{BlockEntry, BlockError};
use koios_compact::disk_usage::dir_bytes;
use koios_model::BlockId;
use koios_runtime::Tasks;
use koios_store::block_import::{BlockSource, Check};
use koios_store::{BucketIssue, BucketNotice};
use tokio::sync::{Mutex, Notify};

pub use self::history_import::{HistoryImport, HistoryImportError};
pub use self::imported_blocks::ImportedBlocks;
pub use self::series_importer::SeriesImporter;
use crate::store::{NodeStorage, StorageError};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure of the bucket or the disk.
const RETRY: Duration = Duration::from_secs(30);
/// How long the start of the node waits for the blocks that are there already.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// Puts blocks into the bucket as data of this cluster, one at a time.
pub struct BlockImporter {
    /// The head and the blocks of this node.
    pub storage: Arc<NodeStorage>,
    /// Where blocks are written from series. Deleted after each block.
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
            let size = sizes[&block.id];
            if before.get(&block.id) != Some(&size) || self.damaged.contains_key(&block.id) {
                continue;
            }
            self.importer.storage.bucket.check_writable()?;
            match self.importer.import(&block, None, Check::Samples).await {
                Ok(()) => {}
                Err(StorageError::Block(why)) if !is_transient(&why) => {
                    tracing::error!(block = %block.id, err = %why, "block cannot be read and is not imported");
                    self.damaged.insert(block.id, size);
                    continue;
                }
                Err(why) => {
                    result = Err(StorageError::context(format!("block {}", block.id), why));
                    continue;
                }
            }
            self.imported.add(&block);
            self.imported.save()?;
            has_new = true;
            tracing::info!(path = %block.path.display(), "block imported; the original can be deleted");
        }
        let notice = self.damaged.keys().next().map(|id| BucketNotice {
            cause: format!(
                "block {id} in {} cannot be read and is not imported",
                self.importer.storage.dir.display()
            ),
            advice: "replace it by an intact copy, or delete it. The log has the error".to_owned(),
        });
        self.importer.storage.view().status().set(BucketIssue::Import, notice);
        if has_new {
            self.importer.storage.catalogue.refresh().await?;
        }
        result
    }
}

/// Whether this machine has failed, so that the same files may be read later.
fn is_transient(error: &BlockError) -> bool {
    matches!(error, BlockError::Io { source, .. } if source.kind() != std::io::ErrorKind::NotFound)
}

impl BlockImporter {
    /// Puts a block of this tenant into the bucket. Queries see it after the next refresh of the catalogue.
    ///
    /// # Errors
    /// The error of the disk or the bucket. It is safe to repeat the call.
    pub async fn import(
        &self,
        block: &BlockEntry,
        tenant: Option<&str>,
        check: Check,
    ) -> Result<(), StorageError> {
        let mut view = self.storage.view();
        if !view.was_read() {
            view = self.storage.catalogue.refresh().await?;
        }
        if !view.contains_samples_of(block.id) {
            self.storage.import(BlockSource::Directory(&block.path, check), tenant).await?;
        }
        Ok(())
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
