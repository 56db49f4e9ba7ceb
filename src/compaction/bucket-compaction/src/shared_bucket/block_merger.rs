//! Writes an output block: reads the source blocks (local ones in place, others by range requests), merges
//! them on the compute pool, and uploads the output while it is written.
//!
//! Owns the temporary directory of one run, which is created at the start and deleted at the end. It contains
//! the parts of the source blocks that are being read (`koios_store::StreamingBlockReader`), the index of the
//! output, and at most three of its chunk segments. It does not change the state of the bucket:
//! `shared_backend` decides what happens to an output.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_block::{Block, StreamedOutput};
use koios_compact::merge_budget::MergeBudget;
use koios_compact::{CompactError, MergeOptions};
use koios_model::{BlockId, Clock, RequestMemory};
use koios_node_storage::StorageError;
use koios_objstore::Bucket;
use koios_scheduler::ComputePool;
use koios_store::disk_room::NoRoom;
use koios_store::{StoreError, StreamingBlockReader};
use tokio::runtime::Handle;

use super::upload_stream::upload_channel;
use crate::group_worker::{StepOutput, WorkStopped, WriteBlocks};

/// Shared by all runs on a bucket.
#[derive(Clone)]
pub struct WorkerContext {
    /// Keeps blocks for an undo; `None` outside a node.
    pub removed: Option<Arc<koios_node_storage::removed_blocks::RemovedBlocks>>,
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
    /// Size of an output segment, bytes.
    pub segment_bytes: u64,
    /// Name of this node.
    pub by: String,
    /// Set when the process is shutting down.
    pub stop: Arc<AtomicBool>,
}

/// Result of a merge.
pub type MergeResult<T, E = CompactError> = std::result::Result<T, E>;

/// Writes output blocks below one directory.
pub struct BlockMerger {
    dir: PathBuf,
}

impl BlockMerger {
    /// A merger for `group`. Deletes what an earlier run left in its directory.
    ///
    /// # Errors
    /// When the directory cannot be created.
    pub fn new(context: &WorkerContext, group: &str) -> MergeResult<Self, StorageError> {
        let dir = context.scratch.join(group);
        koios_runtime::disk::remove_dir(&dir);
        koios_runtime::disk::create_dir(&dir).map_err(StorageError::file(&dir))?;
        Ok(Self { dir })
    }

    /// Directory of an output block; its segments are not there.
    pub fn block_dir(&self, id: BlockId) -> PathBuf {
        self.dir.join(id.to_string())
    }

    /// Opens the source blocks and calls `how` to write the output blocks, from id `output` on. Their segments go to
    /// the bucket. `may_go_on` is called for each series.
    ///
    /// # Errors
    /// `WorkStopped::Failed` when the object store does not respond.
    pub async fn merge(
        &self,
        context: &WorkerContext,
        sources: &[BlockId],
        output: BlockId,
        may_go_on: impl Fn() -> bool + Send + Sync + 'static,
        how: WriteBlocks,
    ) -> MergeResult<StepOutput, WorkStopped> {
        let reader = StreamingBlockReader::new(context.bucket.clone(), Handle::current(), sources.len());
        let mut opened = match self.open(context, &reader, sources).await? {
            Ok(opened) => opened,
            Err(e) => return Ok(StepOutput { blocks: Err(e), read: reader.fetched_bytes(), written: 0 }),
        };
        let (sink, upload) = upload_channel(&context.bucket);
        let streamed = StreamedOutput { to: Arc::new(sink), segment_bytes: context.segment_bytes };
        let (parent, stop) = (self.dir.clone(), context.stop.clone());
        let work = move || {
            let local =
                opened.iter().filter(|b| !b.dir().starts_with(&parent)).map(Block::bytes).sum::<u64>();
            let stop = || stop.load(Ordering::Relaxed) || !may_go_on();
            let made = how(
                &mut opened,
                MergeOptions { streamed: Some(&streamed), ..MergeOptions::new(&parent, output, &stop) },
            );
            for source in opened.iter().filter(|b| b.dir().starts_with(&parent)) {
                koios_runtime::disk::remove_dir(source.dir());
            }
            (local, made)
        };
        // The one that ends first also ends the other: the merge drops its sender, or the upload drops its
        // receiver.
        let (done, uploaded) = tokio::join!(context.pool.run(work), upload);
        let (local, blocks) = done?;
        Ok(StepOutput { blocks, read: local + reader.fetched_bytes(), written: uploaded? })
    }

    /// Opens the source blocks. The inner error names a corrupted one.
    async fn open(
        &self,
        context: &WorkerContext,
        reader: &StreamingBlockReader,
        ids: &[BlockId],
    ) -> MergeResult<MergeResult<Vec<Block>>, WorkStopped> {
        let mut opened = Vec::with_capacity(ids.len());
        for &id in ids {
            let block = self.open_one(context, reader, id).await?;
            opened.push(match block {
                Ok(block) => block,
                Err(StoreError::Block(source)) => return Ok(Err(CompactError::Source { id, source })),
                Err(e) => return Err(StorageError::context(format!("block {id}"), e).into()),
            });
        }
        Ok(Ok(opened))
    }

    /// A block of an object store is streamed, unless its series are out of order.
    async fn open_one(
        &self,
        context: &WorkerContext,
        reader: &StreamingBlockReader,
        id: BlockId,
    ) -> MergeResult<Result<Block, StoreError>, WorkStopped> {
        let mut dir = context.bucket.local_block_dir(id);
        if dir.is_none() {
            let block = match reader.open(&self.dir, id).await {
                Ok(block) if block.may_be_irregular() => block,
                other => return Ok(other),
            };
            let check = move || (block.is_regular(), koios_runtime::disk::remove_dir(block.dir())).0;
            match context.pool.run(check).await? {
                Ok(true) => return Ok(reader.open(&self.dir, id).await),
                Ok(false) => {}
                Err(e) => return Ok(Err(StoreError::Block(e))),
            }
            match koios_objstore::block_transfer::fetch_block(&context.bucket, &self.dir, id).await {
                Ok(fetched) => dir = Some(fetched),
                Err(e) => return Ok(Err(e.into())),
            }
        }
        let dir = dir.unwrap_or_default();
        let scratch = self.dir.clone();
        Ok(context.pool.run(move || Block::open(&dir)?.for_merge(&scratch)).await?.map_err(StoreError::Block))
    }
}

impl Drop for BlockMerger {
    fn drop(&mut self) {
        koios_runtime::disk::remove_dir(&self.dir);
    }
}
