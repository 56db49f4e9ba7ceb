//! Which blocks in the storage directory itself have been imported.
//!
//! The originals stay where they are. Without this record they would come back after the retention or a deletion has
//! removed their samples. The file has one ULID per line: each imported block and its sources.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use koios_block::{BlockEntry, BlockMeta, list_blocks};
use koios_bucket_compaction::local_bucket::DOWNSAMPLED_FOLDER;
use koios_cluster::join::identity::replace_file;
use koios_model::BlockId;
use koios_node_storage::StorageError;

/// File with the state of the import of a Prometheus directory.
pub(crate) const MARKER: &str = "moved-in";

const FILE: &str = "imported-blocks";

/// The record of one storage directory.
pub struct ImportedBlocks {
    root: PathBuf,
    ids: BTreeSet<BlockId>,
}

impl ImportedBlocks {
    /// A record of exactly these blocks.
    pub fn of(root: &Path, blocks: &[BlockEntry]) -> Self {
        let mut record = Self { root: root.to_owned(), ids: BTreeSet::new() };
        blocks.iter().for_each(|block| record.add(block));
        record
    }

    /// Reads the record. Without one, the blocks that are older than the marker file count as imported.
    ///
    /// # Errors
    /// What cannot be read.
    pub fn read(root: &Path) -> Result<Self, StorageError> {
        let path = root.join(FILE);
        match std::fs::read_to_string(&path) {
            Ok(text) => {
                let id = |line: &str| {
                    line.parse().map_err(|_| format!("{}: {line:?} is no block id", path.display()))
                };
                Ok(Self {
                    root: root.to_owned(),
                    ids: text.split_whitespace().map(id).collect::<Result<_, _>>()?,
                })
            }
            Err(e) if e.kind() == ErrorKind::NotFound => {
                let marked = root.join(MARKER).metadata().and_then(|m| m.modified()).ok();
                let marked_ms = marked.and_then(|t| t.duration_since(UNIX_EPOCH).ok()).map(|d| d.as_millis());
                let mut blocks = list_blocks(root)?;
                blocks.retain(|b| marked_ms.is_some_and(|ms| u128::from(b.id.timestamp_ms()) <= ms));
                Ok(Self::of(root, &blocks))
            }
            Err(source) => Err(StorageError::File { path, source }),
        }
    }

    /// Adds a block, in memory.
    pub fn add(&mut self, block: &BlockEntry) {
        self.ids.extend(sources(block).into_iter().chain([block.id]));
    }

    /// Writes the record durably.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn save(&self) -> Result<(), StorageError> {
        let text: String = self.ids.iter().map(|id| id.to_string() + "\n").collect();
        replace_file(&self.root.join(FILE), &text).map_err(StorageError::other)
    }

    /// The blocks with new samples. A block that Prometheus has compacted from imported ones has none.
    ///
    /// # Errors
    /// When the directory cannot be listed.
    pub fn pending(&self) -> Result<Vec<BlockEntry>, StorageError> {
        let is_new =
            |sources: Vec<BlockId>| sources.is_empty() || sources.iter().any(|s| !self.ids.contains(s));
        let mut blocks = list_blocks(&self.root)?;
        let downsampled = self.root.join(DOWNSAMPLED_FOLDER);
        if downsampled.is_dir() {
            blocks.extend(list_blocks(&downsampled)?);
        }
        blocks.retain(|block| !self.ids.contains(&block.id) && is_new(sources(block)));
        Ok(blocks)
    }
}

fn sources(block: &BlockEntry) -> Vec<BlockId> {
    BlockMeta::read(&block.path).map(|meta| meta.compaction.sources).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_before_the_marker_are_not_imported_again() {
        let dir = tempfile::tempdir().unwrap();
        let [old, new] = [1, 1 << 47].map(|ms| BlockId::from_parts(ms, 0));
        for id in [old, new] {
            std::fs::create_dir(dir.path().join(id.to_string())).unwrap();
        }
        let read = || ImportedBlocks::read(dir.path()).unwrap();
        let pending = || read().pending().unwrap().iter().map(|b| b.id).collect::<Vec<_>>();
        assert_eq!(pending(), [old, new]);
        std::fs::write(dir.path().join(MARKER), "done\n").unwrap();
        assert_eq!(pending(), [new]);
        read().save().unwrap();
        std::fs::remove_file(dir.path().join(MARKER)).unwrap();
        assert_eq!(pending(), [new]);
    }
}
