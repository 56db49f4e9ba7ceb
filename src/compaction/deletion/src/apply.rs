//! Applies recorded deletions to the head and the blocks of this node.
//!
//! The head comes first, and spares the samples that arrived after the deletion. Then the blocks that exist are noted,
//! and only they get tombstones, however often and late that is tried. No block is cut meanwhile: it could have samples
//! that were read before the deletion. In a shared bucket each node goes through the blocks after its own head, because
//! only then are the blocks there that it was cutting.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_bucket_compaction::series_deletion::DeletionUndo;
use koios_bucket_compaction::shared_bucket::delete_series::delete_series;
use koios_bucket_compaction::{BucketCompaction, SeriesDeletion};
use koios_cluster::Problem;
use koios_compact::DeletionScope;
use koios_model::Matcher;
use koios_model::timestamp::rfc3339;
use koios_node_storage::StorageError;
use koios_placement::KnownDeletion;
use koios_placement::deletion_log::DeletionEntry;
use koios_store::disk_room::FileSystemRoom;
use koios_store::{BucketIssue, CatalogueView};
use koios_tsdb::HeadDeletion;
use tokio::sync::MutexGuard;

use crate::deletions::{Deletions, matcher_sets};
use crate::error::{AdminError, DeletionRefusal};

/// Timeout for the copy of the log in a shared bucket.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);

/// The lock under which no block is cut.
type NoCut<'a> = MutexGuard<'a, ()>;

impl Deletions {
    /// Whether this node could apply a deletion now.
    pub(crate) fn check(&self, deletion: &KnownDeletion) -> Result<(), DeletionRefusal> {
        let view = self.storage.view();
        if self.storage.disk_hangs.load(std::sync::atomic::Ordering::Relaxed) {
            return Err(DeletionRefusal::DiskHangs);
        }
        if FileSystemRoom::of(&self.storage.dir).is_ok_and(|room| room.is_full()) {
            return Err(DeletionRefusal::DiskFull);
        }
        if !view.status().former_ranges(deletion.mint, deletion.maxt, koios_store::PREFER_RAW).is_empty() {
            return Err(DeletionRefusal::FormerBucket);
        }
        self.storage.bucket.check_writable().map_err(|e| DeletionRefusal::Bucket(e.into()))?;
        let mut notices = view.status().notices();
        if let Some(notice) = notices.remove(&BucketIssue::Write) {
            return Err(DeletionRefusal::Bucket(notice.cause.into()));
        }
        let mut in_range = view.active_blocks().filter(|m| m.overlaps(deletion.mint, deletion.maxt));
        let damaged = in_range.find(|m| view.damaged_blocks().contains_key(&m.ulid)).map(|m| m.ulid);
        let damaged = damaged.or_else(|| Some(view.blocks_without_meta(deletion.mint).next()?.0));
        damaged.map_or(Ok(()), |id| Err(DeletionRefusal::DamagedBlock(id)))
    }

    /// Applies a deletion that was just recorded.
    pub(crate) async fn apply_now(&self, id: &str) -> Result<(), AdminError> {
        let no_cut = self.storage.cutting.lock().await;
        let entry = self.log.read().unfinished().into_iter().find(|e| e.deletion.id == id);
        // Without one, the task in the background was faster.
        let Some(entry) = entry else { return Ok(()) };
        self.apply(&entry, &no_cut).await
    }

    /// Applies all deletions that are not finished, and tells `/cluster` if one fails. Returns the first error.
    pub(crate) async fn apply_unfinished(&self, no_cut: &NoCut<'_>) -> Result<(), AdminError> {
        let unfinished = self.log.read().unfinished();
        let mut result = Ok(());
        for entry in unfinished {
            result = result.and(self.apply(&entry, no_cut).await);
        }
        koios_telemetry::log_state!(
            result.as_ref().err(),
            "could not finish a deletion of series, will retry"
        );
        let problem = result.as_ref().err().map(|why| Problem {
            is_failing: false,
            cause: format!("{} has not finished a deletion of series ({why})", self.setup.gossip.view().me),
            advice: "remove that cause. The node goes on trying".to_owned(),
        });
        self.setup.problems.set("unfinished deletion", problem);
        result
    }

    /// The deletions that a copied block has missed: all but those that its sender had `applied`. The block must be in the
    /// bucket before the lock is dropped, so that later deletions find it.
    ///
    /// # Errors
    /// When a selector is invalid.
    pub async fn missed_by_copy(
        &self,
        applied: &BTreeSet<String>,
    ) -> Result<(NoCut<'_>, Vec<SeriesDeletion>), AdminError> {
        let no_cut = self.storage.cutting.lock().await;
        let missed = self.log.read().missed_by_copy(applied, self.storage.clock.now_ms());
        let in_block = |d: &KnownDeletion| {
            Ok(SeriesDeletion::new(&matcher_sets(d)?, (d.mint, d.maxt.min(d.at)), self.storage.own_blocks()))
        };
        Ok((no_cut, missed.iter().map(in_block).collect::<Result<_, AdminError>>()?))
    }

    /// Finishes all deletions, and keeps new ones waiting while the result is held.
    ///
    /// # Errors
    /// Why one cannot be finished.
    pub async fn pause(&self) -> Result<NoCut<'_>, AdminError> {
        let no_cut = self.storage.cutting.lock().await;
        self.apply_unfinished(&no_cut).await.map_err(|why| AdminError::UnfinishedDeletion(why.into()))?;
        Ok(no_cut)
    }

    async fn apply(&self, entry: &DeletionEntry, _: &NoCut<'_>) -> Result<(), AdminError> {
        let deletion = &entry.deletion;
        self.publish_rewrites();
        if deletion.rewrite.is_some() {
            self.log.change(|log| log.finish(&deletion.id));
            return Ok(self.log.save()?);
        }
        let sets = matcher_sets(deletion)?;
        let shared = sets.clone();
        let compile = move || shared.iter().for_each(|set| koios_model::Matcher::compile_all(set));
        koios_scheduler::compute(compile).await.map_err(AdminError::storage)?;
        let (mint, maxt, mut series) = (deletion.mint, entry.maxt(), 0);
        let scope = if let Some(blocks) = &entry.blocks {
            DeletionScope(blocks.clone())
        } else {
            let arrived_until_ms = entry.received_ms.unwrap_or(deletion.at);
            let in_head = Arc::new(HeadDeletion { sets: sets.clone(), mint, maxt, arrived_until_ms });
            self.storage.keep_deleted(&deletion.id, &in_head).await?;
            series = self.storage.shards.delete(in_head).await.map_err(AdminError::storage)?;
            let scope = async {
                // From here on, a recovery of a WAL finds the deletion. The blocks of an earlier one are in the scope.
                if entry.received_ms.is_some() {
                    self.log.sync_mirror(MIRROR_TIMEOUT).await.map_err(StorageError::other)?;
                }
                self.current_blocks(entry).await
            };
            // The next attempt may find blocks with samples that were written after the deletion.
            let scope = scope.await.inspect_err(|_| self.log.change(|log| log.set_late(&deletion.id)))?;
            self.log.change(|log| log.set_blocks(&deletion.id, scope.0.clone()));
            self.log.save()?;
            scope
        };
        let in_blocks = self.delete_in_blocks(entry, sets, scope).await?;
        // After a failure the loop of `undo` goes on trying.
        let _ = self.storage.removed.upload().await;
        let when = if entry.received_ms.is_some() { "" } else { " while this node was away" };
        tracing::info!(
            series,
            in_blocks,
            from = rfc3339(mint),
            until = rfc3339(maxt),
            "series deleted{when}"
        );
        self.log.change(|log| log.finish(&deletion.id));
        if let Err(e) = self.log.save() {
            tracing::warn!(err = %e, "could not save that a deletion is finished; the next start repeats it");
        }
        Ok(())
    }

    /// The blocks from which this node has to delete. If it missed the request, the others have done a shared bucket,
    /// except for what this node has cut or copied there since.
    async fn current_blocks(&self, entry: &DeletionEntry) -> Result<DeletionScope, StorageError> {
        let catalogue = &self.storage.catalogue;
        let mut scope = DeletionScope::default();
        let mut add = |view: &CatalogueView| {
            view.blocks()
                .values()
                .filter(|m| m.overlaps(entry.deletion.mint, entry.maxt()))
                .for_each(|m| scope.add(m));
            scope.0.extend(view.blocks_without_meta(entry.deletion.mint).map(|(id, ..)| id.to_string()));
        };
        // First, because blocks move from there to the current bucket.
        catalogue.view.load().status().former().iter().for_each(|former| add(&former.left()));
        if self.storage.own_bucket || entry.received_ms.is_some() {
            add(&*catalogue.refresh().await?);
        }
        if !self.storage.own_bucket && entry.received_ms.is_some() {
            // Blocks that this node does not show, for example because of a consistency delay.
            let (listed, view) = (self.storage.bucket.list_blocks().await?, catalogue.view.load_full());
            let hidden = listed.into_iter().filter(|id| !view.blocks().contains_key(id));
            scope.0.extend(hidden.map(|id| id.to_string()));
        } else if !self.storage.own_bucket && *self.caught_up.borrow() {
            let cut = self.storage.recently_cut.recent(entry.deletion.mint, entry.maxt());
            let (view, head) =
                (catalogue.view.load_full(), self.setup.gossip.view().local_member().map(|me| me.head_id()));
            let copies =
                view.blocks().values().filter(|m| head.is_some() && m.copied_head() == head.as_deref());
            scope.0.extend(cut.into_iter().chain(copies.map(|m| m.ulid)).map(|id| id.to_string()));
        }
        Ok(scope)
    }

    async fn delete_in_blocks(
        &self,
        entry: &DeletionEntry,
        sets: Vec<Vec<Matcher>>,
        scope: DeletionScope,
    ) -> Result<u64, AdminError> {
        let (mint, maxt) = (entry.deletion.mint, entry.maxt());
        let former = self.storage.view().status().former();
        let is_moving = former.iter().any(|f| f.left().active_blocks().any(|m| scope.contains(m)));
        let is_done = scope.0.is_empty() && entry.received_ms.is_none();
        let mut deletion = SeriesDeletion::new(&sets, (mint, maxt), self.storage.own_blocks());
        (deletion.requested_ms, deletion.scope) = (Some(entry.deletion.at), Some(scope));
        let change = entry.deletion.id.clone();
        deletion.undo =
            Some(DeletionUndo { change, removed: self.storage.removed.clone(), view: self.storage.view() });
        let touched = match &self.setup.compaction {
            _ if is_done => 0,
            BucketCompaction::Own(local) => local.delete(&deletion).await?,
            BucketCompaction::Shared(leases) => {
                let (block_pool, dir) = (&self.storage.block_pool, self.storage.deletion_dir());
                let touched = delete_series(leases, block_pool, &dir, &deletion).await?;
                self.reload_tombstones().await?;
                touched
            }
        };
        if is_moving { Err(AdminError::BlocksAreMoving) } else { Ok(touched) }
    }

    /// Reads the tombstones of a shared bucket now, and not at the next regular time.
    pub(crate) async fn reload_tombstones(&self) -> Result<(), AdminError> {
        if !self.storage.own_bucket {
            let catalogue = &self.storage.catalogue;
            catalogue.refresh_flag.store(true, Ordering::Release);
            catalogue.refresh().await?;
        }
        Ok(())
    }
}
