//! The blocks of one backup, and which of them a restore needs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use futures::{StreamExt, stream};
use koios_block::{Block, BlockMeta, Tombstones};
use koios_compact::Extraction;
use koios_compact::series_changes::{AppliedChanges, selectors_in_block};
use koios_model::timestamp::rfc3339;
use koios_model::{BlockId, SystemClock};
use koios_objstore::BucketConfig;
use koios_objstore::block_transfer::{META, fetch_block};
use koios_store::{Catalogue, CatalogueView, VisibilityDelays};
use koios_tenant::{BLOCK_LABEL, DEFAULT_TENANT};

use super::destination::{Destination, Manifest, REQUESTS_AT_ONCE};
use crate::{Result, Selection, TransferError};

pub(super) struct Contents {
    destination: Destination,
    /// Of a copy of a bucket or a snapshot, it has only `missing`.
    pub manifest: Manifest,
    /// Oldest first.
    pub blocks: Vec<Arc<BlockMeta>>,
}

/// The tenant whose series a block has.
pub(super) fn tenant_of(meta: &BlockMeta) -> &str {
    meta.thanos
        .as_ref()
        .and_then(|thanos| thanos.labels.get(BLOCK_LABEL))
        .map_or(DEFAULT_TENANT, String::as_str)
}

impl Contents {
    /// Reads the last backup that is not later than `until_ms`.
    pub async fn read(place: &BucketConfig, until_ms: Option<i64>) -> Result<Self> {
        let destination = Destination::open_existing(place).await?;
        let (mut manifest, view) = if destination.has_manifests {
            let Some(time_ms) = chosen_time(&destination.times().await?, until_ms) else {
                let before = until_ms.map(|ms| format!(" of {} or earlier", rfc3339(ms))).unwrap_or_default();
                return Err(TransferError::input(
                    place.location(),
                    format!("it has no finished backup{before}"),
                ));
            };
            let manifest = destination.manifest(time_ms).await?;
            let view = Self::metas(&destination, &manifest).await?;
            (manifest, view)
        } else {
            let delays = VisibilityDelays { ignore_deletion_marks_ms: i64::MAX, consistency_delay_ms: 0 };
            let mut catalogue = Catalogue::new(destination.bucket.clone(), SystemClock::shared(), delays);
            let view =
                catalogue.refresh().await.map_err(|why| TransferError::input(place.location(), why))?;
            if view.blocks().is_empty() {
                return Err(TransferError::input(place.location(), "it has neither backups nor blocks"));
            }
            (Manifest::default(), view)
        };
        manifest.missing.extend(
            view.damaged_blocks().iter().map(|(id, why)| format!("block {id} cannot be read: {why}")),
        );
        let mut blocks = finest(Vec::from_iter(view.active_blocks().cloned()));
        blocks.sort_by_key(|meta| (meta.min_time, meta.ulid));
        Ok(Self { destination, manifest, blocks })
    }

    async fn metas(destination: &Destination, manifest: &Manifest) -> Result<Arc<CatalogueView>> {
        let mut metas = BTreeMap::new();
        let mut damaged = BTreeMap::new();
        let ids = Vec::from_iter(manifest.blocks.keys().filter_map(|id| id.parse::<BlockId>().ok()));
        let mut reads = stream::iter(ids)
            .map(|id| async move { (id, destination.bucket.find(&format!("{id}/{META}")).await) })
            .buffer_unordered(REQUESTS_AT_ONCE);
        while let Some((id, read)) = reads.next().await {
            let found = read?.ok_or("it is missing".to_owned());
            match found.and_then(|bytes| BlockMeta::parse(&bytes).map_err(|why| why.to_string())) {
                Ok(meta) => _ = metas.insert(id, Arc::new(meta)),
                Err(why) => _ = damaged.insert(id, why),
            }
        }
        Ok(Arc::new(CatalogueView::new(metas, damaged)))
    }

    /// Leaves out the blocks of other times and tenants.
    pub fn narrow(&mut self, selection: &Selection, tenant: Option<&str>) -> Result {
        let tenants = BTreeSet::from_iter(self.blocks.iter().map(|meta| tenant_of(meta)));
        if tenant.is_some_and(|name| !tenants.contains(name)) {
            let why =
                format!("the backup has no such tenant. It has: {}", Vec::from_iter(tenants).join(", "));
            return Err(TransferError::input("--tenant", why));
        }
        let (first, last) = selection.range();
        self.blocks
            .retain(|meta| meta.overlaps(first, last) && tenant.is_none_or(|name| name == tenant_of(meta)));
        Ok(())
    }

    /// Writes the selected samples of a block as a new block below `parent`, and verifies it. `None` if it has none.
    ///
    /// # Errors
    /// `TransferError::Block` if only this block is at fault.
    pub async fn extract(
        &self,
        meta: &BlockMeta,
        all: &Extraction,
        parent: &Path,
    ) -> Result<Option<BlockMeta>> {
        let bucket = &self.destination.bucket;
        let id = meta.ulid;
        let selectors = selectors_in_block(meta, &all.selectors);
        if selectors.is_empty() {
            return Ok(None);
        }
        let fetched = tempfile::tempdir_in(parent).map_err(TransferError::io(parent.display()))?;
        let dir = match bucket.local_block_dir(id) {
            Some(dir) => dir,
            None => fetch_block(bucket, fetched.path(), id).await?,
        };
        let damaged = |why: &dyn std::fmt::Display| TransferError::Block { id, why: why.to_string() };
        let mut block = Block::open(&dir).map_err(|why| damaged(&why))?;
        if let Some(Some(name)) = self.manifest.blocks.get(&id.to_string()) {
            let bytes = bucket
                .find(&format!("{id}/{name}"))
                .await?
                .ok_or_else(|| damaged(&"its tombstones are missing"))?;
            block.set_tombstones(Tombstones::decode(&bytes).map_err(|why| damaged(&why))?);
        }
        Extraction { selectors, ..all.clone() }.write(block, parent).map_err(|why| damaged(&why))
    }
}

/// The last of the `times` up to `until_ms`. A whole second means all of that second, unless it is the time of a backup.
fn chosen_time(times: &BTreeSet<i64>, until_ms: Option<i64>) -> Option<i64> {
    let last_ms = match until_ms {
        Some(ms) if ms % 1000 == 0 && !times.contains(&ms) => ms.saturating_add(999),
        Some(ms) => ms,
        None => i64::MAX,
    };
    times.range(..=last_ms).next_back().copied()
}

/// Leaves out the downsampled blocks that a cluster can make again from the others.
fn finest(blocks: Vec<Arc<BlockMeta>>) -> Vec<Arc<BlockMeta>> {
    let mut resolutions = BTreeMap::new();
    for meta in blocks.iter().filter(|meta| AppliedChanges::of(meta).coarser_until.is_none()) {
        for source in &meta.compaction.sources {
            let finest = resolutions.entry((meta.part(), *source)).or_insert(meta.resolution());
            *finest = meta.resolution().min(*finest);
        }
    }
    let has_finer = |meta: &BlockMeta| {
        let is_finer = |source: &BlockId| {
            resolutions.get(&(meta.part(), *source)).is_some_and(|r| *r < meta.resolution())
        };
        !meta.compaction.sources.is_empty() && meta.compaction.sources.iter().all(is_finer)
    };
    blocks.iter().filter(|meta| !has_finer(meta)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_listed_time_chooses_its_own_backup() {
        let times = BTreeSet::from([44_000, 44_965, 46_100]);
        for time in &times {
            assert_eq!(chosen_time(&times, Some(*time)), Some(*time));
        }
        let chosen = [Some(43_000), Some(45_000), Some(46_000), None].map(|until| chosen_time(&times, until));
        assert_eq!(chosen, [None, Some(44_965), Some(46_100), Some(46_100)]);
    }
}
