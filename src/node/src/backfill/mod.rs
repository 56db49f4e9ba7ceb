//! Imports blocks that are put into the storage directory, as `promtool tsdb create-blocks-from` does.
//!
//! A block is verified, gets the labels of this cluster and goes into the bucket. The original is not changed. A block
//! that still grows is left for later, and a damaged one until it changes. Every step can be repeated after a crash.

pub mod imported_blocks;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_actors::compaction::shared_bucket::publish::{BlockOrigin, PublishOutcome, publish};
use koios_actors::upload::block_uploader::block_id;
use koios_block::{Block, BlockEntry, BlockMeta, link_block};
use koios_compact::disk_usage::dir_bytes;
use koios_model::{BlockId, ReplicaSlot};
use koios_tsdb::prometheus_import::import_block;

use crate::components::NodeComponents;
use crate::prometheus_import::thanos_section;
use crate::settings::Settings;
use imported_blocks::ImportedBlocks;

const LOOK: Duration = Duration::from_secs(2);
/// Pause after a failure of the bucket or the disk.
const RETRY: Duration = Duration::from_secs(30);
/// How long the start of the node waits for the blocks that are there already.
const START_PATIENCE: Duration = Duration::from_secs(5);
/// Number of ids tried. The block keeps its own unless an upload under it was treated as abandoned.
const ATTEMPTS: u32 = 8;

/// Puts blocks into the bucket as data of this cluster, one at a time.
pub struct BlockImporter {
    node: Arc<NodeComponents>,
    name: String,
    /// Deleted after each block.
    pub staging: PathBuf,
    pub own_bucket: bool,
}

struct Backfill {
    importer: BlockImporter,
    imported: ImportedBlocks,
    /// Sizes of the pending blocks at the last look, bytes; `None` before the first.
    sizes: Option<BTreeMap<BlockId, u64>>,
    /// Sizes at which blocks could not be read.
    damaged: BTreeMap<BlockId, u64>,
}

/// Starts to watch the storage directory of the node `name`.
pub async fn start(settings: &Settings, node: &Arc<NodeComponents>, name: &str) {
    let root = &settings.args.storage_path;
    // There the blocks are in the bucket already, or the sidecar uploads them.
    let others = [node.blocks.bucket.local_root(), settings.args.sidecar.prometheus_data_dir.as_deref()];
    if others.into_iter().flatten().any(|dir| dir.canonicalize().ok() == root.canonicalize().ok()) {
        return;
    }
    let imported = match ImportedBlocks::read(root) {
        Ok(imported) => imported,
        Err(why) => return tracing::error!(err = why, "blocks in the storage directory are not imported"),
    };
    let mut backfill = Backfill {
        importer: BlockImporter::new(settings, node, name, "backfill"),
        imported,
        sizes: None,
        damaged: BTreeMap::new(),
    };
    let (looked, first_look) = tokio::sync::oneshot::channel();
    node.runtime.net.spawn(async move {
        let mut result = backfill.import_new().await;
        let _ = looked.send(());
        loop {
            if let Err(why) = &result {
                tracing::warn!(err = why, "cannot import a block from the storage directory, will retry");
            }
            tokio::time::sleep(if result.is_ok() { LOOK } else { RETRY }).await;
            result = backfill.import_new().await;
        }
    });
    let _ = tokio::time::timeout(START_PATIENCE, first_look).await;
}

impl Backfill {
    async fn import_new(&mut self) -> Result<(), String> {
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
            self.importer.node.blocks.bucket.check_writable().map_err(|e| e.to_string())?;
            if let Err(why) = self.importer.on_pool(move || Block::open(&path).and_then(|b| b.verify())).await
            {
                tracing::error!(block = %block.id, err = why, "block cannot be read and is not imported");
                self.damaged.insert(block.id, size);
                continue;
            }
            if let Err(why) = self.importer.import(block.clone()).await {
                result = Err(format!("block {}: {why}", block.id));
                continue;
            }
            self.imported.add(&block);
            self.imported.save()?;
            has_new = true;
            tracing::info!(path = %block.path.display(), "block imported; the original can be deleted");
        }
        if has_new {
            self.importer.node.blocks.catalogue.refresh().await?;
        }
        result
    }
}

impl BlockImporter {
    /// The importer of the node `name`, with the directory `staging` in its storage.
    pub fn new(settings: &Settings, node: &Arc<NodeComponents>, name: &str, staging: &str) -> Self {
        let staging = settings.args.storage_path.join(staging);
        Self { node: node.clone(), name: name.to_owned(), staging, own_bucket: settings.own_bucket }
    }

    /// Queries see the block after the next refresh of the catalogue.
    pub async fn import(&self, block: BlockEntry) -> Result<(), String> {
        let copied = self.copy_to_bucket(block).await;
        let _ = std::fs::remove_dir_all(&self.staging);
        copied
    }

    async fn copy_to_bucket(&self, block: BlockEntry) -> Result<(), String> {
        let (blocks, id, staging) = (&self.node.blocks, block.id, self.staging.clone());
        let mut view = blocks.catalogue.view.load_full();
        if !view.was_read() {
            view = blocks.catalogue.refresh().await?;
        }
        if view.contains_samples_of(id) {
            return Ok(());
        }
        let mut thanos = thanos_section(&blocks.external.get());
        let meta = BlockMeta::read(&block.path).map_err(|e| e.to_string())?;
        // Imported blocks may overlap each other, and the list of the bucket may not have the last one yet.
        blocks.block_pool.own_blocks().describe(
            &mut thanos,
            (meta.min_time, meta.max_time),
            &id.to_string(),
            view.blocks(),
        );
        let path = self.on_pool(move || import_block(&block, &staging, &thanos)).await?;
        if let Some(root) = blocks.bucket.local_root().filter(|_| self.own_bucket).map(PathBuf::from) {
            return self.on_pool(move || link_block(&BlockEntry { id, path }, &root).map(drop)).await;
        }
        let mut meta = BlockMeta::read(&path).map_err(|e| e.to_string())?;
        let origin = BlockOrigin { by: self.name.clone(), ..BlockOrigin::default() };
        for attempt in 0..ATTEMPTS {
            if publish(&blocks.bucket, &path, &meta, &origin).await?.0 == PublishOutcome::Published {
                return Ok(());
            }
            meta.ulid = block_id(&id.to_string(), ReplicaSlot(0), (meta.min_time, meta.max_time), attempt);
        }
        Err(format!("{ATTEMPTS} uploads were aborted from outside. Check which program changes the bucket"))
    }

    pub async fn on_pool<T: Send + 'static, E: ToString>(
        &self,
        work: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, String> {
        self.node
            .runtime
            .pool
            .run(move || work().map_err(|e| e.to_string()))
            .await
            .map_err(|e| e.to_string())?
    }
}
