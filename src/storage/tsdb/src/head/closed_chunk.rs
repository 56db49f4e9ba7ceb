//! Closed chunks in 32 bytes each, whether their data is in memory or in a mapped file.
//!
//! The data of most closed chunks is a part of a large mapped file: a spill file (`spill`), or the checkpoint
//! that the head was opened from. Such a chunk holds a reference to many chunks and its offset in them. A
//! chunk in memory holds its own allocation in the same way. Chunks that span more time than a head chunk may
//! are refused.

use std::sync::Arc;

use bytes::Bytes;
use koios_chunk::{Chunk, ChunkError, Encoding};

use super::repack::{self, TimedValue};

/// A range of a mapping that holds the data of several chunks. `at` is the offset of the next one.
#[derive(Clone, Debug)]
pub(crate) struct MappedRange {
    pub(crate) whole: Arc<Bytes>,
    pub(crate) at: u32,
}

#[derive(Debug)]
pub(crate) struct ClosedChunk {
    pub(crate) min_time: i64,
    /// The allocation or mapping with the data, which is `len` bytes from `at` on.
    whole: Arc<Bytes>,
    at: u32,
    len: u32,
    /// Last sample's time minus `min_time`, milliseconds. Fits in 32 bits because of `BLOCK_RANGE_MAX_MS`.
    span: u32,
    encoding: Encoding,
    mapped: bool,
}

impl ClosedChunk {
    /// Creates a chunk with its own data. `None` when it spans more time than a head chunk may.
    pub(crate) fn new(Chunk { min_time, max_time, encoding, data }: Chunk) -> Option<Self> {
        let len = u32::try_from(data.len()).ok()?;
        let span = u32::try_from(max_time.checked_sub(min_time)?).ok()?;
        Some(Self { min_time, whole: Arc::new(data), at: 0, len, span, encoding, mapped: false })
    }

    /// Creates a chunk with a copy of the data. `None` when it spans more time than a head chunk may.
    pub(crate) fn from_chunk(c: &Chunk) -> Option<Self> {
        // The data may be a small part of a large allocation, which a reference would keep alive.
        Self::new(Chunk { data: Bytes::copy_from_slice(&c.data), ..*c })
    }

    /// Refers to `file` without a copy if the chunk's data is a part of it, and copies otherwise.
    pub(crate) fn in_mapped_file(c: &Chunk, file: &MappedFile) -> Option<Self> {
        let Some(MappedRange { whole, at }) = file.find(&c.data) else { return Self::from_chunk(c) };
        let len = u32::try_from(c.data.len()).ok()?;
        let span = u32::try_from(c.max_time.checked_sub(c.min_time)?).ok()?;
        Some(Self { min_time: c.min_time, whole, at, len, span, encoding: c.encoding, mapped: true })
    }

    pub(crate) fn max_time(&self) -> i64 {
        self.min_time + i64::from(self.span)
    }

    pub(crate) fn overlaps(&self, mint: i64, maxt: i64) -> bool {
        self.min_time <= maxt && mint <= self.max_time()
    }

    /// Whether the data is in memory and not in a mapped file.
    pub(crate) fn in_memory(&self) -> bool {
        !self.mapped
    }

    /// Bytes on the heap, without the entry itself.
    pub(crate) fn heap_bytes(&self) -> usize {
        if self.mapped { 0 } else { self.len as usize + size_of::<Bytes>() }
    }

    pub(crate) fn data(&self) -> &[u8] {
        &self.whole[self.at as usize..][..self.len as usize]
    }

    /// Frees the chunk's own data and refers to the copy in a mapped file, which is at the next offset of
    /// `there`.
    pub(crate) fn move_to_mapped(&mut self, there: &mut MappedRange) {
        (self.whole, self.at, self.mapped) = (there.whole.clone(), there.at, true);
        there.at += self.len;
    }

    /// Decodes every sample.
    ///
    /// # Errors
    /// `ChunkError` when the chunk does not decode.
    pub(crate) fn samples(&self) -> Result<Vec<TimedValue>, ChunkError> {
        repack::samples_of(self.encoding, self.data())
    }

    /// Whether there is a sample at this time. A chunk that does not decode has none.
    pub(crate) fn has(&self, t: i64) -> bool {
        self.overlaps(t, t) && repack::has_sample(self.encoding, self.data(), t)
    }

    pub(crate) fn to_chunk(&self) -> Chunk {
        let (from, to) = (self.at as usize, self.at as usize + self.len as usize);
        Chunk {
            min_time: self.min_time,
            max_time: self.max_time(),
            encoding: self.encoding,
            data: self.whole.slice(from..to),
        }
    }
}

/// A mapped file of any size, in parts small enough for 32-bit offsets.
pub(crate) struct MappedFile {
    whole: Bytes,
    window: usize,
    parts: Vec<Arc<Bytes>>,
}

/// Length of a part. A chunk begins in its part and may end after it.
const WINDOW: usize = 1 << 30;

impl MappedFile {
    pub(crate) fn new(whole: Bytes) -> Self {
        Self::of(whole, WINDOW)
    }

    fn of(whole: Bytes, window: usize) -> Self {
        let parts = (0..whole.len()).step_by(window).map(|from| Arc::new(whole.slice(from..))).collect();
        Self { whole, window, parts }
    }

    /// Position of a slice of the file; `None` when the slice is not part of the file.
    fn find(&self, part: &[u8]) -> Option<MappedRange> {
        let offset = (part.as_ptr() as usize).checked_sub(self.whole.as_ptr() as usize)?;
        if offset.checked_add(part.len())? > self.whole.len() {
            return None;
        }
        let whole = self.parts.get(offset / self.window)?.clone();
        Some(MappedRange { whole, at: u32::try_from(offset % self.window).ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(data: Bytes) -> Chunk {
        Chunk { min_time: 5, max_time: 9, encoding: Encoding::Xor, data }
    }

    #[test]
    fn an_entry_is_small() {
        assert_eq!(size_of::<ClosedChunk>(), 32);
    }

    #[test]
    fn parts_of_a_file_are_found_and_others_copied() {
        let file = Bytes::from((0..100u8).collect::<Vec<_>>());
        for window in [7, 100, 1000] {
            let windows = MappedFile::of(file.clone(), window);
            for from in 0..100 {
                for to in from + 1..=100 {
                    let c = ClosedChunk::in_mapped_file(&chunk(file.slice(from..to)), &windows).unwrap();
                    assert!(c.mapped && c.heap_bytes() == 0);
                    assert_eq!((c.data(), c.to_chunk().data), (&file[from..to], file.slice(from..to)));
                }
            }
            let other = ClosedChunk::in_mapped_file(&chunk(Bytes::from_static(b"other")), &windows).unwrap();
            assert!(other.in_memory() && other.data() == b"other");
        }
        assert!(
            ClosedChunk::in_mapped_file(&chunk(file), &MappedFile::new(Bytes::new())).unwrap().in_memory()
        );
    }

    #[test]
    fn too_long_a_time_is_refused() {
        let long = |max_time| Chunk { max_time, min_time: 0, ..chunk(Bytes::from_static(b"x")) };
        assert!(ClosedChunk::from_chunk(&long(i64::from(u32::MAX))).is_some());
        assert!(ClosedChunk::from_chunk(&long(i64::from(u32::MAX) + 1)).is_none());
    }
}
