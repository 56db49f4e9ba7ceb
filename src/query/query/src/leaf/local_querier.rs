//! Reads this node's own data: its head, and blocks from the block pool.
//!
//! Peers and this node's own coordinator use the same functions. Opening blocks and prefetching is async, because
//! data may have to be fetched from the bucket. Reading is CPU work for the compute pool and never waits.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use arc_swap::ArcSwap;
use futures::{StreamExt, stream};
use koios_block::BlockError;
use koios_cluster::NodeProblems;
use koios_model::{BlockId, HasErrorCode, Labels, Matcher, RequestMemory, TextSet};
use koios_store::served_block::match_external_labels;
use koios_store::{
    BlockPool, BlockRanges, CatalogueView, ExternalLabelMode, FetchTurn, FormerBucket, PrefetchDepth,
    PrefetchRequest, StoreError,
};
use tokio::time::Instant;

use crate::leaf::fragment_reader::{BlockRead, FragmentReader, StopReason, parts_needed};
use crate::leaf::head_states::HeadStates;
use crate::request::error::QueryError;
use crate::request::fragment::{
    DataPart, FragmentRequest, FragmentResponse, FragmentShard, LabelValues, MissingPart, MissingReason,
    SeriesForm, selectors,
};
use crate::request::fragment_limits::{FragmentLimits, FragmentSize, STRING_BYTES, text_memory_bytes};
use crate::request::thresholds::Thresholds;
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
    /// When a select changes its route or its thread.
    pub thresholds: Arc<Thresholds>,
    /// Counters for metrics.
    pub served: Arc<ServedStats>,
    /// Memory that all requests of this node share.
    pub memory: Arc<RequestMemory>,
    /// Requests of peers that are served or wait.
    pub peer_requests: Arc<RequestAdmission>,
    /// What goes wrong on this node.
    pub problems: Arc<NodeProblems>,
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
        let mut left = CountAbandoned(Some(&self.served.stopped));
        let read = self.read_fragment(Arc::new(self.reader(scope.clone(), matchers, form))).await;
        left.0 = None;
        read.or_else(|halt| match halt {
            StopReason::Split(split) => {
                count(&self.served.split);
                Ok(FragmentResponse { split, ..FragmentResponse::default() })
            }
            other => Err(other.into()),
        })
    }

    pub(super) fn reader(
        &self,
        scope: FragmentRequest,
        matchers: Vec<Matcher>,
        form: SeriesForm,
    ) -> FragmentReader {
        let (limits, memory) = (self.limits.clone(), Arc::new(self.memory.request()));
        FragmentReader {
            scope,
            matchers,
            limits,
            form,
            replica_labels: Default::default(),
            external: Labels::empty(),
            memory,
        }
    }

    async fn read_fragment(&self, reader: Arc<FragmentReader>) -> Result<FragmentResponse, StopReason> {
        let (scope, mut answer, mut size) =
            (&reader.scope, FragmentResponse::default(), FragmentSize::default());
        let until = deadline(scope, FETCH_SHARE);
        if scope.own {
            let (head, reader) = (self.head_states.head_for(&self.head, scope), reader.clone());
            let external = self.head_labels(scope);
            let pool = self.pool_for_head(scope, &reader.matchers);
            let read = move |stop: &_| {
                reader.read_head(&*head, &external, &mut answer, stop).map(|size| (answer, size))
            };
            (answer, size) = run_cancellable(pool, read).await??;
        }
        let former = self.former_blocks(scope);
        // Not earlier: what the head has dropped by now is in a block that the catalogue shows by now.
        answer.moved = self.recently_cut_blocks(scope);
        let missing = &mut answer.missing;
        let mut blocks =
            self.open_blocks(self.block_ranges(scope, &reader.matchers), former, scope, missing).await;
        let is_found = scope.shard != FragmentShard::WHOLE;
        if is_found {
            blocks = self.find_in_blocks(&reader, blocks, until, missing, |_| ()).await?;
        }
        let depth =
            if reader.form == SeriesForm::Labels { PrefetchDepth::Series } else { PrefetchDepth::Chunks };
        let mut blocks = self.prefetch(&reader, blocks, depth, size, until, missing).await?;
        if !blocks.is_empty() {
            let reader = reader.clone();
            let read = move |stop: &_| {
                if !is_found {
                    reader.find_series(&mut blocks, &mut answer.missing, stop)?;
                }
                reader.read_blocks(&blocks, &mut answer, size, stop).map(|()| answer)
            };
            answer = run_cancellable(&*self.pool, read).await??;
        }
        answer.served.dedup();
        answer.missing.dedup();
        self.complete_missing(scope, &mut answer.missing);
        Ok(answer)
    }

    /// Finds the matching series of blocks before any chunk is fetched, so that `choose` can leave some out.
    pub(super) async fn find_in_blocks(
        &self,
        reader: &Arc<FragmentReader>,
        blocks: Vec<BlockRead>,
        until: Instant,
        missing: &mut Vec<MissingPart>,
        choose: impl Fn(&mut BlockRead) + Send + 'static,
    ) -> Result<Vec<BlockRead>, StopReason> {
        let mut blocks = self
            .prefetch(reader, blocks, PrefetchDepth::Series, FragmentSize::default(), until, missing)
            .await?;
        let (reader, mut damaged) = (reader.clone(), Vec::new());
        let find = move |stop: &_| {
            reader.find_series(&mut blocks, &mut damaged, stop)?;
            blocks.iter_mut().for_each(choose);
            blocks.retain(|read| !read.rows.is_empty());
            Ok::<_, StopReason>((blocks, damaged))
        };
        let (blocks, damaged) = run_cancellable(&*self.pool, find).await??;
        missing.extend(damaged);
        Ok(blocks)
    }

    /// Adds the time range to each missing block. What was fetched of a damaged one is checked again by the next query.
    /// Of a whole bucket, the blocks that no list has are missing too.
    fn complete_missing(&self, scope: &FragmentRequest, missing: &mut Vec<MissingPart>) {
        for m in &mut *missing {
            if let DataPart::Block(id) = m.part {
                m.range = self.catalogue.load().blocks().get(&id).map(|b| (b.min_time, b.max_time - 1));
                if m.reason == MissingReason::Corrupt {
                    self.pool_of(id).recheck(id);
                }
            }
        }
        if scope.whole_bucket {
            missing.extend(self.catalogue.load().blocks_without_meta(scope.mint).map(|(id, until, why)| {
                MissingPart {
                    part: DataPart::Block(id),
                    range: Some((scope.mint, until)),
                    reason: MissingReason::Corrupt,
                    detail: why.to_owned(),
                }
            }));
        }
    }

    pub(crate) fn reads_blocks(&self, scope: &FragmentRequest) -> bool {
        !scope.blocks.is_empty()
            || scope.whole_bucket && self.catalogue.load().blocks_in(scope.mint, scope.maxt).next().is_some()
    }

    /// What a request needs, found without reading any series.
    pub fn request_kind(&self, scope: &FragmentRequest, matchers: &[Matcher]) -> RequestKind {
        if self.reads_blocks(scope) {
            return RequestKind::Blocks;
        }
        let external = self.head_labels(scope);
        let small = self.thresholds.small_series_max;
        let few = small / scope.needed.len().max(1);
        let selectors =
            selectors(&scope.needed, matchers).filter_map(|m| match_external_labels(&external, m));
        let mut sizes = selectors.map(|matchers| self.series_at_most(matchers, few + 1..=small));
        sizes.try_fold(small, usize::checked_sub).map_or(RequestKind::Head, |_| RequestKind::Small)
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
            response = run_cancellable(self.pool_for_head(scope, &wanted), move |_| {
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
        let (missing, label_mode) = (&mut response.missing, scope.label_mode);
        let blocks = self.open_blocks(self.block_ranges(scope, &matchers), former, scope, missing).await;
        let depth = if name.is_empty() { PrefetchDepth::Labels } else { PrefetchDepth::Values(name.clone()) };
        let whole = FragmentRequest { may_split: false, ..scope.clone() };
        let reader = self.reader(whole, matchers.clone(), SeriesForm::Labels);
        let blocks = self.prefetch(&reader, blocks, depth, FragmentSize::default(), until, missing).await?;
        if !blocks.is_empty() {
            let memory = self.memory.request();
            response = run_cancellable(&*self.pool, move |_| {
                let mut sets = vec![std::mem::take(&mut response.values)];
                for BlockRead { block, .. } in blocks {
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
        self.complete_missing(scope, &mut response.missing);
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
    pub(super) fn head_labels(&self, scope: &FragmentRequest) -> Labels {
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

    /// The blocks of a fragment in the present bucket.
    fn block_ranges(&self, scope: &FragmentRequest, matchers: &[Matcher]) -> BlockRanges {
        let (mint, maxt) = (scope.mint, scope.maxt);
        let mut wanted = if scope.whole_bucket {
            let selectors = selectors(&scope.needed, matchers);
            self.catalogue.load().matching_block_ranges((mint, maxt), scope.max_resolution_ms, selectors)
        } else {
            BlockRanges::new()
        };
        wanted.extend(scope.blocks.iter().map(|id| (*id, vec![(mint, maxt)])));
        wanted
    }

    /// Opens blocks side by side, once for each time range and selector to read. Those that are not open in time are missing.
    pub(super) async fn open_blocks(
        &self,
        wanted: BlockRanges,
        former: Vec<(Arc<FormerBucket>, BlockRanges)>,
        scope: &FragmentRequest,
        missing: &mut Vec<MissingPart>,
    ) -> Vec<BlockRead> {
        let until = deadline(scope, OPEN_SHARE);
        let current = std::iter::once((self.block_pool.clone(), wanted));
        let pools = current.chain(former.into_iter().map(|(f, blocks)| (f.block_pool.clone(), blocks)));
        let all = pools.flat_map(|(pool, blocks)| blocks.into_iter().map(move |block| (pool.clone(), block)));
        let one = async |(pool, (id, ranges)): PooledRanges| (id, ranges, pool.get_until(id, until).await);
        let opening = stream::iter(all).map(one).buffer_unordered(OPENED_AT_ONCE);
        let mut opened: Vec<_> = FetchTurn::default().scope(opening.collect()).await;
        opened.sort_by_key(|(id, ..)| *id);
        let mut open = Vec::with_capacity(opened.len());
        for (id, ranges, found) in opened {
            match found {
                Ok(block) => {
                    for range in ranges {
                        let read = BlockRead {
                            block: block.clone(),
                            range,
                            selector: 0,
                            table: Arc::default(),
                            rows: Vec::new(),
                        };
                        open.extend(
                            (0..scope.needed.len().max(1))
                                .map(|selector| BlockRead { selector, ..read.clone() }),
                        );
                    }
                }
                Err(e) => missing.push(missing_block(id, &e)),
            }
        }
        open
    }

    /// The pool that has this block open.
    fn pool_of(&self, id: BlockId) -> Arc<BlockPool> {
        let former = self.catalogue.load().status().former();
        let other = former.iter().find(|f| !self.block_pool.is_loaded(id) && f.block_pool.is_loaded(id));
        other.map_or_else(|| self.block_pool.clone(), |f| f.block_pool.clone())
    }

    /// Prefetches what is read from each block: the series that were chosen, or else all that match. Returns the blocks for
    /// which that worked in time. The limits are those of reading, so nothing is fetched for a response that would be refused.
    pub(super) async fn prefetch(
        &self,
        reader: &FragmentReader,
        blocks: Vec<BlockRead>,
        depth: PrefetchDepth,
        mut size: FragmentSize,
        until: Instant,
        missing: &mut Vec<MissingPart>,
    ) -> Result<Vec<BlockRead>, StopReason> {
        if blocks.is_empty() {
            return Ok(blocks);
        }
        let (scope, limits, count) = (&reader.scope, &*self.limits, blocks.len() as u64);
        let matchers =
            &Vec::from_iter(selectors(&scope.needed, &reader.matchers).map(Arc::<[Matcher]>::from));
        let request = &PrefetchRequest {
            matchers: Arc::default(),
            label_mode: scope.label_mode,
            depth,
            only: None,
            series_limit: scope.series_limit,
            picked_max: if scope.may_split { limits.split_series } else { u64::MAX },
            series_max: scope.series_max.min(limits.series_max),
            bytes_max: if scope.may_split {
                limits.split_bytes
            } else {
                scope.bytes_max.min(limits.bytes_max)
            },
        };
        let one = |read: BlockRead| async move {
            let only = (!read.rows.is_empty())
                .then(|| read.rows.iter().map(|at| read.table.rows[*at as usize].number).collect());
            let (request, pool) = (
                PrefetchRequest { only, matchers: matchers[read.selector].clone(), ..request.clone() },
                self.pool_of(read.block.id()),
            );
            (pool.prefetch_until(&read.block, &request, read.range, until).await, read)
        };
        // Not in order: a block that is late does not delay others.
        let all = stream::iter(blocks).map(one).buffer_unordered(PREPARED_AT_ONCE);
        let (mut all, mut here, mut picked) = (std::pin::pin!(all), Vec::new(), 0);
        let turn = FetchTurn::default();
        while let Some((found, read)) = turn.scope(all.next()).await {
            let found = found.map_err(|e| missing.push(missing_block(read.block.id(), &e)));
            let Ok((block, found)) = found else { continue };
            here.push(BlockRead { block, ..read });
            picked += found.picked;
            reader.check_series(picked, picked * count / here.len() as u64)?;
            // The prefetch may have stopped before the last series of this block.
            let of_block = found.bytes.max(found.bytes.saturating_mul(found.picked) / found.series.max(1));
            let of_all = size.bytes.saturating_add(of_block).saturating_mul(count) / here.len() as u64;
            size.series += found.series;
            size.bytes += found.bytes;
            if scope.may_split && size.bytes > limits.split_bytes {
                return Err(StopReason::Split(parts_needed(of_all, limits.split_bytes)));
            }
            size.check(scope, limits)?;
        }
        here.sort_unstable_by_key(|read| {
            (read.block.block().meta().min_time, read.block.id(), read.range, read.selector)
        });
        Ok(here)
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
pub(super) fn deadline(scope: &FragmentRequest, share: f64) -> Instant {
    // Adding the duration to the current time would panic if it is very long.
    tokio::time::sleep(scope.timeout.mul_f64(share)).deadline()
}

/// Share of the time for a request in which blocks may be opened. The rest is for reading those that are open.
const OPEN_SHARE: f64 = 0.5;
/// Share of the time in which blocks may be opened and fetched. Afterwards the query goes on without the others.
pub(super) const FETCH_SHARE: f64 = 0.85;
/// Blocks opened at the same time for one request. The block pool limits its requests to the bucket.
const OPENED_AT_ONCE: usize = 64;
/// Blocks prefetched at the same time for one request.
const PREPARED_AT_ONCE: usize = 64;

/// Times to read of a block, with the pool that opens it.
type PooledRanges = (Arc<BlockPool>, (BlockId, Vec<(i64, i64)>));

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
