//! Reads this node's own data: its head, and blocks from the block pool.
//!
//! Peers and this node's own coordinator use the same functions. Opening blocks and prefetching is async, because
//! data may have to be fetched from the bucket. Reading is CPU work for the compute pool and never waits.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use arc_swap::ArcSwap;
use futures::{StreamExt, stream};
use koios_block::{Block, BlockError, BlockMeta};
use koios_cluster::NodeProblems;
use koios_model::{BlockId, HasErrorCode, Labels, Matcher, RequestMemory, TextSet};
use koios_store::served_block::{SharedBlock, match_external_labels};
use koios_store::{
    BlockPool, BlockRanges, CatalogueView, ExternalLabelMode, FormerBucket, PrefetchDepth, PrefetchRequest,
    PrefetchResult, StoreError,
};
use tokio::time::Instant;

use crate::leaf::fragment_reader::{FragmentReader, StopReason, parts_needed};
use crate::leaf::head_states::HeadStates;
use crate::request::error::QueryError;
use crate::request::fragment::{
    DataPart, FragmentRequest, FragmentResponse, LabelValues, MissingPart, MissingReason, SeriesForm,
};
use crate::request::fragment_limits::{FragmentLimits, FragmentSize, STRING_BYTES, text_memory_bytes};
use crate::samples::lazy_block_series::LazyBlockSeries;
use crate::stats::{ServedStats, count};
use crate::traits::{CpuPool, HeadError, HeadReader, run_cancellable};
use koios_scheduler::request_admission::RequestAdmission;
use koios_scheduler::request_queue::RequestKind;

/// This node's data.
#[derive(Clone)]
pub struct LocalQuerier {
    /// Samples that are not in a block yet.
    pub head: Arc<dyn HeadReader>,
    /// The states of the head that running queries read.
    pub head_states: Arc<HeadStates>,
    /// Open blocks.
    pub block_pool: Arc<BlockPool>,
    /// The known blocks of the bucket.
    pub catalogue: Arc<ArcSwap<CatalogueView>>,
    /// Pool for CPU work.
    pub pool: Arc<dyn CpuPool>,
    /// Blocks into which the head was cut lately.
    pub recently_cut_blocks: Arc<dyn Fn(i64, i64) -> Vec<BlockId> + Send + Sync>,
    /// Limits of one fragment.
    pub limits: Arc<FragmentLimits>,
    /// Counters for metrics.
    pub served: Arc<ServedStats>,
    /// Memory that all requests of this node share.
    pub memory: Arc<RequestMemory>,
    /// Requests of peers that are served or wait.
    pub peer_requests: Arc<RequestAdmission>,
    /// What goes wrong on this node.
    pub problems: Arc<NodeProblems>,
}

/// Collects the blocks that have not been fetched at `until`.
struct MissingAt<'a> {
    until: Instant,
    parts: &'a mut Vec<MissingPart>,
}

/// Counts a fragment whose caller went away before it was read.
struct CountAbandoned<'a>(Option<&'a AtomicU64>);

impl Drop for CountAbandoned<'_> {
    fn drop(&mut self) {
        if let Some(counter) = self.0 {
            count(counter);
        }
    }
}

impl LocalQuerier {
    /// Series of a fragment. Dropping the future stops the work.
    ///
    /// # Errors
    /// When the compute pool is full or the response exceeds a limit. A part that cannot be read is no error; it is
    /// reported as missing.
    pub async fn select(
        &self,
        scope: &FragmentRequest,
        matchers: Vec<Matcher>,
        form: SeriesForm,
    ) -> Result<FragmentResponse, QueryError> {
        count(&self.served.fragments);
        let until = deadline(scope, FETCH_SHARE);
        let mut left = CountAbandoned(Some(&self.served.stopped));
        let (mut answer, mut tally) = (FragmentResponse::default(), FragmentSize::default());
        let memory = Arc::new(self.memory.request());
        if scope.own {
            let head = self.head_states.head_for(&self.head, scope);
            let (scope, wanted) = (scope.clone(), matchers.clone());
            let (limits, external, memory) = (self.limits.clone(), self.head_labels(&scope), memory.clone());
            let read = run_cancellable(&*self.pool, move |stop| {
                let (scope, limits) = (&scope, &*limits);
                let memory = &*memory;
                let reading = FragmentReader { scope, matchers: &wanted, limits, form, stop, memory };
                let done = reading.read_head(&*head, &external, &mut answer, &mut tally);
                done.map(|()| (answer, tally))
            });
            match read.await? {
                Ok(read) => (answer, tally) = read,
                Err(halt) => return self.to_response(halt, &mut left),
            }
        }
        let former = self.former_blocks(scope);
        // Not earlier: what the head has dropped by now is in a block that the catalogue shows by now.
        answer.moved = self.recently_cut_blocks(scope);
        let (blocks, missing) = self.open_blocks(scope, &matchers, former, deadline(scope, OPEN_SHARE)).await;
        answer.missing.extend(missing);
        let missing = &mut MissingAt { until, parts: &mut answer.missing };
        let blocks = match self.prefetch_blocks(scope, &matchers, form, blocks, tally, missing).await {
            Ok(blocks) => blocks,
            Err(halt) => return self.to_response(halt, &mut left),
        };
        if !blocks.is_empty() {
            let (scope, limits) = (scope.clone(), self.limits.clone());
            let read = run_cancellable(&*self.pool, move |stop| {
                let (scope, limits) = (&scope, &*limits);
                let memory = &*memory;
                let reading = FragmentReader { scope, matchers: &matchers, limits, form, stop, memory };
                if form == SeriesForm::Lazy && tally.series == 0 {
                    return read_lazy(&mut answer, &blocks, &reading).map(|()| answer);
                }
                reading.read_blocks(&blocks, &mut answer, &mut tally).map(|()| answer)
            });
            match read.await? {
                Ok(read) => answer = read,
                Err(halt) => return self.to_response(halt, &mut left),
            }
        }
        left.0 = None;
        self.add_ranges(&mut answer.missing);
        Ok(answer)
    }

    /// Adds the time range to each missing block.
    fn add_ranges(&self, missing: &mut [MissingPart]) {
        for m in missing {
            if let DataPart::Block(id) = m.part {
                m.range = self.catalogue.load().blocks().get(&id).map(|b| (b.min_time, b.max_time - 1));
            }
        }
    }

    /// What a request needs, found without doing any of its work.
    pub(crate) fn request_kind(&self, scope: &FragmentRequest, matchers: &[Matcher]) -> RequestKind {
        let in_range = |m: &Arc<BlockMeta>| m.min_time <= scope.maxt && m.max_time > scope.mint;
        if !scope.blocks.is_empty()
            || scope.whole_bucket && self.catalogue.load().blocks().values().any(in_range)
        {
            return RequestKind::Blocks;
        }
        let inner = match_external_labels(&self.head_labels(scope), matchers);
        if inner.is_none_or(|m| self.head.matching_at_most(&m) <= SMALL_SERIES_MAX) {
            RequestKind::Small
        } else {
            RequestKind::Head
        }
    }

    /// Turns an early stop into a response or an error.
    fn to_response(
        &self,
        halt: StopReason,
        left: &mut CountAbandoned<'_>,
    ) -> Result<FragmentResponse, QueryError> {
        left.0 = None;
        match halt {
            StopReason::LimitExceeded(e) => Err(e),
            StopReason::Split(split) => {
                count(&self.served.split);
                Ok(FragmentResponse { split, ..FragmentResponse::default() })
            }
            StopReason::Cancelled => Err(QueryError::Internal("stopped although somebody waits".into())),
        }
    }

    /// Label names (with an empty `name`) or the values of label `name` in a fragment.
    ///
    /// # Errors
    /// When the compute pool is full.
    pub async fn label_values(
        &self,
        scope: &FragmentRequest,
        name: String,
        matchers: Vec<Matcher>,
    ) -> Result<LabelValues, QueryError> {
        let (mint, maxt, until) = (scope.mint, scope.maxt, deadline(scope, FETCH_SHARE));
        let mut response = LabelValues::default();
        if scope.own {
            let (head, name, wanted) = (self.head.clone(), name.clone(), matchers.clone());
            let external = self.head_labels(scope);
            response = run_cancellable(&*self.pool, move |_| {
                let read = head_label_values(&*head, &external, &name, &wanted, mint, maxt);
                let mut response = LabelValues::default();
                response.values = served_values(&mut response, DataPart::NodeData, read);
                response
            })
            .await?;
        }
        let former = self.former_blocks(scope);
        // After the head was read, as in `select`.
        response.moved = self.recently_cut_blocks(scope);
        let (blocks, mut missing) =
            self.open_blocks(scope, &matchers, former, deadline(scope, OPEN_SHARE)).await;
        let label_mode = scope.label_mode;
        let question = PrefetchRequest {
            matchers: matchers.clone().into(),
            label_mode,
            depth: if name.is_empty() { PrefetchDepth::Labels } else { PrefetchDepth::Values(name.clone()) },
            only: None,
            picked_max: u64::MAX,
            series_max: u64::MAX,
            bytes_max: u64::MAX,
        };
        let late = &mut MissingAt { until, parts: &mut missing };
        let blocks = self.prefetch(blocks, &question, late, |_, _| Ok(())).await.unwrap_or_default();
        response.missing.extend(missing);
        if !blocks.is_empty() {
            let memory = self.memory.request();
            response = run_cancellable(&*self.pool, move |_| {
                let mut sets = vec![std::mem::take(&mut response.values)];
                for (block, _) in blocks {
                    memory.add(block.block().index().value_count(&name) as u64 * STRING_BYTES)?;
                    let read = match name.as_str() {
                        "" => block.label_names(&matchers, (mint, maxt), label_mode),
                        name => block.label_values(name, &matchers, label_mode),
                    };
                    sets.push(served_values(
                        &mut response,
                        DataPart::Block(block.id()),
                        read.map(TextSet::from_iter),
                    ));
                }
                response.values = TextSet::union_of(sets);
                Ok::<_, QueryError>(response)
            })
            .await??;
        }
        self.memory.request().add(text_memory_bytes(&response.values))?;
        self.add_ranges(&mut response.missing);
        Ok(response)
    }

    /// Blocks that were cut lately, for the response. Call it after the head was read, never before. A block
    /// that is no longer in the list was removed, by the retention, a deletion or an operator: nobody has to
    /// look for it.
    pub(super) fn recently_cut_blocks(&self, scope: &FragmentRequest) -> Vec<BlockId> {
        if !scope.own {
            return Vec::new();
        }
        let mut blocks = (self.recently_cut_blocks)(scope.mint, scope.maxt);
        let catalogue = self.catalogue.load();
        blocks.retain(|id| !catalogue.was_read() || catalogue.contains_samples_of(*id));
        blocks
    }

    /// External labels that series of the head get in the response.
    fn head_labels(&self, scope: &FragmentRequest) -> Labels {
        match scope.label_mode {
            ExternalLabelMode::WithoutClusterLabels => Labels::empty(),
            ExternalLabelMode::All => self.block_pool.own_labels(),
        }
    }

    /// This node's blocks in buckets that it used before. Call it before `recently_cut_blocks`, which names the blocks
    /// that have left this list.
    fn former_blocks(&self, scope: &FragmentRequest) -> Vec<(Arc<FormerBucket>, BlockRanges)> {
        let status = self.catalogue.load().status().clone();
        if scope.own {
            status.former_ranges(scope.mint, scope.maxt, scope.max_resolution_ms)
        } else {
            Vec::new()
        }
    }

    /// Opens the blocks of a fragment side by side, each with the time range to read. Those that are not open at
    /// `until` are missing.
    async fn open_blocks(
        &self,
        scope: &FragmentRequest,
        matchers: &[Matcher],
        former: Vec<(Arc<FormerBucket>, BlockRanges)>,
        until: Instant,
    ) -> (Vec<BlockRange>, Vec<MissingPart>) {
        let (mint, maxt) = (scope.mint, scope.maxt);
        let mut wanted = if scope.whole_bucket {
            self.catalogue.load().covering_block_ranges(mint, maxt, scope.max_resolution_ms)
        } else {
            BlockRanges::new()
        };
        wanted.retain(|id, _| !self.catalogue.load().is_of_other_tenant(*id, matchers));
        wanted.extend(scope.blocks.iter().map(|id| (*id, vec![(mint, maxt)])));
        let current = std::iter::once((self.block_pool.clone(), wanted));
        let pools = current.chain(former.into_iter().map(|(f, blocks)| (f.block_pool.clone(), blocks)));
        let all = pools.flat_map(|(pool, blocks)| blocks.into_iter().map(move |block| (pool.clone(), block)));
        let one = async |(pool, (id, ranges)): PooledRanges| (id, ranges, pool.get_until(id, until).await);
        let mut opened: Vec<_> = stream::iter(all).map(one).buffer_unordered(OPENED_AT_ONCE).collect().await;
        opened.sort_by_key(|(id, ..)| *id);
        let (mut open, mut missing) = (Vec::with_capacity(opened.len()), Vec::new());
        for (id, ranges, found) in opened {
            match found {
                Ok(block) => open.extend(ranges.into_iter().map(|r| (block.clone(), r))),
                Err(e) => missing.push(missing_block(id, &e)),
            }
        }
        (open, missing)
    }

    /// The pool that has this block open.
    fn pool_of(&self, id: BlockId) -> Arc<BlockPool> {
        let former = self.catalogue.load().status().former();
        let other = former.iter().find(|f| !self.block_pool.is_loaded(id) && f.block_pool.is_loaded(id));
        other.map_or_else(|| self.block_pool.clone(), |f| f.block_pool.clone())
    }

    /// Prefetches what the request reads from each block, and returns the blocks for which that worked. The limits
    /// are those of reading, so nothing is fetched for a response that would be refused.
    async fn prefetch_blocks(
        &self,
        scope: &FragmentRequest,
        matchers: &[Matcher],
        form: SeriesForm,
        blocks: Vec<BlockRange>,
        mut tally: FragmentSize,
        missing: &mut MissingAt<'_>,
    ) -> Result<Vec<BlockRange>, StopReason> {
        let (limits, of) = (&*self.limits, blocks.len() as u64);
        let may_split = scope.may_split && form != SeriesForm::Lazy;
        let bound = |split: u64, left: u64, own: u64| if may_split { split } else { left.min(own) };
        let question = PrefetchRequest {
            matchers: matchers.into(),
            label_mode: scope.label_mode,
            depth: if form == SeriesForm::Labels { PrefetchDepth::Series } else { PrefetchDepth::Chunks },
            only: None,
            picked_max: if may_split { limits.split_series } else { u64::MAX },
            series_max: scope.series_max.min(limits.series_max),
            bytes_max: bound(limits.split_bytes, scope.bytes_max, limits.bytes_max),
        };
        let mut sum = PrefetchResult::default();
        let bounded = |at: u64, found: PrefetchResult| {
            sum.picked += found.picked;
            if may_split && sum.picked > limits.split_series {
                return Err(StopReason::Split(parts_needed(sum.picked * of / (at + 1), limits.split_series)));
            }
            tally.series += found.series;
            tally.bytes += found.bytes;
            if may_split && tally.bytes > limits.split_bytes {
                // The prefetch may have stopped before the last series of this block.
                let all = found.bytes.saturating_mul(found.picked) / found.series.max(1);
                let all = (tally.bytes - found.bytes).saturating_add(all.max(found.bytes));
                return Err(StopReason::Split(parts_needed(
                    all.saturating_mul(of) / (at + 1),
                    limits.split_bytes,
                )));
            }
            tally.check(scope, limits).map_err(StopReason::LimitExceeded)
        };
        self.prefetch(blocks, &question, missing, bounded).await
    }

    /// Prefetches from each block. `bounded` sees the result of each, with the number of earlier ones, and can stop the
    /// rest. Blocks of which not everything is here in time are missing.
    async fn prefetch(
        &self,
        blocks: Vec<BlockRange>,
        question: &PrefetchRequest,
        missing: &mut MissingAt<'_>,
        mut bounded: impl FnMut(u64, PrefetchResult) -> Result<(), StopReason>,
    ) -> Result<Vec<BlockRange>, StopReason> {
        let until = missing.until;
        let one = async |(number, (block, range)): (usize, BlockRange)| {
            let found = self.pool_of(block.id()).prefetch_until(&block, question, range, until).await;
            (number, range, found.map_err(|e| missing_block(block.id(), &e)))
        };
        // Not in order: a block that is late does not delay others.
        let all = stream::iter(blocks).enumerate().map(one).buffer_unordered(PREPARED_AT_ONCE);
        let mut all = std::pin::pin!(all.enumerate());
        let mut here: Vec<(usize, BlockRange)> = Vec::new();
        while let Some((at, (number, range, found))) = all.next().await {
            match found {
                Ok((block, found)) => {
                    bounded(at as u64, found)?;
                    here.push((number, (block, range)));
                }
                Err(absent) => missing.parts.push(absent),
            }
        }
        here.sort_unstable_by_key(|(number, _)| *number);
        Ok(here.into_iter().map(|(_, block)| block).collect())
    }
}

/// Why a block is missing from the response.
fn missing_block(id: BlockId, e: &StoreError) -> MissingPart {
    let reason = match (e, e.code()) {
        (StoreError::Bucket(_), koios_model::ErrorCode::NotFound) => MissingReason::Gone,
        (StoreError::Bucket(_), _) => MissingReason::Loading,
        // Files that are missing or cannot be read are not damaged: the volume may not be mounted.
        (StoreError::Block(BlockError::Absent { .. } | BlockError::Io { .. }), _) => MissingReason::Loading,
        _ => MissingReason::Corrupt,
    };
    MissingPart { part: DataPart::Block(id), range: None, reason, detail: e.to_string() }
}

/// The end of a share of the time for a request.
fn deadline(scope: &FragmentRequest, share: f64) -> Instant {
    // Adding the duration to the current time would panic if it is very long.
    tokio::time::sleep(scope.timeout.mul_f64(share)).deadline()
}

/// Share of the time for a request in which blocks may be opened. The rest is for reading those that are open.
const OPEN_SHARE: f64 = 0.5;
/// Share of the time in which blocks may be opened and fetched. Afterwards the query goes on without the others.
const FETCH_SHARE: f64 = 0.85;
/// Blocks opened at the same time for one request. The block pool limits its requests to the bucket.
const OPENED_AT_ONCE: usize = 64;
/// The most series of the head in a small request. Reading them takes a few milliseconds.
const SMALL_SERIES_MAX: usize = 1000;
/// Blocks prefetched at the same time for one request.
const PREPARED_AT_ONCE: usize = 16;

/// Times to read of a block, with the pool that opens it.
type PooledRanges = (Arc<BlockPool>, (BlockId, Vec<(i64, i64)>));
/// A block and the inclusive time range to read from it.
pub(crate) type BlockRange = (SharedBlock, (i64, i64));

/// Finds series without reading them. If only one block has any, they are returned as `LazyBlockSeries`, otherwise
/// read.
fn read_lazy(
    answer: &mut FragmentResponse,
    blocks: &[BlockRange],
    reading: &FragmentReader<'_>,
) -> Result<(), StopReason> {
    let scope = reading.scope;
    let mut picked = Vec::new();
    for (block, (mint, maxt)) in blocks {
        let inner = match_external_labels(&block.external_labels(scope.label_mode), reading.matchers);
        match inner.map_or(Ok(Vec::new()), |m| block.block().select_series(&m, *mint, *maxt)) {
            Ok(numbers) if numbers.is_empty() => answer.served.push(DataPart::Block(block.id())),
            found => picked.push(((block, (*mint, *maxt)), found)),
        }
    }
    if let [((block, range), Ok(numbers))] = &mut picked[..]
        && block.needs_no_relabeling()
        && let Ok(bytes) = apply_series_filter(block.block(), numbers, scope)
    {
        let tally = FragmentSize { series: numbers.len() as u64, bytes, samples: 0 };
        tally.check(scope, reading.limits).map_err(StopReason::LimitExceeded)?;
        answer.served.push(DataPart::Block(block.id()));
        answer.picked = Some(LazyBlockSeries::new((*block).clone(), std::mem::take(numbers), *range));
        return Ok(());
    }
    let with_series: Vec<BlockRange> =
        picked.into_iter().map(|((block, range), _)| (block.clone(), range)).collect();
    reading.read_blocks(&with_series, answer, &mut FragmentSize::default())
}

/// Drops series without samples in range, if the limit on series depends on it. Returns the size of their chunks, or
/// 0 if the whole block is within the limit.
fn apply_series_filter(
    block: &Block,
    numbers: &mut Vec<u32>,
    scope: &FragmentRequest,
) -> Result<u64, BlockError> {
    if numbers.len() as u64 > scope.series_max {
        block.retain_in_range(numbers, scope.mint, scope.maxt)?;
    }
    if block.bytes() <= scope.bytes_max {
        return Ok(0);
    }
    block.chunk_bytes(numbers, scope.mint, scope.maxt)
}

/// Label names or values of the head, including external labels.
fn head_label_values(
    head: &dyn HeadReader,
    external: &Labels,
    name: &str,
    matchers: &[Matcher],
    mint: i64,
    maxt: i64,
) -> Result<TextSet, HeadError> {
    let Some(inner) = match_external_labels(external, matchers) else { return Ok(TextSet::default()) };
    let mut response = match (name, external.get(name)) {
        ("", _) | (_, Some(_)) => head.label_names(&inner, mint, maxt)?,
        (name, None) => return head.label_values(name, &inner, mint, maxt),
    };
    if response.is_empty() {
        return Ok(response);
    }
    match external.get(name) {
        Some(value) => response = TextSet::from_iter([value]),
        None => response.extend(external.iter().map(|(n, _)| n.to_owned())),
    }
    Ok(response)
}

/// The values of a part, which is noted as served or missing.
fn served_values(
    response: &mut LabelValues,
    part: DataPart,
    read: Result<TextSet, impl ToString>,
) -> TextSet {
    match read {
        Ok(values) => {
            response.served.push(part);
            values
        }
        Err(error) => {
            response.missing.push(MissingPart::corrupt(part, error));
            TextSet::default()
        }
    }
}
