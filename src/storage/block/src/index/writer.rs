//! Writes an index series by series, in sorted order.
//!
//! Symbols come before the series in the file but are complete only after the last series. So series are first
//! written to a spool file with provisional symbol numbers. At the end they are passed to a `MergeIndexWriter` with the
//! final ones. Memory: the symbols. Unsorted series and unsorted or overlapping chunks are refused.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use hashbrown::HashMap;
use koios_chunk::varint::{put_bytes, put_uvarint, put_varint};
use koios_model::Labels;
use koios_model::failpoint::{self, FailpointWriter};

use super::spool::Spool;
use super::{ChunkRef, MergeIndexWriter, SERIES_ALIGN};
use crate::crc::Crc;
use crate::decoder::BlockDecoder;
use crate::error::BlockError;
use crate::mmap::{FileBytes, WINDOW_BYTES};

/// Maximum size of the symbol, postings or table section, because their lengths have 32 bits.
const SECTION_BYTES_MAX: u64 = u32::MAX as u64;
const SERIES_SPOOL: &str = "series.spool";

/// Writes an index file.
pub struct IndexWriter {
    dir: PathBuf,
    symbols: HashMap<Box<str>, u32>,
    /// For each series: the number of labels, their symbols, and the encoded chunk references with their length.
    spool: Spool,
    last: Option<Labels>,
    entry: Vec<u8>,
    chunks: Vec<u8>,
}

impl IndexWriter {
    /// Starts an index in an existing block directory.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn create(dir: &Path) -> Result<Self, BlockError> {
        let (symbols, spool) = (HashMap::from([("".into(), 0)]), Spool::create(dir, SERIES_SPOOL)?);
        Ok(Self { dir: dir.to_path_buf(), symbols, spool, last: None, entry: Vec::new(), chunks: Vec::new() })
    }

    /// Adds the next series. Its chunks must be in time order.
    ///
    /// # Errors
    /// `BlockError::Write` when the series does not sort after the previous one or its chunks overlap, `Io`.
    pub fn add_series(&mut self, labels: &Labels, chunks: &[ChunkRef]) -> Result<(), BlockError> {
        let after = self.last.as_ref().is_none_or(|last| last < labels);
        if !after || !in_order(chunks) {
            return Err(out_of_order(labels, after));
        }
        self.last = Some(labels.clone());
        let mut numbered = Vec::with_capacity(labels.len());
        for (name, value) in labels {
            numbered.push((self.symbol(name)?, self.symbol(value)?));
        }
        self.add_numbered(&numbered, chunks)
    }

    /// Like `add_series`, with numbers from `symbol`. Only `finish` can tell whether the series are in order.
    pub(crate) fn add_numbered(
        &mut self,
        labels: &[(u32, u32)],
        chunks: &[ChunkRef],
    ) -> Result<(), BlockError> {
        if !in_order(chunks) {
            return Err(BlockError::Write(format!("chunks {chunks:?} are not in time order")));
        }
        self.entry.clear();
        put_uvarint(&mut self.entry, labels.len() as u64);
        for &(name, value) in labels {
            put_uvarint(&mut self.entry, name.into());
            put_uvarint(&mut self.entry, value.into());
        }
        encode_chunks(&mut self.chunks, chunks);
        put_bytes(&mut self.entry, &self.chunks);
        self.spool.write(&self.entry)
    }

    pub(crate) fn symbol(&mut self, text: &str) -> Result<u32, BlockError> {
        if let Some(&n) = self.symbols.get(text) {
            return Ok(n);
        }
        let n = u32::try_from(self.symbols.len())
            .map_err(|_| BlockError::Write("more than 2^32 distinct label texts in one block".to_owned()))?;
        self.symbols.insert(text.into(), n);
        Ok(n)
    }

    /// Writes the file, syncs it, and returns its size.
    ///
    /// # Errors
    /// `BlockError::Io`, or `Write` when a section gets too large for the format.
    pub fn finish(self) -> Result<u64, BlockError> {
        let mut sorted = Vec::from_iter(self.symbols);
        sorted.sort_unstable();
        let mut renumber = vec![0; sorted.len()];
        sorted.iter().zip(0..).for_each(|((_, old), new)| renumber[*old as usize] = new);
        let mut index = MergeIndexWriter::create(&self.dir, sorted.iter().map(|(text, _)| Ok(&**text)))?;
        drop(sorted);
        let spool = self.spool.finish()?;
        let mut d = BlockDecoder::new(spool.complete(), SERIES_SPOOL, 0)?;
        let mut behind = spool.page_releaser(0);
        let mut labels = Vec::new();
        while d.remaining() > 0 {
            koios_model::cooperative::yield_now();
            labels.clear();
            for _ in 0..d.uvarint()? {
                labels.push((renumber[d.uvarint()? as usize], renumber[d.uvarint()? as usize]));
            }
            index.check_order(&labels, &[])?;
            index.append(&labels, d.bytes()?)?;
            behind.passed(d.offset());
        }
        index.finish()
    }
}

/// Whether chunks ascend without overlap.
pub(super) fn in_order(chunks: &[ChunkRef]) -> bool {
    chunks.windows(2).all(|w| w[0].max_time < w[1].min_time)
        && chunks.iter().all(|c| c.min_time <= c.max_time)
}

/// The error for a series that does not sort after the previous one (`after` is false), or whose chunks are not in
/// order.
pub(super) fn out_of_order(labels: &Labels, after: bool) -> BlockError {
    BlockError::Write(if after {
        format!("chunks of series {labels} are not in time order")
    } else {
        format!("series {labels} does not sort after the one before it")
    })
}

/// Replaces the content of `out` by the chunk references of a series entry.
pub(super) fn encode_chunks(out: &mut Vec<u8>, chunks: &[ChunkRef]) {
    out.clear();
    put_uvarint(out, chunks.len() as u64);
    let length = |c: &ChunkRef| c.max_time.wrapping_sub(c.min_time) as u64;
    if let Some(first) = chunks.first() {
        put_varint(out, first.min_time);
        put_uvarint(out, length(first));
        put_uvarint(out, first.reference);
    }
    for (before, c) in chunks.iter().zip(chunks.iter().skip(1)) {
        put_uvarint(out, c.min_time.wrapping_sub(before.max_time) as u64);
        put_uvarint(out, length(c));
        put_varint(out, c.reference.wrapping_sub(before.reference) as i64);
    }
}

/// The index file and the current offset in it.
pub(super) struct IndexFile {
    file: BufWriter<FailpointWriter<File>>,
    path: PathBuf,
    pub(super) at: u64,
}

impl IndexFile {
    pub(super) fn create(path: &Path) -> Result<Self, BlockError> {
        let file = File::create_new(path).map_err(BlockError::io("create", path))?;
        Ok(Self {
            file: BufWriter::with_capacity(1 << 20, FailpointWriter::new("index write", file)),
            path: path.to_path_buf(),
            at: 0,
        })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), BlockError> {
        self.file.write_all(bytes).map_err(BlockError::io("write", &self.path))?;
        self.at += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn pad_to(&mut self, align: u64) -> Result<(), BlockError> {
        let pad = (align - self.at % align) % align;
        self.write(&[0u8; SERIES_ALIGN as usize][..pad as usize])
    }

    /// Like `framed_parts`, for a number of entries and a file that contains them. Releases its pages from memory.
    pub(super) fn framed_file(&mut self, count: u32, entries: &FileBytes) -> Result<(), BlockError> {
        let (mut behind, mut at) = (entries.page_releaser(0), 0);
        let windows = entries.complete().chunks(WINDOW_BYTES as usize).inspect(|window| {
            behind.passed(at);
            at += window.len() as u64;
        });
        self.framed_parts(4 + entries.len(), std::iter::once(&count.to_be_bytes()[..]).chain(windows))
    }

    /// Writes length, content and checksum. The `parts` of the content have `bytes` bytes together.
    pub(super) fn framed_parts<'a>(
        &mut self,
        bytes: usize,
        parts: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), BlockError> {
        let len = u32::try_from(bytes).map_err(|_| {
            BlockError::Write(format!("a section of {bytes} bytes exceeds {SECTION_BYTES_MAX}"))
        })?;
        let mut crc = Crc::new();
        self.write(&len.to_be_bytes())?;
        for part in parts {
            crc.update(part);
            self.write(part)?;
        }
        self.write(&crc.finish().to_be_bytes())
    }

    pub(super) fn finish(self) -> Result<u64, BlockError> {
        let file = self.file.into_inner().map_err(|e| BlockError::io("write", &self.path)(e.into_error()))?;
        let file = file.into_inner();
        failpoint::crash_point("index sync");
        file.sync_all().map_err(BlockError::io("sync", &self.path))?;
        Ok(self.at)
    }
}
