//! Mapped files as shared bytes, whose pages are released from memory after they were read.
//!
//! This is the only place of this crate with `unsafe`. A mapping is sound only while nobody truncates or rewrites
//! the file. Blocks, and checkpoints of a head, are written under another name, renamed when they are complete, and
//! never changed again. Deleting a file keeps its mapping valid. The sparse files of blocks that are fetched in
//! parts are filled while they are mapped. So `FileBytes` gives out no slice of a whole file, only of the ranges
//! that are asked for: an entry or a section, which its reader has fetched before. All code that uses the bytes checks bounds and
//! checksums.
//!
//! Pages that were read count as memory of this process until the kernel reclaims them. So code that reads much of
//! a file releases the pages after reading them. They stay in the page cache.
#![allow(unsafe_code)]

use std::fs::File;
use std::ops::{Index, Range};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw, UncheckedAdvice};

use crate::error::BlockError;

/// Number of bytes that are read before their pages are released.
pub(crate) const WINDOW_BYTES: u64 = 4 << 20;

/// Maps a whole file read-only. Nobody may change the file.
///
/// # Errors
/// `BlockError::Io` when it cannot be opened or mapped.
pub fn map_file(path: &Path) -> Result<Bytes, BlockError> {
    FileBytes::map(path).map(|f| f.bytes)
}

/// A part of an open file that holds a whole file of a block.
#[derive(Clone, Copy, Debug)]
pub struct FileRegion<'a> {
    /// The open file.
    pub file: &'a File,
    /// First byte, a multiple of the page size.
    pub offset: u64,
    /// Length in bytes.
    pub bytes: u64,
}

impl FileRegion<'_> {
    /// Maps it read-only. The file must have these bytes, and nobody may change it.
    ///
    /// # Errors
    /// `BlockError::Io` when it cannot be mapped.
    pub fn map(&self) -> Result<Bytes, BlockError> {
        FileBytes::map_region(self).map(|f| f.bytes)
    }
}

/// The bytes of a mapped file or of memory. Only the pages of a file can be released.
#[derive(Clone, Debug)]
pub(crate) struct FileBytes {
    bytes: Bytes,
    map: Option<SharedMmap>,
}

#[derive(Clone, Debug)]
struct SharedMmap(Arc<MmapRaw>);

impl SharedMmap {
    /// `None` if the range is not within the file.
    #[inline]
    fn get(&self, range: Range<usize>) -> Option<&[u8]> {
        if range.start > range.end || range.end > self.0.len() {
            return None;
        }
        // SAFETY: the range is within the mapping, which lives as long as `self`. Nobody truncates the file, or changes bytes that
        // are read: see the module's documentation.
        Some(unsafe { std::slice::from_raw_parts(self.0.as_ptr().add(range.start), range.len()) })
    }
}

/// Called once, to learn the address, before anyone else has the mapping.
impl AsRef<[u8]> for SharedMmap {
    fn as_ref(&self) -> &[u8] {
        self.get(0..self.0.len()).unwrap_or_default()
    }
}

impl FileBytes {
    /// Maps a file, see `map_file`.
    pub(crate) fn map(path: &Path) -> Result<Self, BlockError> {
        let file = File::open(path).map_err(BlockError::io("open", path))?;
        let bytes = file.metadata().map_err(BlockError::io("stat", path))?.len();
        Self::map_part(&FileRegion { file: &file, offset: 0, bytes }, path)
    }

    /// Maps a part of an open file in memory. It must exist and keep its length.
    pub(crate) fn map_region(region: &FileRegion<'_>) -> Result<Self, BlockError> {
        Self::map_part(region, Path::new("memory"))
    }

    fn map_part(region: &FileRegion<'_>, path: &Path) -> Result<Self, BlockError> {
        if region.bytes == 0 {
            return Ok(Bytes::new().into());
        }
        let mut options = MmapOptions::new();
        options.offset(region.offset).len(region.bytes as usize);
        let map = options.map_raw_read_only(region.file).map_err(BlockError::io("map", path))?;
        let map = SharedMmap(Arc::new(map));
        Ok(Self { bytes: Bytes::from_owner(map.clone()), map: Some(map) })
    }

    /// Size of the file, bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The bytes of a range, which nobody may be writing. `None` if it is not within the file.
    #[inline]
    pub(crate) fn get(&self, range: Range<usize>) -> Option<&[u8]> {
        match &self.map {
            Some(map) => map.get(range),
            None => self.bytes.get(range),
        }
    }

    /// All bytes of a file that is complete, such as one that this process has written.
    pub(crate) fn complete(&self) -> &[u8] {
        &self.bytes
    }

    /// A slice that stays valid after this value is dropped.
    pub(crate) fn slice(&self, range: Range<usize>) -> Bytes {
        self.bytes.slice(range)
    }

    /// Releases the pages of a range from this process' memory. A later read gets them from the page cache or the
    /// disk.
    pub(crate) fn release_pages(&self, range: Range<u64>) {
        let (start, end) = (range.start as usize, range.end.min(self.bytes.len() as u64) as usize);
        let Some(SharedMmap(map)) = self.map.as_ref().filter(|_| start < end) else { return };
        // SAFETY: the mapping is shared, read-only and backed by a file (see `map`), so the next access to a page
        // finds the same bytes. An error would mean that pages stay in memory, which is harmless.
        let _ = unsafe { map.unchecked_advise_range(UncheckedAdvice::DontNeed, start, end - start) };
    }

    pub(crate) fn release_all_pages(&self) {
        self.release_pages(0..self.bytes.len() as u64);
    }

    /// For reading the bytes from `start` on and releasing the pages after that.
    pub(crate) fn page_releaser(&self, start: u64) -> PageReleaser<'_> {
        PageReleaser { bytes: self, from: start }
    }
}

impl From<Bytes> for FileBytes {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, map: None }
    }
}

impl Index<Range<usize>> for FileBytes {
    type Output = [u8];

    #[inline]
    fn index(&self, range: Range<usize>) -> &[u8] {
        self.get(range).expect("BUG: the range is within the file")
    }
}

/// Releases pages while a file is read from front to back.
pub(crate) struct PageReleaser<'a> {
    bytes: &'a FileBytes,
    from: u64,
}

impl PageReleaser<'_> {
    /// Says that everything before `offset` was read.
    #[inline]
    pub(crate) fn passed(&mut self, offset: u64) {
        if offset.saturating_sub(self.from) >= WINDOW_BYTES {
            self.bytes.release_pages(self.from..offset);
            self.from = offset;
        }
    }
}

impl Drop for PageReleaser<'_> {
    /// The pages that were read but not released yet are in the current window.
    fn drop(&mut self) {
        self.bytes.release_pages(self.from..self.from + WINDOW_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_and_outlives_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        std::fs::write(&path, b"hello").unwrap();
        let bytes = map_file(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(&bytes.slice(1..3)[..], b"el");
        assert!(map_file(&path).unwrap_err().to_string().starts_with("open "));
        std::fs::write(&path, b"").unwrap();
        assert!(map_file(&path).unwrap().is_empty());
    }

    #[test]
    fn maps_a_part_that_is_written_later() {
        use std::os::unix::fs::FileExt;
        let file = tempfile::tempfile().unwrap();
        file.set_len(1 << 20).unwrap();
        let region = FileRegion { file: &file, offset: 64 << 10, bytes: 10 };
        let part = FileBytes::map_region(&region).unwrap();
        file.write_all_at(b"hello", region.offset + 2).unwrap();
        assert_eq!(&part[0..10], b"\0\0hello\0\0\0");
        assert_eq!([part.get(10..10), part.get(9..11)], [Some(&[][..]), None]);
        assert!(FileBytes::map_region(&FileRegion { bytes: 0, ..region }).unwrap().complete().is_empty());
    }

    /// Resident pages of mapped files, KiB.
    fn resident_kib() -> u64 {
        let text = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = text.lines().find_map(|l| l.strip_prefix("RssFile:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }

    #[test]
    fn what_is_forgotten_is_there_when_it_is_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        let content: Vec<u8> = (0..32u32 << 20).map(|n| (n >> 12) as u8 ^ n as u8).collect();
        std::fs::write(&path, &content).unwrap();
        let file = FileBytes::map(&path).unwrap();
        let part = file.slice(5000..9000);
        assert!(file.complete() == content);
        let all = resident_kib();
        file.release_all_pages();
        // Other tests map files too, but none as large as this one.
        assert!(resident_kib() + (16 << 10) < all, "{} of {all} KiB are left", resident_kib());
        assert!(part[..] == content[5000..9000] && file.complete() == content);
        let memory = FileBytes::from(Bytes::from(content.clone()));
        memory.release_all_pages();
        assert!(memory.complete() == content);
    }
}
