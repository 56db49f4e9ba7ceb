//! Compaction backend for the local bucket directory of a node. No lease is needed, because no other node
//! writes there.
//!
//! The order of steps protects the samples: an output is written next to the blocks under a temporary name.
//! It gets its final name when it is complete and verified. Then the list of blocks includes it, and queries
//! no longer use its sources. Only then are the sources deleted. After a crash at any point, either the
//! sources alone or sources and output exist; `meta.json` of the output names its sources, so it is clear
//! which ones to read.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_block::{Block, BlockEntry, BlockError, BlockMeta, Tombstones, list_blocks};
use koios_compact::bucket_plan::{BlockState, CompactionPolicy, CompactionStep, Postponed};
use koios_compact::series_changes::SeriesMarks;
use koios_compact::{CompactError, MergeOptions};
use koios_model::{BlockId, Clock, RequestMemory};
use koios_node_storage::StorageError;
use koios_node_storage::block_ids::derived_block_id;
use koios_node_storage::removed_blocks::RemovedBlocks;
use koios_objstore::Bucket;
use koios_store::CatalogueView;
use koios_store::block_visibility::deletion_mark_time;
use koios_store::write_marks::{BlockMark, is_set_by_failure};

use crate::activity::{Run, own_group};
use crate::failures::CompactionFailures;
use crate::group_worker::{CompactionBackend, GroupWorker, OutputOrder, StepOutput, WorkStopped};
use crate::local_bucket::LocalBucket;

/// A finished compaction step.
pub(crate) struct LocalStep {
    pub sources: Vec<BlockId>,
    /// Blocks that it wrote.
    pub made: Vec<BlockId>,
    /// Whether a block could not be processed. Later steps skip that block.
    pub failed: bool,
}

struct LocalBackend {
    local: Arc<LocalBucket>,
    /// Whether the step stops early when another change is waiting for the lock.
    may_stop: bool,
    /// Blocks that the next output replaces.
    replaced: Vec<BlockId>,
    made: Vec<BlockId>,
}

impl LocalBucket {
    /// Runs the next step of a plan. The caller must hold `change_lock`. Returns `None` when there is no
    /// step, when another change is waiting, or when the node is shutting down. A step that fails is postponed in
    /// `failures`, so that the caller can go on after the inner error.
    pub(crate) async fn take_step(
        self: &Arc<Self>,
        view: &Arc<CatalogueView>,
        policy: &CompactionPolicy,
        failures: &CompactionFailures,
        may_stop: bool,
    ) -> Result<Option<Result<LocalStep, StorageError>>, StorageError> {
        let run = Run { node: self.storage.node.clone(), group: own_group(&self.storage.node), term: None };
        let mut blocks = self.block_states(view).await?;
        failures.postpone(&run.group, &mut blocks);
        let failed = self.failed.lock().iter().chain(view.damaged_blocks().keys()).copied().collect();
        let backend = LocalBackend { local: self.clone(), may_stop, replaced: Vec::new(), made: Vec::new() };
        let mut worker = GroupWorker::over(backend, policy.clone(), blocks, failed);
        self.activity.show(&run, &worker.progress);
        let step = match worker.take_step(&|step| tracing::debug!(%step, "compaction")).await {
            Ok(Some(step)) => step,
            Ok(None) | Err(WorkStopped::Stopped | WorkStopped::LeaseLost) => return Ok(None),
            Err(WorkStopped::Failed(why)) => {
                self.activity.tell_failure(&run, self.storage.clock.now_ms(), why.to_string());
                failures.add(&run.group, &why, worker.postponed);
                return Ok(Some(Err(why)));
            }
        };
        self.activity.tell_result(&run, self.storage.clock.now_ms(), &worker.did);
        let (sources, failed) = (step.sources().to_vec(), !worker.did.passed_over.is_empty());
        if sources.is_empty() {
            // Such a step sets no block aside, so the next worker would repeat it without end.
            self.failed.lock().extend(worker.did.passed_over.keys());
        }
        Ok(Some(Ok(LocalStep { sources, made: worker.backend.made, failed })))
    }

    /// The state of all visible blocks, corrupted ones included, and of blocks marked for deletion. Read from
    /// disk, because the number of deleted ranges changes.
    async fn block_states(
        &self,
        view: &Arc<CatalogueView>,
    ) -> Result<BTreeMap<BlockId, BlockState>, StorageError> {
        let (root, view, retired) = (self.root.clone(), view.clone(), self.retired_blocks());
        self.storage
            .pool
            .run(move || {
                let listed = list_blocks(&root)?;
                let staying =
                    listed.into_iter().filter(|b| !retired.contains(&b.id) && !view.is_superseded(b.id));
                let states = staying.filter_map(|b| read_state(&b, view.blocks().contains_key(&b.id)));
                Ok(states.map(|s| (s.meta.ulid, s)).collect())
            })
            .await?
    }
}

/// Reads the state of a block from its directory. `None` when it is neither `seen` in the list of blocks nor
/// marked for deletion.
fn read_state(block: &BlockEntry, seen: bool) -> Option<BlockState> {
    // Each of these marks keeps a block as it is, so in doubt it has them.
    let has = |mark: BlockMark| block.path.join(mark.file_name()).try_exists().unwrap_or(true);
    let read = |mark: BlockMark| std::fs::read(block.path.join(mark.file_name())).ok();
    // An unreadable mark still counts as a mark. The time `i64::MAX` keeps the files.
    let deletion_ms = read(BlockMark::Deletion).map(|json| deletion_mark_time(&json).unwrap_or(i64::MAX));
    if !seen && deletion_ms.is_none() {
        return None;
    }
    let mut meta = BlockMeta::read(&block.path).ok()?;
    if let Ok(tombstones) = Tombstones::read(&block.path) {
        meta.stats.num_tombstones = tombstones.len() as u64;
    }
    let files = std::fs::read_dir(&block.path).into_iter().flatten().flatten();
    Some(BlockState {
        meta: meta.into(),
        deletion_ms,
        no_compact: has(BlockMark::NoCompact),
        no_downsample: has(BlockMark::NoDownsample),
        is_set_aside: [BlockMark::NoCompact, BlockMark::NoDownsample]
            .into_iter()
            .any(|mark| has(mark) && is_set_by_failure(&read(mark).unwrap_or_default())),
        held: has(BlockMark::Hold),
        postponed: Postponed::Nothing,
        series: SeriesMarks::of_files(files.filter_map(|file| file.file_name().into_string().ok())),
    })
}

/// Id of the output: the current time and a hash of the step, so that two attempts do not look like different
/// blocks.
fn output_id(now_ms: i64, step: &CompactionStep) -> BlockId {
    derived_block_id(now_ms, "merged", &step.to_string())
}

fn open_sources(root: &Path, ids: &[BlockId]) -> Result<Vec<Block>, CompactError> {
    let open = |&id: &BlockId| {
        Block::open(&root.join(id.to_string()))
            .and_then(|block| block.for_merge(root))
            .map_err(|source| CompactError::Source { id, source })
    };
    ids.iter().map(open).collect()
}

impl CompactionBackend for LocalBackend {
    const IS_SHARED: bool = false;

    fn bucket(&self) -> &Bucket {
        &self.local.storage.bucket
    }

    fn clock(&self) -> &dyn Clock {
        &*self.local.storage.clock
    }

    fn memory(&self) -> &RequestMemory {
        &self.local.setup.memory
    }

    fn removed(&self) -> Option<&Arc<RemovedBlocks>> {
        Some(&self.local.storage.removed)
    }

    fn own_bucket(&self) -> Option<&LocalBucket> {
        Some(&self.local)
    }

    fn check(&self) -> Result<(), WorkStopped> {
        if self.may_stop && self.local.should_stop() { Err(WorkStopped::Stopped) } else { Ok(()) }
    }

    async fn make(&mut self, order: OutputOrder<'_>) -> Result<StepOutput, WorkStopped> {
        let (ids, id) = (order.step.sources().to_vec(), output_id(self.clock().now_ms(), order.step));
        let (local, may_stop) = (self.local.clone(), self.may_stop);
        let work = move || {
            let mut sources = open_sources(&local.root, &ids)?;
            let stop = || may_stop && local.should_stop();
            (order.write)(&mut sources, MergeOptions::new(&local.root, id, &stop))
        };
        let blocks = self.local.storage.pool.run(work).await?;
        self.replaced = match order.step {
            CompactionStep::Merge { blocks, .. } => blocks.clone(),
            _ => Vec::new(),
        };
        match &blocks {
            Err(CompactError::Stopped) => {}
            Err(e) => {
                self.local.stats.failed.fetch_add(1, Ordering::Relaxed);
                tracing::error!(
                    err = %e,
                    step = %order.step,
                    "compaction failed; its source blocks are unchanged"
                );
            }
            Ok(made) if made.is_empty() || self.replaced.is_empty() => {}
            Ok(_) => drop(self.local.stats.compactions.fetch_add(1, Ordering::Relaxed)),
        }
        // Nothing is copied: the output is already in the bucket directory.
        Ok(StepOutput { blocks, read: 0, written: 0 })
    }

    async fn publish(&mut self, meta: BlockMeta) -> Result<Option<(BlockMeta, u64)>, WorkStopped> {
        let (local, id) = (&self.local, meta.ulid);
        let view = local.storage.catalogue.refresh().await?;
        if !view.blocks().contains_key(&id) {
            return Err(format!("compacted block {id} is not in the bucket").into());
        }
        let opened = local.storage.block_pool.get(id).await;
        opened.map_err(|e| StorageError::context("compacted block cannot be opened", e))?;
        let is_replaced = |id: &BlockId| !view.blocks().contains_key(id) || view.is_superseded(*id);
        if !self.replaced.iter().all(is_replaced) {
            return Err(format!("compacted block {id} does not replace all its source blocks").into());
        }
        local.retire_superseded(&view);
        tracing::info!(
            block = %id, sources = self.replaced.len().max(1), compaction_level = meta.compaction.level,
            resolution_ms = meta.resolution(), series = meta.stats.num_series,
            samples = meta.stats.num_samples,
            "blocks compacted"
        );
        self.made.push(id);
        Ok(Some((meta, 0)))
    }

    async fn set_aside(
        &mut self,
        mark: BlockMark,
        block: BlockId,
        why: &CompactError,
    ) -> Result<bool, WorkStopped> {
        let of_source = if let CompactError::Source { source, .. } = why { Some(source) } else { None };
        if mark == BlockMark::NoDownsample && of_source.is_none_or(BlockError::is_corruption) {
            return Ok(true);
        }
        self.local.failed.lock().insert(block);
        if of_source.is_some_and(BlockError::is_bad_data) {
            self.local.storage.block_pool.mark_damaged(block, why.to_string());
        }
        Ok(false)
    }
}
