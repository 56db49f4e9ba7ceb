//! Compaction backend for a bucket that other nodes use too: leases and uploads.
//!
//! Owns what a run needs: the lease, the temporary directory, and what must be done after an output is
//! published. `block_merger` writes and uploads an output, `publish` makes it valid. The plan and the worker
//! decide what to compact.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_block::BlockMeta;
use koios_compact::CompactError;
use koios_compact::bucket_plan::{BlockState, CompactionPolicy, CompactionStep};
use koios_model::timestamp::rfc3339;
use koios_model::{BlockId, Clock, ErrorCode, HasErrorCode, Labels, RequestMemory, failpoint};
use koios_node_storage::StorageError;
use koios_node_storage::removed_blocks::RemovedBlocks;
use koios_objstore::Bucket;
use koios_objstore::block_transfer::upload_data;
use koios_store::READ_WINDOWS_BYTES;
use koios_store::block_import::publish::{BlockOrigin, PublishOutcome, commit_block, write_meta};
use koios_store::block_visibility::TOMBSTONES;
use koios_store::write_marks::BlockMark;

use super::block_merger::{BlockMerger, WorkerContext};
use super::leases::LeaseGuard;
use super::publish::complete_publish;
use super::released_deletions::list_due;
use crate::group_worker::{CompactionBackend, GroupWorker, OutputOrder, StepOutput, WorkStopped};
use crate::removal_gate::discard_output;
use crate::work_report::WorkReport;

/// A run on one group of a shared bucket.
pub struct SharedBackend {
    context: WorkerContext,
    guard: LeaseGuard,
    merger: BlockMerger,
    /// Origin of the outputs.
    origin: BlockOrigin,
    /// The source blocks of the last output, with their tombstone files from before they were opened.
    sources: Vec<(BlockId, Option<Vec<u8>>)>,
    /// Id of that output.
    begun: BlockId,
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
        let origin =
            BlockOrigin { group: guard.group().to_owned(), term: guard.term(), by: context.by.clone() };
        let (sources, begun) = (Vec::new(), BlockId::from_parts(0, 0));
        let backend = SharedBackend { context, guard, merger, origin, sources, begun };
        Ok(Self::over(backend, policy, blocks, failed))
    }

    /// Runs steps until there are none. `on_step` is called before each step.
    ///
    /// # Errors
    /// That of the first step that has failed, or else why it ended early. Finished steps are kept.
    pub async fn run(
        &mut self,
        on_step: &(dyn Fn(&CompactionStep) + Send + Sync),
    ) -> Result<(), WorkStopped> {
        for id in list_due(&self.backend.context.bucket).await? {
            // The process that published the block stopped too early.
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
    async fn tombstone_file(&self, id: BlockId) -> Result<Option<Vec<u8>>, StorageError> {
        Ok(self.context.bucket.find(&format!("{id}/{TOMBSTONES}")).await?.map(Vec::from))
    }

    /// Whether no series were deleted in the source blocks since they were opened.
    async fn are_sources_unchanged(&self) -> Result<bool, StorageError> {
        for (id, before) in &self.sources {
            if self.tombstone_file(*id).await? != *before {
                tracing::info!(block = %id, "series were deleted during a compaction, which begins again");
                return Ok(false);
            }
        }
        Ok(true)
    }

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

    fn removed(&self) -> Option<&Arc<RemovedBlocks>> {
        self.context.removed.as_ref()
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
        let OutputOrder { step, write, estimate } = order;
        // Every merge acquires memory first, then disk space, so two merges cannot block each other.
        let memory_bytes = estimate.as_ref().map_or(0, |e| e.memory_bytes);
        let disk_bytes = estimate.map_or(0, |e| e.streamed(self.context.segment_bytes, READ_WINDOWS_BYTES));
        let _memory = self.context.budget.acquire(memory_bytes).await;
        let _disk = self.context.disk.acquire(disk_bytes).await;
        (self.context.make_room)(disk_bytes)?;
        self.check()?;
        self.sources.clear();
        for id in step.sources() {
            self.sources.push((*id, self.tombstone_file(*id).await?));
        }
        self.begun = self.new_block_id(step.sources());
        failpoint::crash_point("compaction begun");
        let may_go_on = self.guard.cancel_check();
        let made = self.merger.merge(&self.context, step.sources(), self.begun, may_go_on, write).await?;
        failpoint::crash_point("compaction built");
        Ok(made)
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
        let bytes = upload_data(bucket, &dir, meta.ulid).await?;
        koios_runtime::disk::remove_dir(&dir);
        failpoint::crash_point("compaction uploaded");
        // The second look is the one that `delete_series` relies on. The first is for a crash before it, after which
        // `cleanup` would publish the output.
        let is_valid = self.are_sources_unchanged().await?
            && commit_block(bucket, &meta, &self.origin).await? == PublishOutcome::Published
            && self.are_sources_unchanged().await?;
        if !is_valid {
            discard_output(bucket, meta.ulid).await?;
            return Ok(None);
        }
        write_meta(bucket, meta.ulid, &meta.to_json()).await?;
        failpoint::crash_point("compaction described");
        Ok(Some((meta, bytes)))
    }

    async fn set_aside(&mut self, _: BlockMark, _: BlockId, why: &CompactError) -> Result<bool, WorkStopped> {
        let is_of_data = match why {
            CompactError::Source { source, .. } if source.is_corruption() => true,
            // Another version may read it, and a missing file may come back.
            CompactError::Source { source, .. }
                if source.is_bad_data() || source.code() == ErrorCode::NotFound =>
            {
                false
            }
            CompactError::Source { .. } => return Err(why.to_string().into()),
            _ => true,
        };
        // The next attempt uses other source blocks.
        discard_output(&self.context.bucket, self.begun).await?;
        Ok(is_of_data)
    }
}
