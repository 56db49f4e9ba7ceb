//! Keeps the blocks of a bucket directory as hard links while the test's temporary directory exists.
//!
//! A link needs no copy, and blocks that Koios deletes stay readable. Only names and times of directories are read. A
//! block is linked when its `meta.json` exists, which is written last. Tombstones can change later and are then linked
//! again. Samples are not read. Bound: `BLOCKS_MAX` blocks; it prints when there are more.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use koios_block::meta::META_FILE;
use koios_block::{Block, BlockError, BlockMeta, list_blocks};
use koios_model::BlockId;
use koios_store::block_visibility::{DELETION_MARK, TOMBSTONES, has_tombstones};

/// Maximum number of linked blocks.
const BLOCKS_MAX: usize = 5000;

/// A block that was seen in the bucket.
#[derive(Clone, Debug)]
pub struct SeenBlock {
    /// Its `meta.json`.
    pub meta: BlockMeta,
    /// Whether it existed before any node wrote to the bucket.
    pub given: bool,
    /// Whether it existed at the last scan.
    pub there: bool,
    /// Whether it was marked for deletion at the last scan.
    pub marked: bool,
    /// When its directory last changed.
    changed: Option<SystemTime>,
}

/// The blocks of a bucket.
#[derive(Debug)]
pub struct BlockLinks {
    bucket: PathBuf,
    /// Directory of the links.
    side: PathBuf,
    /// The seen blocks by id.
    pub seen: BTreeMap<BlockId, SeenBlock>,
    /// Blocks that could not be linked or whose `meta.json` could not be read, with the reason.
    pub unseen: BTreeMap<BlockId, String>,
}

impl BlockLinks {
    /// The links for `bucket`, which need not exist yet. They are created below `side`, on the same file system.
    pub fn new(bucket: &Path, side: &Path) -> Self {
        let (seen, unseen) = Default::default();
        let mut links = Self { bucket: bucket.to_owned(), side: side.to_owned(), seen, unseen };
        links.scan(false);
        links.seen.values_mut().for_each(|s| s.given = true);
        links
    }

    /// Links new blocks. With `all` it checks every block, even if its directory does not seem to have changed. Returns
    /// false when the bucket does not exist.
    pub fn scan(&mut self, all: bool) -> bool {
        let Ok(listed) = list_blocks(&self.bucket) else { return false };
        self.seen.values_mut().for_each(|s| s.there = false);
        for entry in listed {
            let changed = fs::metadata(&entry.path).and_then(|m| m.modified()).ok();
            if let Some(seen) = self.seen.get_mut(&entry.id) {
                seen.there = true;
                if all || seen.changed != changed {
                    seen.there = entry.path.join(META_FILE).exists();
                    seen.marked = entry.path.join(DELETION_MARK).exists();
                    relink(&entry.path, &self.side.join(entry.id.to_string()));
                    seen.changed = changed;
                }
                continue;
            }
            if !entry.path.join(META_FILE).exists() || self.unseen.contains_key(&entry.id) {
                continue;
            }
            let to = self.side.join(entry.id.to_string());
            let linked = if self.seen.len() < BLOCKS_MAX {
                link(&entry.path, &to).map_err(|e| (e.kind() == ErrorKind::NotFound, e.to_string()))
            } else {
                Err((false, format!("more than {BLOCKS_MAX} blocks")))
            };
            let described = linked.and_then(|()| BlockMeta::read(&to).map_err(|e| (false, e.to_string())));
            match described {
                Ok(meta) => {
                    let marked = entry.path.join(DELETION_MARK).exists();
                    self.seen
                        .insert(entry.id, SeenBlock { meta, given: false, there: true, marked, changed });
                }
                Err((going, why)) => {
                    let _ = fs::remove_dir_all(&to);
                    // A block that disappears while it is linked may be a half-finished deletion.
                    if !going {
                        self.unseen.insert(entry.id, why);
                    }
                }
            }
        }
        true
    }

    /// Whether the links still exist.
    pub fn is_kept(&self) -> bool {
        self.side.exists()
    }

    /// Opens a block, even if it is no longer in the bucket.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn open(&self, id: BlockId) -> Result<Block, BlockError> {
        Block::open(&self.side.join(id.to_string()))
    }

    /// Whether any block has tombstones.
    pub fn has_deletions(&self) -> bool {
        let bytes = |id: &BlockId| {
            fs::metadata(self.side.join(id.to_string()).join(TOMBSTONES)).map_or(0, |m| m.len())
        };
        ["_koios/deletion", "_koios/stored/deletions.json"].iter().any(|path| self.bucket.join(path).exists())
            || self.seen.keys().any(|id| has_tombstones(bytes(id)))
    }
}

/// Links the files of a block, `meta.json` last.
fn link(from: &Path, to: &Path) -> std::io::Result<()> {
    // First, so that no directories are made and removed at each scan for a block without files.
    let segments = fs::read_dir(from.join("chunks"))?;
    fs::create_dir_all(to.join("chunks"))?;
    for segment in segments {
        let segment = segment?;
        fs::hard_link(segment.path(), to.join("chunks").join(segment.file_name()))?;
    }
    fs::hard_link(from.join("index"), to.join("index"))?;
    relink(from, to);
    fs::hard_link(from.join(META_FILE), to.join(META_FILE))
}

/// Links the tombstones file again, which is replaced whenever more is deleted.
fn relink(from: &Path, to: &Path) {
    let fresh = to.join("tombstones.new");
    if fs::hard_link(from.join(TOMBSTONES), &fresh).is_ok() {
        let _ = fs::rename(&fresh, to.join(TOMBSTONES));
        // Renaming between two links of the same file does nothing, so the link must be removed.
        let _ = fs::remove_file(&fresh);
    }
}
