//! The blocks of one backup, and which of them a restore needs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::{StreamExt, stream};
use koios_block::{Block, BlockMeta, Tombstones};
use koios_compact::Extraction;
use koios_compact::series_changes::{AppliedChanges, selectors_in_block};
use koios_model::timestamp::rfc3339;
use koios_model::{BlockId, SystemClock};
use koios_objstore::block_transfer::{META, fetch_block};
use koios_objstore::{Bucket, BucketConfig};
use koios_store::{Catalogue, CatalogueView, VisibilityDelays};
use koios_tenant::{BLOCK_LABEL, DEFAULT_TENANT};

use super::cluster::damaged;
use super::destination::{Destination, Manifest, REQUESTS_AT_ONCE};
use crate::{Result, Selection, TransferError};

/// What a backup, a copy of a bucket or a snapshot has.
pub struct Contents {
    destination: Destination,
    /// Of a copy of a bucket or a snapshot, it has only `missing` and `rules`.
    pub(super) manifest: Manifest,
    /// Oldest first.
    pub(super) blocks: Vec<Arc<BlockMeta>>,
    /// The directories of those that are not blocks of the place.
    added: BTreeMap<BlockId, PathBuf>,
}

/// What a copy of a bucket or a snapshot has beside its blocks.
#[derive(Debug, Default)]
pub struct Additions {
    /// The directories of further blocks.
    pub blocks: Vec<PathBuf>,
    /// As `Manifest::rules`.
    pub rules: serde_json::Value,
    /// One sentence for each part that cannot be restored.
    pub missing: Vec<String>,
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
    ///
    /// # Errors
    /// When the place cannot be read, or has no such backup.
    pub async fn read(place: &BucketConfig, until_ms: Option<i64>) -> Result<Self> {
        let destination = Destination::open_existing(place).await?;
        if !destination.has_manifests {
            let delays = VisibilityDelays { ignore_deletion_marks_ms: i64::MAX, consistency_delay_ms: 0 };
            let mut catalogue = Catalogue::new(destination.bucket.clone(), SystemClock::shared(), delays);
            let view =
                catalogue.refresh().await.map_err(|why| TransferError::input(place.location(), why))?;
            return Ok(Self::of_view(destination, Manifest::default(), &view));
        }
        let Some(time_ms) = chosen_time(&destination.times().await?, until_ms) else {
            let before = until_ms.map(|ms| format!(" of {} or earlier", rfc3339(ms))).unwrap_or_default();
            return Err(TransferError::input(place.location(), format!("it has no finished backup{before}")));
        };
        let manifest = destination.manifest(time_ms).await?;
        Self::of_backup(destination, manifest).await
    }

    pub(super) async fn of_backup(destination: Destination, manifest: Manifest) -> Result<Self> {
        let mut metas = BTreeMap::new();
        let mut damaged = BTreeMap::new();
        let ids = Vec::from_iter(manifest.blocks.keys().filter_map(|id| id.parse::<BlockId>().ok()));
        let bucket = &destination.bucket.clone();
        let mut reads = stream::iter(ids)
            .map(|id| async move { (id, bucket.find(&format!("{id}/{META}")).await) })
            .buffer_unordered(REQUESTS_AT_ONCE);
        while let Some((id, read)) = reads.next().await {
            let found = read?.ok_or("it is missing".to_owned());
            match found.and_then(|bytes| BlockMeta::parse(&bytes).map_err(|why| why.to_string())) {
                Ok(meta) => _ = metas.insert(id, Arc::new(meta)),
                Err(why) => _ = damaged.insert(id, why),
            }
        }
        Ok(Self::of_view(destination, manifest, &CatalogueView::new(metas, damaged)))
    }

    fn of_view(destination: Destination, mut manifest: Manifest, view: &CatalogueView) -> Self {
        manifest.missing.extend(
            view.damaged_blocks().iter().map(|(id, why)| format!("block {id} cannot be read: {why}")),
        );
        let blocks = finest(view.active_blocks().cloned().collect());
        Self { destination, manifest, blocks, added: BTreeMap::new() }
    }

    /// The place, if it is a copy of a bucket or a snapshot.
    pub fn copied_bucket(&self) -> Option<&Bucket> {
        (!self.destination.has_manifests).then_some(&self.destination.bucket)
    }

    /// Adds what such a place has beside its blocks.
    ///
    /// # Errors
    /// When it has nothing at all.
    pub fn add(&mut self, additions: Additions) -> Result {
        self.manifest.missing.extend(additions.missing);
        self.manifest.rules = additions.rules;
        for dir in additions.blocks {
            match BlockMeta::read(&dir) {
                Ok(meta) => {
                    self.added.insert(meta.ulid, dir);
                    self.blocks.push(meta.into());
                }
                Err(why) => self.manifest.missing.push(why.to_string()),
            }
        }
        self.blocks = finest(std::mem::take(&mut self.blocks));
        if self.blocks.is_empty() && self.manifest.rules.is_null() && self.manifest.missing.is_empty() {
            return Err(TransferError::input(
                self.destination.bucket.name(),
                "it has neither backups nor blocks",
            ));
        }
        Ok(())
    }

    /// The time of the last backup of another cluster in the same place, milliseconds.
    pub(super) async fn last_of_other_cluster(&self) -> Option<i64> {
        let all = self.destination.manifests().await.ok()?;
        all.iter().rfind(|other| !other.has_cluster_of(&self.manifest)).map(|other| other.time_ms)
    }

    /// Leaves out the blocks of other times and tenants.
    pub(super) fn narrow(&mut self, selection: &Selection, tenant: Option<&str>) -> Result {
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

    /// Opens a block with its tombstones. One of an object store is fetched into `scratch`.
    ///
    /// # Errors
    /// `TransferError::Block` if only this block is at fault.
    pub(super) async fn open(&self, meta: &BlockMeta, scratch: &Path) -> Result<Block> {
        let (bucket, id) = (&self.destination.bucket, meta.ulid);
        let dir = match self.added.get(&id).cloned().or_else(|| bucket.local_block_dir(id)) {
            Some(dir) => dir,
            None => fetch_block(bucket, scratch, id).await?,
        };
        let mut block = Block::open(&dir).map_err(damaged(id))?;
        if let Some(Some(name)) = self.manifest.blocks.get(&id.to_string()) {
            let bytes = bucket.find(&format!("{id}/{name}")).await?;
            let bytes = bytes.ok_or("its tombstones are missing").map_err(damaged(id))?;
            block.set_tombstones(Tombstones::decode(&bytes).map_err(damaged(id))?);
        }
        Ok(block)
    }
}

/// The part of a restore that concerns one block; `None` if its external labels rule it out.
pub(super) fn extraction_of(meta: &BlockMeta, all: &Extraction) -> Option<Extraction> {
    let selectors = selectors_in_block(meta, &all.selectors);
    (!selectors.is_empty()).then(|| Extraction { selectors, ..all.clone() })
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

/// Leaves out the downsampled blocks that a cluster can make again from the others, and sorts by time.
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
    let mut finest = Vec::from_iter(blocks.iter().filter(|meta| !has_finer(meta)).cloned());
    finest.sort_by_key(|meta| (meta.min_time, meta.ulid));
    finest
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
