//! Copies one block from one bucket to another, at a bounded rate.
//!
//! Objects are copied file by file, so at most one segment is on disk. A copy that is interrupted begins
//! again with the same ids, and overwrites the same files.

use std::path::Path;
use std::time::Duration;

use koios_block::{Block, BlockEntry, BlockMeta, link_block};
use koios_compact::coordination::decision::BlockDecision;
use koios_compact::disk_usage::has_room_for;
use koios_model::{BlockId, Clock};
use koios_objstore::Bucket;
use koios_objstore::block_transfer::{self, META};

use crate::compaction::shared_bucket::publish::{
    BlockOrigin, PublishOutcome, commit_block, read_decision, write_meta,
};
use crate::store::{StorageError, objects};
use crate::upload::block_uploader::derived_block_id;

/// Rate limit, bytes per second.
const BYTES_PER_SECOND: u64 = 32 << 20;
/// What takes longer was a copy, not a hard link.
const LINK_NS_MAX: u64 = 200_000_000;
/// Number of ids tried. The block keeps its own unless the upload under it was treated as abandoned.
const ATTEMPTS: u32 = 8;

/// The way of a block.
pub(super) struct BlockCopier<'a> {
    pub from: &'a Bucket,
    pub to: &'a Bucket,
    /// Directory for files in transit.
    pub dir: &'a Path,
    pub clock: &'a dyn Clock,
}

impl BlockCopier<'_> {
    /// Makes a block valid in a shared bucket. Returns its id there.
    ///
    /// # Errors
    /// The error of a bucket or the disk. It is safe to repeat the call.
    pub async fn publish(&self, meta: BlockMeta, node: &str) -> Result<BlockId, StorageError> {
        let source = meta.ulid;
        let origin = BlockOrigin::of_node(node);
        for attempt in 0..ATTEMPTS {
            let mut meta = meta.clone();
            if attempt > 0 {
                meta.ulid =
                    derived_block_id(source.timestamp_ms() as i64, "moved", &format!("{source}\n{attempt}"));
            }
            let id = meta.ulid;
            if objects::read(self.to, &format!("{id}/{META}")).await?.is_some() {
                return Ok(id);
            }
            if let Some(BlockDecision::Abort { .. }) = read_decision(self.to, id).await? {
                continue;
            }
            self.upload_files(source, id).await?;
            let json = match commit_block(self.to, &meta, &origin).await? {
                PublishOutcome::Published => meta.to_json(),
                // Another node copies the same block, or this one did with other labels.
                PublishOutcome::IdTaken => match read_decision(self.to, id).await? {
                    Some(BlockDecision::Commit { meta, .. }) => meta.into_bytes(),
                    _ => continue,
                },
            };
            write_meta(self.to, id, &json).await?;
            return Ok(id);
        }
        Err(format!(
            "{ATTEMPTS} uploads of this block were aborted from outside. Check which program deletes objects in \
             the bucket"
        ).into())
    }

    /// Copies all files of a block except `meta.json` and marks.
    async fn upload_files(&self, source: BlockId, target: BlockId) -> Result<(), StorageError> {
        for (path, size) in self.files(source).await? {
            let begun = self.clock.mono_ns();
            let transit = self.dir.join("part");
            let file = match self.from.local_root() {
                Some(root) => root.join(&path),
                None => {
                    self.check_space(size)?;
                    block_transfer::fetch_file(self.from, &path, &transit).await?;
                    transit.clone()
                }
            };
            let object = path.replacen(&source.to_string(), &target.to_string(), 1);
            let open = std::fs::File::open(&file).map_err(StorageError::file(&file))?;
            let sent = block_transfer::upload_range(self.to, open, 0..size, &object).await;
            let _ = std::fs::remove_file(&transit);
            sent?;
            self.rest(size, begun).await;
        }
        Ok(())
    }

    /// Paths and sizes of the files to copy.
    async fn files(&self, id: BlockId) -> Result<Vec<(String, u64)>, StorageError> {
        let mut files = self.from.list(&id.to_string()).await?;
        files.retain(|(path, _)| !path.ends_with(".json"));
        Ok(files)
    }

    /// Keeps to the rate limit.
    async fn rest(&self, bytes: u64, begun_ns: u64) {
        let due_ns = bytes.saturating_mul(1_000_000_000) / BYTES_PER_SECOND;
        let spent_ns = self.clock.mono_ns().saturating_sub(begun_ns);
        tokio::time::sleep(Duration::from_nanos(due_ns.saturating_sub(spent_ns))).await;
    }

    fn check_space(&self, bytes: u64) -> Result<(), StorageError> {
        std::fs::create_dir_all(self.dir).map_err(StorageError::file(self.dir))?;
        if has_room_for(self.dir, bytes).map_err(StorageError::other)? {
            Ok(())
        } else {
            Err(format!("{} has no room for another {bytes} bytes", self.dir.display()).into())
        }
    }

    /// Copies a block into the directory of a bucket that belongs to this node alone. Returns its id.
    ///
    /// # Errors
    /// The error of a bucket or the disk, or damage in the block. It is safe to repeat the call.
    pub async fn copy_to_dir(&self, meta: &BlockMeta, root: &Path) -> Result<BlockId, StorageError> {
        let (id, root) = (meta.ulid, root.to_path_buf());
        if let Some(path) = self.from.local_block_dir(id) {
            let begun = self.clock.mono_ns();
            let bytes = self.files(id).await?.iter().map(|(_, size)| size).sum();
            link(BlockEntry { id, path }, root).await?;
            // Hard links take no time, and need no pause.
            if self.clock.mono_ns().saturating_sub(begun) > LINK_NS_MAX {
                self.rest(bytes, begun).await;
            }
            return Ok(id);
        }
        let path = self.dir.join(id.to_string());
        let _ = std::fs::remove_dir_all(&path);
        for (object, size) in self.files(id).await? {
            let begun = self.clock.mono_ns();
            self.check_space(size)?;
            block_transfer::fetch_file(self.from, &object, &self.dir.join(&object)).await?;
            self.rest(size, begun).await;
        }
        meta.write(&path)?;
        let dir = path.clone();
        let check = move || Block::open(&dir).and_then(|b| b.verify()).map(drop).map_err(StorageError::from);
        tokio::task::spawn_blocking(check).await??;
        link(BlockEntry { id, path: path.clone() }, root).await?;
        let _ = std::fs::remove_dir_all(&path);
        Ok(id)
    }
}

/// Links a local block into another directory, or copies it.
async fn link(block: BlockEntry, root: std::path::PathBuf) -> Result<(), StorageError> {
    let work = move || link_block(&block, &root).map(drop).map_err(StorageError::from);
    tokio::task::spawn_blocking(work).await?
}
