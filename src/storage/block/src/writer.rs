//! Writes a block series by series, in label order.
//!
//! Works in `<parent>/<ULID>.tmp-for-creation`. The directory gets its final name only after every file and the
//! directory itself are synced. A writer that is dropped before that removes its files. `merge_writer` is the
//! writer for merges.

use std::fs;
use std::path::{Path, PathBuf};

use koios_chunk::{Chunk, Encoding, sample_count};
use koios_model::{BlockId, Labels, failpoint};
use serde_json::json;

use crate::block_dir::{CREATION_SUFFIX, remove_if_present, sync_dir};
use crate::decoder::damaged;
use crate::error::BlockError;
use crate::index::{ChunkRef, INDEX_FILE, IndexWriter};
use crate::meta::{BlockMeta, BlockMetaExtras, BlockStats, FileEntry, META_FILE};
use crate::readback::{IndexSummary, OrderedChecksum};
use crate::segment::{RawChunk, SEGMENT_BYTES_MAX, SegmentWriter};
use crate::segment_sink::StreamedOutput;
use crate::tombstones::Tombstones;

/// Maximum overhead of a chunk in a segment: length, encoding, checksum.
const CHUNK_FRAME_BYTES: u64 = 5 + 1 + 4;

/// Writes a new block from series in label order.
pub struct BlockWriter {
    draft: UnfinishedBlock,
    index: IndexWriter,
}

impl BlockWriter {
    /// Starts block `id` below `parent`, which must exist.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn create(parent: &Path, id: BlockId) -> Result<Self, BlockError> {
        Self::with_segment_limit(parent, id, None)
    }

    /// Like `create`, with another maximum size of a chunk segment than 512 MiB.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn with_segment_limit(parent: &Path, id: BlockId, limit: Option<u64>) -> Result<Self, BlockError> {
        let draft = UnfinishedBlock::create(parent, id, limit)?;
        let index = IndexWriter::create(draft.dir())?;
        Ok(Self { draft, index })
    }

    /// Adds the next series in label order. Its chunks must be in time order and must not overlap.
    ///
    /// # Errors
    /// `BlockError::Write` when the order is wrong, `Io`.
    pub fn add_series(&mut self, labels: &Labels, chunks: &[Chunk]) -> Result<(), BlockError> {
        chunks.iter().try_for_each(|chunk| self.draft.add(chunk))?;
        self.index.add_series(labels, &self.draft.refs)?;
        self.draft.end_series();
        Ok(())
    }

    /// The numbers of a name and a value, for `add_numbered`.
    ///
    /// # Errors
    /// `BlockError::Write` when the block has too many symbols.
    pub fn symbols(&mut self, (name, value): (&str, &str)) -> Result<(u32, u32), BlockError> {
        Ok((self.index.symbol(name)?, self.index.symbol(value)?))
    }

    /// Like `add_series`, with labels from `symbols`.
    ///
    /// # Errors
    /// As `add_series`, but a wrong order of series is an error of `finish`.
    pub fn add_numbered(&mut self, labels: &[(u32, u32)], chunks: &[Chunk]) -> Result<(), BlockError> {
        chunks.iter().try_for_each(|chunk| self.draft.add(chunk))?;
        self.index.add_numbered(labels, &self.draft.refs)?;
        self.draft.end_series();
        Ok(())
    }

    /// Completes the block for the range `[min_time, max_time)` and renames it to its final name.
    ///
    /// # Errors
    /// `BlockError::Io`, `Write`. The temporary directory is then removed.
    pub fn finish(
        self,
        min_time: i64,
        max_time: i64,
        extras: BlockMetaExtras,
    ) -> Result<BlockMeta, BlockError> {
        let index_bytes = self.index.finish()?;
        self.draft.close(index_bytes, None)?.publish(min_time, max_time, extras)
    }
}

/// The files of an unfinished block, except its index.
pub(crate) struct UnfinishedBlock {
    tmp: TmpDir,
    segments: SegmentWriter,
    written: WrittenChunks,
    /// Chunks of the current series.
    pub(crate) refs: Vec<ChunkRef>,
}

/// Totals of the chunks that were written.
#[derive(Default)]
struct WrittenChunks {
    chunk_max: u64,
    stats: BlockStats,
    /// Checksum of all chunk references.
    sum: OrderedChecksum,
}

impl UnfinishedBlock {
    pub(crate) fn create(parent: &Path, id: BlockId, limit: Option<u64>) -> Result<Self, BlockError> {
        let tmp = TmpDir::create(parent, id)?;
        let segments = SegmentWriter::new(&tmp.path, limit);
        Ok(Self { tmp, segments, written: WrittenChunks::default(), refs: Vec::new() })
    }

    /// A block whose segments are read back when they are full, and then passed to `streamed`.
    pub(crate) fn create_verified(
        parent: &Path,
        id: BlockId,
        streamed: Option<&StreamedOutput>,
    ) -> Result<Self, BlockError> {
        let mut block = Self::create(parent, id, streamed.map(|s| s.segment_bytes.min(SEGMENT_BYTES_MAX)))?;
        block.segments.sum = Some(OrderedChecksum::default());
        block.segments.sink = streamed.map(|s| (id, s.to.clone()));
        Ok(block)
    }

    /// The temporary directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.tmp.path
    }

    pub(crate) fn add(&mut self, chunk: &Chunk) -> Result<(), BlockError> {
        let at = self.segments.add(chunk)?;
        self.record(at, chunk.encoding, &chunk.data);
        Ok(())
    }

    pub(crate) fn copy(&mut self, at: &ChunkRef, frame: &RawChunk<'_>) -> Result<(), BlockError> {
        let reference = self.segments.append(&[frame.bytes])?;
        self.record(ChunkRef { reference, ..*at }, frame.encoding, frame.data);
        Ok(())
    }

    fn record(&mut self, at: ChunkRef, encoding: Encoding, data: &[u8]) {
        let WrittenChunks { chunk_max, stats, sum } = &mut self.written;
        sum.add_chunk(&at);
        self.refs.push(at);
        let samples = sample_count(encoding, data).unwrap_or(0) as u64;
        *chunk_max = (*chunk_max).max(data.len() as u64 + CHUNK_FRAME_BYTES);
        stats.num_chunks += 1;
        stats.num_samples += samples;
        match encoding {
            Encoding::Xor | Encoding::Xor2 => stats.num_float_samples += samples,
            Encoding::Aggregate => {}
            _ => stats.num_histogram_samples += samples,
        }
    }

    /// Finishes a series after it was added to the index.
    pub(crate) fn end_series(&mut self) {
        self.refs.clear();
        self.written.stats.num_series += 1;
    }

    /// Completes and syncs all files except `meta.json`. For a merge, `index` has the size of the largest series
    /// entry and the summary from reading the index back.
    pub(crate) fn close(
        self,
        index_bytes: u64,
        index: Option<(u64, IndexSummary)>,
    ) -> Result<UnpublishedBlock, BlockError> {
        let Self { tmp, segments, written: WrittenChunks { chunk_max, stats, sum }, .. } = self;
        let files = segments.finish()?;
        if let Some((_, found)) = &index
            && (found.series, found.chunks, found.sum) != (stats.num_series, stats.num_chunks, sum)
        {
            return Err(damaged(INDEX_FILE, 0, "series do not have the chunks that were written"));
        }
        write_synced(&tmp.path.join("tombstones"), &Tombstones::default().encode())?;
        let sizes = index.as_ref().map(|(s, _)| json!({"series_max_size": s, "chunk_max_size": chunk_max}));
        let times = index.map(|(_, found)| found.times);
        Ok(UnpublishedBlock { tmp, stats, files, index_bytes, sizes, times })
    }
}

/// A block whose files are complete and synced, without `meta.json` and under a temporary name. It is removed when
/// this value is dropped.
pub struct UnpublishedBlock {
    tmp: TmpDir,
    stats: BlockStats,
    files: Vec<FileEntry>,
    index_bytes: u64,
    /// Sizes of the largest entries, for the `thanos` section.
    sizes: Option<serde_json::Value>,
    /// First and last time of all chunks, if the index was read back.
    times: Option<(i64, i64)>,
}

impl UnpublishedBlock {
    /// Writes `meta.json` for the range `[min_time, max_time)` and renames the block to its final name.
    ///
    /// # Errors
    /// `BlockError::Io`, `Write` when a chunk is outside of the range. The temporary directory is then removed.
    pub fn publish(
        mut self,
        min_time: i64,
        max_time: i64,
        extras: BlockMetaExtras,
    ) -> Result<BlockMeta, BlockError> {
        if let Some((first, last)) = self.times.filter(|t| t.0 < min_time || t.1 >= max_time) {
            return Err(BlockError::Write(format!(
                "chunks lie in {first}..={last}, outside of the range {min_time}..{max_time}"
            )));
        }
        let mut meta =
            BlockMeta { stats: self.stats, ..BlockMeta::new(self.tmp.id, min_time, max_time, extras) };
        let mut files = self.files;
        if let Some(t) = &mut meta.thanos {
            t.segment_files =
                files.iter().filter_map(|f| f.rel_path.strip_prefix("chunks/").map(str::to_owned)).collect();
            let size_bytes = self.index_bytes;
            files.push(FileEntry { rel_path: "index".into(), size_bytes, ..Default::default() });
            files.push(FileEntry { rel_path: META_FILE.into(), ..Default::default() });
            t.files = files;
            t.other.extend(self.sizes.map(|s| ("index_stats".to_owned(), s)));
        }
        let TmpDir { id, parent, path, finished } = &mut self.tmp;
        meta.write(path)?;
        failpoint::crash_point("block rename");
        fs::rename(&path, parent.join(id.to_string())).map_err(BlockError::io("rename", path))?;
        *finished = true;
        sync_dir(parent)?;
        Ok(meta)
    }
}

/// The directory of block `id` below `parent`, with its temporary name. Removed when dropped.
struct TmpDir {
    id: BlockId,
    parent: PathBuf,
    path: PathBuf,
    /// The directory was renamed, so there is nothing to remove.
    finished: bool,
}

impl TmpDir {
    /// Creates the directory with one for chunks. Removes an existing one from an earlier attempt.
    fn create(parent: &Path, id: BlockId) -> Result<Self, BlockError> {
        let path = parent.join(format!("{id}{CREATION_SUFFIX}"));
        remove_if_present(&path)?;
        let tmp = Self { id, parent: parent.to_path_buf(), path, finished: false };
        let chunks = tmp.path.join("chunks");
        fs::create_dir_all(&chunks).map_err(BlockError::io("create", &chunks))?;
        Ok(tmp)
    }
}

impl Drop for TmpDir {
    fn drop(&mut self) {
        if !self.finished {
            // Best effort: `remove_leftovers` removes the rest at the next start.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

fn write_synced(path: &Path, bytes: &[u8]) -> Result<(), BlockError> {
    failpoint::write_with_crash_point("tombstones write", bytes, |part| fs::write(path, part))
        .map_err(BlockError::io("write", path))?;
    failpoint::crash_point("tombstones sync");
    fs::File::open(path).and_then(|f| f.sync_all()).map_err(BlockError::io("sync", path))
}
