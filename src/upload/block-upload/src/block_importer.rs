//! Puts finished blocks from a directory into the bucket.

use std::path::PathBuf;
use std::sync::Arc;

use koios_block::BlockEntry;
use koios_node_storage::{BlockStorage, StorageError};
use koios_store::block_import::{BlockSource, Check};

/// Puts blocks into the bucket as data of this cluster, one at a time.
pub struct BlockImporter {
    /// The blocks of this node.
    pub storage: Arc<BlockStorage>,
    /// Where blocks are written from series. Deleted after each block.
    pub staging: PathBuf,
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
