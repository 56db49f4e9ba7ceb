//! Decides which old backups go: those of the same cluster that have nothing which it has lost since.
//!
//! A block counts as kept if the new backup has it, or what was compacted from it. Any other is compared with the cluster,
//! sample by sample, without what users have deleted or rewritten and what the retention ends.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use koios_block::BlockMeta;
use koios_compact::add_deletions;
use koios_compact::series_changes::selectors_in_block;
use koios_compact::series_holdings::BlockComparison;
use koios_model::timestamp::rfc3339;
use koios_store::block_import::backup_list::{CompareRequest, IntendedChange};

use super::cluster::{Cluster, compare_next, damaged};
use super::contents::Contents;
use super::destination::{Destination, Manifest};
use crate::{Result, TransferError};

/// The removal of old backups after a complete one.
pub(super) struct Prune<'a, C> {
    pub cluster: &'a C,
    pub destination: &'a Destination,
    /// Has room for one block.
    pub scratch: &'a Path,
}

impl<C: Cluster> Prune<'_, C> {
    /// Removes those before the last `keep` complete ones. Returns their number, and a sentence about each that stays.
    pub async fn run(&self, new: &Manifest, keep: usize) -> Result<(usize, Vec<String>)> {
        let all = self.destination.manifests().await?;
        let (own, others): (Vec<_>, Vec<_>) = all.iter().partition(|old| old.has_cluster_of(new));
        let mut notes = Vec::from_iter(others.last().map(|last| {
            format!(
                "the backups of another cluster stay in this place. Its last one is of {}",
                rfc3339(last.time_ms)
            )
        }));
        let complete = own.iter().rev().filter(|manifest| manifest.missing.is_empty());
        let first_kept_ms = complete.map(|manifest| manifest.time_ms).nth(keep.saturating_sub(1));
        let is_old = |old: &&&Manifest| first_kept_ms.is_some_and(|ms| old.time_ms < ms.min(new.time_ms));
        let (old, mut removed) = (Vec::from_iter(own.iter().filter(is_old)), BTreeSet::new());
        if !old.is_empty() {
            let changes = BTreeMap::from_iter(own.iter().flat_map(|manifest| &manifest.changes));
            let new = Contents::of_backup(self.destination.clone(), new.clone()).await?;
            for old in old {
                // A deletion before a backup has not taken any of its samples.
                let later = changes
                    .iter()
                    .filter(|(id, change)| change.is_rewrite || !old.changes.contains_key(**id));
                let later = Vec::from_iter(later.map(|(_, change)| *change));
                match self.first_loss(old, &new, &later).await? {
                    None => _ = removed.insert(old.time_ms),
                    Some(block) => notes.push(format!(
                        "backup {} stays, because the cluster lacks samples that it has from {} to {}. Restore them",
                        rfc3339(old.time_ms),
                        rfc3339(block.min_time),
                        rfc3339(block.max_time)
                    )),
                }
            }
        }
        self.destination.remove(&removed).await?;
        Ok((removed.len(), notes))
    }

    async fn first_loss(
        &self,
        old: &Manifest,
        new: &Contents,
        later: &[&IntendedChange],
    ) -> Result<Option<BlockMeta>> {
        let lineage = |meta: &BlockMeta| {
            let kind = (meta.resolution(), meta.part());
            let sources =
                if meta.compaction.sources.is_empty() { &[meta.ulid][..] } else { &meta.compaction.sources };
            Vec::from_iter(sources.iter().map(|source| (kind, *source)))
        };
        let kept = BTreeSet::from_iter(new.blocks.iter().flat_map(|meta| lineage(meta)));
        let mut old = old.clone();
        old.blocks.retain(|id, _| !new.manifest.blocks.contains_key(id));
        let old = Contents::of_backup(self.destination.clone(), old).await?;
        for meta in old.blocks.iter().filter(|meta| !lineage(meta).iter().all(|source| kept.contains(source)))
        {
            match self.is_lost(&old, meta, later).await {
                Ok(true) => return Ok(Some(BlockMeta::clone(meta))),
                // A damaged block helps nobody.
                Ok(false) | Err(TransferError::Block { .. }) => {}
                Err(why) => return Err(why),
            }
        }
        Ok(None)
    }

    async fn is_lost(&self, old: &Contents, meta: &BlockMeta, later: &[&IntendedChange]) -> Result<bool> {
        let mut request = CompareRequest { block: meta.clone(), batch: None };
        let outlook = self.cluster.compare(&request).await?;
        if outlook.has_expired || outlook.is_expiring {
            return Ok(false);
        }
        let fetched =
            tempfile::tempdir_in(self.scratch).map_err(TransferError::io(self.scratch.display()))?;
        let mut block = old.open(meta, fetched.path()).await?;
        let mut tombstones = block.tombstones().clone();
        for change in later {
            let sets = koios_promql::parse_selectors(change.selectors.iter().map(String::as_str));
            let sets = selectors_in_block(meta, &sets.unwrap_or_default());
            add_deletions(&block, &mut tombstones, &sets, change.range).map_err(damaged(meta.ulid))?;
        }
        block.set_tombstones(tombstones);
        let mut comparison = BlockComparison::new(block).map_err(damaged(meta.ulid))?;
        while comparison.samples == 0 && compare_next(self.cluster, &mut request, &mut comparison).await? {}
        Ok(comparison.samples > 0)
    }
}
