//! Receives a copy of a block: writes the parts to a temporary directory, verifies the block, and moves it
//! into the bucket.
//!
//! Owns the unfinished copies in the directory `copies/` below the storage path. A block is visible only when
//! all its files have arrived, have been read and verified, and are in the bucket under the name of the
//! block. An interrupted copy is resumed where it stopped. Bounds: `UNFINISHED_MAX` blocks at a time; an
//! unfinished copy is deleted `ABANDONED_MS` after its last part; a part of the disk stays free.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_block::{Block, BlockMeta};
use koios_bucket_compaction::LocalBucket;
use koios_compact::retention::BlockSize;
use koios_model::BlockId;
use koios_node_storage::{NodeStorage, StorageError};
use koios_store::BucketIssue;
use koios_store::block_import::backup_list::is_block_file;
use koios_store::block_import::{BlockSource, Check, ImportError};
use koios_store::disk_room::FileSystemRoom;

use crate::error::CopyError;
use crate::holdings;
use crate::protocol::{
    CopyEnd, CopyOffer, CopyPart, CopyState, FileSizes, Holdings, HoldingsRequest, file_sizes,
};

const FOLDER: &str = "copies";
const UNFINISHED_MAX: usize = 32;
const ABANDONED_MS: i64 = 3_600_000;

/// Receives copies into the node's bucket. One instance per process.
pub struct CopyReceiver {
    /// The head and the blocks of this node.
    pub storage: Arc<NodeStorage>,
    /// The retention of its bucket; `None` if that is shared.
    pub local: Option<Arc<LocalBucket>>,
    /// Set when this node is shutting down and accepts no more copies.
    pub stops: Arc<AtomicBool>,
}

impl CopyReceiver {
    /// Directory of the unfinished copy of a block.
    pub(crate) fn dir(&self, block: BlockId) -> PathBuf {
        self.storage.dir.join(FOLDER).join(block.to_string())
    }

    /// Returns how much of a block this node has.
    pub fn offer(&self, offer: &CopyOffer) -> CopyState {
        if self.holds(offer.block) && offer.max_time.is_none_or(|end| self.keeps(end)) {
            return CopyState { held: true, ..CopyState::default() };
        }
        match self.check_retention(offer).and_then(|()| self.check_space(offer)) {
            Ok(()) => {
                let files = file_sizes(&self.dir(offer.block)).unwrap_or_default();
                CopyState { files, ..CopyState::default() }
            }
            Err(refused) => CopyState { refused: refused.to_string(), ..CopyState::default() },
        }
    }

    /// Returns which of some samples this node lacks.
    ///
    /// # Errors
    /// When its head cannot be read.
    pub async fn holdings(&self, request: HoldingsRequest) -> Result<Holdings, CopyError> {
        holdings::answer(&self.storage, request, self.local.clone()).await
    }

    /// Whether the bucket has the samples of a block. A damaged block of the node's own bucket does not count.
    fn holds(&self, id: BlockId) -> bool {
        let view = self.storage.view();
        let damaged = view.damaged_blocks().keys().copied().filter(|_| self.local.is_some());
        match BTreeSet::from_iter(damaged) {
            none if none.is_empty() => view.contains_samples_of(id),
            damaged => view.without_blocks(&damaged, BTreeMap::new()).contains_samples_of(id),
        }
    }

    /// Makes room for the copy in `dir`, if it is sound and the bucket has a damaged block with its id.
    async fn set_aside_damaged(&self, id: BlockId, dir: &Path) -> Result<(), CopyError> {
        let is_damaged = self.storage.view().damaged_blocks().contains_key(&id);
        let Some(local) = self.local.as_ref().filter(|_| is_damaged) else { return Ok(()) };
        let copy = dir.to_owned();
        match self.storage.pool.run(move || Block::open(&copy)?.verify()).await? {
            Ok(_) => Ok(local.set_aside(id).await?),
            Err(e) => {
                let _ = fs::remove_dir_all(dir);
                Err(CopyError::step(format!("block {id} cannot replace the damaged one"), e))
            }
        }
    }

    /// Whether others can rely on this node for a block that ends at `max_time`.
    fn keeps(&self, max_time: i64) -> bool {
        self.local.as_ref().is_none_or(|local| !local.keeps_only_for_others(max_time))
    }

    fn check_retention(&self, offer: &CopyOffer) -> Result<(), CopyError> {
        let Some((local, max_time)) = self.local.as_ref().zip(offer.max_time) else { return Ok(()) };
        if local.would_delete(BlockSize { id: offer.block, max_time, bytes: offer.bytes })? {
            return Err(CopyError::refused(
                "its retention would delete the block. Give all nodes the same retention",
            ));
        }
        Ok(())
    }

    fn check_space(&self, offer: &CopyOffer) -> Result<(), CopyError> {
        if self.stops.load(Ordering::Acquire) {
            return Err(CopyError::refused("it is shutting down"));
        }
        if self.storage.disk_hangs.load(Ordering::Relaxed) {
            return Err(CopyError::refused("its disk hangs"));
        }
        let catalogue = self.storage.view();
        if !catalogue.was_read() || catalogue.status().notices().contains_key(&BucketIssue::Read) {
            return Err(CopyError::refused("it cannot read its bucket"));
        }
        if !self.storage.own_bucket {
            let writable = self.storage.bucket.check_writable();
            writable.map_err(|e| CopyError::step("it cannot write to its bucket".to_owned(), e))?;
        }
        let disk = self.storage.own_root().unwrap_or(&self.storage.dir);
        let room = FileSystemRoom::of(disk).map_err(CopyError::storage)?;
        room.check_copy(disk, offer.bytes).map_err(|e| CopyError::step("it has no room".to_owned(), e))?;
        let unfinished = self.unfinished();
        if unfinished.len() >= UNFINISHED_MAX && !unfinished.contains(&offer.block.to_string()) {
            return Err(CopyError::Refused(format!("it is already receiving {UNFINISHED_MAX} blocks")));
        }
        Ok(())
    }

    /// Names of the copies in progress. Deletes abandoned ones.
    fn unfinished(&self) -> Vec<String> {
        let now = self.storage.clock.now_ms();
        let is_old = |e: &fs::DirEntry| {
            let changed = e.metadata().and_then(|m| m.modified()).ok();
            let ms = changed.and_then(|t| t.duration_since(std::time::UNIX_EPOCH).ok());
            ms.is_none_or(|d| now.saturating_sub(d.as_millis() as i64) > ABANDONED_MS)
        };
        let mut names = Vec::new();
        for entry in fs::read_dir(self.storage.dir.join(FOLDER)).into_iter().flatten().flatten() {
            if is_old(&entry) {
                let _ = fs::remove_dir_all(entry.path());
            } else {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names
    }

    /// Appends a part to its file.
    ///
    /// # Errors
    /// When the part does not belong to the block or does not follow the last one, or when it cannot be
    /// written.
    pub async fn part(&self, part: CopyPart, data: Vec<u8>) -> Result<(), CopyError> {
        if !is_block_file(&part.file) {
            return Err(CopyError::Refused(format!("{:?} is not a valid file name in a block", part.file)));
        }
        let dir = self.dir(part.block);
        self.storage.pool.run(move || write_part(&dir, &part, &data)).await?
    }

    /// Verifies a block after its last part and puts it into the bucket.
    ///
    /// # Errors
    /// What is wrong with the block. Its files are deleted then, and it can be sent again.
    pub async fn end(&self, end: CopyEnd) -> Result<(), CopyError> {
        self.take(end, |meta| self.storage.expect_copy(meta)).await
    }

    /// As `end`. `announce` gets the block before it is in the bucket.
    pub(crate) async fn take(&self, end: CopyEnd, announce: impl Fn(&BlockMeta)) -> Result<(), CopyError> {
        let (id, dir) = (end.block, self.dir(end.block));
        if !self.holds(id) {
            let max_time = BlockMeta::read(&dir).ok().map(|meta| meta.max_time);
            self.check_retention(&CopyOffer { block: id, bytes: end.files.values().sum(), max_time })?;
            let from = dir.clone();
            let checked = self.storage.pool.run(move || check_files(&from, &end.files, id)).await?;
            if checked.is_err() {
                let _ = fs::remove_dir_all(&dir);
            }
            checked?;
            self.set_aside_damaged(id, &dir).await?;
            // An unreadable description fails the import.
            BlockMeta::read(&dir).iter().for_each(announce);
            match self.storage.import(BlockSource::Directory(&dir, Check::Samples), None).await {
                Err(ImportError::Unreadable(e)) => {
                    let _ = fs::remove_dir_all(&dir);
                    return Err(CopyError::step(format!("block {id} is corrupted"), e));
                }
                imported => imported.map_err(StorageError::from)?,
            };
            let view = self.storage.catalogue.refresh().await?;
            if !view.contains_samples_of(id) {
                return Err(CopyError::Refused(format!("block {id} is not in the bucket")));
            }
            if view.blocks().contains_key(&id) {
                self.storage.block_pool.get(id).await.map_err(|e| CopyError::not_opened(id, e))?;
            }
            tracing::info!(block = %id, "received a copy of a block");
        }
        let _ = fs::remove_dir_all(&dir);
        Ok(())
    }
}

fn write_part(dir: &Path, part: &CopyPart, data: &[u8]) -> Result<(), CopyError> {
    let path = dir.join(&part.file);
    let failed = |e: std::io::Error| CopyError::step(format!("write {}", path.display()), e);
    fs::create_dir_all(path.parent().unwrap_or(dir)).map_err(failed)?;
    let mut file = OpenOptions::new().create(true).truncate(false).write(true).open(&path).map_err(failed)?;
    let length = file.metadata().map_err(failed)?.len();
    if length < part.offset {
        return Err(CopyError::Refused(format!(
            "{} has {length} bytes, this part begins at {}",
            part.file, part.offset
        )));
    }
    file.set_len(part.offset).map_err(failed)?;
    file.seek(SeekFrom::Start(part.offset)).map_err(failed)?;
    file.write_all(data).map_err(failed)
}

/// Checks that the files are those that were sent as block `id`, and syncs them.
pub(crate) fn check_files(dir: &Path, files: &FileSizes, id: BlockId) -> Result<(), CopyError> {
    let came = file_sizes(dir)?;
    if came != *files {
        let [came, files] = [&came, files].map(|sizes| {
            Vec::from_iter(sizes.iter().map(|(name, bytes)| format!("{name} of {bytes} bytes"))).join(", ")
        });
        return Err(CopyError::Refused(format!(
            "files of block {id} differ from those sent: received {came}; expected {files}"
        )));
    }
    let found = BlockMeta::read(dir)?.ulid;
    if found != id {
        return Err(CopyError::Refused(format!("the files sent as block {id} belong to block {found}")));
    }
    for name in files.keys() {
        let path = dir.join(name);
        File::open(&path)
            .and_then(|f| f.sync_all())
            .map_err(|e| CopyError::step(format!("sync {}", path.display()), e))?;
    }
    Ok(())
}
