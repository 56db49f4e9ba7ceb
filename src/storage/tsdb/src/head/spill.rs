//! Keeps closed chunks on disk instead of in memory, in mapped files that have no name.
//!
//! A file is mapped completely when it is created, and its name is removed at once. Chunks are appended by
//! ordinary writes, and readers get slices of the mapping, so the operating system may drop the pages from
//! memory. The file is gone with the last slice. Nothing here is read again after a restart: the WAL and its
//! checkpoint have all samples. When the disk refuses a write, the chunks stay in memory.
//!
//! This is the only place of this crate with `unsafe`. A mapping is sound only while nobody shortens the file
//! or writes to bytes that somebody reads. No other process can name the file, and slices are made only of
//! finished writes, whose bytes are never written again.
#![allow(unsafe_code)]

use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw};

use super::closed_chunk::MappedRange;

/// Size of a file. It uses disk space only as it fills.
const FILE_BYTES: u64 = 16 << 20;
/// Name of a file between its creation and the removal of the name.
const NAME: &str = "spill.tmp";

struct SpillFile {
    file: File,
    map: Arc<MmapRaw>,
    used: u64,
}

/// The bytes of a finished write.
struct Written {
    map: Arc<MmapRaw>,
    range: Range<usize>,
}

impl AsRef<[u8]> for Written {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: see the module's documentation. `try_write` has checked that the range is within the mapping, which lives as
        // long as `self`, and later writes go after the range.
        unsafe { std::slice::from_raw_parts(self.map.as_ptr().add(self.range.start), self.range.len()) }
    }
}

/// Writes the closed chunks of one shard to spill files.
pub(crate) struct ChunkSpill {
    dir: PathBuf,
    on: bool,
    current: Option<SpillFile>,
}

impl SpillFile {
    fn create(dir: &Path, bytes: u64) -> io::Result<Self> {
        let path = dir.join(NAME);
        match fs::remove_file(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(&path)?;
        let made = file.set_len(bytes);
        fs::remove_file(&path)?;
        made?;
        let map = Arc::new(MmapOptions::new().map_raw_read_only(&file)?);
        Ok(Self { file, map, used: 0 })
    }
}

impl ChunkSpill {
    /// Creates the files in `dir`. Does nothing when `on` is false.
    pub(crate) fn new(dir: &Path, on: bool) -> Self {
        Self { dir: dir.to_owned(), on, current: None }
    }

    /// Whether spilling is on, so that calling `write` makes sense.
    pub(crate) fn is_on(&self) -> bool {
        self.on
    }

    /// Writes bytes and returns their position in a mapping. `None` when the disk refuses the write.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> Option<MappedRange> {
        let written = self.try_write(bytes);
        koios_telemetry::log_state!(
            written.as_ref().err(),
            "cannot write full chunks to disk; keeping them in memory",
            dir = self.dir.display()
        );
        written.ok()
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<MappedRange> {
        let len = bytes.len() as u64;
        let current = match &mut self.current {
            Some(current) if current.used + len <= current.map.len() as u64 => current,
            vacant => vacant.insert(SpillFile::create(&self.dir, FILE_BYTES.max(len))?),
        };
        // Chunks refer to their data by offsets of 32 bits.
        u32::try_from(len).map_err(io::Error::other)?;
        let start = current.used as usize;
        // Bytes of a failed write are after `used`, so no reader has them.
        current.file.write_all_at(bytes, current.used)?;
        current.used += len;
        let written = Written { map: current.map.clone(), range: start..start + bytes.len() };
        Ok(MappedRange { whole: Arc::new(Bytes::from_owner(written)), at: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(s: &MappedRange, len: usize) -> &[u8] {
        &s.whole[s.at as usize..][..len]
    }

    #[test]
    fn what_is_written_is_read_and_outlives_all() {
        let dir = tempfile::tempdir().unwrap();
        let mut spill = ChunkSpill::new(dir.path(), true);
        let parts: Vec<Vec<u8>> = (0..40u8).map(|i| vec![i; 1 << 20]).collect();
        let written: Vec<MappedRange> = parts.iter().map(|p| spill.write(p).unwrap()).collect();
        assert!(fs::read_dir(dir.path()).unwrap().next().is_none(), "a file still has its name");
        drop((spill, dir));
        assert!(written.iter().zip(&parts).all(|(s, p)| bytes(s, p.len()) == p));
    }

    #[test]
    fn larger_than_a_file_and_nothing_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let mut spill = ChunkSpill::new(dir.path(), true);
        let large = vec![7; FILE_BYTES as usize + 1];
        assert_eq!(bytes(&spill.write(b"").unwrap(), 0), b"");
        assert_eq!(bytes(&spill.write(&large).unwrap(), large.len()), large);
        assert_eq!(bytes(&spill.write(b"more").unwrap(), 4), b"more");
    }

    #[test]
    fn a_disk_that_refuses_is_asked_again() {
        let dir = tempfile::tempdir().unwrap();
        let away = dir.path().join("away");
        let mut spill = ChunkSpill::new(&away, true);
        assert!(spill.write(b"x").is_none());
        fs::create_dir(&away).unwrap();
        assert_eq!(bytes(&spill.write(b"x").unwrap(), 1), b"x");
    }
}
