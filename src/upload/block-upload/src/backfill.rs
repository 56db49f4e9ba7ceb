//! Imports blocks that are put into the storage directory, as `promtool tsdb create-blocks-from` does.
//!
//! A block is verified, gets the labels of this cluster and goes into the bucket. The original is not changed. A block
//! that still grows is left for later, and a damaged one until it changes. Every step can be repeated after a crash.
//! `series_importer` sends series the same way, for the backfill of rules and for `koios import` (`history_import`).

use std::collections::BTreeMap;

use koios_block::BlockError;
use koios_compact::disk_usage::dir_bytes;
use koios_model::BlockId;
use koios_node_storage::StorageError;
use koios_store::block_import::Check;
use koios_store::{BucketIssue, BucketNotice};

use crate::block_importer::BlockImporter;
use crate::imported_blocks::ImportedBlocks;

/// The blocks in the storage directory, and what has become of them.
pub struct Backfill {
    importer: BlockImporter,
    imported: ImportedBlocks,
    /// Sizes of the pending blocks at the last look, bytes; `None` before the first.
    sizes: Option<BTreeMap<BlockId, u64>>,
    /// Sizes at which blocks could not be read.
    damaged: BTreeMap<BlockId, u64>,
}

impl Backfill {
    /// Imports nothing yet.
    pub fn new(importer: BlockImporter, imported: ImportedBlocks) -> Self {
        Self { importer, imported, sizes: None, damaged: BTreeMap::new() }
    }

    /// Imports the blocks that are new and no longer grow.
    pub async fn import_new(&mut self) -> Result<(), StorageError> {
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
        let failure = result.as_ref().err().map(|why| BucketNotice {
            cause: format!("a block in {} is not imported: {why}", self.importer.storage.dir.display()),
            advice: "remove that cause. The node goes on trying".to_owned(),
        });
        self.importer.storage.view().status().set(BucketIssue::Import, notice.or(failure));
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
