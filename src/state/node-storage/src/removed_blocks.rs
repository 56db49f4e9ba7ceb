//! Keeps what a deletion, a rewrite or a changed retention removes, so that the change can be undone for a grace period.
//!
//! Each kept block has a folder in `removed/` below the storage path, named after the time, the change and the block. Of
//! the node's own bucket it has hard links to the block as it was. A shared bucket keeps a block for its `delete_delay`
//! anyway, so the folder then has only the tombstones that the block had. Bounds: the grace period, and the room on the disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_block::{Block, BlockEntry, BlockError, BlockMeta, Tombstones, link_block};
use koios_compact::disk_usage::dir_bytes;
use koios_model::{BlockId, Clock, Reloadable};
use koios_objstore::Bucket;
use koios_objstore::block_transfer::fetch_block;
use koios_store::block_visibility::TOMBSTONES;
use koios_store::disk_room::FileSystemRoom;
use parking_lot::Mutex;

use crate::StorageError;

/// Stands for each change of the retention. Deletions and rewrites have ids.
pub const RETENTION_CHANGE: &str = "retention";
const FOLDER: &str = "removed";

/// For how long changes can be undone. The default keeps nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct GracePeriod {
    /// Its length, milliseconds.
    pub length_ms: i64,
    /// The last change of the retention, while its grace period runs. Unix milliseconds.
    pub retention_changed_ms: Option<i64>,
}

/// A block as it was before a change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeptBlock {
    /// When it was kept, Unix milliseconds.
    pub kept_ms: i64,
    /// The id of the change, or `RETENTION_CHANGE`.
    pub change: String,
    /// The id of the block.
    pub id: BlockId,
}

impl KeptBlock {
    fn name(&self) -> String {
        format!("{}_{}_{}", self.kept_ms, self.change, self.id)
    }

    fn of_name(name: &str) -> Option<Self> {
        let (kept_ms, rest) = name.split_once('_')?;
        let (change, id) = rest.split_once('_')?;
        Some(Self { kept_ms: kept_ms.parse().ok()?, change: change.to_owned(), id: id.parse().ok()? })
    }
}

fn lacks_files(error: &StorageError) -> bool {
    matches!(error, StorageError::Block(BlockError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound)
}

/// The kept blocks of a node.
pub struct RemovedBlocks {
    /// Set from the configuration.
    pub grace: Reloadable<GracePeriod>,
    dir: PathBuf,
    bucket: Bucket,
    is_own_bucket: bool,
    clock: Arc<dyn Clock>,
    /// Oldest first.
    kept: Mutex<Vec<KeptBlock>>,
}

impl std::fmt::Debug for RemovedBlocks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RemovedBlocks({})", self.dir.display())
    }
}

impl RemovedBlocks {
    /// Finds those in the directory `storage`, and deletes what a crash has left unfinished.
    pub fn open(storage: &Path, bucket: Bucket, is_own_bucket: bool, clock: Arc<dyn Clock>) -> Arc<Self> {
        let dir = storage.join(FOLDER);
        let mut kept = Vec::new();
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let is_whole = |block: &KeptBlock| {
                [TOMBSTONES.to_owned(), block.id.to_string()]
                    .iter()
                    .any(|name| entry.path().join(name).exists())
            };
            match entry.file_name().to_str().and_then(KeptBlock::of_name).filter(is_whole) {
                Some(block) => kept.push(block),
                None => koios_runtime::disk::remove_dir(entry.path()),
            }
        }
        kept.sort();
        Arc::new(Self { grace: Reloadable::default(), dir, bucket, is_own_bucket, clock, kept: kept.into() })
    }

    /// Oldest first.
    pub fn all(&self) -> Vec<KeptBlock> {
        self.kept.lock().clone()
    }

    /// Keeps the block that `write` puts into the directory that it gets, if it returns true. Blocks.
    ///
    /// # Errors
    /// Those of `write` and of the disk, unless the disk needs the room or the block lacks files.
    pub fn keep_with(
        &self,
        change: &str,
        id: BlockId,
        write: impl FnOnce(&Path) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        // The id of a change comes from a peer.
        if self.grace.get().length_ms <= 0 || !change.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Ok(());
        }
        let block = KeptBlock { kept_ms: self.clock.now_ms(), change: change.to_owned(), id };
        let dir = self.dir.join(block.name());
        let written = fs::create_dir_all(&dir).map_err(StorageError::file(&dir)).and_then(|()| write(&dir));
        if matches!(written, Ok(true)) {
            self.kept.lock().push(block);
            return Ok(());
        }
        koios_runtime::disk::remove_dir(&dir);
        match written {
            Err(why) if self.lacking_bytes() > 0 || lacks_files(&why) => {
                tracing::warn!(block = %id, err = %why, "block cannot be kept for an undo");
                Ok(())
            }
            other => other.map(drop),
        }
    }

    /// Keeps a block of the bucket, before a change removes samples from it.
    ///
    /// # Errors
    /// As `keep_with`.
    pub async fn keep(self: &Arc<Self>, change: &str, id: BlockId) -> Result<(), StorageError> {
        let own = if self.is_own_bucket { self.bucket.local_block_dir(id) } else { None };
        let tombstones =
            if own.is_some() { None } else { self.bucket.find(&format!("{id}/{TOMBSTONES}")).await? };
        let write = move |dir: &Path| {
            match own {
                Some(path) => drop(link_block(&BlockEntry { id, path }, dir)?),
                None => tombstones
                    .map_or(Ok(Tombstones::default()), |bytes| Tombstones::decode(&bytes))?
                    .write(dir)?,
            }
            Ok(true)
        };
        let removed = self.clone();
        let change = change.to_owned();
        tokio::task::spawn_blocking(move || removed.keep_with(&change, id, write)).await?
    }

    /// Keeps a block from which the retention removes samples, if that was changed lately and the block is older than the
    /// change.
    ///
    /// # Errors
    /// As `keep_with`.
    pub async fn keep_expired(self: &Arc<Self>, meta: &BlockMeta) -> Result<(), StorageError> {
        if self.grace.get().retention_changed_ms.is_some_and(|changed_ms| meta.min_time < changed_ms) {
            self.keep(RETENTION_CHANGE, meta.ulid).await?;
        }
        Ok(())
    }

    /// Opens a block as it was. One of an object store is fetched into `scratch`.
    ///
    /// # Errors
    /// When it cannot be read, or the shared bucket no longer has it.
    pub async fn open_block(&self, kept: &KeptBlock, scratch: &Path) -> Result<Block, StorageError> {
        let dir = self.dir.join(kept.name());
        let linked = dir.join(kept.id.to_string());
        if linked.exists() {
            return Ok(Block::open(&linked)?);
        }
        let path = match self.bucket.local_block_dir(kept.id) {
            Some(path) => path,
            None => fetch_block(&self.bucket, scratch, kept.id).await?,
        };
        let mut block = koios_runtime::disk::blocking(|| Block::open(&path))?;
        block.set_tombstones(Tombstones::read(&dir)?);
        Ok(block)
    }

    /// Deletes these kept blocks for good. Blocks.
    pub fn erase(&self, is_erased: impl Fn(&KeptBlock) -> bool) {
        let erased = Vec::from_iter(self.kept.lock().extract_if(.., |block| is_erased(block)));
        erased.iter().for_each(|block| koios_runtime::disk::remove_dir(self.dir.join(block.name())));
    }

    /// How much the disk lacks of the room that has to stay free. A cache gives way before that.
    pub fn lacking_bytes(&self) -> u64 {
        let Ok(room) = FileSystemRoom::of(&self.dir) else { return 0 };
        let is_short = self.is_own_bucket || room.check_copy(&self.dir, 0).is_err();
        if is_short { room.reserve_bytes.saturating_sub(room.free_bytes) } else { 0 }
    }

    /// Erases the oldest blocks while those that take room of their own have more bytes than `allowed`, which gets their
    /// sum. Blocks.
    pub fn give_way(&self, allowed: impl FnOnce(u64) -> u64) {
        let mut all = self.all();
        all.retain(|block| self.bucket.local_block_dir(block.id).is_none_or(|dir| !dir.exists()));
        let sizes =
            all.iter().map(|block| dir_bytes(&self.dir.join(block.name()).join(block.id.to_string())));
        let sizes = Vec::from_iter(sizes);
        let mut total = sizes.iter().sum();
        let allowed = allowed(total);
        for (block, bytes) in all.iter().zip(sizes).filter(|(_, bytes)| *bytes > 0) {
            if total <= allowed {
                break;
            }
            tracing::warn!(block = %block.id, change = block.change, "a block that was kept for an undo is erased to make room");
            self.erase(|other| other == block);
            total -= bytes;
        }
    }
}
