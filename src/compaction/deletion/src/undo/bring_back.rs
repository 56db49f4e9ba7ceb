//! Brings the samples of one kept block back, as a new block, which is in the scope of no earlier deletion.
//!
//! Deletions are independent of each other. So what a later one selects stays deleted, and is kept for the undo of that one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use koios_block::{Block, BlockMeta};
use koios_bucket_compaction::SeriesDeletion;
use koios_cluster::document::Document;
use koios_compact::series_holdings::BlockComparison;
use koios_compact::{Extraction, add_deletions};
use koios_node_storage::StorageError;
use koios_node_storage::removed_blocks::KeptBlock;
use koios_peer_calls::PeerCalls;
use koios_placement::KnownDeletion;
use koios_runtime::disk::{blocking, create_dir, remove_dir};
use koios_store::block_import::backup_list::CompareRequest;
use koios_store::block_import::{BlockSource, Check};

use super::ReturnedSamples;
use crate::deletions::selectors;
use crate::{AdminError, Deletions};

/// The temporary directory below the storage path.
const SCRATCH: &str = "undoing";

/// The deletions that have not seen a kept block, and still hold.
fn later_deletions<'a>(log: &'a [KnownDeletion], kept: &KeptBlock) -> Vec<&'a KnownDeletion> {
    let deletion = log.iter().position(|known| known.id == kept.change && known.rewrite.is_none());
    let later = match deletion {
        Some(at) => &log[at + 1..],
        None => &log[log.partition_point(|known| known.at < kept.kept_ms)..],
    };
    let undone = BTreeSet::from_iter(log.iter().filter_map(KnownDeletion::undoes));
    later.iter().filter(|other| other.rewrite.is_none() && !undone.contains(&*other.id)).collect()
}

impl Deletions {
    /// Writes the samples that the change of a kept block has removed as a block below `scratch`, whose content is deleted
    /// first. Returns its directory; `None` if there are none. The same `origin` gives the same id.
    ///
    /// # Errors
    /// When the kept block cannot be read, or the new one cannot be written.
    pub async fn removed_samples(
        &self,
        kept: &KeptBlock,
        origin: &str,
        scratch: &Path,
    ) -> Result<Option<PathBuf>, AdminError> {
        remove_dir(scratch);
        create_dir(scratch).map_err(StorageError::file(scratch))?;
        let block = self.storage.removed.open_block(kept, scratch).await?;
        let change = self.log.read().all().find(|known| known.id == kept.change).cloned();
        let extraction = self.extraction(change.as_ref(), block.meta(), origin)?;
        self.extract(extraction, block, scratch).await
    }

    /// Selects the samples of a change in a block; without a change, all.
    fn extraction(
        &self,
        change: Option<&KnownDeletion>,
        meta: &BlockMeta,
        origin: &str,
    ) -> Result<Extraction, AdminError> {
        let (origin, rewrites) = (origin.to_owned(), BTreeSet::new());
        let Some(change) = change else {
            return Ok(Extraction {
                origin,
                selectors: vec![Vec::new()],
                range: (i64::MIN, i64::MAX),
                rewrites,
            });
        };
        let sets = koios_promql::parse_selectors(selectors(change).iter().map(String::as_str))?;
        let range = (change.mint, change.maxt);
        let selectors = SeriesDeletion::new(&sets, range, self.storage.own_blocks()).inside(meta)?;
        let rewrites = BTreeSet::from_iter(change.rewrite.as_ref().map(|_| change.id.clone()));
        Ok(Extraction { origin, selectors, range, rewrites })
    }

    async fn extract(
        &self,
        extraction: Extraction,
        block: Block,
        parent: &Path,
    ) -> Result<Option<PathBuf>, AdminError> {
        let dir = parent.to_owned();
        let made = self.storage.pool.run(move || extraction.write(block, &dir)).await;
        let made = made.map_err(StorageError::from)?.map_err(StorageError::from)?;
        Ok(made.map(|meta| parent.join(meta.ulid.to_string())))
    }

    pub(super) async fn bring_back(
        &self,
        calls: &PeerCalls,
        kept: &KeptBlock,
        undo: &str,
    ) -> Result<ReturnedSamples, AdminError> {
        let scratch = self.storage.dir.join(SCRATCH);
        let returned = self.bring_back_through(calls, kept, undo, &scratch).await;
        remove_dir(&scratch);
        returned
    }

    async fn bring_back_through(
        &self,
        calls: &PeerCalls,
        kept: &KeptBlock,
        undo: &str,
        scratch: &Path,
    ) -> Result<ReturnedSamples, AdminError> {
        let (storage, log, mut returned) =
            (&self.storage, self.log.read().shared(), ReturnedSamples::default());
        let Some(dir) = self.removed_samples(kept, undo, scratch).await? else { return Ok(returned) };
        let meta = BlockMeta::read(&dir).map_err(StorageError::from)?;
        if log.iter().all(|known| known.id != kept.change) && self.setup.retention.has_ended_for(&meta) {
            return Err(AdminError::StillExpired);
        }
        let later = later_deletions(&log, kept);
        for deletion in &later {
            if self.delete_again(deletion, &dir, scratch).await? {
                returned.still_deleted.insert(deletion.id.clone(), deletion.selectors.clone());
            }
        }
        let block = blocking(|| Block::open(&dir)).map_err(StorageError::from)?;
        let rest = if returned.still_deleted.is_empty() {
            Some(dir)
        } else {
            let rewrites = koios_compact::series_changes::AppliedChanges::of(&meta).rewrites;
            self.extract(Extraction { rewrites, ..self.extraction(None, &meta, undo)? }, block, scratch)
                .await?
        };
        let Some(dir) = rest else { return Ok(returned) };
        returned.add(self.count_lacking(calls, &dir).await?);

        // A deletion that comes after this finds the block.
        let _no_deletion = self.pause().await?;
        if later_deletions(&self.log.read().shared(), kept) != later {
            return Err(AdminError::storage("series were deleted meanwhile"));
        }
        let source = BlockSource::Directory(&dir, Check::Index);
        let id = storage.import(source, None).await.map_err(StorageError::from)?;
        if !storage.catalogue.refresh().await?.contains_samples_of(id) && meta.resolution() == 0 {
            return Err(AdminError::storage(format!("the bucket does not show block {id}")));
        }
        storage.follow_blocks();
        storage.ledger.publish(&self.setup.gossip);
        tracing::info!(block = %id, change = kept.change, samples = returned.samples, "removed samples brought back");
        Ok(returned)
    }

    /// Moves the samples of a deletion from the block in `dir` to a kept block. Returns whether it had any.
    async fn delete_again(
        &self,
        deletion: &KnownDeletion,
        dir: &Path,
        scratch: &Path,
    ) -> Result<bool, AdminError> {
        let block = blocking(|| Block::open(dir)).map_err(StorageError::from)?;
        let extraction = self.extraction(Some(deletion), block.meta(), &deletion.id)?;
        let mut tombstones = block.tombstones().clone();
        let touched =
            blocking(|| add_deletions(&block, &mut tombstones, &extraction.selectors, extraction.range));
        if touched.map_err(StorageError::from)? == 0 {
            return Ok(false);
        }
        let id = extraction.output_id(block.meta());
        let Some(made) = self.extract(extraction, block, scratch).await? else { return Ok(false) };
        let take = |folder: &Path| {
            std::fs::rename(&made, folder.join(id.to_string()))
                .map(|()| true)
                .map_err(StorageError::file(&made))
        };
        let kept = KeptBlock { kept_ms: deletion.at, change: deletion.id.clone(), id };
        blocking(|| self.storage.removed.keep_as(kept, take))?;
        self.storage.removed.upload().await?;
        blocking(|| tombstones.write(dir)).map_err(StorageError::from)?;
        Ok(true)
    }

    async fn count_lacking(&self, calls: &PeerCalls, dir: &Path) -> Result<ReturnedSamples, StorageError> {
        let block = blocking(|| Block::open(dir))?;
        let mut request = CompareRequest { block: block.meta().clone(), batch: None };
        // A window of a downsampled block is no sample.
        if request.block.resolution() > 0 {
            return Ok(ReturnedSamples::default());
        }
        let mut comparison = blocking(|| BlockComparison::new(block))?;
        loop {
            let response = self.compare(calls, &request).await;
            request.batch.iter().for_each(|batch| comparison.take(batch, &response.lacking));
            request.batch = blocking(|| comparison.next_batch())?;
            if request.batch.is_none() {
                let (series, samples) = (comparison.series.into_iter().collect(), comparison.samples);
                return Ok(ReturnedSamples { series, samples, ..ReturnedSamples::default() });
            }
        }
    }
}
