//! Reads a new block back to verify it before it is used.
//!
//! Checks all checksums, that each chunk is where it was written, and the order and number of series, chunks and
//! postings. Float samples are not decoded. A copied chunk still has the checksum of its source, and a newly
//! encoded one is decoded where it was encoded. Segments and index are read at different times and may be in
//! different places by then, so the writer keeps checksums of what they have in common (`OrderedChecksum`). Memory:
//! a window of a file.

use std::path::Path;

use crate::decoder::damaged;
use crate::error::BlockError;
use crate::index::{ChunkRef, INDEX_FILE, IndexReader};
use crate::mmap::{FileBytes, WINDOW_BYTES};
use crate::segment::{HEADER_BYTES, check_header, checked_frame};

/// A checksum of integers that depends on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OrderedChecksum(u64);

impl OrderedChecksum {
    /// Adds integers.
    #[inline]
    pub(crate) fn add<const N: usize>(&mut self, words: [u64; N]) {
        for word in words {
            self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        }
    }

    /// Adds a chunk reference of the index.
    #[inline]
    pub(crate) fn add_chunk(&mut self, at: &ChunkRef) {
        self.add([at.reference, at.min_time as u64, at.max_time as u64]);
    }
}

/// Reads a segment. `file` is its name for errors. `wanted` is the expected checksum of its chunks' positions and
/// checksums.
pub(crate) fn read_segment(path: &Path, file: &str, wanted: OrderedChecksum) -> Result<(), BlockError> {
    let bytes = FileBytes::map(path)?;
    check_header(&bytes, file)?;
    let (mut sum, mut at, mut behind) = (OrderedChecksum::default(), HEADER_BYTES, bytes.page_releaser(0));
    while at < bytes.len() {
        let frame = checked_frame(&bytes, file, at as u64)?;
        sum.add([at as u64, u64::from(frame.checksum)]);
        at = frame.end;
        behind.passed(at as u64);
    }
    if sum == wanted { Ok(()) } else { Err(damaged(file, 0, "chunks are not those that were written")) }
}

/// Series and chunks of an index, to compare with the writer's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexSummary {
    /// Number of series.
    pub(crate) series: u64,
    /// Number of their chunks.
    pub(crate) chunks: u64,
    /// First and last time of all chunks.
    pub(crate) times: (i64, i64),
    /// Checksum of all chunk references in their order.
    pub(crate) sum: OrderedChecksum,
}

/// Reads an index and returns its summary.
pub(crate) fn read_index(path: &Path) -> Result<IndexSummary, BlockError> {
    let index = IndexReader::open_file(path)?;
    let bad = |number, what| Err(damaged(INDEX_FILE, index.offset(number), what));
    let symbols = u64::from(index.symbol_count());
    let known = |n: u64| (1..symbols).contains(&n);
    let (mut labels, mut chunks, mut last) = (Vec::new(), Vec::new(), Vec::new());
    let mut found =
        IndexSummary { series: 0, chunks: 0, times: (i64::MAX, i64::MIN), sum: OrderedChecksum::default() };
    let (mut wanted, mut forgotten) = ((0u64, 0u64), 0);
    for number in index.all_series()? {
        index.numbered_series(number, &mut labels, &mut chunks)?;
        if !labels.windows(2).all(|w| w[0].0 < w[1].0) || !labels.iter().all(|l| known(l.0) && known(l.1)) {
            return bad(number, "labels of a series are not sorted or have an empty value");
        }
        if found.series > 0 && last >= labels {
            return bad(number, "series is not sorted after the one before it");
        }
        if chunks.windows(2).any(|w| w[0].max_time >= w[1].min_time) {
            return bad(number, "chunks of a series overlap");
        }
        // Each series is also in the list of all series.
        let lists = labels.len() as u64 + 1;
        wanted = (wanted.0 + lists, wanted.1.wrapping_add(lists * u64::from(number)));
        for at in &chunks {
            found.sum.add_chunk(at);
            found.times = (found.times.0.min(at.min_time), found.times.1.max(at.max_time));
        }
        found.chunks += chunks.len() as u64;
        found.series += 1;
        std::mem::swap(&mut last, &mut labels);
        if index.offset(number) - forgotten > WINDOW_BYTES {
            forgotten = index.offset(number);
            index.release_pages();
        }
    }
    let lists = index.sum_of_lists()?;
    index.release_pages();
    if lists != wanted {
        return bad(0, "postings do not agree with the series");
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use koios_chunk::{Chunk, Encoding};
    use koios_model::{BlockId, Labels};

    use super::*;
    use crate::{BlockMetaExtras, BlockWriter};

    #[test]
    fn flipped_bits_and_other_chunks_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let id = BlockId::from_parts(1, 1);
        let mut writer = BlockWriter::create(dir.path(), id).unwrap();
        for i in 0..9u8 {
            let data = vec![i; 10 + usize::from(i)].into();
            let chunk = Chunk { min_time: 1, max_time: 2, encoding: Encoding::Xor, data };
            writer.add_series(&Labels::from_pairs([("i", &*i.to_string())]), &[chunk]).unwrap();
        }
        writer.finish(0, 3, BlockMetaExtras::default()).unwrap();
        let (segment, index) = ("chunks/000001", "index");
        let path = |file: &str| dir.path().join(id.to_string()).join(file);
        let bytes = std::fs::read(path(segment)).unwrap();
        let (mut sum, mut at) = (OrderedChecksum::default(), HEADER_BYTES);
        while at < bytes.len() {
            let frame = checked_frame(&bytes::Bytes::from(bytes.clone()).into(), segment, at as u64).unwrap();
            sum.add([at as u64, u64::from(frame.checksum)]);
            at = frame.end;
        }
        read_segment(&path(segment), segment, sum).unwrap();
        let found = read_index(&path(index)).unwrap();
        assert_eq!((found.series, found.chunks, found.times), (9, 9, (1, 2)));
        let e = read_segment(&path(segment), segment, OrderedChecksum::default()).unwrap_err().to_string();
        assert!(e.contains("not those that were written"), "{e}");
        for file in [segment, index] {
            let good = std::fs::read(path(file)).unwrap();
            for i in 0..good.len() {
                let mut bad = good.clone();
                bad[i] ^= 1;
                let flipped = dir.path().join("flipped");
                std::fs::write(&flipped, bad).unwrap();
                let read = if file == segment {
                    read_segment(&flipped, segment, sum)
                } else {
                    read_index(&flipped).map(drop)
                };
                // Versions 2 and 3 do not differ for these series.
                let harmless = if file == index { good[i] == 0 || i == 4 } else { (5..8).contains(&i) };
                assert!(read.is_err() || harmless, "flip at {i} of {file}");
                std::fs::remove_file(&flipped).unwrap();
            }
        }
    }
}
