//! The head of a node together with its blocks, for the work that needs both.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_block::BlockMetaExtras;
use koios_heads::{HeadViews, IngestError};
use koios_model::{BlockId, Labels, Matcher, ReplicaSlot, TimeRange};
use koios_tsdb::{CutSeries, HeadDeletion, HeadView, WalSyncer, cut_block};

use crate::StorageError;
use crate::block_ids::block_id;
use crate::block_storage::BlockStorage;
use crate::head_parts::HeadPart;

/// What the work on stored samples requests of the actors that own the shards of the head.
#[async_trait]
pub trait HeadShards: Send + Sync {
    /// Deletes samples in all shards. Returns the number of affected series.
    async fn delete(&self, deletion: Arc<HeadDeletion>) -> Result<u64, IngestError>;
    /// The WAL of each shard.
    async fn wal_syncers(&self, timeout: Duration) -> Result<Vec<WalSyncer>, IngestError>;
    /// Waits until the appends that have begun are in the head.
    async fn settle(&self, from: i64) -> Result<(), IngestError>;
    /// The oldest timestamp of the appends since `settle` that reach its `from`, milliseconds.
    fn oldest_since_settled(&self) -> i64;
    /// By how much samples of a scrape may be older than the scrape, milliseconds.
    fn scrape_lag(&self) -> i64;
    /// Number of the shard for a series.
    fn shard_of(&self, slot: ReplicaSlot, labels: &Labels) -> usize;
}

/// One instance per process. It exists before the shards are open.
pub struct NodeStorage {
    /// The part for all work that does not need the head.
    pub blocks: Arc<BlockStorage>,
    /// Read-only views of all shards.
    pub heads: Arc<HeadViews>,
    /// The shards of the head.
    pub shards: Box<dyn HeadShards>,
}

impl NodeStorage {
    /// Whether the head or the blocks of this cluster have series of tenants.
    pub fn has_data_of_tenants(&self) -> bool {
        let (own, view) = (self.own_blocks(), self.view());
        // Without tenants, that label may be an external one.
        let is_external = own.labels().get(koios_tenant::BLOCK_LABEL).is_some();
        let mut blocks = view.active_blocks().filter(|meta| own.contains(meta) && !is_external);
        self.heads.largest_value(koios_tenant::names::STORED_LABEL).is_some()
            || blocks.any(|meta| koios_store::own_blocks::tenant_of(meta).is_some())
    }

    /// Writes the samples of the head as blocks below `dir`. The head does not change.
    ///
    /// # Errors
    /// When the head is not open, or a block cannot be written.
    pub async fn copy_head(&self, dir: &Path) -> Result<(), StorageError> {
        for cut in self.head_cuts(&[], TimeRange::EVER)? {
            let dir = dir.to_owned();
            self.pool.run(move || cut.write(&dir)).await??;
        }
        Ok(())
    }

    /// Keeps the samples of the head that a deletion is about to remove.
    ///
    /// # Errors
    /// As `copy_head`.
    pub async fn keep_deleted(&self, change: &str, deletion: &HeadDeletion) -> Result<(), StorageError> {
        for set in &deletion.sets {
            let cuts = self.head_cuts(set, TimeRange { from: deletion.mint, until: deletion.maxt })?;
            let removed = self.removed.clone();
            let change = change.to_owned();
            let keep = move |cut: HeadCut| removed.keep_with(&change, cut.id, |dir| cut.write(dir));
            self.pool.run(move || cuts.into_iter().try_for_each(keep)).await??;
        }
        Ok(())
    }

    /// One for each part of the head, with an id that no other call gives.
    fn head_cuts(&self, matchers: &[Matcher], times: TimeRange) -> Result<Vec<HeadCut>, StorageError> {
        let views = self.heads.all().map_err(StorageError::other)?;
        let stats = self.heads.stats().ok_or("the head is not open yet")?;
        let range = (stats.min_time.max(times.from), stats.max_time.min(times.until).saturating_add(1));
        if range.0 >= range.1 {
            return Ok(Vec::new());
        }
        let origin = format!("{} {} {} {matchers:?}", self.node, self.clock.now_ms(), self.clock.mono_ns());
        let cut = |part: HeadPart| {
            let mut series = part.series();
            series.matchers.extend_from_slice(matchers);
            let id = block_id(&part.origin(&origin), part.slot, range, 0);
            HeadCut { views: views.to_vec(), series, range, id, extras: part.extras(&self.external.get()) }
        };
        Ok(HeadPart::all(&views).into_iter().map(cut).collect())
    }
}

/// A block that is to be written from the head.
struct HeadCut {
    views: Vec<Arc<HeadView>>,
    series: CutSeries,
    range: (i64, i64),
    id: BlockId,
    extras: BlockMetaExtras,
}

impl HeadCut {
    /// Returns whether it has samples.
    fn write(self, dir: &Path) -> Result<bool, StorageError> {
        let Self { views, series, range, id, extras } = self;
        Ok(cut_block(&views, series, range.0, range.1, dir, id, extras)?.is_some())
    }
}

impl std::ops::Deref for NodeStorage {
    type Target = BlockStorage;

    fn deref(&self) -> &BlockStorage {
        &self.blocks
    }
}
