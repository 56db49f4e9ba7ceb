//! Reads an index file, which is usually mapped.
//!
//! `open` checks the table of contents, symbols and postings table. Series and postings lists are checked when they
//! are read.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use koios_model::{Labels, MatchType, Matcher};

use super::matching_series::MatchPlan;
use super::tables::{PostingsTable, Symbols};
use super::{ChunkRef, HEADER_BYTES, INDEX_FILE, MAGIC, SERIES_ALIGN, TOC_BYTES, Toc};
use crate::byte_ranges::PresentRanges;
use crate::decoder::{BlockDecoder, LENGTH_BYTES_MAX, damaged};
use crate::error::BlockError;
use crate::mmap::FileBytes;
use crate::postings::PostingsCache;

/// The index entry of a series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeriesEntry {
    /// Labels of the series.
    pub labels: Labels,
    /// References to its chunks in time order.
    pub chunks: Vec<ChunkRef>,
}

/// An open index.
#[derive(Debug)]
pub struct IndexReader {
    bytes: FileBytes,
    toc: Toc,
    /// Series number times this is the series' offset.
    align: u64,
    symbols: Symbols,
    pub(super) table: PostingsTable,
    /// The fetched parts of the file; `None` means that all of it is present.
    present: Option<Arc<PresentRanges>>,
    /// Caches the postings of matchers.
    cache: Option<Arc<dyn PostingsCache>>,
}

impl IndexReader {
    /// Opens an index that is completely present.
    ///
    /// # Errors
    /// `BlockError::Damaged`, or `Version` for any version but 1, 2 and 3 (3 is read like 2).
    pub fn open(bytes: Bytes) -> Result<Self, BlockError> {
        Self::over(bytes.into())
    }

    /// Opens an index file and releases its pages from memory after the checks.
    ///
    /// # Errors
    /// Like `open`, and `BlockError::Io`.
    pub(crate) fn open_file(path: &Path) -> Result<Self, BlockError> {
        Self::over(FileBytes::map(path)?)
    }

    pub(crate) fn over(bytes: FileBytes) -> Result<Self, BlockError> {
        let mut d = BlockDecoder::part(&bytes, INDEX_FILE, 0, HEADER_BYTES)?;
        if d.be32()? != MAGIC {
            return Err(damaged(INDEX_FILE, 0, "magic number is not that of an index"));
        }
        let version = d.u8()?;
        if !matches!(version, 1..=3) {
            return Err(BlockError::Version { file: INDEX_FILE, version });
        }
        let toc =
            Toc::read_tail(&bytes[bytes.len().saturating_sub(TOC_BYTES)..bytes.len()], bytes.len() as u64)?;
        if toc.symbols < HEADER_BYTES {
            return Err(damaged(
                INDEX_FILE,
                (bytes.len() - TOC_BYTES) as u64,
                "symbols begin inside the header",
            ));
        }
        let symbols = Symbols::open(&bytes, toc.symbols, version)?;
        let lists_end = toc.section_end(toc.postings, bytes.len() as u64);
        let is_sorted = version > 1 && symbols.escaped.is_empty();
        let table = PostingsTable::open(&bytes, toc.postings_table, lists_end, is_sorted)?;
        let align = if version == 1 { 1 } else { SERIES_ALIGN };
        Ok(Self { bytes, toc, align, symbols, table, present: None, cache: None })
    }

    /// Declares that only `present` of the file was fetched, with at least the parts that `open` reads.
    #[must_use]
    pub(crate) fn with_present(mut self, present: Arc<PresentRanges>) -> Self {
        self.present = Some(present);
        self
    }

    /// Sets the cache that is asked first for the series that matchers select.
    #[must_use]
    pub(crate) fn with_postings_cache(mut self, cache: Arc<dyn PostingsCache>) -> Self {
        self.cache = Some(cache);
        self
    }

    /// Returns the error, or `Absent` if the bytes were not fetched.
    fn locate_error(
        &self,
        e: BlockError,
        part: impl FnOnce() -> Result<Range<u64>, BlockError>,
    ) -> BlockError {
        let Some(present) = &self.present else { return e };
        match part() {
            Ok(range) if present.covers(range.clone()) => e,
            Ok(range) => BlockError::Absent { file: INDEX_FILE.to_owned(), offset: range.start },
            Err(e) => e,
        }
    }

    /// Byte range of a series entry, from its length prefix.
    pub(crate) fn entry_range(&self, number: u32) -> Result<Range<u64>, BlockError> {
        let start = self.offset(number);
        let mut d = BlockDecoder::part(&self.bytes, INDEX_FILE, start, LENGTH_BYTES_MAX)?;
        let len = d.uvarint()?;
        self.inside(start, d.offset().saturating_add(len).saturating_add(4))
    }

    /// Byte range of a postings list, from its length prefix.
    pub(crate) fn list_range(&self, start: u64) -> Result<Range<u64>, BlockError> {
        let len = BlockDecoder::part(&self.bytes, INDEX_FILE, start, 4)?.be32()?;
        self.inside(start, start.saturating_add(8).saturating_add(u64::from(len)))
    }

    fn inside(&self, start: u64, end: u64) -> Result<Range<u64>, BlockError> {
        if end <= self.bytes.len() as u64 {
            Ok(start..end)
        } else {
            Err(damaged(INDEX_FILE, start, "ends too early"))
        }
    }

    /// Byte range of the series section.
    pub fn series_section(&self) -> Range<u64> {
        self.toc.series..self.toc.section_end(self.toc.series, self.bytes.len() as u64)
    }

    /// Checks a postings list like reading it does.
    pub(crate) fn check_list(&self, start: u64) -> Result<(), BlockError> {
        BlockDecoder::framed_u32(&self.bytes, INDEX_FILE, start).map(drop)
    }

    /// Checks a series entry like reading it does.
    pub(crate) fn check_entry(&self, number: u32) -> Result<(), BlockError> {
        self.entry(number).map(drop)
    }

    /// Calls `visit` with all chunks of a series.
    #[inline]
    pub(crate) fn chunk_refs(&self, number: u32, visit: impl FnMut(ChunkRef)) -> Result<(), BlockError> {
        let mut d = self.entry(number)?;
        let pairs = d.uvarint()?;
        d.skip_uvarints(pairs.saturating_mul(2))?;
        read_chunks(&mut d, visit)
    }

    /// All symbols in the order of the file, for merging indexes.
    pub fn symbols(&self) -> impl Iterator<Item = Result<&str, BlockError>> {
        self.symbols.iter()
    }

    /// Whether series refer to symbols by their number in sorted order. True for all versions but 1.
    pub fn has_numbered_symbols(&self) -> bool {
        self.symbols.by_position.is_none()
    }

    /// Whether some symbols are not UTF-8. They are read with escapes, and their numbers then say nothing of their order.
    pub fn has_escaped_texts(&self) -> bool {
        !self.symbols.escaped.is_empty()
    }

    /// Returns a symbol by the number that series entries have.
    ///
    /// # Errors
    /// `BlockError::Damaged` when it does not exist.
    pub fn symbol(&self, name: u64) -> Result<&str, BlockError> {
        self.symbols.get(name)
    }

    /// Numbers of all series, ascending.
    ///
    /// # Errors
    /// `BlockError::Damaged`.
    pub fn all_series(&self) -> Result<impl Iterator<Item = u32>, BlockError> {
        let words = match self.table.all()? {
            Some(list) => self.postings_list(list.start)?,
            None => &[],
        };
        Ok(words.iter().map(|w| u32::from_be_bytes(*w)))
    }

    /// Total length of all postings lists, and the sum of the series numbers in them.
    ///
    /// # Errors
    /// `BlockError::Damaged`.
    pub(crate) fn sum_of_lists(&self) -> Result<(u64, u64), BlockError> {
        let (mut length, mut sum) = (0, 0u64);
        let mut behind = self.bytes.page_releaser(self.toc.postings);
        let mut add = |list: Range<u64>| -> Result<(), BlockError> {
            let words = self.postings_list(list.start)?;
            length += words.len() as u64;
            behind.passed(list.start);
            sum = words.iter().fold(sum, |sum, w| sum.wrapping_add(u64::from(u32::from_be_bytes(*w))));
            Ok(())
        };
        self.table.all()?.map_or(Ok(()), &mut add)?;
        for name in self.table.names() {
            let mut read = Ok(());
            self.table.scan(name, "", |_, list| {
                read = add(list);
                read.is_ok()
            })?;
            read?;
        }
        Ok((length, sum))
    }

    /// Reads the symbol numbers and chunks of a series into `labels` and `chunks`, which are cleared first. Whether
    /// the symbols exist and are sorted is not checked here.
    ///
    /// # Errors
    /// `BlockError::Damaged`.
    pub fn numbered_series(
        &self,
        number: u32,
        labels: &mut Vec<(u64, u64)>,
        chunks: &mut Vec<ChunkRef>,
    ) -> Result<(), BlockError> {
        labels.clear();
        chunks.clear();
        let mut d = self.entry(number)?;
        for _ in 0..d.uvarint()? {
            labels.push((d.uvarint()?, d.uvarint()?));
        }
        read_chunks(&mut d, |c| chunks.push(c))
    }

    /// Reads a series by number.
    ///
    /// # Errors
    /// `BlockError::Damaged`.
    pub fn series(&self, number: u32) -> Result<SeriesEntry, BlockError> {
        let mut d = self.entry(number)?;
        let labels = self.read_labels(&mut d)?;
        let mut chunks = Vec::new();
        read_chunks(&mut d, |c| chunks.push(c))?;
        Ok(SeriesEntry { labels, chunks })
    }

    /// Reads the chunks of a series that overlap `mint..=maxt` into `out`.
    ///
    /// # Errors
    /// `BlockError::Damaged`.
    pub fn chunks_in_range(
        &self,
        number: u32,
        mint: i64,
        maxt: i64,
        out: &mut Vec<ChunkRef>,
    ) -> Result<(), BlockError> {
        out.clear();
        self.chunk_refs(number, |c| out.extend((c.min_time <= maxt && mint <= c.max_time).then_some(c)))
    }

    /// Offset of a series in the file.
    pub(crate) fn offset(&self, number: u32) -> u64 {
        u64::from(number) * self.align
    }

    /// Prefetches the start of the entry of a series into the processor's cache.
    #[inline]
    pub fn prefetch_entry(&self, number: u32) {
        let start = self.offset(number) as usize;
        self.bytes.get(start..start).inspect(|place| koios_model::prefetch::prefetch_from(*place, 64));
    }

    pub(super) fn entry(&self, number: u32) -> Result<BlockDecoder<'_>, BlockError> {
        let offset = self.offset(number);
        if offset < self.toc.series || offset >= self.toc.postings_table {
            return Err(damaged(INDEX_FILE, offset, "series number points outside of the series section"));
        }
        let entry = BlockDecoder::framed_uvarint(&self.bytes, INDEX_FILE, offset);
        // Missing parts of the file are zeros, which look like an entry without bytes.
        let entry = match entry {
            Ok(d) if d.remaining() == 0 => Err(d.damaged("series has no bytes")),
            other => other,
        };
        entry.map_err(|e| self.locate_error(e, || self.entry_range(number)))
    }

    fn read_labels(&self, d: &mut BlockDecoder<'_>) -> Result<Labels, BlockError> {
        let mut pairs = Vec::with_capacity(16);
        for _ in 0..d.uvarint()? {
            pairs.push((self.symbols.get(d.uvarint()?)?, self.symbols.get(d.uvarint()?)?));
        }
        if pairs.iter().any(|pair| pair.1.is_empty()) || !pairs.is_sorted_by(|a, b| a.0 < b.0) {
            return Ok(Labels::from_pairs(pairs));
        }
        Ok(Labels::from_sorted(pairs))
    }

    /// Numbers of the series that satisfy all matchers, ascending, which is label order.
    ///
    /// # Errors
    /// `BlockError::Damaged`.
    pub fn select(&self, matchers: &[Matcher]) -> Result<Vec<u32>, BlockError> {
        let mut work = || MatchPlan::new(self, matchers)?.series();
        match &self.cache {
            // Reading a single list is as fast as a cache look-up.
            Some(cache) if !matches!(matchers, [] | [Matcher { kind: MatchType::Equal, .. }]) => {
                cache.select(matchers, &mut work)
            }
            _ => work(),
        }
    }

    /// All label names, sorted.
    pub fn label_names(&self) -> Vec<String> {
        self.table.names().map(str::to_owned).collect()
    }

    /// Whether any series has this label.
    pub fn has_label(&self, name: &str) -> bool {
        self.table.names().any(|known| known == name)
    }

    /// All values of a label, sorted.
    ///
    /// # Errors
    /// `BlockError::Damaged`.
    pub fn label_values(&self, name: &str) -> Result<Vec<String>, BlockError> {
        let mut out = Vec::new();
        self.table.scan(name, "", |v, _| {
            out.push(v.to_owned());
            true
        })?;
        Ok(out)
    }

    /// About the most series that can satisfy all matchers, by the sizes of postings lists. Reads none of the lists. `None` if
    /// they do not tell.
    pub fn matching_at_most(&self, matchers: &[Matcher]) -> Option<u64> {
        // The lists of version 1 are in any order, so their sizes are not known.
        if !self.has_numbered_symbols() || self.has_escaped_texts() {
            return None;
        }
        let with = |name: &str, value: &str| {
            Some(self.table.find(name, value).ok()?.map_or(0, |list| list.end.saturating_sub(list.start) / 4))
        };
        matchers.iter().filter_map(|m| m.named_values()?.iter().map(|value| with(&m.name, value)).sum()).min()
    }

    /// Number of values of a label. Reads nothing.
    pub fn value_count(&self, name: &str) -> usize {
        self.table.value_count(name)
    }

    /// Releases the pages of the file from memory.
    pub(crate) fn release_pages(&self) {
        self.bytes.release_all_pages();
    }

    /// Size of the file in bytes.
    pub fn byte_len(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Number of symbols.
    pub fn symbol_count(&self) -> u32 {
        self.symbols.count
    }

    /// Numbers of the series with a label pair, ascending.
    ///
    /// # Errors
    /// `BlockError::Damaged`.
    pub fn equal(&self, name: &str, value: &str) -> Result<Vec<u32>, BlockError> {
        let Some(list) = self.table.find(name, value)? else { return Ok(Vec::new()) };
        Ok(self.postings_list(list.start)?.iter().map(|w| u32::from_be_bytes(*w)).collect())
    }

    /// A postings list in the file, ascending.
    pub(super) fn postings_list(&self, offset: u64) -> Result<&[[u8; 4]], BlockError> {
        self.read_postings_list(offset).map_err(|e| self.locate_error(e, || self.list_range(offset)))
    }

    fn read_postings_list(&self, offset: u64) -> Result<&[[u8; 4]], BlockError> {
        let mut d = BlockDecoder::framed_u32(&self.bytes, INDEX_FILE, offset)?;
        let count = d.be32()? as usize;
        let body = d.rest();
        if body.len() != count.saturating_mul(4) {
            return Err(d.damaged("postings list has another length than it says"));
        }
        let (words, _) = body.as_chunks::<4>();
        // Without an early exit, several numbers are compared at once.
        let pairs = words.iter().zip(words.get(1..).unwrap_or_default());
        if pairs.fold(false, |is_wrong, (a, b)| is_wrong | (u32::from_be_bytes(*a) >= u32::from_be_bytes(*b)))
        {
            return Err(d.damaged("postings list is not ascending"));
        }
        Ok(words)
    }
}

#[inline]
fn read_chunks(d: &mut BlockDecoder<'_>, mut visit: impl FnMut(ChunkRef)) -> Result<(), BlockError> {
    let count = d.uvarint()?;
    let mut before: Option<ChunkRef> = None;
    for _ in 0..count {
        let (min_time, length, reference) = match before {
            None => (d.varint()?, d.uvarint()?, d.uvarint()?),
            Some(b) => {
                let min_time = b.max_time.wrapping_add(d.uvarint()? as i64);
                (min_time, d.uvarint()?, b.reference.wrapping_add(d.varint()? as u64))
            }
        };
        let chunk = ChunkRef { min_time, max_time: min_time.wrapping_add(length as i64), reference };
        if chunk.max_time < chunk.min_time {
            return Err(d.damaged("chunk ends before it starts"));
        }
        visit(chunk);
        before = Some(chunk);
    }
    Ok(())
}
