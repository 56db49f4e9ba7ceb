//! Compaction backend for a bucket that other nodes use too: leases, claims, uploads.
//!
//! Owns what a run needs: the lease, the temporary directory, and what must be done after an output is
//! published. `block_merger` writes and uploads an output, `publish` makes it valid. The plan and the worker
//! decide what to compact.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_block::{BlockError, BlockMeta};
use koios_compact::CompactError;
use koios_compact::bucket_plan::{BlockState, CompactionPolicy, CompactionStep};
use koios_compact::merge_budget::MergeBudget;
use koios_model::timestamp::rfc3339;
use koios_model::{BlockId, Clock, Labels, RequestMemory, failpoint};
use koios_objstore::Bucket;
use koios_objstore::block_transfer::delete_block;
use koios_store::READ_WINDOWS_BYTES;
use koios_store::disk_room::NoRoom;
use koios_store::write_marks::BlockMark;

use super::block_merger::{BlockMerger, MergeOrder};
use super::leases::LeaseGuard;
use super::pending_deletions::{
    apply_new_deletions, clear_pending, list_deletions, list_pending, mark_pending,
};
use super::plan_claims::{ClaimResult, claim_plan};
use super::publish::{BlockOrigin, PublishOutcome, complete_publish, publish};
use super::resume_merge::{delete_checkpoint, delete_partial_output};
use crate::compaction::group_worker::{
    CompactionBackend, GroupWorker, OutputOrder, StepOutput, WorkReport, WorkStopped,
};
use crate::store::StorageError;
use koios_scheduler::ComputePool;

/// Shared by all runs on a bucket.
#[derive(Clone)]
pub struct WorkerContext {
    /// The bucket that all nodes compact together.
    pub bucket: Bucket,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
    /// Runs the merges.
    pub pool: ComputePool,
    /// Memory limit of all parallel merges together.
    pub budget: MergeBudget,
    /// Memory that queries and other requests leave.
    pub memory: Arc<RequestMemory>,
    /// Disk limit of all parallel merges together.
    pub disk: MergeBudget,
    /// Makes room for this many bytes on the disk, or says why there is none.
    pub make_room: Arc<dyn Fn(u64) -> Result<(), NoRoom> + Send + Sync>,
    /// Temporary directory. Each run has its own subdirectory.
    pub scratch: PathBuf,
    /// Size of an output segment, bytes. After each segment a merge can be resumed.
    pub segment_bytes: u64,
    /// Name of this node.
    pub by: String,
    /// Set when the process is shutting down.
    pub stop: Arc<AtomicBool>,
}

/// A run on one group of a shared bucket.
pub struct SharedBackend {
    context: WorkerContext,
    guard: LeaseGuard,
    merger: BlockMerger,
    /// Origin of the last output.
    origin: BlockOrigin,
    /// Series deletions recorded before its source blocks were opened.
    deletions: BTreeSet<String>,
    /// Id of that output, and whether the bucket has a checkpoint of its merge.
    begun: (BlockId, bool),
}

impl GroupWorker<SharedBackend> {
    /// A worker for `blocks` of the group that `guard` is the lease of.
    ///
    /// # Errors
    /// When the temporary directory cannot be created.
    pub fn new(
        context: WorkerContext,
        policy: CompactionPolicy,
        guard: LeaseGuard,
        blocks: BTreeMap<BlockId, BlockState>,
        failed: BTreeSet<BlockId>,
    ) -> Result<Self, StorageError> {
        let merger = BlockMerger::new(&context, guard.group())?;
        let (origin, deletions, begun) =
            (BlockOrigin::default(), BTreeSet::new(), (BlockId::from_parts(0, 0), false));
        let backend = SharedBackend { context, guard, merger, origin, deletions, begun };
        Ok(Self::over(backend, policy, blocks, failed))
    }

    /// Runs steps until there are none. `on_step` is called before each step.
    ///
    /// # Errors
    /// Why it ended early. Finished steps are kept.
    pub async fn run(
        &mut self,
        on_step: &(dyn Fn(&CompactionStep) + Send + Sync),
    ) -> Result<(), WorkStopped> {
        for id in list_pending(&self.backend.context.bucket).await? {
            // The process that published the block stopped too early, or is about to finish it.
            let Some(seen) = self.blocks.get(&id).filter(|s| s.deletion_ms.is_none()) else { continue };
            let (meta, dir) = (seen.meta.clone(), self.backend.merger.block_dir(id));
            if !complete_publish(self.backend.guard.leases(), &dir, &meta).await? {
                self.did.passed_over.insert(id, "files are missing, or its index cannot be read".to_owned());
                self.failed.insert(id);
            }
        }
        self.run_steps(on_step).await
    }

    /// Releases the lease and returns the result.
    pub async fn finish(self) -> WorkReport {
        self.backend.guard.release().await;
        self.did
    }
}

impl SharedBackend {
    /// An id that no other attempt uses.
    fn new_block_id(&self, sources: &[BlockId]) -> BlockId {
        let text: Vec<String> = sources.iter().map(ToString::to_string).collect();
        let attempt = format!("{}\n{}\n{}", self.context.by, self.guard.term(), self.context.clock.mono_ns());
        let of = |name, text: &str| u128::from(Labels::from_pairs([(name, text)]).hash64());
        // The parts of a split output use the following ids.
        let random = (of("sources", &text.join(" ")) << 64 | of("attempt", &attempt)) & !0xffff;
        BlockId::from_parts(self.context.clock.now_ms().max(0) as u64, random)
    }
}

impl CompactionBackend for SharedBackend {
    const IS_SHARED: bool = true;

    fn bucket(&self) -> &Bucket {
        &self.context.bucket
    }

    fn clock(&self) -> &dyn Clock {
        &*self.context.clock
    }

    fn memory(&self) -> &RequestMemory {
        &self.context.memory
    }

    fn check(&self) -> Result<(), WorkStopped> {
        match (self.context.stop.load(Ordering::Relaxed), self.guard.is_valid()) {
            (true, _) => Err(WorkStopped::Stopped),
            (_, false) => Err(WorkStopped::LeaseLost),
            _ => Ok(()),
        }
    }

    fn start_job(&self, step: &CompactionStep, series: u64) {
        self.guard.start_job(&step.to_string(), series);
    }

    fn add_samples(&self, samples: u64) {
        self.guard.add_samples(samples);
    }

    async fn make(&mut self, order: OutputOrder<'_>) -> Result<StepOutput, WorkStopped> {
        let OutputOrder { step, write, estimate, known } = order;
        let output = self.new_block_id(step.sources());
        let (group, by) = (self.guard.group().to_owned(), self.context.by.clone());
        let origin = BlockOrigin { group, by, term: self.guard.term(), ..BlockOrigin::default() };
        let claim = claim_plan(self.guard.leases(), origin, step, output, self.merger.dir(), |id| {
            known.contains(&id)
        });
        let (origin, from) = match claim.await? {
            ClaimResult::Started(origin, from) => (origin, from.map(|taken| *taken)),
            ClaimResult::AlreadyMade(meta) => return Ok(StepOutput::Existing(meta)),
        };
        self.origin = origin;
        // Every merge acquires memory first, then disk space, so two merges cannot block each other.
        let memory_bytes = estimate.as_ref().map_or(0, |e| e.memory_bytes);
        let disk_bytes = estimate.map_or(0, |e| e.streamed(self.context.segment_bytes, READ_WINDOWS_BYTES));
        let _memory = self.context.budget.acquire(memory_bytes).await;
        let _disk = self.context.disk.acquire(disk_bytes).await;
        (self.context.make_room)(disk_bytes)?;
        self.check()?;
        self.deletions = match &from {
            // The resumed part does not include later deletions.
            Some((kept, _)) => kept.deletions.clone(),
            None => list_deletions(&self.context.bucket).await?,
        };
        let order =
            MergeOrder { sources: step.sources().to_vec(), output, deletions: self.deletions.clone(), from };
        let made = self.merger.merge(&self.context, order, self.guard.cancel_check(), write).await?;
        failpoint::crash_point("compaction built");
        self.begun = (output, made.paused);
        Ok(StepOutput::New { blocks: made.blocks, read: made.read, written: made.written })
    }

    /// Uploads the rest of the output from the temporary directory and publishes it.
    async fn publish(&mut self, mut meta: BlockMeta) -> Result<Option<(BlockMeta, u64)>, WorkStopped> {
        let dir = self.merger.block_dir(meta.ulid);
        // The file is empty. Thanos keeps none in a bucket, and readers do not need it.
        let _ = std::fs::remove_file(dir.join("tombstones"));
        if let Some(thanos) = &mut meta.thanos {
            let time = rfc3339(self.context.clock.now_ms());
            thanos.other.insert("upload_time".to_owned(), time.into());
        }
        let bucket = &self.context.bucket;
        // Applies deletions recorded since the source blocks were opened: before the output is visible, and
        // once more after that.
        let known = apply_new_deletions(self.guard.leases(), &dir, &meta, &self.deletions).await?;
        mark_pending(bucket, meta.ulid, &known).await?;
        let (outcome, bytes) = publish(bucket, &dir, &meta, &self.origin).await?;
        if outcome == PublishOutcome::Published {
            apply_new_deletions(self.guard.leases(), &dir, &meta, &known).await?;
        }
        clear_pending(bucket, meta.ulid).await?;
        let _ = std::fs::remove_dir_all(&dir);
        if self.begun == (meta.ulid, true) {
            delete_checkpoint(bucket, meta.ulid).await?;
        }
        Ok((outcome == PublishOutcome::Published).then_some((meta, bytes)))
    }

    async fn set_aside(&mut self, _: BlockMark, _: BlockId, why: &CompactError) -> Result<bool, WorkStopped> {
        let transient = matches!(why, CompactError::Source { source: BlockError::Io { source, .. }, .. }
            if source.kind() != std::io::ErrorKind::NotFound);
        if transient {
            return Err(why.to_string().into());
        }
        // The next attempt uses other source blocks.
        delete_partial_output(&self.context.bucket, self.begun.0).await?;
        Ok(true)
    }

    async fn remove(&mut self, block: BlockId) -> Result<(), WorkStopped> {
        delete_block(&self.context.bucket, block).await.map_err(Into::into)
    }
}
