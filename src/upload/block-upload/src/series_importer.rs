//! Writes series of any age as a block, and puts it into the bucket as data of this cluster.
//!
//! The block may overlap others and the head: queries and compaction unite samples by their time. Bound: one block at a
//! time.

use std::path::Path;
use std::sync::Arc;

use koios_block::{BlockEntry, BlockError, BlockMetaExtras, BlockWriter};
use koios_cluster::Gossip;
use koios_model::{BlockId, ReplicaSlot};
use koios_node_storage::block_ids::block_id;
use koios_node_storage::{BlockStorage, StorageError};
use koios_remote_api::import::{BlockSeries, time_range};
use koios_store::block_import::Check;
use tokio::sync::Mutex;

use crate::block_importer::BlockImporter;

/// Puts series into the bucket.
#[derive(Clone)]
pub struct SeriesImporter {
    /// The blocks of this node.
    pub storage: Arc<BlockStorage>,
    /// Locked while its staging directory is in use.
    blocks: Arc<Mutex<BlockImporter>>,
    pub(crate) gossip: Arc<Gossip>,
}

impl SeriesImporter {
    /// An importer that publishes the ledger before it responds.
    pub fn new(blocks: BlockImporter, gossip: Arc<Gossip>) -> Self {
        Self { storage: blocks.storage.clone(), blocks: Arc::new(Mutex::new(blocks)), gossip }
    }

    /// Stores series of one tenant, so that the next query of this node sees them. Calls with the same `origin` and the
    /// same time range store one block. A block that is begun is finished, also if this call is dropped.
    ///
    /// # Errors
    /// The error of the disk or the bucket. It is safe to repeat the call.
    pub async fn import(
        &self,
        origin: &str,
        tenant: Option<String>,
        series: BlockSeries,
    ) -> Result<(), StorageError> {
        let Some((first, last)) = time_range(&series) else { return Ok(()) };
        self.storage.bucket.check_writable()?;
        let origin = format!("{origin}\n{}", tenant.as_deref().unwrap_or_default());
        let id = block_id(&origin, ReplicaSlot(0), (first, last + 1), 0);
        let (me, blocks) = (self.clone(), self.blocks.clone().lock_owned().await);
        let work = async move {
            // A crash may have left a block with this id.
            koios_runtime::disk::remove_dir(&blocks.staging);
            let dir = blocks.staging.join("new");
            koios_runtime::disk::create_dir(&dir).map_err(StorageError::file(&dir))?;
            let block = blocks.on_pool(move || write_block(&dir, id, &series, first, last + 1)).await?;
            let imported = blocks.import(&block, tenant.as_deref(), Check::Index).await;
            koios_runtime::disk::remove_dir(&blocks.staging);
            imported?;
            me.storage.catalogue.refresh().await?;
            me.storage.follow_blocks();
            me.storage.ledger.publish(&me.gossip);
            Ok::<(), StorageError>(())
        };
        self.storage.net.spawn(work).await?
    }
}

fn write_block(
    dir: &Path,
    id: BlockId,
    series: &BlockSeries,
    mint: i64,
    maxt: i64,
) -> Result<BlockEntry, BlockError> {
    let mut writer = BlockWriter::create(dir, id)?;
    for (labels, chunks) in series {
        koios_model::cooperative::yield_now();
        writer.add_series(labels, chunks)?;
    }
    writer.finish(mint, maxt, BlockMetaExtras::default())?;
    Ok(BlockEntry { id, path: dir.join(id.to_string()) })
}
