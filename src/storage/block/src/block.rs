//! An open block.
//!
//! Owns the mapped files of one block directory. Selects return whole chunks without deleted samples. Invariant:
//! all returned data has passed its checksum, and the files are never written.

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_chunk::{Chunk, SeriesChunks};
use koios_model::{Labels, Matcher, ReplicaSlot};

use crate::byte_ranges::PresentRanges;
use crate::byte_source::ByteSource;
use crate::decoder::damaged;
use crate::error::BlockError;
use crate::expiry::SeriesExpiry;
use crate::index::{ChunkRef, INDEX_FILE, IndexReader};
use crate::meta::BlockMeta;
use crate::mmap::{FileBytes, FileRegion};
use crate::postings::PostingsCache;
use crate::segment::{RawChunk, SegmentReader};
use crate::tombstones::{Interval, Tombstones, is_covered};

/// A file of a block, of which only some ranges were fetched.
#[derive(Clone, Debug)]
pub struct FetchedFile<'a> {
    /// Its path in the block.
    pub name: &'a str,
    /// Where it is.
    pub region: FileRegion<'a>,
    /// The fetched ranges.
    pub present: Arc<PresentRanges>,
}

/// A block that is open for reading.
#[derive(Debug)]
pub struct Block {
    dir: PathBuf,
    meta: BlockMeta,
    pub(crate) index: IndexReader,
    segments: SegmentReader,
    tombstones: Tombstones,
    slot: ReplicaSlot,
    byte_source: Option<Arc<dyn ByteSource>>,
    expiry: Option<Arc<SeriesExpiry>>,
}

impl Block {
    /// Opens a block directory: `meta.json`, table of contents, symbols, postings table, segment headers,
    /// tombstones.
    ///
    /// # Errors
    /// `BlockError`.
    pub fn open(dir: &Path) -> Result<Self, BlockError> {
        let meta = BlockMeta::read(dir)?;
        let index = IndexReader::open_file(&dir.join(INDEX_FILE))?;
        Self::over(dir, meta, index, SegmentReader::open(dir)?)
    }

    /// Opens a block directory whose files were only partly fetched. Of the index, at least the parts that
    /// `index_parts` returns must be present; of each segment, whatever its `PresentRanges` lists. The files have
    /// their full length.
    ///
    /// # Errors
    /// `BlockError`.
    pub fn open_sparse(
        dir: &Path,
        index: Arc<PresentRanges>,
        segments: Vec<Arc<PresentRanges>>,
    ) -> Result<Self, BlockError> {
        let meta = BlockMeta::read(dir)?;
        let read = IndexReader::open_file(&dir.join(INDEX_FILE))?.with_present(index);
        Self::over(dir, meta, read, SegmentReader::open_sparse(dir, segments)?)
    }

    /// Like `open_sparse`, for a block without a directory. `files` are the index and the segments in order.
    ///
    /// # Errors
    /// `BlockError`.
    pub fn open_fetched(
        meta: BlockMeta,
        tombstones: Tombstones,
        files: &[FetchedFile<'_>],
    ) -> Result<Self, BlockError> {
        let Some((index, segments)) = files.split_first() else {
            return Err(damaged(INDEX_FILE, 0, "is missing"));
        };
        let read =
            IndexReader::over(FileBytes::map_region(&index.region)?)?.with_present(index.present.clone());
        let mapped = segments.iter().map(|file| (file.name, FileBytes::map_region(&file.region)));
        let segments =
            SegmentReader::new(mapped, segments.iter().map(|file| file.present.clone()).collect())?;
        let (dir, slot) = (PathBuf::new(), meta.slot());
        Ok(Self { dir, meta, index: read, segments, tombstones, slot, byte_source: None, expiry: None })
    }

    fn over(
        dir: &Path,
        meta: BlockMeta,
        index: IndexReader,
        segments: SegmentReader,
    ) -> Result<Self, BlockError> {
        let tombstones = Tombstones::read(dir)?;
        let slot = meta.slot();
        Ok(Self {
            dir: dir.to_path_buf(),
            meta,
            index,
            segments,
            tombstones,
            slot,
            byte_source: None,
            expiry: None,
        })
    }

    /// Reports the series under this slot instead of the one in the label `replica`.
    #[must_use]
    pub fn with_slot(mut self, slot: ReplicaSlot) -> Self {
        self.slot = slot;
        self
    }

    /// Sets the source that a `SequentialReader` fetches bytes from before it reads them.
    #[must_use]
    pub fn with_byte_source(mut self, source: Arc<dyn ByteSource>) -> Self {
        self.byte_source = Some(source);
        self
    }

    pub(crate) fn byte_source(&self) -> Option<&dyn ByteSource> {
        self.byte_source.as_deref()
    }

    /// Sets the cache that is asked first for the series that matchers select.
    #[must_use]
    pub fn with_postings_cache(mut self, cache: Arc<dyn PostingsCache>) -> Self {
        self.index = self.index.with_postings_cache(cache);
        self
    }

    /// The block's `meta.json`.
    pub fn meta(&self) -> &BlockMeta {
        &self.meta
    }

    /// The block's directory; empty if it has none.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The block's index.
    pub fn index(&self) -> &IndexReader {
        &self.index
    }

    /// Series that satisfy all matchers and have a chunk that overlaps `mint..=maxt`, in label order, with those
    /// chunks complete. Aggregate chunks are returned as they are stored.
    ///
    /// # Errors
    /// `BlockError` for the first damaged part.
    pub fn select(
        &self,
        matchers: &[Matcher],
        mint: i64,
        maxt: i64,
    ) -> Result<Vec<SeriesChunks>, BlockError> {
        let mut out = Vec::new();
        for number in self.select_series(matchers, mint, maxt)? {
            let (mut entry, mut chunks) = (self.index.series(number)?, Vec::new());
            entry.chunks.retain(|at| at.min_time <= maxt && mint <= at.max_time);
            self.add_chunks(number, &entry.chunks, &mut chunks)?;
            chunks.retain(|chunk| chunk.overlaps(mint, maxt));
            if !chunks.is_empty() {
                out.push(SeriesChunks { labels: entry.labels, slot: self.slot, chunks });
            }
        }
        Ok(out)
    }

    /// Numbers of the series that satisfy all matchers, in label order. Empty when the block has no samples in
    /// `mint..=maxt`. May contain series without chunks in that range.
    ///
    /// # Errors
    /// `BlockError` for the first damaged part.
    pub fn select_series(&self, matchers: &[Matcher], mint: i64, maxt: i64) -> Result<Vec<u32>, BlockError> {
        if self.meta.overlaps(mint, maxt) { self.index.select(matchers) } else { Ok(Vec::new()) }
    }

    /// Treats these samples as deleted.
    pub fn set_expiry(&mut self, expiry: Option<Arc<SeriesExpiry>>) {
        self.expiry = expiry;
    }

    /// See `set_expiry`.
    pub fn expiry(&self) -> Option<&Arc<SeriesExpiry>> {
        self.expiry.as_ref()
    }

    /// Replaces the tombstones for this reader. No file changes.
    pub fn set_tombstones(&mut self, tombstones: Tombstones) {
        self.tombstones = tombstones;
    }

    /// The tombstones of a series, and its expired time if that reaches into these chunks.
    ///
    /// # Errors
    /// `BlockError` when its index entry is damaged.
    pub fn deleted_ranges(&self, number: u32, refs: &[ChunkRef]) -> Result<Cow<'_, [Interval]>, BlockError> {
        let mut deleted = Cow::Borrowed(self.tombstones.get(u64::from(number)));
        if let Some((expiry, first)) = self.expiry.as_ref().zip(refs.first())
            && first.min_time < expiry.latest()
            && let kept_from = expiry.kept_from(&self.index.series(number)?.labels)
            && first.min_time < kept_from
        {
            deleted.to_mut().push(Interval { mint: i64::MIN, maxt: kept_from - 1 });
        }
        Ok(deleted)
    }

    /// Whether all these chunks of a series are deleted.
    pub fn is_deleted(&self, number: u32, refs: &[ChunkRef]) -> bool {
        self.deleted_ranges(number, refs).is_ok_and(|deleted| refs.iter().all(|at| is_covered(at, &deleted)))
    }

    /// A complete series: its labels and its chunks in time order, without deleted samples. A chunk without deleted
    /// samples is a slice of the file.
    ///
    /// # Errors
    /// `BlockError` for the first damaged part.
    pub fn series_chunks(&self, number: u32) -> Result<(Labels, Vec<Chunk>), BlockError> {
        let entry = self.index.series(number)?;
        let chunks = self.read_chunks(number, &entry.chunks)?;
        Ok((entry.labels, chunks))
    }

    /// The deleted ranges of the block.
    pub fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }

    /// Size of the index and the chunk segments, bytes.
    pub fn bytes(&self) -> u64 {
        self.index.byte_len() + self.segments.total_bytes()
    }

    pub(crate) fn segments(&self) -> &SegmentReader {
        &self.segments
    }

    /// A chunk as it is stored, with deleted samples.
    ///
    /// # Errors
    /// `BlockError` when it is damaged.
    pub fn raw_chunk(&self, at: &ChunkRef) -> Result<RawChunk<'_>, BlockError> {
        self.segments.raw_chunk(at)
    }

    /// The replica slot of the block's series.
    pub fn slot(&self) -> ReplicaSlot {
        self.slot
    }

    /// Reads the chunks of a series that `refs` from its index entry name, without deleted samples.
    ///
    /// # Errors
    /// `BlockError` for the first damaged part.
    pub fn read_chunks(&self, number: u32, refs: &[ChunkRef]) -> Result<Vec<Chunk>, BlockError> {
        let mut chunks = Vec::with_capacity(refs.len());
        self.add_chunks(number, refs, &mut chunks).map(|()| chunks)
    }

    /// Like `read_chunks`, and appends them to `chunks`.
    ///
    /// # Errors
    /// As `read_chunks`.
    pub fn add_chunks(
        &self,
        number: u32,
        refs: &[ChunkRef],
        chunks: &mut Vec<Chunk>,
    ) -> Result<(), BlockError> {
        self.add_chunks_without(&self.deleted_ranges(number, refs)?, refs, chunks)
    }

    pub(crate) fn add_chunks_without(
        &self,
        deleted: &[Interval],
        refs: &[ChunkRef],
        chunks: &mut Vec<Chunk>,
    ) -> Result<(), BlockError> {
        for at in refs {
            if is_covered(at, deleted) {
                continue;
            }
            let chunk = self.segments.chunk(at)?;
            let touched = deleted.iter().any(|i| chunk.overlaps(i.mint, i.maxt));
            if !touched {
                chunks.push(chunk);
                continue;
            }
            let left = chunk.retain(|t| !deleted.iter().any(|i| i.contains(t)));
            chunks.extend(left.map_err(|source| BlockError::Chunk { reference: at.reference, source })?);
        }
        Ok(())
    }

    /// Label names of the series that satisfy the matchers and have data in `mint..=maxt`, sorted.
    ///
    /// # Errors
    /// `BlockError`.
    pub fn label_names(&self, matchers: &[Matcher], mint: i64, maxt: i64) -> Result<Vec<String>, BlockError> {
        if !self.meta.overlaps(mint, maxt) {
            return Ok(Vec::new());
        }
        if matchers.is_empty() {
            return Ok(self.index.label_names());
        }
        self.index.texts_in_entries(None, &self.index.select(matchers)?)
    }

    /// Values of a label in the series that satisfy the matchers, sorted.
    ///
    /// # Errors
    /// `BlockError`.
    pub fn label_values(&self, name: &str, matchers: &[Matcher]) -> Result<Vec<String>, BlockError> {
        if matchers.is_empty() {
            return self.index.label_values(name);
        }
        self.index.values_of(name, &self.index.select(matchers)?)
    }

    /// Whether any series satisfies the matchers.
    ///
    /// # Errors
    /// `BlockError`.
    pub fn has_series(&self, matchers: &[Matcher]) -> Result<bool, BlockError> {
        if matchers.is_empty() {
            Ok(!self.index.label_names().is_empty())
        } else {
            Ok(!self.index.select(matchers)?.is_empty())
        }
    }
}
