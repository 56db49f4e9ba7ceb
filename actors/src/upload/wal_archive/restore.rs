//! Restores the WAL files of a dead node from archived objects.
//!
//! The objects are processed in the order of their numbers. Invariants: a restored file has a prefix of the
//! bytes of the original. An incomplete checkpoint is deleted, so that replay never reads a part of one.
//! Bound: a file is never larger than `FILE_BYTES_MAX`.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::WalFileKey;
use super::archive_object::{self, ArchivePart};
use crate::store::StorageError;

/// Largest restored file, bytes.
const FILE_BYTES_MAX: u64 = 1 << 40;

struct RestoredFile {
    file: File,
    bytes: u64,
    complete: bool,
}

/// The files restored so far.
pub struct ArchiveRestorer {
    dir: PathBuf,
    files: BTreeMap<WalFileKey, RestoredFile>,
    /// External labels of the dead node, from its last object.
    pub external: BTreeMap<String, String>,
    /// The objects have all acknowledged samples older than this time, milliseconds.
    pub settled: Option<i64>,
}

impl ArchiveRestorer {
    /// Restores into the directory `dir`, whose content is deleted first.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn new(dir: &Path) -> Result<Self, StorageError> {
        let _ = std::fs::remove_dir_all(dir);
        std::fs::create_dir_all(dir).map_err(StorageError::file(dir))?;
        Ok(Self { dir: dir.to_owned(), files: BTreeMap::new(), external: BTreeMap::new(), settled: None })
    }

    /// Processes the next object.
    ///
    /// # Errors
    /// When the object is invalid, or a file cannot be written.
    pub fn restore_object(&mut self, object: &[u8]) -> Result<(), StorageError> {
        let (index, stretches) = archive_object::decode(object)?;
        for (part, bytes) in index.parts.iter().zip(stretches) {
            self.put(part, bytes)?;
        }
        self.external = index.external;
        self.settled = self.settled.max(index.settled);
        Ok(())
    }

    fn put(&mut self, part: &ArchivePart, bytes: &[u8]) -> Result<(), StorageError> {
        let path = part.file.kind().in_shard(&self.shard_dir(part.file.shard), part.file.number);
        let failed = |source| StorageError::File { path: path.clone(), source };
        if !self.files.contains_key(&part.file) {
            std::fs::create_dir_all(path.parent().unwrap_or(&self.dir)).map_err(failed)?;
            let file = OpenOptions::new().write(true).create_new(true).open(&path).map_err(failed)?;
            self.files.insert(part.file, RestoredFile { file, bytes: 0, complete: false });
        }
        let Some(growing) = self.files.get_mut(&part.file) else { return Ok(()) };
        // After a gap: an object in between was deleted, because a block or a checkpoint has its samples.
        if part.offset > growing.bytes || part.end() > FILE_BYTES_MAX {
            return Ok(());
        }
        growing.file.write_all_at(bytes, part.offset).map_err(failed)?;
        growing.bytes = growing.bytes.max(part.end());
        growing.complete |= part.last;
        Ok(())
    }

    fn shard_dir(&self, shard: u16) -> PathBuf {
        self.dir.join(format!("shard-{shard}"))
    }

    /// Returns the restored shards: number and directory.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn finish(self) -> Result<Vec<(u16, PathBuf)>, StorageError> {
        let mut shards = Vec::new();
        for (key, growing) in &self.files {
            let dir = self.shard_dir(key.shard);
            if key.checkpoint && !growing.complete {
                let path = key.kind().in_shard(&dir, key.number);
                std::fs::remove_file(&path).map_err(StorageError::file(&path))?;
            }
            if !shards.contains(&(key.shard, dir.clone())) {
                shards.push((key.shard, dir));
            }
        }
        Ok(shards)
    }
}
