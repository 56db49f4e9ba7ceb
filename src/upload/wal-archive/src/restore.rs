//! Restores the WAL files of a dead node from archived objects.
//!
//! The objects are processed in the order of their numbers. Invariants: a restored file has a prefix of the
//! bytes of the original. An incomplete checkpoint is deleted if the files that it would replace are there.
//! Bound: a file is never larger than `FILE_BYTES_MAX`.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use koios_node_storage::StorageError;

use crate::archive_object::{self, ArchivePart};
use crate::file_key::WalFileKey;

/// Largest restored file, bytes.
const FILE_BYTES_MAX: u64 = 1 << 40;

struct RestoredFile {
    file: File,
    bytes: u64,
    /// The end of its last part. It is beyond `bytes` after a gap.
    archived_bytes: u64,
    complete: bool,
}

/// What the objects had.
#[derive(Default)]
pub struct RestoredWal {
    /// Number and directory of each shard.
    pub shards: Vec<(u16, PathBuf)>,
    /// External labels of the dead node, from its last object.
    pub external: BTreeMap<String, String>,
    /// The objects have all acknowledged samples older than this time, milliseconds.
    pub settled: Option<i64>,
    /// Older samples were in blocks when the last object was written, milliseconds.
    pub oldest: Option<i64>,
    /// Whether the last object says that no samples were pushed after it.
    pub is_idle: bool,
    /// Whether parts of a file that is needed could not be restored, because an earlier part is missing.
    pub has_gap: bool,
}

/// The files restored so far. All methods block.
pub struct ArchiveRestorer {
    dir: PathBuf,
    files: BTreeMap<WalFileKey, RestoredFile>,
    wal: RestoredWal,
}

impl ArchiveRestorer {
    /// Restores into the directory `dir`, whose content is deleted first.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn new(dir: &Path) -> Result<Self, StorageError> {
        if dir.try_exists().map_err(StorageError::file(dir))? {
            std::fs::remove_dir_all(dir).map_err(StorageError::file(dir))?;
        }
        std::fs::create_dir_all(dir).map_err(StorageError::file(dir))?;
        Ok(Self { dir: dir.to_owned(), files: BTreeMap::new(), wal: RestoredWal::default() })
    }

    /// Processes the next object.
    ///
    /// # Errors
    /// `Data` if the object is invalid; nothing of it is restored then. `File` if this machine has failed.
    pub fn restore_object(&mut self, object: &[u8]) -> Result<(), StorageError> {
        let (index, stretches) = archive_object::decode(object)?;
        for (part, bytes) in index.parts.iter().zip(stretches) {
            self.put(part, bytes)?;
        }
        (self.wal.external, self.wal.oldest, self.wal.is_idle) = (index.external, index.oldest, index.idle);
        self.wal.settled = self.wal.settled.max(index.settled);
        Ok(())
    }

    fn put(&mut self, part: &ArchivePart, bytes: &[u8]) -> Result<(), StorageError> {
        let path = part.file.kind().in_shard(&self.shard_dir(part.file.shard), part.file.number);
        let failed = |source| StorageError::File { path: path.clone(), source };
        if !self.files.contains_key(&part.file) {
            std::fs::create_dir_all(path.parent().unwrap_or(&self.dir)).map_err(failed)?;
            let file = OpenOptions::new().write(true).create_new(true).open(&path).map_err(failed)?;
            self.files.insert(part.file, RestoredFile { file, bytes: 0, archived_bytes: 0, complete: false });
        }
        let Some(growing) = self.files.get_mut(&part.file) else { return Ok(()) };
        growing.archived_bytes = growing.archived_bytes.max(part.end());
        // After a gap. That is normal if a later checkpoint replaces the file.
        if part.offset > growing.bytes || part.end() > FILE_BYTES_MAX {
            return Ok(());
        }
        growing.file.write_all_at(bytes, part.offset).map_err(failed)?;
        growing.bytes = growing.bytes.max(part.end());
        growing.complete |= part.last;
        Ok(())
    }

    fn shard_dir(&self, shard: u16) -> PathBuf {
        WalFileKey::shard_dir(&self.dir, shard)
    }

    /// Ends the restoration.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn finish(mut self) -> Result<RestoredWal, StorageError> {
        for (key, growing) in &self.files {
            let dir = self.shard_dir(key.shard);
            let of_shard = || self.files.iter().filter(|(other, _)| other.shard == key.shard);
            let is_replaced =
                of_shard().any(|(k, f)| k.checkpoint && f.complete && key.replaced_by(k.number));
            self.wal.has_gap |= growing.archived_bytes > growing.bytes && !is_replaced;
            if key.checkpoint && !growing.complete && of_shard().any(|(k, _)| k.replaced_by(key.number)) {
                let path = key.kind().in_shard(&dir, key.number);
                std::fs::remove_file(&path).map_err(StorageError::file(&path))?;
            }
            if !self.wal.shards.contains(&(key.shard, dir.clone())) {
                self.wal.shards.push((key.shard, dir));
            }
        }
        Ok(self.wal)
    }
}
