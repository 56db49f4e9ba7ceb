//! The symbol table and the postings table of an open index.
//!
//! Both keep only some positions in memory (every 8th symbol, every 32nd postings entry) and scan the file's bytes
//! from there, like Prometheus' reader. In version 1 of the file, series refer to symbols by their offset, and the
//! postings table is not sorted, so it is kept in memory completely. So is one with texts that are not UTF-8. Invariant: both tables were checked as a whole
//! (checksum, order of names and values) when they were opened.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use koios_model::format::escape_invalid;

use super::INDEX_FILE;
use crate::decoder::{BlockDecoder, damaged};
use crate::error::BlockError;
use crate::mmap::FileBytes;

/// One of this many symbol positions is kept. A series looks up about ten symbols.
const SYMBOL_STRIDE: usize = 8;
/// One of this many positions in the postings table is kept.
const STRIDE: usize = 32;
/// Minimum size of a postings list: length, count and checksum.
const LIST_BYTES_MIN: u64 = 12;

/// The symbols by number.
#[derive(Debug)]
pub(crate) struct Symbols {
    pub(super) bytes: FileBytes,
    /// Offset after the last symbol.
    end: u64,
    pub(super) count: u32,
    /// Offsets of symbols 0, 8, 16, … in the file.
    samples: Vec<u64>,
    /// Byte range of the symbols, if series refer to symbols by their offset in the file (version 1).
    pub(super) by_position: Option<Range<u64>>,
    /// What stands for the symbols that are not UTF-8, by their offset.
    pub(super) escaped: BTreeMap<u64, Box<str>>,
}

impl Symbols {
    pub(crate) fn open(bytes: &FileBytes, offset: u64, version: u8) -> Result<Self, BlockError> {
        let mut d = BlockDecoder::section(bytes, INDEX_FILE, offset)?;
        let count = d.be32()?;
        let by_position = (version == 1).then_some(d.offset()..d.offset() + d.remaining() as u64);
        Ok(Self { by_position, ..Self::scan(bytes, d, count)? })
    }

    /// The `count` symbols that `d` reads from `bytes`.
    pub(crate) fn scan(bytes: &FileBytes, mut d: BlockDecoder<'_>, count: u32) -> Result<Self, BlockError> {
        let (mut samples, mut behind) = (Vec::new(), bytes.page_releaser(d.offset()));
        let mut escaped = BTreeMap::new();
        for i in 0..count {
            if (i as usize).is_multiple_of(SYMBOL_STRIDE) {
                samples.push(d.offset());
                behind.passed(d.offset());
            }
            let at = d.offset();
            if let Cow::Owned(text) = escape_invalid(d.bytes()?) {
                escaped.insert(at, text.into());
            }
        }
        Ok(Self { bytes: bytes.clone(), end: d.end(), count, samples, by_position: None, escaped })
    }

    #[inline]
    fn decoder_at(&self, offset: u64) -> Result<BlockDecoder<'_>, BlockError> {
        BlockDecoder::part(&self.bytes, INDEX_FILE, offset, self.end.saturating_sub(offset))
    }

    /// The symbol that `d` reads next.
    #[inline]
    fn text<'a>(&'a self, d: &mut BlockDecoder<'a>) -> Result<&'a str, BlockError> {
        let at = d.offset();
        d.text().or_else(|e| self.escaped.get(&at).map(|text| &**text).ok_or(e))
    }

    /// All symbols in the order of the file.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Result<&str, BlockError>> {
        let first = self.samples.first().copied().unwrap_or_default();
        let mut d = self.decoder_at(first).ok();
        (0..self.count).map_while(move |_| Some(self.text(d.as_mut()?)))
    }

    /// Returns a symbol by its number.
    pub(crate) fn get(&self, n: u64) -> Result<&str, BlockError> {
        if let Some(texts) = &self.by_position {
            if !texts.contains(&n) {
                return Err(damaged(INDEX_FILE, n, "a series names a symbol outside of the symbols"));
            }
            return self.text(&mut self.decoder_at(n)?);
        }
        let sample = usize::try_from(n).ok().filter(|_| n < u64::from(self.count));
        let Some(n) = sample else {
            return Err(damaged(INDEX_FILE, 0, "a series names a symbol that does not exist"));
        };
        let mut d = self.decoder_at(self.samples[n / SYMBOL_STRIDE])?;
        d.skip_texts(n % SYMBOL_STRIDE)?;
        self.text(&mut d)
    }
}

/// Position of one label name's values in the postings table.
#[derive(Debug)]
struct NameRange {
    name: Box<str>,
    count: usize,
    /// Offsets in the file of value 0, 32, 64, … of this name.
    samples: Vec<u64>,
}

/// Offsets of postings lists by label.
#[derive(Debug)]
pub(crate) struct PostingsTable {
    bytes: FileBytes,
    /// Offset after the last entry.
    end: u64,
    names: Vec<NameRange>,
    all: Option<u64>,
    /// End of the postings section.
    lists_end: u64,
    /// If the file does not have them in the order of their texts: all entries, sorted here. `names` is empty then.
    whole: Option<UnsortedPostings>,
}

/// Values and the offsets of their postings lists, by label name.
type UnsortedPostings = BTreeMap<Box<str>, Vec<(Box<str>, u64)>>;

/// A label value and the offset of its postings list.
type ValuePostings<'a> = (&'a [u8], u64);

impl PostingsTable {
    pub(crate) fn open(
        bytes: &FileBytes,
        offset: u64,
        lists_end: u64,
        is_sorted: bool,
    ) -> Result<Self, BlockError> {
        let mut table =
            Self { bytes: bytes.clone(), end: 0, names: Vec::new(), all: None, lists_end, whole: None };
        if !is_sorted {
            table.load_whole(offset)?;
            return Ok(table);
        }
        let mut d = BlockDecoder::section(bytes, INDEX_FILE, offset)?;
        table.end = d.end();
        let mut behind = bytes.page_releaser(offset);
        let count = d.be32()?;
        let mut last_value: &[u8] = &[];
        for _ in 0..count {
            let at = d.offset();
            behind.passed(at);
            let (name, (value, list)) = read_named_entry(&mut d)?;
            if name.is_empty() && value.is_empty() {
                table.all = Some(list);
                continue;
            }
            let same = table.names.last().map(|n| n.name.as_bytes().cmp(name));
            match same {
                Some(std::cmp::Ordering::Equal) if last_value < value => {}
                None | Some(std::cmp::Ordering::Less) => {
                    let name = String::from_utf8_lossy(name).into();
                    table.names.push(NameRange { name, count: 0, samples: Vec::new() });
                }
                _ => return Err(damaged(INDEX_FILE, at, "postings table is not sorted")),
            }
            last_value = value;
            if let Some(n) = table.names.last_mut() {
                if n.count.is_multiple_of(STRIDE) {
                    n.samples.push(at);
                }
                n.count += 1;
            }
        }
        Ok(table)
    }

    fn load_whole(&mut self, offset: u64) -> Result<(), BlockError> {
        let mut d = BlockDecoder::framed_u32(&self.bytes, INDEX_FILE, offset)?;
        let mut whole = UnsortedPostings::new();
        for _ in 0..d.be32()? {
            let (name, (value, list)) = read_named_entry(&mut d)?;
            if name.is_empty() && value.is_empty() {
                self.all = Some(list);
                continue;
            }
            whole.entry(escape_invalid(name).into()).or_default().push((escape_invalid(value).into(), list));
        }
        whole.values_mut().for_each(|values| values.sort());
        if whole.values().any(|values| values.windows(2).any(|w| w[0].0 == w[1].0)) {
            return Err(damaged(INDEX_FILE, offset, "postings table names a label twice"));
        }
        self.whole = Some(whole);
        Ok(())
    }

    /// Byte range of the list of all series.
    pub(crate) fn all(&self) -> Result<Option<Range<u64>>, BlockError> {
        let Some(offset) = self.all else { return Ok(None) };
        Ok(Some(self.span(offset, self.after(None)?)))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let whole = self.whole.iter().flat_map(|w| w.keys()).map(|n| &**n);
        self.names.iter().map(|n| &*n.name).chain(whole)
    }

    pub(crate) fn value_count(&self, name: &str) -> usize {
        let whole = self.whole.as_ref().and_then(|w| w.get(name)).map(Vec::len);
        whole.or_else(|| Some(self.names[self.position(name)?].count)).unwrap_or(0)
    }

    fn decoder_at(&self, offset: u64) -> Result<BlockDecoder<'_>, BlockError> {
        BlockDecoder::part(&self.bytes, INDEX_FILE, offset, self.end.saturating_sub(offset))
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.names.binary_search_by(|n| (*n.name).cmp(name)).ok()
    }

    /// Offset of the next name's first list, or the end of the section.
    fn after(&self, name: Option<usize>) -> Result<u64, BlockError> {
        let next = self.names.get(name.map_or(0, |i| i + 1));
        let Some(&at) = next.and_then(|n| n.samples.first()) else { return Ok(self.lists_end) };
        let mut d = self.decoder_at(at)?;
        Ok(read_entry(&mut d)?.1)
    }

    /// Estimated byte range of a list. It assumes that lists are in the order of the table, which the format does
    /// not require. The range has at least the minimum size of a list.
    fn span(&self, offset: u64, next: u64) -> Range<u64> {
        let least = offset.saturating_add(LIST_BYTES_MIN);
        offset..if next > offset { next } else { least }
    }

    /// Byte range of one label pair's postings list.
    pub(crate) fn find(&self, name: &str, value: &str) -> Result<Option<Range<u64>>, BlockError> {
        let mut found = None;
        self.scan(name, value, |v, list| {
            if v == value {
                found = Some(list);
            }
            v < value
        })?;
        Ok(found)
    }

    /// Calls `visit` with every value of `name` from `start` on, in order, and the estimated byte range of its
    /// list, until it returns false.
    pub(crate) fn scan<'a>(
        &'a self,
        name: &str,
        start: &str,
        mut visit: impl FnMut(&'a str, Range<u64>) -> bool,
    ) -> Result<(), BlockError> {
        if let Some(values) = self.whole.as_ref().and_then(|w| w.get(name)) {
            let from = values.partition_point(|(v, _)| **v < *start);
            values[from..].iter().all(|(value, offset)| visit(value, self.span(*offset, 0)));
            return Ok(());
        }
        let Some(at) = self.position(name) else { return Ok(()) };
        let range = &self.names[at];
        // Finds the last sampled value that is not after `start`.
        let (mut low, mut high) = (0, range.samples.len());
        while high - low > 1 {
            let mid = (low + high) / 2;
            let mut d = self.decoder_at(range.samples[mid])?;
            if read_entry(&mut d)?.0 <= start.as_bytes() { low = mid } else { high = mid }
        }
        let mut d = self.decoder_at(range.samples[low])?;
        let mut entry = read_entry(&mut d)?;
        for i in low * STRIDE..range.count {
            let next =
                if i + 1 < range.count { read_entry(&mut d)? } else { (&[][..], self.after(Some(at))?) };
            let value = || str::from_utf8(entry.0).map_err(|_| d.damaged("a label value is not UTF-8"));
            if entry.0 >= start.as_bytes() && !visit(value()?, self.span(entry.1, next.1)) {
                break;
            }
            entry = next;
        }
        Ok(())
    }
}

fn read_entry<'a>(d: &mut BlockDecoder<'a>) -> Result<ValuePostings<'a>, BlockError> {
    Ok(read_named_entry(d)?.1)
}

fn read_named_entry<'a>(d: &mut BlockDecoder<'a>) -> Result<(&'a [u8], ValuePostings<'a>), BlockError> {
    if d.u8()? != 2 {
        return Err(d.damaged("postings table entry does not have two texts"));
    }
    Ok((d.bytes()?, (d.bytes()?, d.uvarint()?)))
}
