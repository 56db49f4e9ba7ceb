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

use koios_block::{Block, BlockError, FilePart};
use koios_model::{Labels, Matcher};

use crate::error::{StoreError, blocking};
use crate::fetch_stats::BlockPart;
use crate::served_block::{ExternalLabelMode, ServedBlock, SharedBlock, match_external_labels};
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrefetchDepth {
    /// Label names: only the header, unless there are matchers.
    Labels,
    /// The values of this label: likewise.
    Values(String),
    /// Labels of the series.
    Series,
    /// Samples of the series.
    Chunks,
}

/// The part of a query that decides what is read.
#[derive(Clone)]
pub struct PrefetchRequest {
    /// Matchers, including those on external labels.
    pub matchers: Arc<[Matcher]>,
    /// Which external labels the series get.
    pub label_mode: ExternalLabelMode,
    /// How much is read.
    pub depth: PrefetchDepth,
    /// The ascending numbers of the series of this block whose entries and chunks are wanted, instead of all that match.
    pub only: Option<Arc<[u32]>>,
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

/// What a request reads of one block.
pub(crate) struct PrefetchPlan {
    request: PrefetchRequest,
    /// The inclusive time range.
    range: (i64, i64),
    external: Labels,
    /// The matchers that do not concern external labels.
    matchers: Vec<Matcher>,
    /// Key of the result in the index cache.
    key: String,
}

impl PrefetchPlan {
    /// `None` when the block is complete, or when the request reads nothing but its header.
    pub(crate) fn new(block: &ServedBlock, request: &PrefetchRequest, range: (i64, i64)) -> Option<Self> {
        block.sparse()?;
        let PrefetchRequest { label_mode, ref depth, picked_max, series_max, bytes_max, .. } = *request;
        let external = block.external_labels(label_mode);
        let matchers = match_external_labels(&external, &request.matchers)?;
        if matches!(depth, PrefetchDepth::Labels | PrefetchDepth::Values(_)) && matchers.is_empty() {
            return None;
        }
        // A long query that is repeated a little later finds the results for the blocks that it covers completely.
        let meta = block.block().meta();
        let range =
            if range.0 <= meta.min_time && meta.max_time <= range.1 { (i64::MIN, i64::MAX) } else { range };
        let only = &request.only;
        let bounds = (picked_max, series_max, bytes_max);
        let key = format!("{matchers:?} {range:?} {depth:?} {label_mode:?} {external} {only:?} {bounds:?}");
        Some(Self { request: request.clone(), range, external, matchers, key })
    }

    /// The result of an earlier run.
    pub(crate) fn cached(&self, block: &ServedBlock) -> Option<PrefetchResult> {
        block.index_cache().get_prefetch(&self.key)
    }

    /// Fetches all parts of `block` that the request reads. Also returns whether anything had to be fetched. Stops after
    /// the current requests when `is_needed` is false.
    ///
    /// # Errors
    /// `Block` for damage, `Abandoned`, or errors of the bucket.
    pub(crate) async fn run(
        self: &Arc<Self>,
        block: &SharedBlock,
        sparse: &SparseBlock,
        is_needed: &(dyn Fn() -> bool + Sync),
    ) -> Result<(PrefetchResult, bool), StoreError> {
        let mut prefetcher = Prefetcher { plan: self, block, sparse, is_needed, fetched: false };
        let result = prefetcher.run().await?;
        block.index_cache().insert_prefetch(&self.key, result);
        Ok((result, prefetcher.fetched))
    }

    /// The postings lists that are read in place of the entries of these series, if any.
    fn needed_values(&self, block: &Block, numbers: &[u32]) -> Result<Option<Vec<FilePart>>, BlockError> {
        match &self.request.depth {
            PrefetchDepth::Values(name) if self.external.get(name).is_some() => Ok(Some(Vec::new())),
            PrefetchDepth::Values(name) => block.needed_values(name, numbers),
            _ => Ok(None),
        }
    }

    /// See `Block::needed_chunks`.
    fn needed_chunks(
        &self,
        block: &Block,
        numbers: &[u32],
    ) -> Result<(Vec<FilePart>, (u64, u64)), BlockError> {
        let mut parts = Vec::new();
        let counts = block.needed_chunks(numbers, self.range, None, &mut parts)?;
        Ok((parts, counts))
    }
}

/// One prefetch for one block.
struct Prefetcher<'a> {
    plan: &'a Arc<PrefetchPlan>,
    block: &'a SharedBlock,
    sparse: &'a SparseBlock,
    is_needed: &'a (dyn Fn() -> bool + Sync),
    fetched: bool,
}

impl Prefetcher<'_> {
    async fn run(&mut self) -> Result<PrefetchResult, StoreError> {
        let request = &self.plan.request;
        let lists = self.work(|b, plan| b.block().needed_postings(&plan.matchers)).await?;
        self.ensure_present(lists, BlockPart::Postings).await?;
        let (lists, numbers) = self
            .work(|b, plan| {
                let numbers = match &plan.request.only {
                    Some(only) => only.to_vec(),
                    None => b.block().index().select(&plan.matchers)?,
                };
                Ok((plan.needed_values(b.block(), &numbers)?, numbers))
            })
            .await?;
        let mut found = PrefetchResult { picked: numbers.len() as u64, ..PrefetchResult::default() };
        if found.picked > request.picked_max {
            return Ok(found);
        }
        if let Some(lists) = lists {
            return self.ensure_present(lists, BlockPart::Postings).await.map(|()| found);
        }
        for numbers in numbers.chunks(SERIES_AT_ONCE) {
            self.ensure_present(self.block.block().needed_series(numbers), BlockPart::Series).await?;
            if request.depth != PrefetchDepth::Chunks {
                continue;
            }
            let numbers = numbers.to_vec();
            let (chunks, (series, bytes)) =
                self.work(move |b, plan| plan.needed_chunks(b.block(), &numbers)).await?;
            found.series += series;
            found.bytes += bytes;
            if found.series > request.series_max || found.bytes > request.bytes_max {
                return Ok(found);
            }
            self.ensure_present(chunks, BlockPart::Chunks).await?;
        }
        Ok(found)
    }

    /// Runs work that may block on files on a thread for it.
    async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ServedBlock, &PrefetchPlan) -> Result<T, BlockError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (block, plan) = (self.block.clone(), self.plan.clone());
        blocking(block.id(), move || work(&block, &plan)).await
    }

    /// Fetches the missing parts until all of them pass their checks.
    async fn ensure_present(&mut self, parts: Vec<FilePart>, kind: BlockPart) -> Result<(), StoreError> {
        let count = parts.len() as u64;
        let mut check = self.check_parts(parts).await?;
        let mut bytes = check.bytes;
        if !check.open.is_empty() {
            let _guard = self.sparse.filling.lock().await;
            let mut wrong = 0;
            for _ in 0..CHECKS_MAX {
                self.fetched = true;
                // This leaves out what another query has fetched since the check.
                for (segment, ranges) in check.missing {
                    self.sparse.fetch_while(segment, ranges, kind, self.is_needed).await?;
                }
                check = self.check_parts(check.open).await?;
                bytes += check.bytes;
                wrong += usize::from(check.wrong.is_some());
                if let Some(e) = check.wrong.take().filter(|_| wrong == WRONG_MAX) {
                    return Err(e.into());
                }
                if check.open.is_empty() {
                    break;
                }
            }
            if let Some(part) = check.open.first() {
                let detail = match part {
                    FilePart::List(at) => {
                        format!("the postings list at byte {} is longer than expected", at.start)
                    }
                    FilePart::Series(id, _) => format!("series {id} is longer than expected"),
                    FilePart::Chunk(id, _) => format!("chunk {id} is longer than expected"),
                };
                return Err(StoreError::Damaged { id: self.block.id(), detail });
            }
        }
        self.sparse.fetch_stats().touched(kind, count, bytes);
        Ok(())
    }

    async fn check_parts(&self, parts: Vec<FilePart>) -> Result<PartCheck, StoreError> {
        self.work(move |b, _| Ok(PartCheck::at(b, parts))).await
    }
}

/// Byte ranges of one file: the index (`None`) or a segment.
type FileRanges = (Option<usize>, Vec<Range<u64>>);

/// Result of checking parts of a block.
#[derive(Default)]
struct PartCheck {
    /// Parts that are not complete on disk.
    open: Vec<FilePart>,
    /// Byte ranges to fetch for them.
    missing: Vec<FileRanges>,
    /// Error of a part that is on disk but failed its check.
    wrong: Option<BlockError>,
    /// Bytes of the parts that passed.
    bytes: u64,
}

impl PartCheck {
    fn at(block: &ServedBlock, parts: Vec<FilePart>) -> Self {
        let mut check = Self::default();
        let Some(sparse) = block.sparse() else { return check };
        // A fetched range of a file. Most parts lie in the same one as the part before.
        let mut run = (None, 0..0);
        for part in parts {
            let Some(present) = sparse.present_ranges(part.segment()) else {
                check.wrong = block.block().verify_part(&part).err();
                check.open.push(part);
                continue;
            };
            let likely = part.range().clone();
            if run.0 != part.segment() || !run.1.contains(&likely.start) {
                run = (part.segment(), present.run_from(likely.start));
            }
            if run.1.end < likely.end.min(likely.start + PREFIX_BYTES) {
                check.miss(part, likely);
                continue;
            }
            let checked = block.block().exact_range(&part).and_then(|exact| {
                if exact.end <= run.1.end {
                    block.block().verify_part(&part).map(|()| (exact, true))
                } else {
                    Ok((exact, false))
                }
            });
            match checked {
                Ok((exact, true)) => check.bytes += exact.end - exact.start,
                Ok((exact, false)) => check.miss(part, exact),
                Err(e) => {
                    let bad = block.block().exact_range(&part).unwrap_or_else(|_| likely.clone());
                    present.remove(bad);
                    run.1 = 0..0;
                    check.wrong = Some(e);
                    check.miss(part, likely);
                }
            }
        }
        check
    }

    fn miss(&mut self, part: FilePart, range: Range<u64>) {
        match self.missing.last_mut().filter(|(segment, _)| *segment == part.segment()) {
            Some((_, ranges)) => match ranges.last_mut() {
                Some(last) if last.end == range.start => last.end = range.end,
                _ => ranges.push(range),
            },
            None => self.missing.push((part.segment(), vec![range])),
        }
        self.open.push(part);
    }
}
