//! Block directories: listing them, removing unfinished ones, and making directory entries durable.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use koios_model::BlockId;

use crate::error::BlockError;
use crate::meta::{BlockMeta, META_FILE};

/// Suffix of a directory that a writer has not finished.
pub const CREATION_SUFFIX: &str = ".tmp-for-creation";
/// Suffix of a directory that is being removed.
pub(crate) const DELETION_SUFFIX: &str = ".tmp-for-deletion";
/// The failpoint before the sync of a directory.
pub(crate) const DIRECTORY_SYNC: &str = "block directory sync";

/// A directory whose name is a block id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockEntry {
    /// The ULID in the directory's name.
    pub id: BlockId,
    /// Path of the directory.
    pub path: PathBuf,
}

/// The finished blocks in `dir`, oldest id first. Ignores everything else in the directory.
///
/// # Errors
/// `BlockError::Io` when the directory cannot be read.
pub fn list_blocks(dir: &Path) -> Result<Vec<BlockEntry>, BlockError> {
    let mut found = Vec::new();
    for entry in list(dir)? {
        let Some(id) = entry.file_name().to_str().and_then(|n| n.parse().ok()) else { continue };
        let path = entry.path();
        match fs::metadata(&path) {
            Ok(kind) if kind.is_dir() => found.push(BlockEntry { id, path }),
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                return Err(BlockError::io("stat", &path)(e));
            }
            _ => {}
        }
    }
    found.sort();
    Ok(found)
}

/// Removes unfinished and half-deleted block directories in `dir`. Returns their number.
///
/// # Errors
/// `BlockError::Io` when listing or removing fails.
pub fn remove_leftovers(dir: &Path) -> Result<usize, BlockError> {
    let (mut removed, mut outcome) = (0, Ok(()));
    for entry in list(dir)? {
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };
        let stem = name.strip_suffix(CREATION_SUFFIX).or_else(|| name.strip_suffix(DELETION_SUFFIX));
        if stem.is_some_and(|s| s.parse::<BlockId>().is_ok()) {
            outcome = outcome
                .and(fs::remove_dir_all(entry.path()).map_err(BlockError::io("remove", &entry.path())));
            removed += 1;
        }
    }
    outcome.map(|()| removed)
}

/// Removes a finished block. The directory is renamed first, so that the block exists completely or not at all. A
/// missing block is no error.
///
/// # Errors
/// `BlockError::Io`. `remove_leftovers` removes what remains under the other name.
pub fn remove_block(dir: &Path, id: BlockId) -> Result<(), BlockError> {
    let (path, dying) = (dir.join(id.to_string()), dir.join(format!("{id}{DELETION_SUFFIX}")));
    remove_if_present(&dying)?;
    koios_model::failpoint::crash_point("block removal");
    match fs::rename(&path, &dying) {
        Ok(()) => sync_dir(dir)?,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(BlockError::io("rename", &path)(e)),
    }
    koios_model::failpoint::crash_point("removed block clearing");
    fs::remove_dir_all(&dying).map_err(BlockError::io("remove", &dying))
}

/// Adds the block `block` to the directory `into`, with hard links or, across file systems, copies. The block
/// appears completely or not at all. If it exists there already, nothing changes.
///
/// # Errors
/// `BlockError::Io`.
pub fn link_block(block: &BlockEntry, into: &Path) -> Result<PathBuf, BlockError> {
    link_block_as(block, into, None)
}

/// As `link_block`, with `meta` in the place of the block's own `meta.json`.
///
/// # Errors
/// `BlockError::Io`.
pub fn link_block_as(
    block: &BlockEntry,
    into: &Path,
    meta: Option<&BlockMeta>,
) -> Result<PathBuf, BlockError> {
    let (target, tmp) =
        (into.join(block.id.to_string()), into.join(format!("{}{CREATION_SUFFIX}", block.id)));
    if target.exists() {
        return Ok(target);
    }
    remove_if_present(&tmp)?;
    let chunks = tmp.join("chunks");
    fs::create_dir_all(&chunks).map_err(BlockError::io("create", &chunks))?;
    let segments = block.path.join("chunks");
    for entry in list(&segments)? {
        link_file(&entry.path(), &chunks.join(entry.file_name()))?;
    }
    for name in ["index", "tombstones"] {
        let from = block.path.join(name);
        if name != "tombstones" || from.try_exists().map_err(BlockError::io("stat", &from))? {
            link_file(&from, &tmp.join(name))?;
        }
    }
    sync_dir(&chunks)?;
    match meta {
        Some(meta) => meta.write(&tmp)?,
        None => link_file(&block.path.join(META_FILE), &tmp.join(META_FILE))?,
    }
    sync_dir(&tmp)?;
    koios_model::failpoint::crash_point("linked block rename");
    fs::rename(&tmp, &target).map_err(BlockError::io("rename", &tmp))?;
    sync_dir(into)?;
    Ok(target)
}

/// The entries of a directory.
pub(crate) fn list(dir: &Path) -> Result<Vec<fs::DirEntry>, BlockError> {
    fs::read_dir(dir).and_then(Iterator::collect).map_err(BlockError::io("list", dir))
}

/// Removes a directory that an earlier attempt may have left.
pub(crate) fn remove_if_present(dir: &Path) -> Result<(), BlockError> {
    if dir.exists() { fs::remove_dir_all(dir).map_err(BlockError::io("remove", dir)) } else { Ok(()) }
}

fn link_file(from: &Path, to: &Path) -> Result<(), BlockError> {
    if fs::hard_link(from, to).is_ok() {
        return Ok(());
    }
    fs::copy(from, to).map_err(BlockError::io("copy", from))?;
    File::open(to).and_then(|f| f.sync_all()).map_err(BlockError::io("sync", to))
}

/// Syncs a directory, which makes the names of its files durable.
///
/// # Errors
/// `BlockError::Io`.
pub fn sync_dir(dir: &Path) -> Result<(), BlockError> {
    koios_model::failpoint::crash_point(DIRECTORY_SYNC);
    File::open(dir).and_then(|d| d.sync_all()).map_err(BlockError::io("sync", dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_linked_and_removed_whole() {
        let dir = tempfile::tempdir().unwrap();
        let (from, into) = (dir.path().join("from"), dir.path().join("into"));
        fs::create_dir_all(&into).unwrap();
        let id = BlockId::from_parts(1, 1);
        let path = from.join(id.to_string());
        fs::create_dir_all(path.join("chunks")).unwrap();
        for file in ["index", "meta.json", "chunks/000001"] {
            fs::write(path.join(file), file).unwrap();
        }
        fs::create_dir_all(into.join(format!("{id}{CREATION_SUFFIX}/rubbish"))).unwrap();
        let block = list_blocks(&from).unwrap().remove(0);
        for _ in 0..2 {
            let linked = link_block(&block, &into).unwrap();
            assert_eq!(fs::read(linked.join("chunks/000001")).unwrap(), b"chunks/000001");
            assert!(!linked.join("rubbish").exists() && !linked.join("tombstones").exists());
        }
        fs::create_dir_all(into.join(format!("{id}{DELETION_SUFFIX}"))).unwrap();
        remove_block(&into, id).unwrap();
        remove_block(&into, id).unwrap();
        assert_eq!(fs::read_dir(&into).unwrap().count(), 0);
        assert!(path.join("index").exists(), "the other name is not touched");
    }
}
