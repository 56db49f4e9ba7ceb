//! Fetches everything that a query needs of a block, before the block is read.
//!
//! Reading is CPU work on whole slices and must not wait for a network. So the parts that a query will read are
//! determined first: its postings, then the index entries of the series in them, then the chunks of those series. Each
//! part that is missing is fetched by ranges and checked as the reader checks it. Owns this prefetch and the cache of
//! finished ones. Does not evaluate queries. Invariants: data that fails its checksum is fetched once more, and then
//! counts as damaged. A finished prefetch is not repeated while the block stays open and the result is cached
//! (`crate::index_cache`). Bound: 4,096 series of one block at a time.

use std::ops::Range;
use std::sync::Arc;

use koios_block::{BlockError, FilePart};
use koios_model::{Labels, Matcher};

use crate::error::StoreError;
use crate::fetch_stats::BlockPart;
use crate::served_block::{
    ExternalLabelMode, ServedBlock, SharedBlock, match_external_labels, override_external_labels,
};
use crate::sparse_block::SparseBlock;

/// Number of series whose index entries and chunks are processed at a time.
const SERIES_AT_ONCE: usize = 4096;
/// Maximum number of checks of the same parts: a guess of their length, the rest, and another fetch after a wrong
/// checksum.
const CHECKS_MAX: usize = 8;
/// Maximum number of fetches of a part whose checksum is wrong.
const WRONG_MAX: usize = 2;
/// Bytes at the start of a part that contain its length.
const PREFIX_BYTES: u64 = 5;

/// How much of a block a query reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrefetchDepth {
    /// Label names and values: only the header, unless there are matchers.
    Labels,
    /// Labels of the series.
    Series,
    /// Samples of the series.
    Chunks,
}

/// Whether a series is wanted, by its labels in the result.
pub type SeriesFilter = Arc<dyn Fn(&Labels) -> bool + Send + Sync>;

/// The part of a query that decides what is read.
#[derive(Clone)]
pub struct PrefetchRequest {
    /// Matchers, including those on external labels.
    pub matchers: Arc<[Matcher]>,
    /// Which external labels the series get.
    pub label_mode: ExternalLabelMode,
    /// How much is read.
    pub depth: PrefetchDepth,
    /// Optional filter for series, and a name that identifies this filter.
    pub keep: Option<(SeriesFilter, String)>,
    /// If the postings contain more series than this, nothing but postings is fetched.
    pub picked_max: u64,
    /// Fetching stops when more series than this are wanted.
    pub series_max: u64,
    /// Fetching stops when their chunks have more bytes than this.
    pub bytes_max: u64,
}

/// Result of a prefetch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrefetchResult {
    /// Number of series in the postings.
    pub picked: u64,
    /// Number of those that are wanted.
    pub series: u64,
    /// Lower bound for the bytes of their chunks.
    pub bytes: u64,
}

/// What is still to do for a prefetch.
pub(crate) enum PrefetchPlan {
    /// Nothing: this is the result.
    Done(PrefetchResult),
    /// The matchers for the block itself, and the key of the result in the index cache.
    Todo(Arc<[Matcher]>, String),
}

impl PrefetchPlan {
    /// The plan for a block and the inclusive `range`.
    pub(crate) fn new(block: &ServedBlock, question: &PrefetchRequest, range: (i64, i64)) -> Self {
        let external = &block.external_labels(question.label_mode);
        let Some(inner) = match_external_labels(external, &question.matchers) else {
            return Self::Done(PrefetchResult::default());
        };
        if question.depth == PrefetchDepth::Labels && inner.is_empty() {
            return Self::Done(PrefetchResult::default());
        }
        let shard = question.keep.as_ref().map_or("", |(_, name)| name);
        let bounds = (question.picked_max, question.series_max, question.bytes_max);
        let key = format!(
            "{inner:?} {range:?} {:?} {:?} {external} {shard} {bounds:?}",
            question.depth, question.label_mode
        );
        match block.index_cache().get_prefetch(&key) {
            Some(known) => Self::Done(known),
            None => Self::Todo(inner.into(), key),
        }
    }
}

/// Fetches all parts of `block` that a query reads. `inner` and `key` are those of the plan. Also returns whether
/// anything had to be fetched. Stops after the current requests when `is_needed` is false.
///
/// # Errors
/// `Block` for damage, `Abandoned`, or errors of the bucket.
pub(crate) async fn prefetch(
    (block, sparse): (&SharedBlock, &SparseBlock),
    question: &PrefetchRequest,
    (inner, key): (&Arc<[Matcher]>, &str),
    range: (i64, i64),
    is_needed: &(dyn Fn() -> bool + Sync),
) -> Result<(PrefetchResult, bool), StoreError> {
    let mut walk = Prefetcher { block, sparse, is_needed, fetched: false };
    let prepared = walk.run(question, inner.clone(), range).await?;
    block.index_cache().insert_prefetch(key, prepared);
    Ok((prepared, walk.fetched))
}

/// One prefetch for one block.
struct Prefetcher<'a> {
    block: &'a SharedBlock,
    sparse: &'a SparseBlock,
    is_needed: &'a (dyn Fn() -> bool + Sync),
    fetched: bool,
}

impl Prefetcher<'_> {
    async fn run(
        &mut self,
        question: &PrefetchRequest,
        matchers: Arc<[Matcher]>,
        range: (i64, i64),
    ) -> Result<PrefetchResult, StoreError> {
        let wanted = matchers.clone();
        let lists = self.work(move |b| b.block().needed_postings(&wanted)).await??;
        self.ensure_present(lists, BlockPart::Postings).await?;
        let numbers = self.work(move |b| b.block().index().select(&matchers)).await??;
        let mut found = PrefetchResult { picked: numbers.len() as u64, ..PrefetchResult::default() };
        if found.picked > question.picked_max {
            return Ok(found);
        }
        for some in numbers.chunks(SERIES_AT_ONCE) {
            let numbers: Arc<[u32]> = some.into();
            let requested = numbers.clone();
            let entries = self.work(move |b| Ok(b.block().needed_series(&requested))).await??;
            self.ensure_present(entries, BlockPart::Series).await?;
            if question.depth != PrefetchDepth::Chunks {
                continue;
            }
            let (keep, label_mode) = (question.keep.clone(), question.label_mode);
            let plan = move |b: &ServedBlock| {
                let mut pieces = Vec::new();
                let external = &b.external_labels(label_mode);
                let keep = keep
                    .as_ref()
                    .map(|(keep, _)| |l: &Labels| keep(&override_external_labels(external, l.clone())));
                let keep = keep.as_ref().map(|k| k as &dyn Fn(&Labels) -> bool);
                let counted = b.block().needed_chunks(&numbers, range, keep, &mut pieces)?;
                Ok((pieces, counted))
            };
            let (chunks, (series, bytes)) = self.work(plan).await??;
            found.series += series;
            found.bytes += bytes;
            if found.series > question.series_max || found.bytes > question.bytes_max {
                return Ok(found);
            }
            self.ensure_present(chunks, BlockPart::Chunks).await?;
        }
        Ok(found)
    }

    /// Runs work that may block on files on a thread for it.
    async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ServedBlock) -> Result<T, BlockError> + Send + 'static,
    ) -> Result<Result<T, BlockError>, StoreError> {
        let block = self.block.clone();
        let id = block.id();
        let done = tokio::task::spawn_blocking(move || work(&block)).await;
        done.map_err(|e| StoreError::Damaged { id, detail: e.to_string() })
    }

    /// Fetches the missing parts until all of them pass their checks.
    async fn ensure_present(&mut self, pieces: Vec<FilePart>, data: BlockPart) -> Result<(), StoreError> {
        let count = pieces.len() as u64;
        let mut look = self.check_pieces(pieces).await?;
        let mut bytes = look.bytes;
        if !look.open.is_empty() {
            let _mine = self.sparse.filling.lock().await;
            let mut wrong = 0;
            for _ in 0..CHECKS_MAX {
                look = self.check_pieces(std::mem::take(&mut look.open)).await?;
                bytes += look.bytes;
                wrong += usize::from(look.wrong.is_some());
                if let Some(e) = look.wrong.take().filter(|_| wrong == WRONG_MAX) {
                    return Err(e.into());
                }
                if look.open.is_empty() {
                    break;
                }
                self.fetched = true;
                for (segment, ranges) in std::mem::take(&mut look.missing) {
                    self.sparse.fetch_while(segment, ranges, data, self.is_needed).await?;
                }
            }
            if let Some(piece) = look.open.first() {
                let detail = format!("{piece:?} is longer than expected");
                return Err(StoreError::Damaged { id: self.block.id(), detail });
            }
        }
        self.sparse.fetch_stats().touched(data, count, bytes);
        Ok(())
    }

    async fn check_pieces(&self, pieces: Vec<FilePart>) -> Result<PieceCheck, StoreError> {
        Ok(self.work(move |b| Ok(PieceCheck::at(b, pieces))).await??)
    }
}

/// Byte ranges of one file: the index (`None`) or a segment.
type FileRanges = (Option<usize>, Vec<Range<u64>>);

/// Result of checking parts of a block.
#[derive(Default)]
struct PieceCheck {
    /// Parts that are not complete on disk.
    open: Vec<FilePart>,
    /// Byte ranges to fetch for them.
    missing: Vec<FileRanges>,
    /// Error of a part that is on disk but failed its check.
    wrong: Option<BlockError>,
    /// Bytes of the parts that passed.
    bytes: u64,
}

impl PieceCheck {
    fn at(block: &ServedBlock, pieces: Vec<FilePart>) -> Self {
        let mut look = Self::default();
        let Some(sparse) = block.sparse() else { return look };
        for piece in pieces {
            let Some(present) = sparse.present_ranges(piece.segment()) else {
                look.wrong = block.block().verify_part(&piece).err();
                look.open.push(piece);
                continue;
            };
            let likely = piece.range().clone();
            let prefix = likely.start..likely.end.min(likely.start + PREFIX_BYTES);
            if !present.covers(prefix) {
                look.miss(piece, likely);
                continue;
            }
            let checked = block.block().exact_range(&piece).and_then(|exact| {
                if present.covers(exact.clone()) {
                    block.block().verify_part(&piece).map(|()| (exact, true))
                } else {
                    Ok((exact, false))
                }
            });
            match checked {
                Ok((exact, true)) => look.bytes += exact.end - exact.start,
                Ok((exact, false)) => look.miss(piece, exact),
                Err(e) => {
                    let bad = block.block().exact_range(&piece).unwrap_or_else(|_| likely.clone());
                    present.remove(bad);
                    look.wrong = Some(e);
                    look.miss(piece, likely);
                }
            }
        }
        look
    }

    fn miss(&mut self, piece: FilePart, range: Range<u64>) {
        match self.missing.last_mut().filter(|(segment, _)| *segment == piece.segment()) {
            Some((_, ranges)) => ranges.push(range),
            None => self.missing.push((piece.segment(), vec![range])),
        }
        self.open.push(piece);
    }
}
