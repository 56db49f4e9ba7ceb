//! The blocks of a node: its bucket, the list of blocks in it, and the open ones.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use koios_block::BlockMeta;
use koios_ledger::{Event, SharedLedger};
use koios_model::{BlockId, Clock, Labels, Reloadable, TimeRange};
use koios_objstore::Bucket;
use koios_scheduler::ComputePool;
use koios_store::block_import::{BlockSource, ImportError, ImportTarget, Labelling, import_block};
use koios_store::{BlockPool, CatalogueView, OwnBlocks};
use tokio::runtime::Handle;
use tokio::sync::Mutex;

use crate::catalogue_handle::CatalogueHandle;
use crate::error::StorageError;
use crate::recently_cut::RecentlyCutBlocks;
use crate::removed_blocks::RemovedBlocks;

/// One instance per process. It exists before the bucket is read.
pub struct BlockStorage {
    /// Name of this node.
    pub node: String,
    /// The storage directory.
    pub dir: PathBuf,
    /// Whether writes to its disk hang. The node then takes no work that others would wait for.
    pub disk_hangs: Arc<AtomicBool>,
    /// Length of a block that is cut from the head, milliseconds.
    pub block_range_ms: i64,
    /// Held while the head is written to blocks and truncated, and by work that must not run meanwhile.
    pub cutting: Arc<Mutex<()>>,
    /// The blocks that the head was written to recently, which its responses name.
    pub recently_cut: RecentlyCutBlocks,
    /// Which data of this node is unreplicated or lost.
    pub ledger: SharedLedger,
    /// What recent changes have removed.
    pub removed: Arc<RemovedBlocks>,
    /// The current bucket.
    pub bucket: Bucket,
    /// Whether the bucket belongs to this node alone. Otherwise other nodes read it and clean it up.
    pub own_bucket: bool,
    /// The list of blocks in the bucket.
    pub catalogue: CatalogueHandle,
    /// The open blocks.
    pub block_pool: Arc<BlockPool>,
    /// External labels of the configuration.
    pub external: Reloadable<Labels>,
    /// Runs the reading and writing of blocks.
    pub pool: ComputePool,
    /// Runtime for requests to the bucket.
    pub net: Handle,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

impl BlockStorage {
    /// The current list of blocks.
    pub fn view(&self) -> Arc<CatalogueView> {
        self.catalogue.view.load_full()
    }

    /// Tells the ledger of the current list of blocks. That is read under its lock, so that it never goes back to an older one.
    pub fn follow_blocks(&self) {
        self.ledger.lock().apply(Event::Listed { catalogue: &self.view(), now_ms: self.clock.now_ms() });
    }

    /// Records that samples of this time are lost. Blocks.
    ///
    /// # Errors
    /// When the ledger cannot be saved. This process still knows the loss.
    pub fn record_loss(&self, range: TimeRange, has_copies: bool) -> Result<(), StorageError> {
        let unreplicated = if has_copies { &[][..] } else { &[range] };
        self.ledger.record(Event::Lost { all: &[range], unreplicated }).map_err(StorageError::other)
    }

    /// See `Event::BlockExpected`.
    pub fn expect_copy(&self, meta: &BlockMeta) {
        if self.own_bucket {
            self.ledger.apply(Event::BlockExpected(meta));
        }
    }

    /// Says which blocks are data of this cluster, and marks new ones as such.
    pub fn own_blocks(&self) -> &OwnBlocks {
        self.block_pool.own_blocks()
    }

    /// The directory of the bucket, if the bucket belongs to this node alone.
    pub fn own_root(&self) -> Option<&Path> {
        self.bucket.local_root().filter(|_| self.own_bucket)
    }

    /// Brings a block into the bucket as data of this cluster, unless it has the labels of another producer. `tenant` is
    /// that of a block without labels. Queries see it after the next refresh of the catalogue.
    ///
    /// # Errors
    /// `ImportError`. It is safe to repeat the call.
    pub async fn import(
        &self,
        source: BlockSource<'_>,
        tenant: Option<&str>,
    ) -> Result<BlockId, ImportError> {
        let view = self.view();
        let labelling =
            Labelling::Cluster { own: self.own_blocks(), bucket: view.blocks(), tenant, claims: true };
        import_block(source, labelling, self.import_target()).await
    }

    /// The bucket as the target of an import.
    pub fn import_target(&self) -> ImportTarget<'_> {
        self.own_root().map_or(ImportTarget::Shared(&self.bucket, &self.node), ImportTarget::Directory)
    }

    /// The temporary directory of the running deletion of series.
    pub fn deletion_dir(&self) -> PathBuf {
        self.dir.join("deleting")
    }

    /// The directory with the WALs of the shards.
    pub fn head_dir(&self) -> PathBuf {
        self.dir.join("head")
    }
}
