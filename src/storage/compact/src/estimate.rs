//! Estimates output size, disk space and memory of a merge or a downsampling before it starts.
//!
//! Uses only metadata, so the blocks need not be fetched. Metadata does not tell how many series the sources share. So
//! the index is at least as large as the largest source index, chunk references aside, and at most a tenth larger than
//! all together, because symbol references get longer. All figures are bounds, which tests check with real and
//! generated blocks. An output whose index gets too large nevertheless is split (`MergeOptions::index_bytes_max`).

use std::ops::RangeInclusive;

use koios_block::{Block, BlockMeta};

/// Resident memory of an idle process, with the buffers of readers and writers.
const BASE_BYTES: u64 = 24 << 20;
/// Size of one run of the external sort of postings.
const RUN_BYTES: u64 = 24 << 20;
/// Minimum index bytes per symbol: the symbol, its entry in the offset table, a postings list and a label of a series.
const INDEX_BYTES_A_TEXT: u64 = 32;
/// Bytes that an index has for each chunk.
const INDEX_BYTES_A_CHUNK: u64 = 10;
/// Additional bytes per sample when replicas are interleaved, because time and value deltas become irregular.
const INTERLEAVED_BYTES: u64 = 3;
/// Output segments on the local disk at a time: one is written, one waits, one is uploaded.
const SEGMENTS_HERE: u64 = 3;
/// Bytes of a window, all five aggregates.
const WINDOW_BYTES: u64 = 40;

/// Sizes of a source block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceStats {
    /// First time and the time after the last, milliseconds.
    pub range: (i64, i64),
    /// Number of its series.
    pub series: u64,
    /// Number of its chunks.
    pub chunks: u64,
    /// Number of its samples.
    pub samples: u64,
    /// Size of its index.
    pub index_bytes: u64,
    /// Size of all its chunk segments.
    pub chunk_bytes: u64,
}

impl SourceStats {
    /// Reads them from `meta.json`; `None` if that lists no files, as in blocks of Prometheus.
    pub fn from_meta(meta: &BlockMeta) -> Option<Self> {
        let files = &meta.thanos.as_ref()?.files;
        let index_bytes = files.iter().find(|f| f.rel_path == "index")?.size_bytes;
        let segments = files.iter().filter(|f| f.rel_path.starts_with("chunks/"));
        Some(Self::over(meta, index_bytes, segments.map(|f| f.size_bytes).sum()))
    }

    /// Reads them from an open block.
    pub fn from_block(block: &Block) -> Self {
        let index_bytes = block.index().byte_len();
        Self::over(block.meta(), index_bytes, block.bytes() - index_bytes)
    }

    fn over(meta: &BlockMeta, index_bytes: u64, chunk_bytes: u64) -> Self {
        let stats = &meta.stats;
        Self {
            range: (meta.min_time, meta.max_time),
            series: stats.num_series,
            chunks: stats.num_chunks,
            samples: stats.num_samples,
            index_bytes,
            chunk_bytes,
        }
    }
}

/// Resources that a step needs, bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergeEstimate {
    /// Size of the output's index, whichever series the sources share.
    pub index_bytes: RangeInclusive<u64>,
    /// Size of its chunk segments at most.
    pub chunk_bytes: u64,
    /// Maximum disk space for the output and its temporary files.
    pub scratch_bytes: u64,
    /// Resident memory of the process at most.
    pub memory_bytes: u64,
}

impl MergeEstimate {
    /// Maximum disk space when the output is uploaded in segments of `segment_bytes` while it is written, and
    /// `windows_bytes` of the sources are on disk at a time.
    pub fn streamed(&self, segment_bytes: u64, windows_bytes: u64) -> u64 {
        let index = *self.index_bytes.end();
        let kept = self.chunk_bytes.min(segment_bytes.saturating_mul(SEGMENTS_HERE));
        // Symbols, offset table and list of all series of each source are fetched at the start.
        self.scratch_bytes - self.chunk_bytes + kept + index + windows_bytes.min(self.chunk_bytes + index)
    }

    fn new(sources: &[SourceStats], chunk_bytes: u64) -> Self {
        let least =
            sources.iter().map(|s| s.index_bytes.saturating_sub(s.chunks * INDEX_BYTES_A_CHUNK)).max();
        let most = sources.iter().map(|s| s.index_bytes).sum::<u64>() / 10 * 11;
        // The sort takes at most twelve bytes per label of a series, the index at least six. Symbols and offset table are
        // written twice.
        let spools = most.saturating_mul(2);
        let series: u64 = sources.iter().map(|s| s.series).sum();
        let files = most + sources.iter().map(|s| s.chunk_bytes).sum::<u64>();
        // The samples of one series: decoded, merged, packed.
        let one_series = sources.iter().map(|s| s.samples / s.series.max(1)).sum::<u64>() * 64;
        let memory_bytes = BASE_BYTES
            + files.min(crate::series_iterator::READ_BYTES_MAX)
            + (most * 2).min(RUN_BYTES)
            + most / INDEX_BYTES_A_TEXT * 5 / 2
            + series * 4
            + one_series;
        Self {
            index_bytes: least.unwrap_or(0)..=most,
            chunk_bytes,
            scratch_bytes: chunk_bytes + most + spools,
            memory_bytes,
        }
    }
}

/// The estimate for merging these blocks.
pub fn estimate_merge(sources: &[SourceStats]) -> MergeEstimate {
    let mut ranges: Vec<(i64, i64)> = sources.iter().map(|s| s.range).collect();
    ranges.sort_unstable();
    let chunks = sources.iter().map(|s| s.chunk_bytes).sum::<u64>();
    let more = if ranges.windows(2).any(|w| w[1].0 < w[0].1) {
        sources.iter().map(|s| s.samples).sum::<u64>() * INTERLEAVED_BYTES
    } else {
        0
    };
    MergeEstimate::new(sources, chunks + more)
}

/// The estimate for downsampling a block to a resolution of `to` milliseconds.
pub fn estimate_downsample(source: &SourceStats, to: i64) -> MergeEstimate {
    let windows = (source.range.1.saturating_sub(source.range.0) / to.max(1)).unsigned_abs() + 2;
    let windows = windows.saturating_mul(source.series).min(source.samples);
    // First and last values of counters, and lengths, for each chunk and so for each series at least.
    let chunks = windows / 100 + source.series;
    MergeEstimate::new(std::slice::from_ref(source), windows * WINDOW_BYTES + chunks * WINDOW_BYTES * 2)
}
