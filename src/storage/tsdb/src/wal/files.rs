//! The files of the WAL, for copying them elsewhere: which bytes are durable, how to read them, and their paths.
//!
//! Reading beyond the bytes that a sync has confirmed is refused. A copy may have only a prefix of each file:
//! `Shard::open` opens it like a WAL after a crash. A checkpoint must be copied completely; a partial one must not
//! be stored with the segments.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::segment::{checkpoint_path, list, segment_path};
use super::syncer::WalSyncer;
use crate::error::TsdbError;
use crate::shard::WAL_DIR;
use crate::types::Lsn;

/// Kind of a WAL file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WalFileKind {
    /// Records in the order in which they were written.
    Segment,
    /// The whole head at one moment. Replaces all segments with a smaller number.
    Checkpoint,
}

/// One file of a shard's WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WalFile {
    /// What it is.
    pub kind: WalFileKind,
    /// Number of the file. That of a checkpoint is the first segment that is still needed in addition.
    pub number: u64,
    /// Number of durable bytes.
    pub bytes: u64,
    /// Whether nothing is written to it any more.
    pub closed: bool,
}

impl WalFileKind {
    /// Path of a file of this kind in a shard's directory.
    pub fn in_shard(self, shard_dir: &Path, number: u64) -> PathBuf {
        self.path(&shard_dir.join(WAL_DIR), number)
    }

    fn path(self, wal_dir: &Path, number: u64) -> PathBuf {
        match self {
            WalFileKind::Segment => segment_path(wal_dir, number),
            WalFileKind::Checkpoint => checkpoint_path(wal_dir, number),
        }
    }
}

impl WalSyncer {
    /// Makes the WAL durable and lists its files: the newest checkpoint, then the segments that it does not
    /// replace, ascending. Waits for the disk.
    ///
    /// # Errors
    /// `TsdbError::Poisoned`; `Io` when the directory cannot be read.
    pub fn durable_files(&self) -> Result<Vec<WalFile>, TsdbError> {
        let Lsn(durable) = self.sync()?;
        let (current, offset) = (durable >> 32, durable & u64::from(u32::MAX));
        let dir = &self.0.dir;
        let (segments, checkpoints) = list(dir).map_err(TsdbError::io("list", dir))?;
        let newest = checkpoints.last().copied();
        let mut files = Vec::new();
        let sized = |kind: WalFileKind, number| match std::fs::metadata(kind.path(dir, number)) {
            Ok(m) => Ok(Some(m.len())),
            // A checkpoint replaced the file since the listing. The next listing has the checkpoint.
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(TsdbError::io("stat", dir)(e)),
        };
        if let Some(number) = newest
            && let Some(bytes) = sized(WalFileKind::Checkpoint, number)?
        {
            files.push(WalFile { kind: WalFileKind::Checkpoint, number, bytes, closed: true });
        }
        for number in segments.into_iter().filter(|n| newest.is_none_or(|c| *n >= c) && *n <= current) {
            let closed = number < current;
            let bytes = if closed { sized(WalFileKind::Segment, number)? } else { Some(offset) };
            if let Some(bytes) = bytes {
                files.push(WalFile { kind: WalFileKind::Segment, number, bytes, closed });
            }
        }
        Ok(files)
    }

    /// Reads the bytes `[from, from + len)` of a file. `None` when a checkpoint has replaced the file.
    ///
    /// # Errors
    /// `TsdbError::Io`, also when the file is shorter.
    pub fn read_file(
        &self,
        kind: WalFileKind,
        number: u64,
        from: u64,
        len: usize,
    ) -> Result<Option<Vec<u8>>, TsdbError> {
        let path = kind.path(&self.0.dir, number);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(TsdbError::io("open", &path)(e)),
        };
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, from).map_err(TsdbError::io("read", &path))?;
        Ok(Some(bytes))
    }
}
