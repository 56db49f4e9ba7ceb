//! GroupWorker: runs the steps of a compaction plan for one group of blocks, in a shared bucket or a local
//! directory.
//!
//! A `CompactionBackend` implements what differs between the two: how an output is written, how it becomes
//! visible, and how files are deleted. The worker owns the order, so that no crash loses a sample: source
//! blocks are deleted only in a later step of the plan, which checks again that the blocks that replace them
//! are complete. A block that cannot be processed is skipped with the reason, and the work continues without
//! it. So it does without a step in which the object store or the disk fails. Bound: 100,000 steps per run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_block::{Block, BlockError, BlockMeta};
use koios_compact::bucket_plan::{BlockState, CompactionPolicy, CompactionStep, MarkReason};
use koios_compact::estimate::{MergeEstimate, SourceStats, estimate_downsample, estimate_merge};
use koios_compact::{CompactError, CompactionReason, MergeOptions, downsample_block, merge_blocks};
use koios_model::{BlockId, Clock, RequestMemory};
use koios_node_storage::StorageError;
use koios_node_storage::removed_blocks::RemovedBlocks;
use koios_objstore::Bucket;
use koios_store::write_marks::{BlockMark, MarkDetails, UNREADABLE_REASON, put_mark};

use crate::activity::{StepProgress, backlog};
use crate::local_bucket::LocalBucket;
use crate::series_steps::StepChanges;
use crate::work_report::WorkReport;

/// Most steps per run.
const STEPS_MAX: usize = 100_000;
/// How often and how long a merge waits for memory.
const MEMORY_CHECKS: usize = 60;
const MEMORY_PAUSE: Duration = Duration::from_secs(1);

/// Why a run ended before all steps were done.
#[derive(Debug)]
pub enum WorkStopped {
    /// The process is shutting down, or another change is waiting.
    Stopped,
    /// The lease expired, or another node took it over.
    LeaseLost,
    /// The object store or the disk failed.
    Failed(StorageError),
}

impl<E: Into<StorageError>> From<E> for WorkStopped {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl std::fmt::Display for WorkStopped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Stopped => {
                write!(f, "stopped. Finished steps are kept; run the command again for the rest")
            }
            Self::LeaseLost => write!(f, "another node or process took over this compaction group"),
            Self::Failed(why) => write!(f, "{why}"),
        }
    }
}

/// Result of a step that writes blocks.
pub struct StepOutput {
    /// The new blocks, which must be published, or why none were written.
    pub blocks: Result<Vec<BlockMeta>, CompactError>,
    /// Bytes read from the source blocks.
    pub read: u64,
    /// Bytes uploaded.
    pub written: u64,
}

/// Writes the output blocks of a step from its open source blocks.
pub type WriteBlocks =
    Box<dyn FnOnce(&mut [Block], MergeOptions<'_>) -> Result<Vec<BlockMeta>, CompactError> + Send>;

/// Request for a step that writes blocks.
pub struct OutputOrder<'a> {
    /// The merge or downsampling that writes the output.
    pub step: &'a CompactionStep,
    /// The computation of the step.
    pub write: WriteBlocks,
    /// Estimated memory and disk space; `None` if unknown.
    pub estimate: Option<MergeEstimate>,
}

/// Access to the bucket or directory that contains the blocks.
pub trait CompactionBackend: Send + Sync {
    /// Whether other processes read the bucket. If not, a block needs no deletion mark and is removed at once.
    const IS_SHARED: bool;

    /// The bucket: object store or directory.
    fn bucket(&self) -> &Bucket;

    /// Source of the current time.
    fn clock(&self) -> &dyn Clock;

    /// Memory that queries and other requests leave.
    fn memory(&self) -> &RequestMemory;

    /// Keeps blocks for an undo; `None` outside a node.
    fn removed(&self) -> Option<&Arc<RemovedBlocks>>;

    /// The node's own bucket, if the blocks are there.
    fn own_bucket(&self) -> Option<&LocalBucket> {
        None
    }

    /// Whether a step may start.
    ///
    /// # Errors
    /// Why it may not.
    fn check(&self) -> Result<(), WorkStopped>;

    /// Called before a step, with the approximate number of series to process.
    fn start_job(&self, _step: &CompactionStep, _series: u64) {}

    /// Called after a step, with the number of samples written.
    fn add_samples(&self, _samples: u64) {}

    /// Opens the source blocks and writes the output blocks.
    fn make(
        &mut self,
        order: OutputOrder<'_>,
    ) -> impl Future<Output = Result<StepOutput, WorkStopped>> + Send;

    /// Makes a block from `make` visible. Returns its final `meta.json` and the number of bytes uploaded, or
    /// `None` when the block must not become visible.
    fn publish(
        &mut self,
        meta: BlockMeta,
    ) -> impl Future<Output = Result<Option<(BlockMeta, u64)>, WorkStopped>> + Send;

    /// Called when a step could not process a block. Returns whether the block gets `mark`, which all compactors
    /// respect.
    fn set_aside(
        &mut self,
        mark: BlockMark,
        block: BlockId,
        why: &CompactError,
    ) -> impl Future<Output = Result<bool, WorkStopped>> + Send;
}

/// Compaction of one group of blocks.
pub struct GroupWorker<B> {
    /// Carries out the steps.
    pub backend: B,
    pub(crate) policy: CompactionPolicy,
    /// The blocks, with the changes of the steps that are done.
    pub blocks: BTreeMap<BlockId, BlockState>,
    /// Blocks that are skipped and that replace no other block.
    pub failed: BTreeSet<BlockId>,
    /// The steps that have failed.
    pub(crate) postponed: Vec<CompactionStep>,
    /// What was done so far.
    pub did: WorkReport,
    pub(crate) progress: Arc<StepProgress>,
    /// What the running step does to single series.
    pub(crate) changes: StepChanges,
}

impl<B: CompactionBackend> GroupWorker<B> {
    /// A worker for `blocks` that skips those in `failed`.
    pub fn over(
        backend: B,
        policy: CompactionPolicy,
        blocks: BTreeMap<BlockId, BlockState>,
        failed: BTreeSet<BlockId>,
    ) -> Self {
        Self {
            backend,
            policy,
            blocks,
            failed,
            postponed: Vec::new(),
            did: WorkReport::default(),
            progress: Arc::default(),
            changes: StepChanges::default(),
        }
    }

    /// Runs steps until there are none. `on_step` is called before each step.
    ///
    /// # Errors
    /// That of the first step that has failed, or else why it ended early. Finished steps are kept.
    pub(crate) async fn run_steps(
        &mut self,
        on_step: &(dyn Fn(&CompactionStep) + Send + Sync),
    ) -> Result<(), WorkStopped> {
        let mut outcome = Ok(());
        for _ in 0..STEPS_MAX {
            match self.take_step(on_step).await {
                Ok(Some(_)) => {}
                Err(failed @ WorkStopped::Failed(_)) => outcome = outcome.and(Err(failed)),
                end => return outcome.and(end.map(drop)),
            }
        }
        Err(format!("stopped after {STEPS_MAX} steps. Run the compaction again for the rest").into())
    }

    /// Runs the next step of the plan, if there is one.
    ///
    /// # Errors
    /// Why the step did not run or did not finish. One that has failed is postponed.
    pub(crate) async fn take_step(
        &mut self,
        on_step: &(dyn Fn(&CompactionStep) + Send + Sync),
    ) -> Result<Option<CompactionStep>, WorkStopped> {
        let now_ms = self.backend.clock().now_ms();
        let policy = CompactionPolicy {
            series: self.policy.series.pinned(),
            hold: self.policy.hold.get().into(),
            ..self.policy.clone()
        };
        let Some(step) = policy.next_step(&self.blocks, &self.failed, now_ms) else { return Ok(None) };
        self.changes = self.changes_of(&step, &policy, now_ms);
        on_step(&step);
        let series = self.series_of(&step);
        self.backend.start_job(&step, series);
        self.progress.begin(&step, series, backlog(self.blocks.values()), self.backend.clock().mono_ns());
        let before = self.did.samples;
        if let Err(why) = self.run_step(&step).await {
            if matches!(why, WorkStopped::Failed(_)) {
                step.postpone(&mut self.blocks);
                self.postponed.push(step);
            }
            return Err(why);
        }
        self.backend.add_samples(self.did.samples - before);
        Ok(Some(step))
    }

    /// Approximate number of series in a step: that of its largest block.
    fn series_of(&self, step: &CompactionStep) -> u64 {
        let series = step.sources().iter().filter_map(|id| Some(self.blocks.get(id)?.meta.stats.num_series));
        series.max().unwrap_or(0)
    }

    async fn run_step(&mut self, step: &CompactionStep) -> Result<(), WorkStopped> {
        self.backend.check()?;
        match step {
            CompactionStep::Merge {
                blocks,
                reason: CompactionReason::Retention | CompactionReason::Rewrite,
                ..
            } => self.change_series(blocks[0], step).await,
            CompactionStep::Guard { block } => self.guard(*block).await,
            CompactionStep::Merge { blocks, labels, how, .. } => {
                let (labels, how, index_bytes_max) = (labels.clone(), *how, self.policy.index_bytes_max);
                let estimate = estimate_merge(&self.source_stats(blocks));
                let made = self.make(step, Some(estimate), move |sources, merge| {
                    merge_blocks(
                        sources,
                        &MergeOptions { labels: Some(labels), how, index_bytes_max, ..merge },
                    )
                });
                match made.await? {
                    Ok(made) => self.publish_merged(blocks, made).await,
                    Err(e) => self.set_aside(blocks, BlockMark::NoCompact, &e).await,
                }
            }
            CompactionStep::Downsample { block, to } => self.downsample(*block, *to, step).await,
            CompactionStep::ExcludeFromMerge { block } => {
                let (details, reason) =
                    ("overlapping downsampled blocks are not merged", "downsample-vertical-compaction");
                let details = MarkDetails { details, reason, replaced_by: &[] };
                self.mark(BlockMark::NoCompact, *block, &details).await
            }
            CompactionStep::Mark { block, why: MarkReason::Superseded(by) } => {
                self.supersede(*block, by).await
            }
            CompactionStep::Mark { block, why: MarkReason::Expired } => self.expire(*block).await,
            CompactionStep::Delete { block } => self.delete(*block).await,
        }
    }

    /// Statistics of the source blocks. Blocks without a file list in `meta.json` are left out.
    pub(crate) fn source_stats(&self, ids: &[BlockId]) -> Vec<SourceStats> {
        ids.iter().filter_map(|id| SourceStats::from_meta(&self.blocks.get(id)?.meta)).collect()
    }

    /// Waits while requests need the memory. Estimates are upper limits, so a merge that would never have
    /// enough goes on in the end.
    async fn wait_for_memory(&self, bytes: u64) -> Result<(), WorkStopped> {
        for _ in 0..MEMORY_CHECKS {
            if self.backend.memory().available() >= bytes {
                break;
            }
            self.backend.check()?;
            tokio::time::sleep(MEMORY_PAUSE).await;
        }
        Ok(())
    }

    /// Runs a step that writes blocks.
    pub(crate) async fn make(
        &mut self,
        step: &CompactionStep,
        estimate: Option<MergeEstimate>,
        how: impl FnOnce(&mut [Block], MergeOptions<'_>) -> Result<Vec<BlockMeta>, CompactError> + Send + 'static,
    ) -> Result<Result<Vec<BlockMeta>, CompactError>, WorkStopped> {
        self.wait_for_memory(estimate.as_ref().map_or(0, |e| e.memory_bytes)).await?;
        let progress = self.progress.clone();
        let (expiry, applied) = (self.changes.expiry.clone(), self.changes.applied.clone());
        let write: WriteBlocks = Box::new(move |sources, merge| {
            let stop = || {
                progress.series.fetch_add(1, Ordering::Relaxed);
                (merge.stop)()
            };
            sources.iter_mut().for_each(|source| source.set_expiry(expiry.clone()));
            how(sources, MergeOptions { stop: &stop, applied: Some(&applied), ..merge })
        });
        let StepOutput { blocks, read, written } =
            self.backend.make(OutputOrder { step, write, estimate }).await?;
        self.did.bytes_read += read;
        self.did.bytes_written += written;
        if matches!(blocks, Err(CompactError::Stopped)) {
            // The reason for the stop may be gone by now. No block is at fault.
            self.backend.check()?;
            return Err(WorkStopped::LeaseLost);
        }
        Ok(blocks)
    }

    async fn downsample(
        &mut self,
        block: BlockId,
        to: i64,
        step: &CompactionStep,
    ) -> Result<(), WorkStopped> {
        let one = std::slice::from_ref(&block);
        let estimate = self.source_stats(one).first().map(|source| estimate_downsample(source, to));
        let made = self.make(step, estimate, move |sources, merge| {
            Ok(downsample_block(&sources[0], to, &merge)?.into_iter().collect())
        });
        match made.await? {
            Ok(made) if made.is_empty() => {
                // Without the mark, the plan would select the block again.
                let details = MarkDetails {
                    details: "the block has no samples that can be downsampled",
                    reason: "nothing-to-downsample",
                    replaced_by: &[],
                };
                self.mark(BlockMark::NoDownsample, block, &details).await
            }
            Ok(made) => {
                self.did.coarse[usize::from(to != koios_compact::downsample::FIVE_MINUTES)] += 1;
                self.publish(made).await
            }
            Err(e) => self.set_aside(one, BlockMark::NoDownsample, &e).await,
        }
    }

    pub(crate) async fn publish_merged(
        &mut self,
        sources: &[BlockId],
        made: Vec<BlockMeta>,
    ) -> Result<(), WorkStopped> {
        self.did.merges += 1;
        self.did.merged += sources.len();
        self.did.samples += made.iter().map(|m| m.stats.num_samples).sum::<u64>();
        if made.is_empty() {
            for source in sources {
                self.mark_for_removal(*source, "all series of the block are deleted").await?;
            }
        }
        self.publish(made).await
    }

    async fn publish(&mut self, made: Vec<BlockMeta>) -> Result<(), WorkStopped> {
        for meta in made {
            self.backend.check()?;
            if self.changes.guards_output {
                self.put_guard(meta.ulid).await?;
            }
            if let Some((meta, bytes)) = self.backend.publish(meta).await? {
                self.did.bytes_written += bytes;
                let mut state = BlockState::unmarked(meta.into());
                state.series.is_guarded = self.changes.guards_output;
                self.blocks.insert(state.meta.ulid, state);
            }
        }
        Ok(())
    }

    pub(crate) async fn mark(
        &mut self,
        mark: BlockMark,
        block: BlockId,
        details: &MarkDetails<'_>,
    ) -> Result<(), WorkStopped> {
        self.backend.check()?;
        put_mark(self.backend.bucket(), mark, block, details, self.backend.clock().now_ms()).await?;
        self.record_mark(mark, block);
        Ok(())
    }

    pub(crate) fn record_mark(&mut self, mark: BlockMark, block: BlockId) {
        // The mark file has whole seconds.
        let now_ms = self.backend.clock().now_ms() / 1000 * 1000;
        let Some(state) = self.blocks.get_mut(&block) else { return };
        match mark {
            BlockMark::Deletion => state.deletion_ms = Some(now_ms),
            BlockMark::NoCompact => state.no_compact = true,
            BlockMark::NoDownsample => state.no_downsample = true,
            BlockMark::Hold => state.held = true,
        }
    }

    /// Excludes the block that a step could not process, so that the next steps continue without it.
    pub(crate) async fn set_aside(
        &mut self,
        blocks: &[BlockId],
        mark: BlockMark,
        e: &CompactError,
    ) -> Result<(), WorkStopped> {
        // If the disk is full, or returns other bytes than were written, no block is at fault.
        let is_disk = matches!(e, CompactError::Output(BlockError::Io { .. } | BlockError::Damaged { .. }));
        let only = blocks.first().copied().filter(|_| blocks.len() == 1 && !is_disk);
        let Some(culprit) = e.culprit().or(only) else { return Err(e.to_string().into()) };
        self.backend.check()?;
        if self.backend.set_aside(mark, culprit, e).await? {
            let details =
                MarkDetails { details: &e.to_string(), reason: UNREADABLE_REASON, replaced_by: &[] };
            put_mark(self.backend.bucket(), mark, culprit, &details, self.backend.clock().now_ms()).await?;
        }
        self.failed.insert(culprit);
        self.record_mark(mark, culprit);
        self.did.passed_over.insert(culprit, e.to_string());
        Ok(())
    }
}
