//! Chunk segments: the files `chunks/000001` and so on.
//!
//! Layout (Prometheus `tsdb/docs/format/chunks.md`): magic number, version 1, three zero bytes, then entries of
//! uvarint length, encoding byte, data, and CRC32C of encoding and data. A chunk's reference has the number of the
//! segment (from 0) in the upper 32 bits and the entry's byte offset in the lower ones. Invariant: every returned
//! chunk has passed its checksum.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use koios_chunk::{Chunk, ChunkError, Encoding, varint};
use koios_model::BlockId;
use koios_model::failpoint::{self, FailpointWriter};

use crate::block_dir::{list, sync_dir};
use crate::byte_ranges::PresentRanges;
use crate::crc::{Crc, crc32c};
use crate::decoder::{BlockDecoder, LENGTH_BYTES_MAX, damaged};
use crate::error::BlockError;
use crate::index::ChunkRef;
use crate::meta::FileEntry;
use crate::mmap::FileBytes;
use crate::readback::{OrderedChecksum, read_segment};
use crate::segment_sink::SegmentSink;

const MAGIC: u32 = 0x85bd_40dd;
const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 4;
/// Size of magic number, version and padding.
pub(crate) const HEADER_BYTES: usize = 8;
/// Maximum size of a segment; the next one begins before it would be exceeded.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 512 << 20;
/// Maximum number of segments of a block that can be opened.
const SEGMENTS_MAX: usize = 100_000;

/// Path in its block of the segment with this number from 0.
pub(crate) fn segment_name(number: usize) -> String {
    format!("chunks/{:06}", number + 1)
}

/// Whether a path in a block is that of a segment.
pub fn is_segment(path: &str) -> bool {
    path.strip_prefix("chunks/")
        .is_some_and(|name| !name.is_empty() && name.bytes().all(|b| b.is_ascii_digit()))
}

/// An entry of a segment.
#[derive(Clone, Copy, Debug)]
pub struct RawChunk<'a> {
    /// Encoding of the data.
    pub encoding: Encoding,
    /// The encoded samples.
    pub data: &'a [u8],
    /// The whole entry: length, encoding, data and checksum, which was verified.
    pub bytes: &'a [u8],
}

/// The mapped segments of one block.
#[derive(Debug)]
pub struct SegmentReader {
    segments: Vec<(String, FileBytes)>,
    /// Fetched ranges of each segment. Empty means that everything is present.
    present: Vec<Arc<PresentRanges>>,
}

impl SegmentReader {
    /// Maps all segments below `<block>/chunks`.
    ///
    /// # Errors
    /// `BlockError::Io`, `Damaged` when a header is invalid or a segment is missing.
    pub fn open(block: &Path) -> Result<Self, BlockError> {
        Self::open_sparse(block, Vec::new())?.with_checked_headers()
    }

    /// Like `open`, for segments of which only `present` was fetched. Headers may be missing.
    pub(crate) fn open_sparse(block: &Path, present: Vec<Arc<PresentRanges>>) -> Result<Self, BlockError> {
        let entries = list(&block.join("chunks"))?.into_iter();
        let mut names =
            Vec::from_iter(entries.map(|entry| format!("chunks/{}", entry.file_name().display())));
        names.retain(|name| is_segment(name));
        names.sort();
        names.truncate(SEGMENTS_MAX);
        Self::new(names.iter().map(|name| (&**name, FileBytes::map(&block.join(name)))), present)
    }

    /// Opens segments, each with its path in the block. They must be numbered from 1 without a gap.
    pub(crate) fn new<'a>(
        files: impl Iterator<Item = (&'a str, Result<FileBytes, BlockError>)>,
        present: Vec<Arc<PresentRanges>>,
    ) -> Result<Self, BlockError> {
        let mut segments = Vec::new();
        for (name, bytes) in files {
            if name.trim_start_matches("chunks/").parse() != Ok(segments.len() + 1) {
                return Err(damaged(name, 0, "a segment before this one is missing"));
            }
            segments.push((name.to_owned(), bytes?));
        }
        Ok(Self { segments, present })
    }

    /// Opens a single segment whose bytes are in memory.
    ///
    /// # Errors
    /// `BlockError::Damaged`, `Version` when the header is invalid.
    pub fn from_bytes(segment: Bytes) -> Result<Self, BlockError> {
        Self { segments: vec![(segment_name(0), segment.into())], present: Vec::new() }.with_checked_headers()
    }

    fn with_checked_headers(self) -> Result<Self, BlockError> {
        self.segments.iter().try_for_each(|(file, bytes)| check_header(bytes, file))?;
        Ok(self)
    }

    /// Reads one chunk. Its data is a slice of the mapping, not a copy.
    ///
    /// # Errors
    /// `BlockError::Damaged` for an invalid reference or checksum, `Chunk` for an unknown encoding.
    pub fn chunk(&self, at: &ChunkRef) -> Result<Chunk, BlockError> {
        let (encoding, bytes, data) = self.locate(at.reference)?;
        Ok(Chunk { min_time: at.min_time, max_time: at.max_time, encoding, data: bytes.slice(data) })
    }

    /// Reads one chunk as a borrowed slice of the mapping, which is cheaper than `chunk`. For copying it, or for
    /// using it only until the next one is read.
    ///
    /// # Errors
    /// Like `chunk`.
    pub fn raw_chunk(&self, at: &ChunkRef) -> Result<RawChunk<'_>, BlockError> {
        let (encoding, bytes, data) = self.locate(at.reference)?;
        let (start, end) = ((at.reference & 0xffff_ffff) as usize, data.end + CHECKSUM_BYTES);
        Ok(RawChunk { encoding, data: &bytes[data], bytes: &bytes[start..end] })
    }

    /// Byte range of a chunk in its segment, from its length prefix.
    pub(crate) fn range(&self, reference: u64) -> Result<Range<u64>, BlockError> {
        let (file, bytes, offset) = self.segment(reference)?;
        let mut d = BlockDecoder::part(bytes, file, offset, LENGTH_BYTES_MAX)?;
        let len = d.uvarint()?;
        // Plus encoding byte and checksum.
        let end = d.offset().saturating_add(len).saturating_add(5);
        if end > bytes.len() as u64 {
            return Err(damaged(file, offset, "ends too early"));
        }
        Ok(offset..end)
    }

    /// Size of a segment by its number from 0. 0 when it does not exist.
    pub(crate) fn segment_bytes(&self, segment: usize) -> u64 {
        self.segments.get(segment).map_or(0, |(_, b)| b.len() as u64)
    }

    /// Returns the result, or `Absent` if the first `len` bytes of the chunk were not fetched.
    fn or_absent<T>(&self, reference: u64, read: Result<T, BlockError>, len: u64) -> Result<T, BlockError> {
        let offset = reference & 0xffff_ffff;
        let Some(present) = self.present.get((reference >> 32) as usize) else { return read };
        if present.covers(offset..offset.saturating_add(len)) {
            read
        } else {
            let (file, ..) = self.segment(reference)?;
            Err(BlockError::Absent { file: file.to_owned(), offset })
        }
    }

    fn segment(&self, reference: u64) -> Result<(&str, &FileBytes, u64), BlockError> {
        let segment = (reference >> 32) as usize;
        match self.segments.get(segment) {
            Some((file, bytes)) => Ok((file, bytes, reference & 0xffff_ffff)),
            None => Err(damaged("chunks", reference, "reference names a segment that does not exist")),
        }
    }

    /// Verifies a chunk's checksum. Returns its encoding, its segment, and the range of its data there.
    pub(crate) fn locate(&self, reference: u64) -> Result<(Encoding, &FileBytes, Range<usize>), BlockError> {
        let found = self.checked(reference);
        match found {
            Err(e) if !self.present.is_empty() => {
                let len = self.range(reference).map_or(1, |r| r.end - r.start);
                self.or_absent(reference, Err(e), len)
            }
            found => found,
        }
    }

    fn checked(&self, reference: u64) -> Result<(Encoding, &FileBytes, Range<usize>), BlockError> {
        let (file, bytes, offset) = self.segment(reference)?;
        let CheckedFrame { encoding, data, .. } = checked_frame(bytes, file, offset)?;
        let encoding = Encoding::from_u8(encoding)
            .ok_or(BlockError::Chunk { reference, source: ChunkError::UnknownEncoding(encoding) })?;
        Ok((encoding, bytes, data))
    }

    /// Releases the pages of some segments, by number from 0, from memory.
    pub(crate) fn release_pages(&self, segments: RangeInclusive<usize>) {
        segments
            .map_while(|number| self.segments.get(number))
            .for_each(|(_, bytes)| bytes.release_all_pages());
    }

    /// Size of all segments, bytes.
    pub fn total_bytes(&self) -> u64 {
        self.segments.iter().map(|(_, b)| b.len() as u64).sum()
    }
}

/// An entry of a segment whose checksum was verified.
pub(crate) struct CheckedFrame {
    encoding: u8,
    /// Range of the data.
    data: Range<usize>,
    /// End of the entry.
    pub(crate) end: usize,
    pub(crate) checksum: u32,
}

/// Reads and verifies the entry at an offset of a segment. `file` is its name for errors.
#[inline]
pub(crate) fn checked_frame(bytes: &FileBytes, file: &str, offset: u64) -> Result<CheckedFrame, BlockError> {
    let (len, mut d) = BlockDecoder::after_length(bytes, file, offset, 1 + CHECKSUM_BYTES as u64)?;
    let start = d.offset() as usize + 1;
    let body = d.take(len.saturating_add(1))?;
    let checksum = d.be32()?;
    if checksum != crc32c(body) {
        return Err(damaged(file, offset, "checksum of a chunk does not match"));
    }
    let end = start + len + CHECKSUM_BYTES;
    Ok(CheckedFrame { encoding: body[0], data: start..start + len, end, checksum })
}

pub(crate) fn check_header(bytes: &FileBytes, file: &str) -> Result<(), BlockError> {
    let mut d = BlockDecoder::part(bytes, file, 0, HEADER_BYTES as u64)?;
    if d.be32()? != MAGIC {
        return Err(damaged(file, 0, "magic number is not that of a chunk segment"));
    }
    let version = d.u8()?;
    if version != VERSION {
        return Err(BlockError::Version { file: "chunk segment", version });
    }
    Ok(())
}

/// Writes segments in order.
pub struct SegmentWriter {
    block: PathBuf,
    limit: u64,
    current: Option<BufWriter<FailpointWriter<File>>>,
    at: u64,
    /// The finished segments.
    finished: Vec<FileEntry>,
    head: Vec<u8>,
    /// Checksum of the positions and checksums of the current segment's chunks, if it is read back.
    pub(crate) sum: Option<OrderedChecksum>,
    /// Receives the full segments.
    pub(crate) sink: Option<(BlockId, Arc<dyn SegmentSink>)>,
}

impl SegmentWriter {
    /// Writes to `<block>/chunks`, which must exist. Segments stay below `limit` bytes (512 MiB in Prometheus).
    pub fn new(block: &Path, limit: Option<u64>) -> Self {
        let limit = limit.unwrap_or(SEGMENT_BYTES_MAX).min(u64::from(u32::MAX));
        let (finished, head) = (Vec::new(), Vec::new());
        Self {
            block: block.to_path_buf(),
            limit,
            current: None,
            at: 0,
            finished,
            head,
            sum: None,
            sink: None,
        }
    }

    /// Appends a chunk and returns its reference.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn add(&mut self, chunk: &Chunk) -> Result<ChunkRef, BlockError> {
        let mut head = std::mem::take(&mut self.head);
        head.clear();
        varint::put_uvarint(&mut head, chunk.data.len() as u64);
        head.push(chunk.encoding as u8);
        let mut crc = Crc::new();
        crc.update(&head[head.len() - 1..]);
        crc.update(&chunk.data);
        let reference = self.append(&[&head, &chunk.data, &crc.finish().to_be_bytes()])?;
        self.head = head;
        Ok(ChunkRef { min_time: chunk.min_time, max_time: chunk.max_time, reference })
    }

    /// Appends an entry that is given in parts. Returns its reference.
    pub(crate) fn append(&mut self, parts: &[&[u8]]) -> Result<u64, BlockError> {
        let size = parts.iter().map(|p| p.len() as u64).sum::<u64>();
        if self.current.is_none() || self.at + size > self.limit && self.at > HEADER_BYTES as u64 {
            self.next_segment()?;
        }
        let (number, offset) = (self.finished.len(), self.at);
        if let Some(sum) = &mut self.sum {
            let checksum = parts.last().and_then(|p| p.last_chunk::<CHECKSUM_BYTES>());
            sum.add([offset, u64::from(u32::from_be_bytes(*checksum.unwrap_or(&[0; 4])))]);
        }
        let Some(file) = &mut self.current else { unreachable!("BUG: a segment was just opened") };
        if let Err(e) = parts.iter().try_for_each(|part| file.write_all(part)) {
            return Err(BlockError::io("write", &self.path(number))(e));
        }
        self.at += size;
        Ok(((number as u64) << 32) | offset)
    }

    /// Syncs everything and returns the files with their sizes. Paths are relative to the block.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn finish(mut self) -> Result<Vec<FileEntry>, BlockError> {
        self.close()?;
        sync_dir(&self.block.join("chunks"))?;
        Ok(self.finished)
    }

    fn path(&self, index: usize) -> PathBuf {
        self.block.join(segment_name(index))
    }

    fn next_segment(&mut self) -> Result<(), BlockError> {
        self.close()?;
        let path = self.path(self.finished.len());
        let file = File::create_new(&path).map_err(BlockError::io("create", &path))?;
        let mut file = BufWriter::with_capacity(1 << 20, FailpointWriter::new("chunks write", file));
        let mut header = MAGIC.to_be_bytes().to_vec();
        header.extend([VERSION, 0, 0, 0]);
        file.write_all(&header).map_err(BlockError::io("write", &path))?;
        self.current = Some(file);
        self.at = HEADER_BYTES as u64;
        Ok(())
    }

    /// Ends the current segment.
    fn close(&mut self) -> Result<(), BlockError> {
        let Some(file) = self.current.take() else { return Ok(()) };
        let path = self.path(self.finished.len());
        let file =
            file.into_inner().map_err(|e| BlockError::io("write", &path)(e.into_error()))?.into_inner();
        failpoint::crash_point("chunks sync");
        file.sync_all().map_err(BlockError::io("sync", &path))?;
        let rel_path = segment_name(self.finished.len());
        if let Some(sum) = &mut self.sum {
            read_segment(&path, &rel_path, std::mem::take(sum))?;
        }
        if let Some((id, sink)) = &self.sink {
            let file = File::open(&path).map_err(BlockError::io("open", &path))?;
            fs::remove_file(&path).map_err(BlockError::io("remove", &path))?;
            sink.accept(*id, &rel_path, file).map_err(BlockError::io("upload", &path))?;
        }
        self.finished.push(FileEntry { rel_path, size_bytes: self.at, ..FileEntry::default() });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(n: u8, len: usize) -> Chunk {
        Chunk { min_time: 1, max_time: 2, encoding: Encoding::Xor, data: vec![n; len].into() }
    }

    #[test]
    fn golden_bytes_and_round_trip_over_segments() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("chunks")).unwrap();
        let mut w = SegmentWriter::new(dir.path(), Some(64));
        let refs: Vec<_> = (0..9).map(|i| w.add(&chunk(i, 10 + usize::from(i))).unwrap()).collect();
        let files = w.finish().unwrap();
        assert!(files.len() > 2);
        assert_eq!(refs[0].reference, 8);
        let first = fs::read(dir.path().join("chunks/000001")).unwrap();
        assert_eq!(first[..10], [0x85, 0xbd, 0x40, 0xdd, 1, 0, 0, 0, 10, 1]);
        assert_eq!(first.len() as u64, files[0].size_bytes);

        let r = SegmentReader::open(dir.path()).unwrap();
        for (i, at) in refs.iter().enumerate() {
            assert_eq!(r.chunk(at).unwrap(), chunk(i as u8, 10 + i));
        }
        let off = ChunkRef { reference: refs[0].reference + 1, ..refs[0] };
        assert!(r.chunk(&off).is_err());
        assert!(r.chunk(&ChunkRef { reference: 99 << 32, ..refs[0] }).is_err());
        fs::remove_file(dir.path().join("chunks/000001")).unwrap();
        assert!(SegmentReader::open(dir.path()).unwrap_err().to_string().contains("missing"));
    }

    #[test]
    fn a_flipped_byte_is_found() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("chunks")).unwrap();
        let mut w = SegmentWriter::new(dir.path(), None);
        let at = w.add(&chunk(7, 20)).unwrap();
        w.finish().unwrap();
        let good = fs::read(dir.path().join("chunks/000001")).unwrap();
        for i in 0..good.len() {
            let mut bad = good.clone();
            bad[i] ^= 1;
            let read = SegmentReader::from_bytes(bad.into()).and_then(|r| r.chunk(&at));
            let padding = (5..8).contains(&i);
            assert_eq!(read.is_ok(), padding, "flip at {i}");
        }
    }
}
