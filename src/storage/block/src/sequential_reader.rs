//! Reads a block once from the first series to the last, without keeping the data in memory. For merges.
//!
//! Decides when the pages of the mapped files are released: after a number of bytes. A read at a distant position
//! of a segment counts as the bytes that the kernel maps around it. Also fetches the bytes of a block that has a
//! `ByteSource`. Invariants: data stays valid until the next series is read, and a block with a `ByteSource` has
//! only one such reader; a float chunk begins at the time in its series entry.

use std::cell::Cell;
use std::ops::Range;

use koios_chunk::{Chunk, Encoding, first_time};

use crate::block::Block;
use crate::byte_source::ByteSource;
use crate::decoder::damaged;
use crate::error::BlockError;
use crate::index::ChunkRef;
use crate::segment::{RawChunk, segment_name};

/// Bytes that the kernel maps around an accessed page (`fault_around_bytes`).
const CHECK_INTERVAL_BYTES: u64 = 64 << 10;
/// Bytes that are sufficient to read the length of an entry or a chunk.
const LENGTH_BYTES: u64 = 10;

/// Reads one block.
pub struct SequentialReader<'a> {
    block: &'a Block,
    bytes_max: u64,
    touched: Cell<u64>,
    /// Reference of the last chunk that was read.
    last: Cell<u64>,
    /// The first segment that may have pages in memory.
    first_segment: Cell<usize>,
    fetched: FetchedRanges,
}

/// The ranges that were fetched around the current position.
#[derive(Default)]
struct FetchedRanges {
    /// Offsets in the index.
    index: Cell<(u64, u64)>,
    /// Chunk references in one segment.
    chunks: Cell<(u64, u64)>,
    /// Chunks before this reference are not read again.
    done: Cell<u64>,
}

impl<'a> SequentialReader<'a> {
    /// Reads a block and keeps about `bytes_max` bytes of it in memory at most.
    pub fn new(block: &'a Block, bytes_max: u64) -> Self {
        let first_segment = Cell::new(0);
        let (touched, last) = (Cell::new(0), Cell::new(0));
        Self { block, bytes_max, touched, last, first_segment, fetched: FetchedRanges::default() }
    }

    /// The block that is read.
    pub fn block(&self) -> &'a Block {
        self.block
    }

    /// See `IndexReader::numbered_series`. Series must be read in order.
    ///
    /// # Errors
    /// `BlockError::Damaged`, `Io` when the bytes cannot be fetched.
    pub fn series(
        &self,
        number: u32,
        labels: &mut Vec<(u64, u64)>,
        chunks: &mut Vec<ChunkRef>,
    ) -> Result<(), BlockError> {
        let index = self.block.index();
        if let Some(source) = self.block.byte_source() {
            let start = index.offset(number);
            self.fetched.fetch_entry(source, start..start + LENGTH_BYTES)?;
            self.fetched.fetch_entry(source, index.entry_range(number)?)?;
        }
        index.numbered_series(number, labels, chunks)?;
        let first = chunks.iter().map(|at| at.reference).min();
        self.fetched.done.set(first.map_or(self.last.get(), |first| first.min(self.last.get())));
        // An estimate: two or three bytes per symbol number, and four for each entry in the postings.
        self.touch((20 + labels.len() * 6 + chunks.len() * 8) as u64);
        Ok(())
    }

    /// See `Block::raw_chunk`.
    ///
    /// # Errors
    /// `BlockError` when it is damaged, `Io` when its bytes cannot be fetched.
    pub fn raw_chunk(&self, at: &ChunkRef) -> Result<RawChunk<'a>, BlockError> {
        self.fetch_chunk(at.reference)?;
        let frame = self.block.raw_chunk(at)?;
        check_begin(at, frame.encoding, frame.data)?;
        self.touch_chunk(at, frame.bytes.len() as u64);
        Ok(frame)
    }

    /// Chunks of a series without the samples of its `Block::deleted_ranges`.
    ///
    /// # Errors
    /// Like `raw_chunk`, for the first damaged chunk.
    pub fn chunks(&self, deleted: &[crate::Interval], refs: &[ChunkRef]) -> Result<Vec<Chunk>, BlockError> {
        refs.iter().try_for_each(|at| self.fetch_chunk(at.reference))?;
        let mut chunks = Vec::with_capacity(refs.len());
        self.block.add_chunks_without(deleted, refs, &mut chunks)?;
        if deleted.is_empty() {
            refs.iter().zip(&chunks).try_for_each(|(at, c)| check_begin(at, c.encoding, &c.data))?;
        }
        let mean = chunks.iter().map(|c| c.data.len() as u64 + 8).sum::<u64>() / refs.len().max(1) as u64;
        refs.iter().for_each(|at| self.touch_chunk(at, mean));
        Ok(chunks)
    }

    fn fetch_chunk(&self, reference: u64) -> Result<(), BlockError> {
        let Some(source) = self.block.byte_source() else { return Ok(()) };
        self.fetched.fetch_chunk(source, reference, LENGTH_BYTES)?;
        let range = self.block.segments().range(reference)?;
        self.fetched.fetch_chunk(source, reference, range.end - range.start)
    }

    fn touch_chunk(&self, at: &ChunkRef, bytes: u64) {
        let is_near = at.reference.abs_diff(self.last.replace(at.reference)) < CHECK_INTERVAL_BYTES;
        self.touch(if is_near { bytes } else { bytes.max(CHECK_INTERVAL_BYTES) });
    }

    fn touch(&self, bytes: u64) {
        self.touched.set(self.touched.get() + bytes);
        if self.touched.get() > self.bytes_max {
            self.release_pages();
        }
    }

    /// Releases everything that was read so far from memory.
    pub fn release_pages(&self) {
        self.touched.set(0);
        let segment = (self.last.get() >> 32) as usize;
        let first = self.first_segment.replace(segment);
        self.block.index().release_pages();
        self.block.segments().release_pages(first.min(segment)..=first.max(segment));
    }
}

impl FetchedRanges {
    fn fetch_entry(&self, source: &dyn ByteSource, wanted: Range<u64>) -> Result<(), BlockError> {
        let (start, end) = self.index.get();
        if start <= wanted.start && wanted.end <= end {
            return Ok(());
        }
        let done = wanted.start;
        let here = source.fetch(None, wanted, done)?;
        self.index.set((here.start, here.end));
        Ok(())
    }

    fn fetch_chunk(&self, source: &dyn ByteSource, reference: u64, bytes: u64) -> Result<(), BlockError> {
        let (start, end) = self.chunks.get();
        if start <= reference && reference + bytes <= end {
            return Ok(());
        }
        let (segment, offset) = (reference >> 32, reference & 0xffff_ffff);
        let here = source.fetch(Some(segment as usize), offset..offset + bytes, self.done.get())?;
        self.chunks.set((segment << 32 | here.start, segment << 32 | here.end));
        Ok(())
    }
}

/// Checks that a chunk begins at the time in its series entry. A chunk at a wrong position can have a valid
/// checksum.
fn check_begin(at: &ChunkRef, encoding: Encoding, data: &[u8]) -> Result<(), BlockError> {
    if !encoding.holds_floats() || first_time(encoding, data) == Some(at.min_time) {
        return Ok(());
    }
    let file = segment_name((at.reference >> 32) as usize);
    Err(damaged(&file, at.reference & 0xffff_ffff, "a chunk begins at another time than the index says"))
}

impl Drop for SequentialReader<'_> {
    fn drop(&mut self) {
        self.release_pages();
    }
}
