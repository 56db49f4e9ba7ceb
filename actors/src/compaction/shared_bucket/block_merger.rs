//! Writes an output block: reads the source blocks (local ones in place, others by range requests), merges
//! them on the compute pool, and uploads the output while it is written.
//!
//! Owns the temporary directory of one run, which is created at the start and deleted at the end. It contains
//! the parts of the source blocks that are being read (`koios_store::StreamingBlockReader`), the index of the
//! output, and at most three of its chunk segments. It does not change the state of the bucket:
//! `shared_backend` decides what happens to an output.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use koios_block::{Block, BlockMeta};
use koios_compact::resumable_merge::StreamedOutput;
use koios_compact::{CompactError, MergeOptions};
use koios_model::BlockId;
use koios_store::{StoreError, StreamingBlockReader};
use tokio::runtime::Handle;

use super::resume_merge::ResumableMerge;
use super::shared_backend::WorkerContext;
use super::upload_stream::upload_channel;
use crate::compaction::group_worker::{WorkStopped, WriteBlocks};
use crate::store::StorageError;

/// Result of a merge.
pub type MergeResult<T, E = CompactError> = std::result::Result<T, E>;

/// What to merge.
pub struct MergeOrder {
    /// Blocks from which the output is made.
    pub sources: Vec<BlockId>,
    /// Id of the first output block.
    pub output: BlockId,
    /// Series deletions recorded before the source blocks were opened.
    pub deletions: BTreeSet<String>,
    /// The interrupted merge to resume.
    pub from: Option<ResumableMerge>,
}

/// Result of a merge.
pub struct MergeOutput {
    /// The output blocks, whose segments are in the bucket, or why there are none.
    pub blocks: MergeResult<Vec<BlockMeta>>,
    /// Bytes read from the source blocks.
    pub read: u64,
    /// Bytes uploaded.
    pub written: u64,
    /// Whether the bucket has a checkpoint of this merge.
    pub paused: bool,
}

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
        let _ = std::fs::remove_dir_all(&dir);
        std::fs::create_dir_all(&dir).map_err(StorageError::file(&dir))?;
        Ok(Self { dir })
    }

    /// The temporary directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Directory of an output block; its segments are not there.
    pub fn block_dir(&self, id: BlockId) -> PathBuf {
        self.dir.join(id.to_string())
    }

    /// Opens the source blocks and calls `how` to write the output blocks. `may_go_on` is called for each
    /// series.
    ///
    /// # Errors
    /// `WorkStopped::Failed` when the object store does not respond.
    pub async fn merge(
        &self,
        context: &WorkerContext,
        order: MergeOrder,
        may_go_on: impl Fn() -> bool + Send + Sync + 'static,
        how: WriteBlocks,
    ) -> MergeResult<MergeOutput, WorkStopped> {
        let reader =
            StreamingBlockReader::new(context.bucket.clone(), Handle::current(), order.sources.len());
        let opened = match self.open(context, &reader, &order.sources).await? {
            Ok(opened) => opened,
            Err(e) => {
                return Ok(MergeOutput {
                    blocks: Err(e),
                    read: reader.fetched_bytes(),
                    written: 0,
                    paused: false,
                });
            }
        };
        let pauses = Arc::new(AtomicU32::new(order.from.as_ref().map_or(0, |(kept, _)| kept.entries)));
        let (sink, upload) = upload_channel(context.bucket.clone(), pauses.clone(), order.deletions);
        let from = order.from.map(|(kept, files)| (kept.at, files));
        let streamed = StreamedOutput { to: Arc::new(sink), segment_bytes: context.segment_bytes, from };
        let (parent, stop) = (self.dir.clone(), context.stop.clone());
        let work = move || {
            let local =
                opened.iter().filter(|b| !b.dir().starts_with(&parent)).map(Block::bytes).sum::<u64>();
            let stop = || stop.load(Ordering::Relaxed) || !may_go_on();
            let made = how(
                &opened,
                MergeOptions { streamed: Some(&streamed), ..MergeOptions::new(&parent, order.output, &stop) },
            );
            for source in opened.iter().filter(|b| b.dir().starts_with(&parent)) {
                let _ = std::fs::remove_dir_all(source.dir());
            }
            (local, made)
        };
        // The one that ends first also ends the other: the merge drops its sender, or the upload drops its
        // receiver.
        let (done, uploaded) = tokio::join!(context.pool.run(work), upload.run());
        let (local, blocks) = done?;
        let (read, paused) = (local + reader.fetched_bytes(), pauses.load(Ordering::Relaxed) > 0);
        Ok(MergeOutput { blocks, read, written: uploaded?, paused })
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
            let block = match context.bucket.local_block_dir(id) {
                Some(dir) => {
                    let open = move || Block::open(&dir).map_err(StoreError::Block);
                    context.pool.run(open).await?
                }
                None => reader.open(&self.dir, id).await,
            };
            opened.push(match block {
                Ok(block) => block,
                Err(StoreError::Block(source)) => return Ok(Err(CompactError::Source { id, source })),
                Err(e) => return Err(StorageError::context(format!("block {id}"), e).into()),
            });
        }
        Ok(Ok(opened))
    }
}

impl Drop for BlockMerger {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
