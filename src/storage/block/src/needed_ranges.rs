//! Computes which bytes of a block a select needs, before they are fetched.
//!
//! The steps depend on each other: the postings table gives the postings lists, these give the series entries, and
//! these give the chunks. The length of a part is in its own first bytes. So its range is an estimate at first (up
//! to the next part, or the usual length), and exact after the first bytes were fetched. Fetching is done
//! elsewhere. Invariant: a part whose bytes are present and valid passes `verify_part`.

use std::ops::Range;

use koios_model::Matcher;

use crate::block::Block;
use crate::decoder::damaged;
use crate::error::BlockError;
use crate::index::{ChunkRef, HEADER_BYTES, INDEX_FILE, MatchPlan, TOC_BYTES, Toc};

/// Size of the length prefix, encoding byte and checksum of a chunk.
const CHUNK_FRAME_BYTES: u64 = 7;

/// Minimum of an estimated length.
const GUESS_BYTES_MIN: u64 = 16;
/// Maximum of a length that is estimated from the largest part of its kind.
const GUESS_BYTES_MAX: u64 = 16 << 10;

/// A part of a file that has its own checksum, with its estimated or exact byte range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FilePart {
    /// A postings list in the index.
    List(Range<u64>),
    /// A series entry in the index, with the series number.
    Series(u32, Range<u64>),
    /// A chunk in a segment, with its reference.
    Chunk(u64, Range<u64>),
}

impl FilePart {
    /// The file: `None` is the index, otherwise the number of the segment from 0.
    pub fn segment(&self) -> Option<usize> {
        match self {
            Self::Chunk(reference, _) => Some((*reference >> 32) as usize),
            _ => None,
        }
    }

    /// Byte range in the file.
    pub fn range(&self) -> &Range<u64> {
        match self {
            Self::List(range) | Self::Series(_, range) | Self::Chunk(_, range) => range,
        }
    }
}

/// The chunks that a time range selects of some series. All ranges are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkSelection {
    /// Number of series with such chunks.
    pub series: u64,
    /// Lower bound for the bytes of their data.
    pub bytes: u64,
    /// The earliest start and the latest end of a range that selects no other chunk.
    widest: (i64, i64),
    /// The latest start and the earliest end of a range that selects all of them.
    narrowest: (i64, i64),
}

impl Default for ChunkSelection {
    fn default() -> Self {
        Self { series: 0, bytes: 0, widest: (i64::MIN, i64::MAX), narrowest: (i64::MAX, i64::MIN) }
    }
}

impl ChunkSelection {
    /// Whether this range selects the same chunks.
    pub fn holds_for(&self, (start, end): (i64, i64)) -> bool {
        (self.widest.0..=self.narrowest.0).contains(&start)
            && (self.narrowest.1..=self.widest.1).contains(&end)
    }

    /// Whether a chunk of the same series is among them.
    fn contains(&self, chunk: &ChunkRef) -> bool {
        self.widest.0 <= chunk.max_time && chunk.min_time <= self.widest.1
    }

    /// Records the times of a chunk. Returns whether the range selects it.
    fn record(&mut self, chunk: &ChunkRef, range: (i64, i64)) -> bool {
        if chunk.max_time < range.0 {
            self.widest.0 = self.widest.0.max(chunk.max_time + 1);
        } else if chunk.min_time > range.1 {
            self.widest.1 = self.widest.1.min(chunk.min_time - 1);
        } else {
            self.narrowest = (self.narrowest.0.min(chunk.max_time), self.narrowest.1.max(chunk.min_time));
        }
        self.contains(chunk)
    }
}

/// The parts of an index of `file_bytes` bytes that are needed to open it: header and symbols, and postings table
/// and table of contents. `tail` are the last bytes of the file.
///
/// # Errors
/// `BlockError::Damaged` when `tail` is not the end of an index.
pub fn index_parts(tail: &[u8], file_bytes: u64) -> Result<[Range<u64>; 2], BlockError> {
    let toc = Toc::read_tail(tail, file_bytes)?;
    if toc.symbols < HEADER_BYTES {
        return Err(damaged(INDEX_FILE, file_bytes - TOC_BYTES as u64, "symbols begin inside the header"));
    }
    Ok([0..toc.section_end(toc.symbols, file_bytes), toc.postings_table..file_bytes])
}

impl Block {
    /// The postings lists that a select reads.
    ///
    /// # Errors
    /// `BlockError` for a damaged postings table.
    pub fn needed_postings(&self, matchers: &[Matcher]) -> Result<Vec<FilePart>, BlockError> {
        let mut lists = MatchPlan::new(self.index(), matchers)?.into_lists();
        lists.sort_by_key(|l| (l.start, l.end));
        lists.dedup_by_key(|l| l.start);
        Ok(lists.into_iter().map(FilePart::List).collect())
    }

    /// The entries that a select tests in place of further postings lists. If there are any, those of its result are among them.
    /// `needed_postings` must be present.
    ///
    /// # Errors
    /// `BlockError` for the first damaged part.
    pub fn tested_series(&self, matchers: &[Matcher]) -> Result<Vec<FilePart>, BlockError> {
        Ok(self.needed_series(&MatchPlan::new(self.index(), matchers)?.tested_series()?))
    }

    /// The postings lists in which `label_values` looks for the series with these numbers; `None` if it reads their
    /// entries instead.
    ///
    /// # Errors
    /// `BlockError` for a damaged postings table.
    pub fn needed_values(&self, name: &str, numbers: &[u32]) -> Result<Option<Vec<FilePart>>, BlockError> {
        let lists = self.index().value_lists(name, numbers)?;
        Ok(lists.map(|lists| lists.into_iter().map(|(_, list)| FilePart::List(list)).collect()))
    }

    /// The entries of some series, whose numbers must ascend.
    pub fn needed_series(&self, numbers: &[u32]) -> Vec<FilePart> {
        let section = self.index().series_section();
        let usual = (section.end - section.start).div_ceil(self.meta().stats.num_series.max(1));
        let guess = self.likely_bytes("series_max_size", usual);
        let start = |n: u32| self.index().offset(n);
        let part = |(i, &n): (usize, &u32)| {
            let next = numbers.get(i + 1).map_or(section.end, |&n| start(n));
            FilePart::Series(n, start(n)..likely_end(start(n), next, guess))
        };
        numbers.iter().enumerate().map(part).collect()
    }

    /// The chunks of some series that overlap the inclusive range, without those in `known`, an earlier selection of
    /// these series. All of them are added to `selection`. The series entries must be present.
    ///
    /// # Errors
    /// `BlockError` for the first damaged part.
    pub fn needed_chunks(
        &self,
        numbers: &[u32],
        range: (i64, i64),
        known: Option<&ChunkSelection>,
        selection: &mut ChunkSelection,
    ) -> Result<Vec<FilePart>, BlockError> {
        let chunks = self.meta().stats.num_chunks.max(1);
        let guess = self.likely_bytes("chunk_max_size", self.segments().total_bytes().div_ceil(chunks));
        let (mut refs, mut new) = (Vec::new(), Vec::new());
        for &number in numbers {
            refs.clear();
            self.index().chunk_refs(number, |at| refs.push(at))?;
            let mut has_chunks = false;
            for (i, at) in refs.iter().enumerate() {
                if !selection.record(at, range) {
                    continue;
                }
                has_chunks = true;
                let (reference, start) = (at.reference, at.reference & 0xffff_ffff);
                let next = refs.get(i + 1).map(|next| next.reference);
                let next = next.filter(|next| next >> 32 == reference >> 32 && *next > reference);
                let end = next.map_or(start, |next| next & 0xffff_ffff);
                selection.bytes += (end - start).saturating_sub(CHUNK_FRAME_BYTES);
                if !known.is_some_and(|known| known.contains(at)) {
                    new.push(FilePart::Chunk(reference, start..end));
                }
            }
            selection.series += u64::from(has_chunks);
        }
        new.sort_unstable_by_key(|p| (p.segment(), p.range().start));
        for i in 0..new.len() {
            let segment = new[i].segment();
            let next = new.get(i + 1).filter(|next| next.segment() == segment).map(|next| next.range().start);
            if let FilePart::Chunk(_, range) = &mut new[i]
                && range.is_empty()
            {
                let next = next.unwrap_or_else(|| self.segments().segment_bytes(segment.unwrap_or(0)));
                range.end = likely_end(range.start, next, guess);
            }
        }
        Ok(new)
    }

    /// How much to fetch of a part whose length is not known. With the largest size, which compactors record in
    /// `meta.json` under this key, no second request is needed.
    fn likely_bytes(&self, key: &str, mean: u64) -> u64 {
        let thanos = self.meta().thanos.as_ref();
        let largest = thanos.and_then(|thanos| thanos.other.get("index_stats")?.get(key)?.as_u64());
        largest.unwrap_or(0).min(GUESS_BYTES_MAX).max(mean + mean / 4)
    }

    /// The exact byte range of a part whose first bytes are present.
    ///
    /// # Errors
    /// `BlockError::Damaged` when it would end after the end of the file.
    pub fn exact_range(&self, part: &FilePart) -> Result<Range<u64>, BlockError> {
        match part {
            FilePart::List(range) => self.index().list_range(range.start),
            FilePart::Series(number, _) => self.index().entry_range(*number),
            FilePart::Chunk(reference, _) => self.segments().range(*reference),
        }
    }

    /// Checks the bytes of a part.
    ///
    /// # Errors
    /// `BlockError::Damaged` when they are invalid, `Absent` when they were not fetched.
    pub fn verify_part(&self, part: &FilePart) -> Result<(), BlockError> {
        match part {
            FilePart::List(range) => self.index().check_list(range.start),
            FilePart::Series(number, _) => self.index().check_entry(*number),
            FilePart::Chunk(reference, _) => self.segments().locate(*reference).map(drop),
        }
    }
}

/// Estimated end of the part at `start`: the start of the next part if that is near, otherwise the usual length.
fn likely_end(start: u64, next: u64, guess: u64) -> u64 {
    if next > start && next - start <= guess.saturating_mul(2) {
        next
    } else {
        start.saturating_add(guess.max(GUESS_BYTES_MIN)).min(next.max(start + 1))
    }
}
