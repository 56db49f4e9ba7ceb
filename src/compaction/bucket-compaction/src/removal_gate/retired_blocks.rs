//! Deletes blocks of the node's own bucket, but none while a query reads it.
//!
//! A block without a replacement is first removed from the list of blocks; a block with one is already hidden. Its files
//! are deleted after the time `keep`, which is longer than any query. After a crash in between, the next round finds the
//! same blocks again.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_block::remove_block;
use koios_model::BlockId;
use koios_node_storage::StorageError;
use koios_store::CatalogueView;
use koios_store::block_import::publish::list_block_objects;
use koios_store::disk_room::FileSystemRoom;

use crate::local_bucket::LocalBucket;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A block that will be deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetiredBlock {
    /// Time of retirement, monotonic nanoseconds.
    since: u64,
    /// No other block replaces it, so it was removed from the list of blocks.
    withdrawn: bool,
}

impl LocalBucket {
    /// Retires the blocks that another block in the list replaces.
    pub(crate) fn retire_superseded(&self, view: &CatalogueView) {
        let since = self.storage.clock.mono_ns();
        let mut leaving = self.leaving.lock();
        for id in view.blocks().keys().filter(|id| view.is_superseded(**id)) {
            leaving.entry(*id).or_insert(RetiredBlock { since, withdrawn: false });
        }
    }

    /// Retires blocks without a replacement: queries that start later do not see them. Blocks that they had
    /// replaced are retired too, because they would become visible again.
    pub(crate) async fn retire(&self, ids: &[BlockId]) -> Result<(), StorageError> {
        self.storage.ledger.apply(koios_ledger::Event::BlocksRetired(ids));
        self.withdraw(ids).await
    }

    /// As `retire`, but other nodes learn that these copies are gone.
    pub(super) async fn withdraw(&self, ids: &[BlockId]) -> Result<(), StorageError> {
        let (since, view) = (self.storage.clock.mono_ns(), self.storage.view());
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
        Ok(self.storage.catalogue.actor.withdraw(withdrawn, TIMEOUT).await?)
    }

    /// Deletes the files of blocks that were retired long enough ago. Returns their number.
    pub(crate) async fn remove_retired_files(&self, view: &CatalogueView) -> Result<usize, StorageError> {
        // On a full disk new samples matter more than a running query, which keeps the blocks that it has opened.
        let is_full = FileSystemRoom::of(&self.root).is_ok_and(|room| room.is_full());
        let (now, keep) =
            (self.storage.clock.mono_ns(), if is_full { 0 } else { self.setup.keep.as_nanos() as u64 });
        let due: Vec<BlockId> = {
            let mut leaving = self.leaving.lock();
            // The replacement of a block may have turned out to be corrupted meanwhile.
            let needed = |id: &BlockId| view.blocks().contains_key(id) && !view.is_superseded(*id);
            leaving.retain(|id, l| l.withdrawn || !needed(id));
            leaving.iter().filter(|(_, l)| now - l.since >= keep).map(|(id, _)| *id).collect()
        };
        let (mut removed, mut outcome) = (0, Ok(()));
        for id in due {
            outcome =
                outcome.and(self.remove_files(view, id).await.map(|is_gone| removed += usize::from(is_gone)));
        }
        outcome.map(|()| removed)
    }

    async fn remove_files(&self, view: &CatalogueView, id: BlockId) -> Result<bool, StorageError> {
        if !self.is_dispensable(view, id).await? {
            return Ok(false);
        }
        let root = self.root.clone();
        self.storage.pool.run(move || remove_block(&root, id).map_err(StorageError::from)).await??;
        // The space of a file is free only when it is no longer mapped.
        self.storage.block_pool.close_for_reload(id);
        self.leaving.lock().remove(&id);
        self.stats.removed.fetch_add(1, Ordering::Relaxed);
        tracing::info!(block = %id, "block deleted");
        Ok(true)
    }

    /// False if a retired block is still listed, and all blocks that replace it lack files.
    async fn is_dispensable(&self, view: &CatalogueView, id: BlockId) -> Result<bool, StorageError> {
        let Some(retired) = view.blocks().get(&id) else { return Ok(true) };
        let mut is_dispensable = true;
        for other in view.blocks().values().filter(|other| other.supersedes(retired)) {
            let objects = list_block_objects(&self.storage.bucket, other.ulid).await?;
            is_dispensable = objects.check_files(Some(other)).complete;
            if is_dispensable {
                break;
            }
        }
        Ok(is_dispensable)
    }

    /// Ids of the retired blocks.
    pub(crate) fn retired_blocks(&self) -> BTreeSet<BlockId> {
        self.leaving.lock().keys().copied().collect()
    }
}
