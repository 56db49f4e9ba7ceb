//! Memory for fetched parts of blocks, for when the disk does not take them.
//!
//! A disk that is full, read-only or broken must not keep anyone from reading what is in the object store. The parts of
//! a block are then in one anonymous file in memory, and are read like those on disk. The memory is free when the block
//! is closed and nobody reads its data any more. Bound: `BYTES_MAX` for all blocks together.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use koios_block::FileRegion;
use rustix::fs::{MemfdFlags, memfd_create};

/// Maximum number of bytes of all blocks together.
pub(crate) const BYTES_MAX: u64 = 256 << 20;
/// Files begin at multiples of this, which is a multiple of every page size.
const ALIGN: u64 = 64 << 10;

/// The limit for all blocks of a pool.
#[derive(Debug)]
pub(crate) struct MemoryLimit {
    used: AtomicU64,
    bytes_max: u64,
}

impl MemoryLimit {
    /// At most this many bytes.
    pub fn new(bytes_max: u64) -> Arc<Self> {
        Arc::new(Self { used: AtomicU64::new(0), bytes_max })
    }

    /// Bytes in use.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }
}

/// The files of one block in memory.
#[derive(Debug)]
pub(crate) struct MemoryFiles {
    file: File,
    /// Start and length of each file.
    regions: Vec<(u64, u64)>,
    held: AtomicU64,
    limit: Arc<MemoryLimit>,
}

impl MemoryFiles {
    /// Files of these lengths, without content. They take no memory yet.
    ///
    /// # Errors
    /// The operating system's.
    pub fn create(lengths: impl Iterator<Item = u64>, limit: &Arc<MemoryLimit>) -> std::io::Result<Self> {
        let file = File::from(memfd_create("koios-block", MemfdFlags::CLOEXEC)?);
        let (mut regions, mut end) = (Vec::new(), 0u64);
        for bytes in lengths {
            regions.push((end, bytes));
            end = end.saturating_add(bytes).next_multiple_of(ALIGN);
        }
        file.set_len(end)?;
        Ok(Self { file, regions, held: AtomicU64::new(0), limit: limit.clone() })
    }

    /// Writes into the file with this number.
    ///
    /// # Errors
    /// `OutOfMemory` when the limit would be exceeded, or the operating system's.
    pub fn write(&self, number: usize, at: u64, bytes: &[u8]) -> std::io::Result<()> {
        let len = bytes.len() as u64;
        if self.limit.used.fetch_add(len, Ordering::Relaxed).saturating_add(len) > self.limit.bytes_max {
            self.limit.used.fetch_sub(len, Ordering::Relaxed);
            return Err(std::io::ErrorKind::OutOfMemory.into());
        }
        self.held.fetch_add(len, Ordering::Relaxed);
        let (start, _) = self.regions[number];
        self.file.write_all_at(bytes, start + at)
    }

    /// The files, for opening the block.
    pub fn regions(&self) -> impl Iterator<Item = FileRegion<'_>> {
        self.regions.iter().map(|&(offset, bytes)| FileRegion { file: &self.file, offset, bytes })
    }
}

impl Drop for MemoryFiles {
    fn drop(&mut self) {
        self.limit.used.fetch_sub(self.held.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_apart_and_together_within_the_limit() {
        let limit = MemoryLimit::new(10);
        let files = MemoryFiles::create([5, 0, 7].into_iter(), &limit).unwrap();
        files.write(0, 0, b"abcde").unwrap();
        files.write(2, 5, b"xy").unwrap();
        assert_eq!(files.write(2, 0, b"1234").unwrap_err().kind(), std::io::ErrorKind::OutOfMemory);
        let read = |r: FileRegion<'_>| {
            let mut bytes = vec![0; r.bytes as usize];
            r.file.read_exact_at(&mut bytes, r.offset).unwrap();
            bytes
        };
        let all: Vec<Vec<u8>> = files.regions().map(read).collect();
        assert_eq!(all, [&b"abcde"[..], b"", b"\0\0\0\0\0xy"]);
        assert_eq!(limit.used(), 7);
        drop(files);
        assert_eq!(limit.used(), 0);
    }
}
