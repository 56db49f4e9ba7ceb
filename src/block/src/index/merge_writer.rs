//! Writes the index of a merged block, in memory that does not grow with the block.
//!
//! A merge knows all symbols before it starts, because its sources have them in sorted order. So series get their
//! final symbol numbers at once and are written directly into the file. The symbols are in a mapped spool file,
//! with one byte and a bit in memory for each. The postings entries (which series has which label) are sorted in
//! runs of `RUN_BYTES`, written to spool files, and merged at the end.
//!
//! Memory: one run, the postings of one label, and a byte per symbol. Additional disk space: the symbols, twelve
//! bytes for each label of each series, and the postings table. Symbols that no series has do no harm.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::{self, File};
use std::io::{BufReader, BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_chunk::varint::put_uvarint;
use koios_model::Labels;
use serde::{Deserialize, Serialize};

use super::writer::{IndexFile, in_order, out_of_order, put_chunks};
use super::{ChunkRef, HEADER_BYTES, INDEX_FILE, MAGIC, SERIES_ALIGN, Toc, VERSION};
use crate::crc::crc32c;
use crate::decoder::{BlockDecoder, damaged};
use crate::error::BlockError;
use crate::mmap::FileBytes;

/// Size of a run that is sorted in memory, bytes.
const RUN_BYTES: usize = 24 << 20;
/// One of this many symbol positions is kept in memory.
const STRIDE: usize = 8;
/// Number of postings lists after which the pages of the symbols are released from memory.
const CHECKS_MAX: u32 = 1 << 10;
/// Size of a postings list and its table entry without series numbers and symbols: lengths, checksum, padding,
/// offset.
const LIST_BYTES: u64 = 22;
/// Buffer size of each spool file.
const SPOOL_BUFFER: usize = 1 << 16;

/// State of a writer between two series.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexCheckpoint {
    /// Size of the index file at that time.
    pub(crate) bytes: u64,
    series_max: u64,
    last: Vec<(u32, u32)>,
}

/// Writes the index file of a merge. Series must come in order.
pub struct MergeIndexWriter {
    out: IndexFile,
    toc: Toc,
    texts: Arc<SymbolFile>,
    pairs: PostingsSorter,
    values: SymbolSet,
    /// Symbol numbers of the last series' labels. `None` before the first series.
    last: Option<Vec<(u32, u32)>>,
    entry: Vec<u8>,
    head: Vec<u8>,
    dir: PathBuf,
    series_max: u64,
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
        Self::over(dir, Arc::new(SymbolFile::spool(dir, texts)?))
    }

    /// Starts another index with the same symbols.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn new_with_same_symbols(&self, dir: &Path) -> Result<Self, BlockError> {
        Self::over(dir, self.texts.clone())
    }

    fn over(dir: &Path, texts: Arc<SymbolFile>) -> Result<Self, BlockError> {
        let mut out = IndexFile::create(&dir.join(INDEX_FILE))?;
        out.write(&MAGIC.to_be_bytes())?;
        out.write(&[VERSION])?;
        let mut toc = Toc { symbols: HEADER_BYTES, ..Toc::default() };
        out.framed_file(texts.count, &texts.bytes)?;
        toc.series = out.at;
        let pairs = PostingsSorter::new(dir, RUN_BYTES);
        Ok(Self {
            out,
            toc,
            texts,
            pairs,
            values: SymbolSet::default(),
            last: None,
            entry: Vec::new(),
            head: Vec::new(),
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
        self.check(labels, chunks)?;
        self.out.pad_to(SERIES_ALIGN)?;
        let start = self.out.at;
        let number = u32::try_from(start / SERIES_ALIGN)
            .map_err(|_| BlockError::Write("the index would exceed 64 GiB".to_owned()))?;
        self.entry.clear();
        put_uvarint(&mut self.entry, labels.len() as u64);
        self.pairs.push([0, 0, number])?;
        for &(name, value) in labels {
            put_uvarint(&mut self.entry, u64::from(name));
            put_uvarint(&mut self.entry, u64::from(value));
            self.pairs.push([name, value, number])?;
            self.values.add(value);
        }
        put_chunks(&mut self.entry, chunks);
        self.head.clear();
        put_uvarint(&mut self.head, self.entry.len() as u64);
        self.out.write(&self.head)?;
        self.entry.extend(crc32c(&self.entry).to_be_bytes());
        self.out.write(&self.entry)?;
        self.series_max = self.series_max.max(self.out.at - start);
        let last = self.last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(labels);
        Ok(())
    }

    fn check(&self, labels: &[(u32, u32)], chunks: &[ChunkRef]) -> Result<(), BlockError> {
        let known = |n: u32| (1..self.texts.count).contains(&n);
        let sorted = labels.windows(2).all(|w| w[0].0 < w[1].0);
        if !sorted || !labels.iter().all(|(name, value)| known(*name) && known(*value)) {
            return Err(BlockError::Write(format!(
                "labels {labels:?} are not sorted, empty or not announced"
            )));
        }
        let after = self.last.as_ref().is_none_or(|last| last.as_slice() < labels);
        if !after || !in_order(chunks) {
            let mut named = Vec::with_capacity(labels.len());
            for (name, value) in labels {
                named.push((self.texts.get(*name)?, self.texts.get(*value)?));
            }
            return Err(out_of_order(&Labels::from_sorted(named), after));
        }
        Ok(())
    }

    /// Flushes the file and returns the current state. With it and the bytes from `series_start` to the current end
    /// of the file, another writer with the same symbols can continue (`resume`).
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub(crate) fn checkpoint(&mut self) -> Result<IndexCheckpoint, BlockError> {
        self.out.flush()?;
        let last = self.last.clone().unwrap_or_default();
        Ok(IndexCheckpoint { bytes: self.out.at, series_max: self.series_max, last })
    }

    /// Offset of the first series.
    pub(crate) fn series_start(&self) -> u64 {
        self.toc.series
    }

    /// Continues from the checkpoint of another writer. `entries` are files that together contain its series
    /// entries, in order. This writer must be new.
    ///
    /// # Errors
    /// `BlockError::Damaged` when the entries do not match the checkpoint, `Io`.
    pub(crate) fn resume(&mut self, pause: IndexCheckpoint, entries: &[PathBuf]) -> Result<(), BlockError> {
        for path in entries {
            self.replay(&FileBytes::map(path)?)?;
        }
        if self.out.at != pause.bytes {
            return Err(damaged(INDEX_FILE, self.out.at, "series of an interrupted merge are missing"));
        }
        self.series_max = pause.series_max;
        self.last = (pause.series_max > 0).then_some(pause.last);
        Ok(())
    }

    /// Adds series entries from the file of another index, each with the padding before it.
    fn replay(&mut self, bytes: &FileBytes) -> Result<(), BlockError> {
        let (start, mut at) = (self.out.at, 0);
        let mut behind = bytes.page_releaser(0);
        while at < bytes.len() as u64 {
            let offset = (start + at).next_multiple_of(SERIES_ALIGN);
            let number = (offset / SERIES_ALIGN) as u32;
            let mut head = BlockDecoder::new(bytes, INDEX_FILE, offset - start)?;
            let len = head.uvarint()?;
            let end = head.offset() + len + 4;
            let mut entry = BlockDecoder::framed_uvarint(bytes, INDEX_FILE, offset - start)?;
            self.pairs.push([0, 0, number])?;
            for _ in 0..entry.uvarint()? {
                let label =
                    [entry.uvarint()?, entry.uvarint()?].map(|n| u32::try_from(n).unwrap_or(u32::MAX));
                if label.iter().any(|n| *n >= self.texts.count) {
                    return Err(entry.damaged("a series names a symbol that does not exist"));
                }
                self.pairs.push([label[0], label[1], number])?;
                self.values.add(label[1]);
            }
            self.out.write(&bytes[at as usize..end as usize])?;
            at = end;
            behind.passed(at);
        }
        Ok(())
    }

    /// Approximate size of the file if it were finished now: the bytes written so far, a number in a postings list
    /// for each label of each series, and for each value a list and a table entry.
    pub fn bytes(&self) -> u64 {
        let text = self.texts.bytes.len() as u64 / u64::from(self.texts.count);
        self.out.at + self.pairs.count * 4 + self.values.count * (LIST_BYTES + text * 2)
    }

    /// Size of the largest series entry, bytes. 0 without series.
    pub fn series_max(&self) -> u64 {
        self.series_max
    }

    /// Writes the rest of the file, syncs it, and returns its size.
    ///
    /// # Errors
    /// `BlockError::Io`, or `Write` when a section gets too large for the format.
    pub fn finish(self) -> Result<u64, BlockError> {
        let Self { mut out, mut toc, texts, pairs, dir, .. } = self;
        // Old versions had label indices here; now they are empty sections.
        toc.label_indices = out.at;
        toc.postings = out.at;
        let table = write_postings(&mut out, &texts, pairs, &dir)?;
        toc.postings_table = out.at;
        toc.label_indices_table = out.at;
        out.framed_file(table.0, &table.1)?;
        out.write(&toc.encode())?;
        out.finish()
    }
}

/// All symbols by number, in a mapped file.
struct SymbolFile {
    /// The symbols as in the index: length, bytes.
    bytes: FileBytes,
    count: u32,
    /// Offsets of symbols 0, 8, 16, …
    samples: Vec<u64>,
}

impl SymbolFile {
    fn spool<'a>(
        dir: &Path,
        texts: impl Iterator<Item = Result<&'a str, BlockError>>,
    ) -> Result<Self, BlockError> {
        let path = dir.join("texts.spool");
        let mut file = spool(&path)?;
        let (mut count, mut at, mut samples, mut head) = (0u32, 0u64, Vec::new(), Vec::new());
        let mut last: Option<String> = None;
        let empty = std::iter::once(Ok(""));
        for text in empty.chain(texts.filter(|t| !matches!(t, Ok("")))) {
            let text = text?;
            if last.as_deref().is_some_and(|l| l >= text) {
                return Err(BlockError::Write(format!(
                    "text {text:?} does not sort after the one before it"
                )));
            }
            if (count as usize).is_multiple_of(STRIDE) {
                samples.push(at);
            }
            head.clear();
            put_uvarint(&mut head, text.len() as u64);
            head.extend_from_slice(text.as_bytes());
            file.write_all(&head).map_err(BlockError::io("write", &path))?;
            at += head.len() as u64;
            count =
                count.checked_add(1).ok_or_else(|| BlockError::Write("more than 2^32 texts".to_owned()))?;
            let kept = last.get_or_insert_default();
            kept.clear();
            kept.push_str(text);
        }
        Ok(Self { bytes: mapped_away(file, &path)?, count, samples })
    }

    fn get(&self, number: u32) -> Result<&str, BlockError> {
        let mut d = BlockDecoder::new(&self.bytes, "texts.spool", self.samples[number as usize / STRIDE])?;
        for _ in 0..number as usize % STRIDE {
            d.text()?;
        }
        d.text()
    }
}

/// The set of symbols that are label values. A value of several labels counts once.
#[derive(Default)]
struct SymbolSet {
    bits: Vec<u64>,
    count: u64,
}

impl SymbolSet {
    fn add(&mut self, text: u32) {
        let (word, bit) = (text as usize / 64, 1 << (text % 64));
        if word >= self.bits.len() {
            self.bits.resize(word + 1, 0);
        }
        self.count += u64::from(self.bits[word] & bit == 0);
        self.bits[word] |= bit;
    }
}

/// Name, value, series.
type PostingEntry = [u32; 3];

/// Collects postings entries and sorts them.
struct PostingsSorter {
    run: Vec<PostingEntry>,
    run_bytes: usize,
    dir: PathBuf,
    spooled: usize,
    count: u64,
}

impl PostingsSorter {
    fn new(dir: &Path, run_bytes: usize) -> Self {
        Self { run: Vec::new(), run_bytes, dir: dir.to_path_buf(), spooled: 0, count: 0 }
    }

    fn path(&self, n: usize) -> PathBuf {
        self.dir.join(format!("postings.{n}.spool"))
    }

    fn push(&mut self, pair: PostingEntry) -> Result<(), BlockError> {
        self.run.push(pair);
        self.count += 1;
        if self.run.len() * size_of::<PostingEntry>() < self.run_bytes {
            return Ok(());
        }
        self.run.sort_unstable();
        let path = self.path(self.spooled);
        let mut file = spool(&path)?;
        for pair in &self.run {
            pair.iter()
                .try_for_each(|n| file.write_all(&n.to_le_bytes()))
                .map_err(BlockError::io("write", &path))?;
        }
        file.flush().map_err(BlockError::io("write", &path))?;
        self.spooled += 1;
        self.run.clear();
        Ok(())
    }

    /// Calls `each` with all entries in order. Removes the spool files.
    fn sorted(
        mut self,
        mut each: impl FnMut(PostingEntry) -> Result<(), BlockError>,
    ) -> Result<(), BlockError> {
        self.run.sort_unstable();
        let mut files = Vec::with_capacity(self.spooled);
        for n in 0..self.spooled {
            let path = self.path(n);
            let file = File::open(&path).map_err(BlockError::io("open", &path))?;
            files.push((path, BufReader::with_capacity(SPOOL_BUFFER, file)));
        }
        let mut heads = BinaryHeap::new();
        for (n, file) in files.iter_mut().enumerate() {
            heads.extend(next_pair(file)?.map(|p| Reverse((p, n))));
        }
        let mut rest = self.run.iter().peekable();
        loop {
            let spooled = heads.peek().map(|Reverse((p, _))| *p);
            match (spooled, rest.peek().copied()) {
                (None, None) => break,
                (Some(a), Some(b)) if a > *b => {
                    rest.next();
                    each(*b)?;
                }
                (None, Some(b)) => {
                    rest.next();
                    each(*b)?;
                }
                (Some(a), _) => {
                    let Some(Reverse((_, n))) = heads.pop() else { break };
                    heads.extend(next_pair(&mut files[n])?.map(|p| Reverse((p, n))));
                    each(a)?;
                }
            }
        }
        files.iter().try_for_each(|(path, _)| fs::remove_file(path).map_err(BlockError::io("remove", path)))
    }
}

fn next_pair((path, file): &mut (PathBuf, BufReader<File>)) -> Result<Option<PostingEntry>, BlockError> {
    let mut bytes = [0; size_of::<PostingEntry>()];
    match file.read_exact(&mut bytes) {
        Ok(()) => {
            let n = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
            Ok(Some([n(0), n(4), n(8)]))
        }
        // A run has only whole entries, so the file ends between two of them.
        Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof => Ok(None),
        Err(e) => Err(BlockError::io("read", path)(e)),
    }
}

/// Writes all postings lists. Returns the entries of the postings table and their number.
fn write_postings(
    out: &mut IndexFile,
    texts: &SymbolFile,
    pairs: PostingsSorter,
    dir: &Path,
) -> Result<(u32, FileBytes), BlockError> {
    let path = dir.join("table.spool");
    let mut table = spool(&path)?;
    let (mut entries, mut entry, mut list) = (0u32, Vec::new(), Vec::<u8>::new());
    let mut label = (0, 0);
    let mut close =
        |out: &mut IndexFile, (name, value): (u32, u32), list: &mut Vec<u8>| -> Result<(), BlockError> {
            out.pad_to(4)?;
            if entries.is_multiple_of(CHECKS_MAX) {
                texts.bytes.release_all_pages();
            }
            entry.clear();
            entry.push(2);
            for text in [texts.get(name)?, texts.get(value)?] {
                put_uvarint(&mut entry, text.len() as u64);
                entry.extend_from_slice(text.as_bytes());
            }
            put_uvarint(&mut entry, out.at);
            entries += 1;
            table.write_all(&entry).map_err(BlockError::io("write", &path))?;
            let count = ((list.len() / 4) as u32).to_be_bytes();
            out.framed_parts(4 + list.len(), [&count[..], list].into_iter())?;
            list.clear();
            Ok(())
        };
    pairs.sorted(|[name, value, number]| {
        if (name, value) != label {
            close(out, std::mem::replace(&mut label, (name, value)), &mut list)?;
        }
        list.extend(number.to_be_bytes());
        Ok(())
    })?;
    // An index without series still has the list of all series, which is empty.
    close(out, label, &mut list)?;
    Ok((entries, mapped_away(table, &path)?))
}

/// Maps a finished spool file and removes its name.
fn mapped_away(mut spool: BufWriter<File>, path: &Path) -> Result<FileBytes, BlockError> {
    spool.flush().map_err(BlockError::io("write", path))?;
    let bytes = FileBytes::map(path)?;
    fs::remove_file(path).map_err(BlockError::io("remove", path))?;
    Ok(bytes)
}

fn spool(path: &Path) -> Result<BufWriter<File>, BlockError> {
    let file = File::create(path).map_err(BlockError::io("create", path))?;
    Ok(BufWriter::with_capacity(SPOOL_BUFFER, file))
}

#[cfg(test)]
mod tests {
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
        assert!(w.series_max() > 16);
        let size = w.finish().unwrap();
        let (a, b) = (fs::read(one.join(INDEX_FILE)).unwrap(), fs::read(two.join(INDEX_FILE)).unwrap());
        assert_eq!(a.len() as u64, size);
        assert!(a == b);
        assert_eq!(fs::read_dir(&two).unwrap().count(), 1, "no spool is left");
    }

    #[test]
    fn texts_are_announced_and_runs_are_merged() {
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

        let mut pairs = PostingsSorter::new(dir.path(), 1200);
        let many = 100 * 2 + 10;
        (0..many as u32).for_each(|n| pairs.push([n.wrapping_mul(2_654_435_761) % 10, n % 3, n]).unwrap());
        assert_eq!(pairs.spooled, 2);
        let (mut last, mut count) = ([0; 3], 0);
        pairs
            .sorted(|p| {
                assert!(last <= p);
                (last, count) = (p, count + 1);
                Ok(())
            })
            .unwrap();
        assert_eq!(count, many);
    }
}
