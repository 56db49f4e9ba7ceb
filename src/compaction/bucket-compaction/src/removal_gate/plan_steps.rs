//! The steps of a compaction plan that mark and delete blocks.

use std::collections::BTreeSet;

use koios_block::BlockMeta;
use koios_compact::bucket_plan::BlockState;
use koios_compact::coordination::cleanup::{self, MarkedBlockAction};
use koios_model::{BlockId, failpoint};
use koios_objstore::Bucket;
use koios_objstore::block_transfer::delete_block;
use koios_store::block_import::publish::list_block_objects;
use koios_store::write_marks::{BlockMark, MarkDetails, requests_data_removal};

use crate::group_worker::{CompactionBackend, GroupWorker, WorkStopped};
use crate::series_steps::EXPIRED_BY_AGE;

/// Deletes the output of a step that is given up. Its sources stay: only the worker that wrote it marks them.
pub(crate) async fn discard_output(bucket: &Bucket, output: BlockId) -> Result<(), WorkStopped> {
    Ok(delete_block(bucket, output).await?)
}

impl<B: CompactionBackend> GroupWorker<B> {
    /// Marks a block whose retention has ended.
    pub(crate) async fn expire(&mut self, block: BlockId) -> Result<(), WorkStopped> {
        self.keep_for_undo(block, None).await?;
        let details =
            if self.changes.has_retention { "all series of the block have expired" } else { EXPIRED_BY_AGE };
        self.mark_for_removal(block, details).await
    }

    /// Keeps a block from which a `rewrite`, or else the retention, is about to remove samples.
    pub(crate) async fn keep_for_undo(
        &self,
        block: BlockId,
        rewrite: Option<&str>,
    ) -> Result<(), WorkStopped> {
        let Some((removed, state)) = self.backend.removed().zip(self.blocks.get(&block)) else {
            return Ok(());
        };
        Ok(match rewrite {
            Some(id) => removed.keep(id, block).await,
            None => removed.keep_expired(&state.meta).await,
        }?)
    }

    /// Marks a block for deletion, after checking that the blocks that replace it are complete.
    pub(crate) async fn supersede(&mut self, block: BlockId, by: &[BlockId]) -> Result<(), WorkStopped> {
        for id in by {
            if !self.is_sound(*id).await? {
                // An incomplete block replaces nothing. The plan continues without it.
                self.did.passed_over.insert(*id, "files of the block are missing".to_owned());
                self.failed.insert(*id);
                return Ok(());
            }
        }
        let ids: Vec<String> = by.iter().map(ToString::to_string).collect();
        let details = format!("source of compacted block {}", ids.join(" "));
        let details = MarkDetails { details: &details, reason: "", replaced_by: by };
        self.mark_for_deletion(block, &details).await?;
        failpoint::crash_point("compaction marked");
        Ok(())
    }

    /// Marks a block for deletion because its samples are no longer wanted.
    pub(crate) async fn mark_for_removal(
        &mut self,
        block: BlockId,
        details: &str,
    ) -> Result<(), WorkStopped> {
        // Its sources would come back without it, and under earlier labels they may not have expired.
        let gone = self.blocks.get(&block).filter(|_| B::IS_SHARED && self.changes.has_retention);
        let sources = self.blocks.values().filter(|s| gone.is_some_and(|gone| gone.meta.supersedes(&s.meta)));
        for id in Vec::from_iter(sources.map(|s| s.meta.ulid).chain([block])) {
            self.mark_for_deletion(id, &MarkDetails { details, ..MarkDetails::default() }).await?;
        }
        Ok(())
    }

    /// No other process reads a node's own bucket, so a block of it needs no mark.
    async fn mark_for_deletion(
        &mut self,
        block: BlockId,
        details: &MarkDetails<'_>,
    ) -> Result<(), WorkStopped> {
        if let Some(local) = self.backend.own_bucket() {
            self.backend.check()?;
            tracing::info!(%block, reason = details.details, "block will be deleted");
            local.retire(&[block]).await?;
            self.record_mark(BlockMark::Deletion, block);
        } else {
            self.mark(BlockMark::Deletion, block, details).await?;
        }
        self.did.marked += 1;
        Ok(())
    }

    /// Deletes a marked block, if other blocks still replace it.
    pub(crate) async fn delete(&mut self, block: BlockId) -> Result<(), WorkStopped> {
        let Some(seen) = self.blocks.get(&block) else { return Ok(()) };
        let (meta, bucket) = (seen.meta.clone(), self.backend.bucket().clone());
        let path = BlockMark::Deletion.path(block);
        let Some(mark) = bucket.find(&path).await? else {
            // The mark was removed meanwhile.
            self.unmark(block);
            return Ok(());
        };
        let ordered = requests_data_removal(&mark);
        let files = list_block_objects(&bucket, block).await?.check_files(Some(&meta));
        let replaced = !ordered && self.is_replaced(&meta).await?;
        match cleanup::marked_block_action(files, ordered, replaced) {
            MarkedBlockAction::Delete => {
                if let Some(removed) = self.backend.removed().filter(|_| files.meta && files.complete) {
                    removed.copy_before_deletion(block).await?;
                }
                self.backend.check()?;
                match self.backend.own_bucket() {
                    Some(local) => local.retire(&[block]).await?,
                    None => delete_block(&bucket, block).await?,
                }
                self.blocks.remove(&block);
                self.did.deleted += 1;
            }
            MarkedBlockAction::Unmark => {
                tracing::warn!(
                    %block,
                    "block was marked for deletion, but no other block has its data. Removing the mark"
                );
                bucket.delete(&path).await?;
                self.unmark(block);
            }
            MarkedBlockAction::Keep => {
                self.failed.insert(block);
                self.did
                    .passed_over
                    .insert(block, "files are missing, and no other block has its data".to_owned());
            }
        }
        Ok(())
    }

    fn unmark(&mut self, block: BlockId) {
        if let Some(state) = self.blocks.get_mut(&block) {
            state.deletion_ms = None;
        }
    }

    async fn is_replaced(&self, meta: &BlockMeta) -> Result<bool, WorkStopped> {
        let mut unsound = BTreeSet::new();
        loop {
            let counts = |s: &&BlockState| {
                s.deletion_ms.is_none()
                    && !self.failed.contains(&s.meta.ulid)
                    && !unsound.contains(&s.meta.ulid)
            };
            let live = self.blocks.values().filter(counts).map(|s| &*s.meta);
            let Some(by) = cleanup::find_replacement(meta, live) else { return Ok(false) };
            let before = unsound.len();
            for id in by {
                if !self.is_sound(id).await? {
                    unsound.insert(id);
                }
            }
            if unsound.len() == before {
                return Ok(true);
            }
        }
    }

    /// Whether a block has all its files in the bucket now, so that it can replace others.
    async fn is_sound(&self, id: BlockId) -> Result<bool, WorkStopped> {
        let Some(seen) = self.blocks.get(&id) else { return Ok(false) };
        Ok(list_block_objects(self.backend.bucket(), id).await?.check_files(Some(&seen.meta)).is_complete())
    }
}
