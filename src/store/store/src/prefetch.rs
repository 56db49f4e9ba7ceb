//! Fetches everything that a query needs of a block, before the block is read.
//!
//! Reading is CPU work on whole slices and must not wait for a network. So the parts that a query will read are
//! determined first: its postings, then the index entries of the series in them, then the chunks of those series. Each
//! part that is missing is fetched by ranges and checked as the reader checks it. Owns this prefetch and the cache of
//! finished ones. Does not evaluate queries. Invariants: data that fails its checksum is fetched once more, and then
//! counts as damaged. While the block stays open and the result is cached (`crate::index_cache`), a prefetch is not
//! repeated for other limits, or for a time range nearby that has the same chunks. If that has others, only they are
//! checked. Bound: about `PARTS_AT_ONCE` parts of one block at a time.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use koios_block::{Block, BlockError, ChunkSelection, FilePart};
use koios_model::Matcher;
use xxhash_rust::xxh3::Xxh3;

use crate::error::{StoreError, blocking};
use crate::fetch_stats::BlockPart;
use crate::served_block::{ExternalLabelMode, ServedBlock, SharedBlock, match_external_labels};
use crate::sparse_block::SparseBlock;

/// Number of index entries or chunks that are fetched together. They take longer to arrive than a round trip.
const PARTS_AT_ONCE: usize = 1 << 18;
/// Number of series whose chunks are counted between two comparisons with the limits.
const SERIES_AT_ONCE: usize = 1024;
/// Time ranges share a cached result if they start and end in the same intervals of this length.
const NEARBY_MS: i64 = 6 * 3_600_000;
/// This fraction (1/n) of a file is fetched after a guessed end, so that a longer part needs no second request.
const MARGIN_SHARE: u64 = 4096;
const MARGIN_BYTES_MAX: u64 = 16 << 10;
/// Maximum number of checks of the same parts: a guess of their length, the rest, and another fetch after a wrong
/// checksum.
const CHECKS_MAX: usize = 8;
/// Maximum number of fetches of a part whose checksum is wrong.
const WRONG_MAX: usize = 2;
/// Bytes at the start of a part that contain its length.
const PREFIX_BYTES: u64 = 5;

/// How much of a block a query reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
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
    /// They must be among those.
    pub only: Option<Arc<[u32]>>,
    /// Only the first series that match are wanted, as many as this.
    pub series_limit: usize,
    /// If more series than this match, only what finds them is fetched.
    pub picked_max: u64,
    /// Fetching stops when more series than this are wanted.
    pub series_max: u64,
    /// Fetching stops when their chunks have more bytes than this.
    pub bytes_max: u64,
}

/// Result of a prefetch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrefetchResult {
    /// Number of matching series.
    pub picked: u64,
    /// Number of those that are wanted.
    pub series: u64,
    /// Lower bound for the bytes of their chunks.
    pub bytes: u64,
}

/// What the index cache keeps of a prefetch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Prefetched {
    pub(crate) picked: u64,
    pub(crate) chunks: ChunkSelection,
    /// Whether a limit ended it.
    pub(crate) is_stopped: bool,
}

impl Prefetched {
    fn exceeds(&self, request: &PrefetchRequest) -> bool {
        self.picked > request.picked_max
            || self.chunks.series > request.series_max
            || self.chunks.bytes > request.bytes_max
    }

    fn result(&self) -> PrefetchResult {
        PrefetchResult { picked: self.picked, series: self.chunks.series, bytes: self.chunks.bytes }
    }
}

/// What a request reads of one block.
pub(crate) struct PrefetchPlan {
    request: PrefetchRequest,
    /// The inclusive time range.
    range: (i64, i64),
    /// Whether the request is for the values of an external label.
    is_external: bool,
    /// The matchers that do not concern external labels.
    matchers: Vec<Matcher>,
}

impl PrefetchPlan {
    /// `None` when the block is complete, or when the request reads nothing but its header.
    pub(crate) fn new(block: &ServedBlock, request: &PrefetchRequest, range: (i64, i64)) -> Option<Self> {
        block.sparse()?;
        let (external, depth) = (block.external_labels(request.label_mode), &request.depth);
        let matchers = match_external_labels(&external, &request.matchers)?.into_owned();
        if matches!(depth, PrefetchDepth::Labels | PrefetchDepth::Values(_)) && matchers.is_empty()
            || request.only.as_ref().is_some_and(|only| only.is_empty())
        {
            return None;
        }
        let is_external = matches!(depth, PrefetchDepth::Values(name) if external.get(name).is_some());
        Some(Self { request: request.clone(), range, is_external, matchers })
    }

    /// Key in the index cache for the matchers with this depth and these series.
    fn key(&self, block: &ServedBlock, depth: &PrefetchDepth, only: Option<&[u32]>) -> String {
        let (meta, mut hasher) = (block.block().meta(), Xxh3::new());
        let nearby = (*depth == PrefetchDepth::Chunks).then(|| {
            (self.range.0.max(meta.min_time) / NEARBY_MS, self.range.1.min(meta.max_time) / NEARBY_MS)
        });
        let repairs = block.sparse().map(|sparse| sparse.repairs.load(Ordering::Relaxed));
        (depth, only, nearby, repairs, self.is_external, self.request.series_limit).hash(&mut hasher);
        self.matchers.iter().for_each(|m| (&m.name, m.kind as u8, &m.value).hash(&mut hasher));
        format!("{:x}", hasher.digest128())
    }

    /// The result of an earlier run, if another one would fetch nothing.
    pub(crate) fn cached(&self, block: &ServedBlock) -> Option<PrefetchResult> {
        let key = self.key(block, &self.request.depth, self.request.only.as_deref());
        let known = block.index_cache().get_prefetch(&key)?;
        let is_enough = !known.is_stopped || known.exceeds(&self.request);
        (is_enough && known.chunks.holds_for(self.range)).then(|| known.result())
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
        let finished = |key: &str| block.index_cache().peek_prefetch(key).filter(|known| !known.is_stopped);
        let key = self.key(block, &self.request.depth, self.request.only.as_deref());
        let known = finished(&key).map(|known| known.chunks);
        let has_entries = self.request.depth == PrefetchDepth::Chunks
            && (known.is_some() || finished(&self.key(block, &PrefetchDepth::Series, None)).is_some());
        let mut found = prefetcher.run(has_entries, known).await?;
        found.is_stopped = found.exceeds(&self.request);
        block.index_cache().insert_prefetch(&key, found);
        Ok((found.result(), prefetcher.fetched))
    }

    /// The postings lists that are read in place of the entries of these series, if any.
    fn needed_values(&self, block: &Block, numbers: &[u32]) -> Result<Option<Vec<FilePart>>, BlockError> {
        match &self.request.depth {
            PrefetchDepth::Values(_) if self.is_external => Ok(Some(Vec::new())),
            PrefetchDepth::Values(name) => block.needed_values(name, numbers),
            _ => Ok(None),
        }
    }

    /// The chunks of the first of these series, as many as are fetched together, and the number of those series. Adds
    /// them to `found`. Returns no chunks if that exceeds a limit.
    fn needed_chunks(
        &self,
        block: &Block,
        numbers: &[u32],
        known: Option<&ChunkSelection>,
        found: &mut Prefetched,
    ) -> Result<(Vec<FilePart>, usize), BlockError> {
        let (mut parts, mut count) = (Vec::new(), 0);
        for numbers in numbers.chunks(SERIES_AT_ONCE) {
            parts.extend(block.needed_chunks(numbers, self.range, known, &mut found.chunks)?);
            count += numbers.len();
            if found.exceeds(&self.request) {
                return Ok((Vec::new(), count));
            }
            if parts.len() >= PARTS_AT_ONCE {
                break;
            }
        }
        Ok((parts, count))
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
    /// `has_entries` says that postings and index entries were checked before, `known` which chunks were.
    async fn run(
        &mut self,
        mut has_entries: bool,
        known: Option<ChunkSelection>,
    ) -> Result<Prefetched, StoreError> {
        let request = &self.plan.request;
        if !has_entries && request.only.is_none() {
            let find = |b: &Block, plan: &PrefetchPlan| Ok((b.needed_postings(&plan.matchers)?, ()));
            self.fetch(BlockPart::Postings, find).await?;
            let find = |b: &Block, plan: &PrefetchPlan| {
                let entries = b.tested_series(&plan.matchers)?;
                let are_any = !entries.is_empty();
                Ok((entries, are_any))
            };
            has_entries = self.fetch(BlockPart::Series, find).await?;
        }
        let numbers: Arc<[u32]> = match &request.only {
            Some(only) => only.clone(),
            None => {
                let all = self.work(|b, plan| b.block().index().select(&plan.matchers)).await?;
                all[..all.len().min(request.series_limit)].into()
            }
        };
        let mut found = Prefetched { picked: numbers.len() as u64, ..Prefetched::default() };
        if matches!(request.depth, PrefetchDepth::Values(_)) && !found.exceeds(request) {
            let numbers = numbers.clone();
            let find = move |b: &Block, plan: &PrefetchPlan| {
                Ok(plan.needed_values(b, &numbers)?.map_or((Vec::new(), false), |lists| (lists, true)))
            };
            if self.fetch(BlockPart::Postings, find).await? {
                return Ok(found);
            }
        }
        for mut from in (0..numbers.len()).step_by(PARTS_AT_ONCE) {
            let to = numbers.len().min(from + PARTS_AT_ONCE);
            if !has_entries && !found.exceeds(request) {
                let numbers = numbers.clone();
                self.fetch(BlockPart::Series, move |b, _| Ok((b.needed_series(&numbers[from..to]), ())))
                    .await?;
            }
            while request.depth == PrefetchDepth::Chunks && from < to && !found.exceeds(request) {
                let numbers = numbers.clone();
                let find = move |b: &Block, plan: &PrefetchPlan| {
                    let (parts, count) =
                        plan.needed_chunks(b, &numbers[from..to], known.as_ref(), &mut found)?;
                    Ok((parts, (found, from + count)))
                };
                (found, from) = self.fetch(BlockPart::Chunks, find).await?;
            }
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

    /// Fetches the parts that `find` returns until all of them pass their checks. Returns its other result.
    async fn fetch<T: Send + 'static>(
        &mut self,
        kind: BlockPart,
        find: impl FnOnce(&Block, &PrefetchPlan) -> Result<(Vec<FilePart>, T), BlockError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let first = self.work(|b, plan| {
            find(b.block(), plan).map(|(parts, found)| (parts.len() as u64, PartCheck::at(b, parts), found))
        });
        let (count, mut check, found) = first.await?;
        let (mut bytes, mut checks, mut wrong) = (check.bytes, 0, 0);
        while let Some(part) = check.open.first() {
            if checks == CHECKS_MAX {
                let what = match part {
                    FilePart::List(at) => format!("the postings list at byte {}", at.start),
                    FilePart::Series(id, _) => format!("series {id}"),
                    FilePart::Chunk(id, _) => format!("chunk {id}"),
                };
                let detail = format!("{what} is longer than expected");
                return Err(StoreError::Damaged { id: self.block.id(), detail });
            }
            self.fetched = true;
            let mut files = Vec::new();
            for (segment, mut ranges) in check.missing {
                if kind != BlockPart::Postings && self.sparse.is_on_disk() {
                    let margin = (self.sparse.bytes(segment) / MARGIN_SHARE).min(MARGIN_BYTES_MAX);
                    ranges.iter_mut().for_each(|range| range.end = range.end.saturating_add(margin));
                }
                files.push(self.sparse.fetch_while(segment, ranges, kind, self.is_needed));
            }
            join_all(files).await.into_iter().collect::<Result<(), _>>()?;
            let open = check.open;
            check = self.work(move |b, _| Ok(PartCheck::at(b, open))).await?;
            checks += 1;
            bytes += check.bytes;
            wrong += usize::from(check.wrong.is_some());
            if let Some(e) = check.wrong.take().filter(|_| wrong == WRONG_MAX) {
                return Err(e.into());
            }
        }
        self.sparse.fetch_stats().touched(kind, count, bytes);
        Ok(found)
    }
}

/// Result of checking parts of a block.
#[derive(Default)]
struct PartCheck {
    /// Parts that are not complete on disk.
    open: Vec<FilePart>,
    /// Byte ranges to fetch for them, of the index (`None`) and of each segment.
    missing: BTreeMap<Option<usize>, Vec<Range<u64>>>,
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
                    sparse.repairs.fetch_add(1, Ordering::Relaxed);
                    run.1 = 0..0;
                    check.wrong = Some(e);
                    check.miss(part, likely);
                }
            }
        }
        check
    }

    fn miss(&mut self, part: FilePart, range: Range<u64>) {
        let ranges = self.missing.entry(part.segment()).or_default();
        match ranges.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => ranges.push(range),
        }
        self.open.push(part);
    }
}
