//! Writes the index of a merged block, in memory that does not grow with the block.
//!
//! A merge knows all symbols before it starts, because its sources have them in sorted order. So series get their
//! final symbol numbers at once and are written directly into the file. The symbols are in a mapped spool file,
//! with one byte and a bit in memory for each. The postings are collected in runs of `RUN_BYTES` (`spool`).
//!
//! Memory: one run, and a byte per symbol. Additional disk space: the symbols, the postings, and the postings table.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_chunk::varint::{put_bytes, put_uvarint};
use koios_model::Labels;

use super::spool::{ALL_SERIES, Label, PostingsSpool, Spool};
use super::tables::Symbols;
use super::used_symbols::{SymbolSet, keep_only};
use super::writer::{IndexFile, encode_chunks, in_order, out_of_order};
use super::{ChunkRef, HEADER_BYTES, INDEX_FILE, MAGIC, SERIES_ALIGN, Toc, VERSION};
use crate::crc::crc32c;
use crate::decoder::BlockDecoder;
use crate::error::BlockError;
use crate::mmap::FileBytes;

/// Memory for the postings of one run, bytes.
const RUN_BYTES: usize = 24 << 20;
/// Number of postings lists after which the pages of the symbols are released from memory.
const CHECKS_MAX: u32 = 1 << 10;
/// Size of a postings list and its table entry without series numbers and symbols: lengths, checksum, padding,
/// offset.
const LIST_BYTES: u64 = 22;
/// A section of an index has at most 4 GiB. Half of that leaves room for the error of an estimate.
const SECTION_BYTES_SAFE: u64 = 2 << 30;
const SYMBOLS_SPOOL: &str = "symbols.spool";

/// Writes the index file of a merge. Series must come in order.
pub struct MergeIndexWriter {
    out: IndexFile,
    /// Offset of the first series.
    pub(crate) series_start: u64,
    symbols: Arc<Symbols>,
    /// See `SECTION_BYTES_SAFE`. More symbols than that are not written until it is known which of them are used.
    section_bytes_max: u64,
    postings: PostingsSpool,
    /// The symbols that are names or values of labels.
    used: SymbolSet,
    /// Labels of the last series. `None` before the first series.
    last: Option<Vec<Label>>,
    entry: Vec<u8>,
    scratch: Vec<u8>,
    dir: PathBuf,
    /// Size of the largest series entry, bytes. 0 without series.
    pub(crate) series_max: u64,
}

impl MergeIndexWriter {
    /// Starts an index in an existing block directory. `texts` are all label names and values of the series, in
    /// strictly ascending order. The empty string is added as symbol 0. Series refer to symbols by their number in
    /// this order.
    ///
    /// # Errors
    /// `BlockError::Io`, `Write` when the symbols do not ascend, and errors from `texts`.
    pub fn create<'a>(
        dir: &Path,
        texts: impl Iterator<Item = Result<&'a str, BlockError>>,
    ) -> Result<Self, BlockError> {
        Self::over(dir, Arc::new(spool_symbols(dir, texts)?), u64::MAX)
    }

    /// As `create`, for any amount of symbols. Use `is_full` and `finish_with_used_symbols`.
    pub(crate) fn create_part<'a>(
        dir: &Path,
        texts: impl Iterator<Item = Result<&'a str, BlockError>>,
    ) -> Result<Self, BlockError> {
        Self::over(dir, Arc::new(spool_symbols(dir, texts)?), SECTION_BYTES_SAFE)
    }

    /// Starts another index with the same symbols.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn new_with_same_symbols(&self, dir: &Path) -> Result<Self, BlockError> {
        Self::over(dir, self.symbols.clone(), self.section_bytes_max)
    }

    fn over(dir: &Path, symbols: Arc<Symbols>, section_bytes_max: u64) -> Result<Self, BlockError> {
        let mut out = IndexFile::create(&dir.join(INDEX_FILE))?;
        out.write(&MAGIC.to_be_bytes())?;
        out.write(&[VERSION])?;
        if symbols.bytes.len() as u64 <= section_bytes_max {
            out.framed_file(symbols.count, &symbols.bytes)?;
        } else {
            out.framed_file(0, &bytes::Bytes::new().into())?;
        }
        Ok(Self {
            series_start: out.at,
            out,
            symbols,
            section_bytes_max,
            postings: PostingsSpool::new(dir, RUN_BYTES),
            used: SymbolSet::default(),
            last: None,
            entry: Vec::new(),
            scratch: Vec::new(),
            dir: dir.to_path_buf(),
            series_max: 0,
        })
    }

    /// Adds the next series. `labels` are the symbol numbers of names and values; the chunks are in time order.
    ///
    /// # Errors
    /// `BlockError::Write` when the series does not sort after the previous one, its labels are not sorted, its
    /// chunks overlap, or a symbol does not exist; `Io`.
    pub fn add_series(&mut self, labels: &[(u32, u32)], chunks: &[ChunkRef]) -> Result<(), BlockError> {
        self.check_labels(labels)?;
        self.check_order(labels, chunks)?;
        let mut encoded = std::mem::take(&mut self.scratch);
        encode_chunks(&mut encoded, chunks);
        self.append(labels, &encoded)?;
        self.scratch = encoded;
        Ok(())
    }

    /// Writes the entry of a series that was checked. `chunks` are its encoded chunk references.
    pub(super) fn append(&mut self, labels: &[Label], chunks: &[u8]) -> Result<(), BlockError> {
        self.out.pad_to(SERIES_ALIGN)?;
        let start = self.out.at;
        let number = u32::try_from(start / SERIES_ALIGN)
            .map_err(|_| BlockError::Write("the index would exceed 64 GiB".to_owned()))?;
        self.entry.clear();
        put_uvarint(&mut self.entry, labels.len() as u64);
        self.postings.push(ALL_SERIES, number)?;
        for &(name, value) in labels {
            put_uvarint(&mut self.entry, u64::from(name));
            put_uvarint(&mut self.entry, u64::from(value));
            self.postings.push((name, value), number)?;
            self.used.add(name);
            self.used.add(value);
        }
        self.entry.extend_from_slice(chunks);
        // The length precedes the entry in the file, but is known only now.
        let len = self.entry.len();
        put_uvarint(&mut self.entry, len as u64);
        let (entry, length) = self.entry.split_at(len);
        [length, entry, &crc32c(entry).to_be_bytes()].iter().try_for_each(|part| self.out.write(part))?;
        self.series_max = self.series_max.max(self.out.at - start);
        Ok(())
    }

    fn check_labels(&self, labels: &[Label]) -> Result<(), BlockError> {
        let known = |n: u32| (1..self.symbols.count).contains(&n);
        let sorted = labels.windows(2).all(|w| w[0].0 < w[1].0);
        if !sorted || !labels.iter().all(|(name, value)| known(*name) && known(*value)) {
            return Err(BlockError::Write(format!(
                "labels {labels:?} are not sorted, empty or not announced"
            )));
        }
        Ok(())
    }

    /// Checks that a series sorts after that of the last call, and that its chunks ascend.
    pub(super) fn check_order(&mut self, labels: &[Label], chunks: &[ChunkRef]) -> Result<(), BlockError> {
        let after = self.last.as_ref().is_none_or(|last| last.as_slice() < labels);
        if !after || !in_order(chunks) {
            let mut named = Vec::with_capacity(labels.len());
            for (name, value) in labels {
                named.push((self.symbols.get((*name).into())?, self.symbols.get((*value).into())?));
            }
            return Err(out_of_order(&Labels::from_sorted(named), after));
        }
        labels.clone_into(self.last.get_or_insert_default());
        Ok(())
    }

    /// Approximate size of the file if it were finished now: the bytes written so far, a number in a postings list
    /// for each label of each series, and for each value a list and a table entry.
    pub fn bytes(&self) -> u64 {
        self.out.at + self.postings.entries * 4 + self.table_bytes()
    }

    /// Approximate size of the postings table, which has all symbols that are used, and of the frames of its lists.
    fn table_bytes(&self) -> u64 {
        let text = self.symbols.bytes.len() as u64 / u64::from(self.symbols.count);
        self.used.count * (LIST_BYTES + text * 2)
    }

    /// Whether further series belong in another index, because this one has `bytes_max` or a section is getting too large.
    /// Never with `u64::MAX`: its caller needs one index, or an error.
    pub(crate) fn is_full(&self, bytes_max: u64) -> bool {
        bytes_max < u64::MAX && (self.bytes() >= bytes_max || self.table_bytes() >= self.section_bytes_max)
    }

    /// As `finish`, but leaves out the symbols that no series has. Also returns the size of the largest series entry.
    pub(crate) fn finish_with_used_symbols(mut self) -> Result<(u64, u64), BlockError> {
        let used = std::mem::take(&mut self.used);
        let symbols = self.symbols.clone();
        let is_final = used.count + 1 == u64::from(symbols.count)
            && symbols.bytes.len() as u64 <= self.section_bytes_max;
        let dir = self.dir.clone();
        let series_max = self.series_max;
        let bytes = self.finish()?;
        if is_final { Ok((bytes, series_max)) } else { keep_only(&used, &symbols, &dir) }
    }

    /// Writes the rest of the file, syncs it, and returns its size.
    ///
    /// # Errors
    /// `BlockError::Io`, or `Write` when a section gets too large for the format.
    pub fn finish(self) -> Result<u64, BlockError> {
        let Self { mut out, series_start, symbols, postings, dir, .. } = self;
        let lists_start = out.at;
        let (lists, table) = write_postings(&mut out, &symbols, postings, &dir)?;
        // Old versions of Prometheus had label indices; now they are empty sections.
        let toc = Toc {
            symbols: HEADER_BYTES,
            series: series_start,
            label_indices: lists_start,
            label_indices_table: out.at,
            postings: lists_start,
            postings_table: out.at,
        };
        out.framed_file(lists, &table)?;
        out.write(&toc.encode())?;
        out.finish()
    }
}

/// Writes the symbols as the index has them to a spool file.
fn spool_symbols<'a>(
    dir: &Path,
    texts: impl Iterator<Item = Result<&'a str, BlockError>>,
) -> Result<Symbols, BlockError> {
    let (mut spool, mut encoded) = (Spool::create(dir, SYMBOLS_SPOOL)?, Vec::new());
    let (mut count, mut last) = (0u32, None);
    for text in std::iter::once(Ok("")).chain(texts.filter(|t| !matches!(t, Ok("")))) {
        let text = text?;
        if last.replace(text) >= Some(text) {
            return Err(BlockError::Write(format!("text {text:?} does not sort after the one before it")));
        }
        encoded.clear();
        put_bytes(&mut encoded, text.as_bytes());
        spool.write(&encoded)?;
        count = count.checked_add(1).ok_or_else(|| BlockError::Write("more than 2^32 texts".to_owned()))?;
    }
    let bytes = spool.finish()?;
    Symbols::scan(&bytes, BlockDecoder::new(bytes.complete(), SYMBOLS_SPOOL, 0)?, count)
}

/// Writes all postings lists. Returns their number and the entries of the postings table.
fn write_postings(
    out: &mut IndexFile,
    symbols: &Symbols,
    postings: PostingsSpool,
    dir: &Path,
) -> Result<(u32, FileBytes), BlockError> {
    let mut table = Spool::create(dir, "table.spool")?;
    let (mut lists, mut entry) = (0u32, Vec::new());
    postings.for_each(|(name, value), parts| {
        out.pad_to(4)?;
        if lists.is_multiple_of(CHECKS_MAX) {
            symbols.bytes.release_all_pages();
        }
        entry.clear();
        entry.push(2);
        put_bytes(&mut entry, symbols.get(name.into())?.as_bytes());
        put_bytes(&mut entry, symbols.get(value.into())?.as_bytes());
        put_uvarint(&mut entry, out.at);
        lists += 1;
        table.write(&entry)?;
        let bytes = parts.iter().map(|part| part.len()).sum::<usize>();
        let count = ((bytes / 4) as u32).to_be_bytes();
        out.framed_parts(4 + bytes, std::iter::once(&count[..]).chain(parts.iter().copied()))
    })?;
    Ok((lists, table.finish()?))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::index::{IndexReader, IndexWriter};
    use crate::mmap::map_file;

    fn series(i: usize) -> Labels {
        let (number, group) = (format!("{i:05}"), format!("g{}", i % 7));
        Labels::from_pairs([("__name__", "m"), ("a", &number), ("group", &group)])
    }

    #[test]
    fn the_same_bytes_as_the_writer_that_learns_its_texts() {
        let dir = tempfile::tempdir().unwrap();
        let chunk = |i: i64| ChunkRef { min_time: i, max_time: i + 5, reference: i as u64 * 40 };
        let all: Vec<Labels> = (0..500).map(series).collect();
        let (one, two) = (dir.path().join("one"), dir.path().join("two"));
        fs::create_dir_all(&one).unwrap();
        fs::create_dir_all(&two).unwrap();
        let mut w = IndexWriter::create(&one).unwrap();
        all.iter().enumerate().for_each(|(i, l)| w.add_series(l, &[chunk(i as i64)]).unwrap());
        w.finish().unwrap();
        let reader = IndexReader::open(map_file(&one.join(INDEX_FILE)).unwrap()).unwrap();
        let mut w = MergeIndexWriter::create(&two, reader.symbols()).unwrap();
        let (mut labels, mut chunks) = (Vec::new(), Vec::new());
        for number in reader.all_series().unwrap() {
            reader.numbered_series(number, &mut labels, &mut chunks).unwrap();
            let labels: Vec<_> = labels.iter().map(|&(n, v)| (n as u32, v as u32)).collect();
            w.add_series(&labels, &chunks).unwrap();
        }
        assert!(w.series_max > 16);
        let size = w.finish().unwrap();
        let (a, b) = (fs::read(one.join(INDEX_FILE)).unwrap(), fs::read(two.join(INDEX_FILE)).unwrap());
        assert_eq!(a.len() as u64, size);
        assert!(a == b);
        assert_eq!(fs::read_dir(&two).unwrap().count(), 1, "no spool is left");
    }

    #[test]
    fn more_symbols_than_a_section_takes_are_divided_among_parts() {
        let root = tempfile::tempdir().unwrap();
        let values = Vec::from_iter((0..1000).map(|n| format!("v{n:030}")));
        let texts = std::iter::once("a").chain(values.iter().map(String::as_str)).map(Ok);
        let symbols = Arc::new(spool_symbols(root.path(), texts).unwrap());
        let section_bytes_max = symbols.bytes.len() as u64 / 4;
        let mut found = Vec::new();
        while found.len() < values.len() {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = MergeIndexWriter::over(dir.path(), symbols.clone(), section_bytes_max).unwrap();
            assert!(writer.series_start < 100, "all symbols were written");
            for at in found.len()..values.len() {
                writer.add_series(&[(1, at as u32 + 2)], &[]).unwrap();
                assert!(!writer.is_full(u64::MAX), "one index is wanted");
                if writer.is_full(60 << 30) {
                    break;
                }
            }
            writer.finish_with_used_symbols().unwrap();
            let index = IndexReader::open_file(&dir.path().join(INDEX_FILE)).unwrap();
            assert!(
                index.symbols().map(|text| text.unwrap().len() as u64 + 1).sum::<u64>() < section_bytes_max
            );
            let value = |number| index.series(number).unwrap().labels.value("a").to_owned();
            found.extend(index.all_series().unwrap().map(value));
        }
        assert_eq!(found, values);
    }

    #[test]
    fn series_with_provisional_numbers_must_be_in_the_order_of_their_texts() {
        let dir = tempfile::tempdir().unwrap();
        let mut w = IndexWriter::create(dir.path()).unwrap();
        for value in ["n", "m"] {
            let label = (w.symbol("__name__").unwrap(), w.symbol(value).unwrap());
            w.add_numbered(&[label], &[]).unwrap();
        }
        let e = w.finish().unwrap_err().to_string();
        assert!(e.contains("series m does not sort after"), "{e}");
    }

    #[test]
    fn symbols_must_be_announced() {
        let dir = tempfile::tempdir().unwrap();
        let texts = || ["__name__", "m"].into_iter().map(Ok);
        let mut w = MergeIndexWriter::create(dir.path(), texts()).unwrap();
        let mut refused = |labels: &[(u32, u32)], why: &str| {
            let e = w.add_series(labels, &[]).unwrap_err().to_string();
            assert!(e.contains(why), "{e}");
        };
        refused(&[(1, 3)], "not announced");
        refused(&[(1, 0)], "empty");
        refused(&[(2, 1), (1, 1)], "not sorted");
        w.add_series(&[(1, 2)], &[]).unwrap();
        let e = w.add_series(&[(1, 2)], &[]).unwrap_err().to_string();
        assert!(e.contains("series m does not sort after"), "{e}");
        fs::remove_file(dir.path().join(INDEX_FILE)).unwrap();
        assert!(MergeIndexWriter::create(dir.path(), ["b", "a"].into_iter().map(Ok)).is_err());
    }
}
