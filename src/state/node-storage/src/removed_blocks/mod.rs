//! Keeps what a deletion, a rewrite or a changed retention removes, so that the change can be undone for a grace period.
//!
//! Each kept block has a folder that is named after the time, the change and the block. With the node's own bucket it lies in
//! `removed/` below the storage path, and has hard links to the block as it was. With a shared one it lies `in_bucket`.
//! Bounds: the grace period, and the room on the disk.

mod in_bucket;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_block::{Block, BlockEntry, BlockError, BlockMeta, link_block};
use koios_compact::disk_usage::dir_bytes;
use koios_ledger::block_text;
use koios_model::{BlockId, Clock, Reloadable};
use koios_objstore::Bucket;
use koios_runtime::disk::{blocking, remove_dir};
use koios_store::block_visibility::TOMBSTONES;
use koios_store::disk_room::FileSystemRoom;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::StorageError;

/// Stands for each change of the retention. Deletions and rewrites have ids.
pub const RETENTION_CHANGE: &str = "retention";
const FOLDER: &str = "removed";
/// The only file of a folder whose block could not be kept.
const LOST: &str = "lost";

/// For how long changes can be undone. The default keeps nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct GracePeriod {
    /// Its length, milliseconds.
    pub length_ms: i64,
    /// The last change of the retention, while its grace period runs. Unix milliseconds.
    pub retention_changed_ms: Option<i64>,
}

/// A block as it was before a change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeptBlock {
    /// When it was kept, Unix milliseconds.
    pub kept_ms: i64,
    /// The id of the change, or `RETENTION_CHANGE`.
    pub change: String,
    /// The id of the block.
    #[serde(with = "block_text")]
    pub id: BlockId,
}

/// What the folder of a kept block has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptForm {
    /// The block.
    Block,
    /// The tombstones that it had. Its other files are still in the shared bucket.
    Tombstones,
    /// Only the fact that its samples cannot be brought back.
    Lost,
}

/// Oldest first.
pub type KeptBlocks = BTreeMap<KeptBlock, KeptForm>;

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
    /// Why kept blocks of this node have no second copy.
    pub copy_failure: Reloadable<Option<String>>,
    /// Whether a former bucket may have further ones.
    pub awaits_former: Reloadable<bool>,
    dir: PathBuf,
    bucket: Bucket,
    is_own_bucket: bool,
    clock: Arc<dyn Clock>,
    on_disk: Mutex<KeptBlocks>,
    /// As of the last listing.
    in_bucket: Mutex<KeptBlocks>,
    /// Held while the folders in the bucket are listed or changed.
    bucket_work: tokio::sync::Mutex<()>,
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
        let mut on_disk = KeptBlocks::new();
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let with_form = |block: KeptBlock| {
                let has = |name: &str| entry.path().join(name).exists();
                let of_tombstones = if is_own_bucket { KeptForm::Lost } else { KeptForm::Tombstones };
                let forms = [
                    (LOST, KeptForm::Lost),
                    (&*block.id.to_string(), KeptForm::Block),
                    (TOMBSTONES, of_tombstones),
                ]
                .map(|(name, form)| has(name).then_some(form));
                Some((block, forms.into_iter().flatten().next()?))
            };
            match entry.file_name().to_str().and_then(KeptBlock::of_name).and_then(with_form) {
                Some(block) => on_disk.extend([block]),
                None => remove_dir(entry.path()),
            }
        }
        Arc::new(Self {
            grace: Reloadable::default(),
            copy_failure: Reloadable::default(),
            awaits_former: Reloadable::default(),
            on_disk: on_disk.into(),
            in_bucket: Mutex::default(),
            bucket_work: tokio::sync::Mutex::default(),
            dir,
            bucket,
            is_own_bucket,
            clock,
        })
    }

    /// Those of this node and of its shared bucket.
    pub fn all(&self) -> KeptBlocks {
        let mut all = self.on_disk();
        all.extend(self.in_bucket.lock().clone());
        all
    }

    /// Those that would be lost with the disk of this node.
    pub fn on_disk(&self) -> KeptBlocks {
        self.on_disk.lock().clone()
    }

    /// The folder of one of these. Other files may be put into it.
    pub fn folder(&self, kept: &KeptBlock) -> PathBuf {
        self.dir.join(kept.name())
    }

    fn begin(&self, change: &str, id: BlockId) -> Option<KeptBlock> {
        let kept = KeptBlock { kept_ms: self.clock.now_ms(), change: change.to_owned(), id };
        (self.grace.get().length_ms > 0).then_some(kept)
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
        self.begin(change, id).map_or(Ok(()), |kept| self.keep_as(kept, write))
    }

    /// The same for a block that has its time already, unless it is here.
    ///
    /// # Errors
    /// As `keep_with`.
    pub fn keep_as(
        &self,
        kept: KeptBlock,
        write: impl FnOnce(&Path) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        // The id of a change comes from a peer.
        if !kept.change.bytes().all(|byte| byte.is_ascii_alphanumeric()) || self.has(&kept) {
            return Ok(());
        }
        let dir = self.folder(&kept);
        remove_dir(&dir);
        let written = fs::create_dir_all(&dir).map_err(StorageError::file(&dir)).and_then(|()| write(&dir));
        if matches!(written, Ok(true)) {
            self.on_disk.lock().insert(kept, KeptForm::Block);
            return Ok(());
        }
        remove_dir(&dir);
        match written {
            Err(why) if self.lacking_bytes() > 0 || lacks_files(&why) => {
                tracing::warn!(block = %kept.id, err = %why, "block cannot be kept for an undo");
                self.note_lost(kept);
                Ok(())
            }
            other => other.map(drop),
        }
    }

    /// Whether the samples of a kept block are here, or in the shared bucket.
    pub fn has(&self, kept: &KeptBlock) -> bool {
        let has = |all: &Mutex<KeptBlocks>| all.lock().get(kept).is_some_and(|form| *form != KeptForm::Lost);
        has(&self.on_disk) || has(&self.in_bucket)
    }

    /// An undo must not pass for a whole one after this. On a full disk only this process knows it.
    fn note_lost(&self, kept: KeptBlock) {
        let dir = self.folder(&kept);
        remove_dir(&dir);
        let _ = fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join(LOST), ""));
        self.on_disk.lock().insert(kept, KeptForm::Lost);
    }

    /// Keeps a block of the bucket, before a change removes samples from it.
    ///
    /// # Errors
    /// As `keep_with`.
    pub async fn keep(self: &Arc<Self>, change: &str, id: BlockId) -> Result<(), StorageError> {
        let Some(kept) = self.begin(change, id) else { return Ok(()) };
        let Some(path) = self.bucket.local_block_dir(id).filter(|_| self.is_own_bucket) else {
            return self.keep_tombstones(kept).await;
        };
        let link = move |dir: &Path| Ok(link_block(&BlockEntry { id, path }, dir).map(|_| true)?);
        let removed = self.clone();
        tokio::task::spawn_blocking(move || removed.keep_as(kept, link)).await?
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
        let mut dir = self.folder(kept).join(kept.id.to_string());
        if !dir.exists() {
            self.upload().await?;
            dir = in_bucket::fetch(&self.bucket, kept, scratch).await?;
        }
        Ok(blocking(|| Block::open(&dir))?)
    }

    /// Deletes these kept blocks for good.
    ///
    /// # Errors
    /// Those of a shared bucket.
    pub async fn erase(&self, is_erased: impl Fn(&KeptBlock) -> bool) -> Result<(), StorageError> {
        let _lock = self.bucket_work.lock().await;
        self.erase_on_disk(&is_erased);
        self.erase_in_bucket(&is_erased).await
    }

    fn erase_on_disk(&self, is_erased: impl Fn(&KeptBlock) -> bool) {
        let erased = Vec::from_iter(self.on_disk.lock().extract_if(.., |block, _| is_erased(block)));
        erased.iter().for_each(|(block, _)| remove_dir(self.folder(block)));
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
        let mut all = Vec::from_iter(self.on_disk().into_keys());
        all.retain(|block| self.bucket.local_block_dir(block.id).is_none_or(|dir| !dir.exists()));
        let sizes = all.iter().map(|block| dir_bytes(&self.folder(block).join(block.id.to_string())));
        let sizes = Vec::from_iter(sizes);
        let mut total = sizes.iter().sum();
        let allowed = allowed(total);
        for (block, bytes) in all.iter().zip(sizes).filter(|(_, bytes)| *bytes > 0) {
            if total <= allowed {
                break;
            }
            tracing::warn!(block = %block.id, change = block.change, "a block that was kept for an undo is erased to make room");
            self.note_lost(block.clone());
            total -= bytes;
        }
    }
}
