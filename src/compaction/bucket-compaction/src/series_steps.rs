//! The steps of a `GroupWorker` for retention by series and for rewrites (`koios_compact::series_changes`).

use std::sync::{Arc, mpsc};

use koios_block::{Block, BlockMeta, SeriesExpiry};
use koios_compact::bucket_plan::{CompactionPolicy, CompactionStep};
use koios_compact::estimate::estimate_merge;
use koios_compact::series_changes::{
    AppliedChanges, SeriesMarks, SeriesPlanner, SeriesRewrite, has_expired_samples,
};
use koios_compact::{CompactError, CompactionReason, MergeOptions, merge_blocks};
use koios_model::BlockId;
use koios_store::write_marks::{BlockMark, MarkDetails, put_mark};

use crate::group_worker::{CompactionBackend, GroupWorker, WorkStopped, WriteBlocks};

/// Details of the deletion mark that a retention of whole blocks writes, in all versions.
pub(crate) const EXPIRED_BY_AGE: &str = "block is older than the retention of its resolution";
/// Details of a hold mark that is only a guard. Scanners notice another mark by its size, so this one is unusually long.
pub(crate) const GUARD_DETAILS: &str = "koios.compact.retention_by_series decides how long the series of this block are kept. \
    This mark only stops the versions and commands of Koios that would delete the whole block by its age. Nodes that \
    know the selectors still compact and delete it";

/// Whether a mark file has these details.
pub(crate) fn has_details(mark: &[u8], details: &str) -> bool {
    serde_json::from_slice::<serde_json::Value>(mark).is_ok_and(|mark| mark["details"] == details)
}

/// What one step does to single series.
#[derive(Default)]
pub(crate) struct StepChanges {
    pub has_retention: bool,
    pub guards_output: bool,
    pub expiry: Option<Arc<SeriesExpiry>>,
    pub applied: AppliedChanges,
    rewrite: Option<Arc<SeriesRewrite>>,
}

/// Reads a block for a rewrite, or else for its expired samples. Returns the second pass, if one is needed.
fn first_pass(
    rewrite: Option<&SeriesRewrite>,
    source: &Block,
    merge: &MergeOptions<'_>,
) -> Result<Option<WriteBlocks>, CompactError> {
    if let Some(rewrite) = rewrite {
        let Some(changed) = rewrite.extract(source, merge)? else { return Ok(None) };
        return Ok(Some(Box::new(|sources, merge| changed.merge(&mut sources[0], &merge))));
    }
    match source.expiry() {
        Some(expiry) if has_expired_samples(source, expiry, merge)? => {
            Ok(Some(Box::new(|sources, merge| merge_blocks(sources, &merge))))
        }
        _ => Ok(None),
    }
}

impl<B: CompactionBackend> GroupWorker<B> {
    /// For a step that was just planned with this policy and time.
    pub(crate) fn changes_of(
        &self,
        step: &CompactionStep,
        policy: &CompactionPolicy,
        now_ms: i64,
    ) -> StepChanges {
        let planner = SeriesPlanner::new(policy, &self.blocks, &self.failed, now_ms);
        let mut changes = StepChanges {
            has_retention: planner.has_retention(),
            guards_output: planner.guards_output(step),
            ..StepChanges::default()
        };
        if let Some(removed) = planner.removed_by(step) {
            (changes.applied, changes.expiry) = (removed.applied(), removed.series);
        } else if let CompactionStep::Merge { blocks, reason: CompactionReason::Rewrite, .. } = step
            && let Some((rewrite, applied)) = planner.pending_rewrite(&self.blocks[&blocks[0]])
        {
            (changes.applied, changes.rewrite) = (applied, Some(rewrite));
        }
        changes
    }

    /// Writes a block again with the changes of the step, or marks that they do not concern it.
    pub(crate) async fn change_series(
        &mut self,
        block: BlockId,
        step: &CompactionStep,
    ) -> Result<(), WorkStopped> {
        let (rewrite, (found, second_pass)) = (self.changes.rewrite.clone(), mpsc::channel());
        let change = rewrite.as_ref().map_or(&self.changes.applied.retention, |rewrite| &rewrite.id).clone();
        let stats = self.source_stats(&[block]);
        let read = self.make(step, Some(estimate_merge(&stats)), move |sources, merge| {
            let _ = found.send(first_pass(rewrite.as_deref(), &sources[0], &merge)?);
            Ok(Vec::new())
        });
        let made = match read.await?.map(move |_| second_pass.try_recv().ok().flatten()) {
            Ok(None) => return self.mark_checked(block, &change).await,
            Ok(Some(write)) => {
                self.keep_for_undo(block, self.changes.rewrite.as_ref().map(|rewrite| &*rewrite.id)).await?;
                self.make(step, Some(estimate_merge(&stats)), write).await?
            }
            Err(error) => Err(error),
        };
        match made {
            // The output lacks a deletion that came meanwhile. In a node's own bucket, that would have stopped the step.
            Ok(_) if B::IS_SHARED && self.is_rewrite_outdated() => Err(WorkStopped::LeaseLost),
            Ok(made) => self.publish_with_marks(block, made).await,
            Err(error) => {
                if B::IS_SHARED
                    && matches!(&error, CompactError::Source { source, .. } if source.is_corruption())
                {
                    self.mark_checked(block, SeriesMarks::UNREADABLE).await?;
                }
                self.set_aside(&[block], BlockMark::NoCompact, &error).await
            }
        }
    }

    fn is_rewrite_outdated(&self) -> bool {
        let present = self.policy.series.rewrites.get();
        self.changes.rewrite.as_ref().is_some_and(|begun| !present.iter().any(|now| Arc::ptr_eq(now, begun)))
    }

    async fn publish_with_marks(&mut self, source: BlockId, made: Vec<BlockMeta>) -> Result<(), WorkStopped> {
        let (state, output) = (self.blocks[&source].clone(), made.first().map(|meta| meta.ulid));
        self.publish_merged(&[source], made).await?;
        let Some(output) = output.filter(|id| self.blocks.contains_key(id)) else { return Ok(()) };
        let details = format!("taken over from block {source}");
        for (mark, is_set) in
            [(BlockMark::NoCompact, state.no_compact), (BlockMark::NoDownsample, state.no_downsample)]
        {
            if is_set {
                self.mark(
                    mark,
                    output,
                    &MarkDetails { details: &details, reason: "manual", replaced_by: &[] },
                )
                .await?;
            }
        }
        Ok(())
    }

    async fn mark_checked(&mut self, block: BlockId, change: &str) -> Result<(), WorkStopped> {
        self.backend.check()?;
        let name = SeriesMarks::file_name(change);
        self.backend.bucket().put(&format!("{block}/{name}"), "{}").await?;
        if let Some(state) = self.blocks.get_mut(&block) {
            state.series.checks.insert(name);
        }
        Ok(())
    }

    pub(crate) async fn put_guard(&self, block: BlockId) -> Result<(), WorkStopped> {
        let details = MarkDetails { details: GUARD_DETAILS, reason: "retention-by-series", replaced_by: &[] };
        Ok(put_mark(self.backend.bucket(), BlockMark::Hold, block, &details, self.backend.clock().now_ms())
            .await?)
    }

    pub(crate) async fn guard(&mut self, block: BlockId) -> Result<(), WorkStopped> {
        let bucket = self.backend.bucket();
        // An operator may have protected the block since the scan.
        if bucket.find(&BlockMark::Hold.path(block)).await?.is_none() {
            self.put_guard(block).await?;
        }
        if self.blocks[&block].deletion_ms.is_some() {
            tracing::warn!(%block, "block was marked for deletion by its age alone. Removing the mark");
            bucket.delete(&BlockMark::Deletion.path(block)).await?;
        }
        CompactionStep::Guard { block }.simulate(&mut self.blocks, block, 0);
        Ok(())
    }
}
