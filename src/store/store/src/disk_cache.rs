//! The cache directory for blocks fetched from the bucket.
//!
//! Owns which blocks are in the directory, their sizes, and which are removed when it is too large or the disk is short
//! of room (`disk_room`): the least recently used. Does not fetch or open blocks. Blocks that a query reads stay;
//! besides, a mapped file can be read after it was deleted. Bound: `bytes_max`, plus the blocks that queries read and
//! the newest block; and never what the disk keeps free for others.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use koios_model::BlockId;
use koios_objstore::block_transfer;
use parking_lot::Mutex;

use crate::block_pool::BlockPool;
use crate::disk_room::FileSystemRoom;

struct CachedBlock {
    bytes: u64,
    used: u64,
}

/// The cache directory of one bucket.
pub(crate) struct BlockFileCache {
    dir: PathBuf,
    pub(crate) bytes_max: u64,
    /// `None` until the directory was read.
    held: Mutex<Option<BTreeMap<BlockId, CachedBlock>>>,
}

impl BlockFileCache {
    pub(crate) fn new(dir: PathBuf, bytes_max: u64) -> Self {
        Self { dir, bytes_max, held: Mutex::default() }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Path of a cached block. This counts as a use.
    pub(crate) fn get(&self, id: BlockId, tick: u64) -> Option<PathBuf> {
        self.with(|held| {
            held.get_mut(&id)?.used = tick;
            Some(self.dir.join(id.to_string()))
        })
    }

    /// Bytes of all cached blocks.
    pub(crate) fn bytes(&self) -> u64 {
        self.with(|held| held.values().map(|h| h.bytes).sum())
    }

    /// Adds a block, or updates its size. Then removes others if there are too many bytes.
    pub(crate) fn add(&self, id: BlockId, tick: u64, owner: &BlockPool) {
        let bytes = size(&self.dir.join(id.to_string()));
        self.with(|held| held.insert(id, CachedBlock { bytes, used: tick }));
        self.shrink(owner, Some(id), |sum| sum <= self.bytes_max);
    }

    /// Removes blocks, except `newest`, until `is_enough` is true for the bytes of all that are left. Returns how many
    /// were removed.
    pub(crate) fn shrink(
        &self,
        owner: &BlockPool,
        newest: Option<BlockId>,
        is_enough: impl Fn(u64) -> bool,
    ) -> usize {
        self.with(|held| {
            let mut sum: u64 = held.values().map(|h| h.bytes).sum();
            if is_enough(sum) {
                return 0;
            }
            let used =
                |(id, h): (&BlockId, &CachedBlock)| (h.used.max(owner.last_use(*id).unwrap_or(0)), *id);
            let mut oldest: Vec<(u64, BlockId)> = held.iter().map(used).collect();
            oldest.retain(|(_, id)| Some(*id) != newest);
            oldest.sort_unstable();
            let mut removed = 0;
            for (_, id) in oldest {
                if is_enough(sum) {
                    break;
                }
                if owner.close_if_unused(id) {
                    sum -= held.remove(&id).map_or(0, |h| h.bytes);
                    self.remove_files(id);
                    removed += 1;
                }
            }
            removed
        })
    }

    /// Removes a block, with its files.
    pub(crate) fn remove(&self, id: BlockId) {
        self.with(|held| held.remove(&id));
        self.remove_files(id);
    }

    /// Removes all blocks for which `keep` is false.
    pub(crate) fn retain(&self, keep: impl Fn(BlockId) -> bool) {
        // Under the lock, so that no block is opened between the decision and its removal.
        self.with(|held| held.extract_if(.., |id, _| !keep(*id)).for_each(|(id, _)| self.remove_files(id)));
    }

    /// Renames the directory first, so that a partly deleted block never has the name of a block.
    fn remove_files(&self, id: BlockId) {
        let (dir, away) = (self.dir.join(id.to_string()), self.dir.join(format!("{id}.removed.tmp")));
        let _ = std::fs::remove_dir_all(&away);
        if std::fs::rename(&dir, &away).is_ok() {
            let _ = std::fs::remove_dir_all(&away);
        }
    }

    fn with<T>(&self, use_of: impl FnOnce(&mut BTreeMap<BlockId, CachedBlock>) -> T) -> T {
        use_of(self.held.lock().get_or_insert_with(|| self.read()))
    }

    /// Finds the blocks that an earlier process left, and removes unfinished ones.
    fn read(&self) -> BTreeMap<BlockId, CachedBlock> {
        let mut held = BTreeMap::new();
        for entry in std::fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let (path, name) = (entry.path(), entry.file_name());
            let name = name.to_string_lossy();
            match name.parse::<BlockId>() {
                Ok(id) if path.join(block_transfer::META).exists() => {
                    held.insert(id, CachedBlock { bytes: size(&path), used: 0 });
                }
                Ok(_) => drop(std::fs::remove_dir_all(&path)),
                Err(_) if name.ends_with(".tmp") => drop(std::fs::remove_dir_all(&path)),
                Err(_) => {}
            }
        }
        held
    }
}

/// Removes fetched blocks from the cache directory `dir` of a node that is about to start, if the disk is short of
/// room: it could not write its own files otherwise. Those that were changed least recently go first. Returns how many
/// were removed. No process may use the directory.
pub fn make_room_before_start(dir: &Path) -> usize {
    let is_short = || FileSystemRoom::of(dir).is_ok_and(|room| room.is_short());
    let mut blocks: Vec<(Option<SystemTime>, PathBuf)> = std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|e| (e.metadata().and_then(|m| m.modified()).ok(), e.path()))
        .collect();
    blocks.sort_unstable();
    let mut removed = 0;
    for (_, block) in blocks {
        if !is_short() {
            break;
        }
        removed += usize::from(std::fs::remove_dir_all(&block).is_ok());
    }
    removed
}

/// Disk space of the files below a directory, in bytes. Holes in sparse files take none.
fn size(dir: &Path) -> u64 {
    let bytes = |e: std::fs::DirEntry| {
        e.metadata().map_or(0, |m| if m.is_dir() { size(&e.path()) } else { m.blocks() * 512 })
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).sum()
}
