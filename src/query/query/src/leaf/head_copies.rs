//! A holder's side of a pushdown: which copies of series it has in its head and in blocks.
//!
//! What was found is kept until the last step, which is in `evaluate`. A head drops samples only when they are in a
//! block. So after each step the node checks that the blocks it answers for are still those that it has read, and names
//! the blocks that were cut lately. Any failure is answered with `CopyAnswer::Declined`.

use std::num::NonZeroU64;
use std::sync::Arc;

use koios_chunk::{SeriesChunks, SeriesCopy, Times, Window};
use koios_model::{BlockId, Matcher, MemoryUse, cooperative};
use koios_promql::{QueryPlan, parse};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::leaf::described_copies::check_slots;
use crate::leaf::local_querier::LocalQuerier;
use crate::request::copies::{CopyAnswer, CopyReply, CopyStep};
use crate::request::error::QueryError;
use crate::request::fragment::{FragmentRequest, SeriesForm};
use crate::request::fragment_limits::memory_bytes;
use crate::request::pushdown::{PushdownRequest, window};
use crate::stats::count;
use crate::traits::{CancelFlag, FoundSeries, SelectedSeries, run_cancellable};

/// Memory for a copy that was found, without its samples, bytes.
const FOUND_BYTES: u64 = 40;

/// The copies that this node has for a request. Their positions are those in the head, and then those in `in_blocks`.
pub(crate) struct HeldCopies {
    pub(super) request: Arc<PushdownRequest>,
    pub(super) plan: QueryPlan,
    matchers: Vec<Matcher>,
    pub(super) found: Box<dyn FoundSeries>,
    /// In label order.
    pub(super) in_blocks: Vec<SeriesChunks>,
    /// The description of each of `in_blocks`.
    pub(super) block_copies: Vec<SeriesCopy>,
    /// The blocks that these were read from.
    blocks: Vec<BlockId>,
    /// The group of each copy that had samples; empty if they were not summarized.
    pub(super) groups: Vec<Option<u16>>,
    /// The position of each copy of the list that was sent.
    pub(super) listed: Vec<u32>,
    pub(super) memory: Arc<MemoryUse>,
}

/// The error for a request that this node does not take part in.
pub(super) fn declined(why: impl ToString) -> QueryError {
    QueryError::Internal(why.to_string())
}

impl LocalQuerier {
    /// Does the next step of a request. `held` is what the step before has returned, and `finish` is applied to the reply
    /// on the compute pool. Dropping the future stops the work.
    pub(crate) async fn answer<T: Send + 'static>(
        &self,
        request: &Arc<PushdownRequest>,
        held: Option<HeldCopies>,
        step: CopyStep,
        finish: fn(CopyReply) -> T,
    ) -> (Option<HeldCopies>, T) {
        let work = async {
            let mut held = match (held, &step) {
                (None, CopyStep::Find { .. }) => self.read_block_copies(request).await?,
                (None, _) | (_, CopyStep::Find { .. }) => return Err(declined("the steps are out of order")),
                (Some(held), _) => held,
            };
            let querier = self.clone();
            let job = move |stop: &CancelFlag| -> Result<_, QueryError> {
                let is_last = matches!(step, CopyStep::Read(_));
                let answer = held.answer(&querier, step, stop)?;
                if querier.blocks_of(&held.request, &held.matchers)? != held.blocks {
                    return Err(declined("a block appeared"));
                }
                let moved = querier.recently_cut_blocks(&held.request.scope);
                Ok(((!is_last).then_some(held), finish(CopyReply { answer, moved })))
            };
            run_cancellable(&*self.pool, job).await?
        };
        let refusal =
            |e: QueryError| CopyReply { answer: CopyAnswer::Declined(e.to_string()), moved: Vec::new() };
        work.await.unwrap_or_else(|e| (None, finish(refusal(e))))
    }

    /// The blocks that this node reads for a request.
    fn blocks_of(&self, request: &PushdownRequest, matchers: &[Matcher]) -> Result<Vec<BlockId>, QueryError> {
        let (catalogue, scope) = (self.catalogue.load(), &request.scope);
        if !catalogue.status().former_ranges(scope.mint, scope.maxt, scope.max_resolution_ms).is_empty() {
            return Err(declined("some of it is in a former bucket"));
        }
        if !scope.whole_bucket {
            return Ok(scope.blocks.clone());
        }
        let own = request.raw_blocks(&catalogue, matchers);
        own.ok_or_else(|| declined("its blocks are unknown, too many, downsampled or of another producer"))
    }

    /// The beginning of the first step: plans the query with the limits of this node, and reads blocks.
    async fn read_block_copies(&self, request: &Arc<PushdownRequest>) -> Result<HeldCopies, QueryError> {
        let mut params = request.params.clone();
        (params.limits.bytes_max, params.limits.series_max) = (self.limits.bytes_max, self.limits.series_max);
        let plan = QueryPlan::new(&parse(&request.query)?, &params)?;
        let select = plan.selects().get(request.what.input);
        let is_meant = |s: &&koios_promql::Select| {
            (s.min_time_ms, s.max_time_ms) == (request.scope.mint, request.scope.maxt)
        };
        let matchers = request.matchers(select.filter(is_meant).ok_or_else(|| declined("no such select"))?);
        let (blocks, mut in_blocks) = (self.blocks_of(request, &matchers)?, Vec::new());
        if blocks.is_empty() {
            count(&self.served.fragments);
        } else {
            let scope = FragmentRequest {
                own: false,
                whole_bucket: false,
                blocks: blocks.clone(),
                ..request.scope.clone()
            };
            let response = self.select(&scope, matchers.clone(), SeriesForm::Chunks).await?;
            if let Some(missing) = response.missing.first() {
                return Err(declined(format!("a block is missing: {}", missing.detail)));
            }
            in_blocks = response.series;
        }
        Ok(HeldCopies {
            request: request.clone(),
            plan,
            matchers,
            found: Box::<SelectedSeries>::default(),
            in_blocks,
            block_copies: Vec::new(),
            blocks,
            groups: Vec::new(),
            listed: Vec::new(),
            memory: Arc::new(self.memory.request()),
        })
    }
}

impl HeldCopies {
    fn answer(
        &mut self,
        querier: &LocalQuerier,
        step: CopyStep,
        stop: &CancelFlag,
    ) -> Result<CopyAnswer, QueryError> {
        Ok(match step {
            CopyStep::Find { pushed, by_target } => {
                self.find(querier)?;
                match (self.found.has_digests(), pushed) {
                    (true, Some(grouping)) => CopyAnswer::Groups(self.summarize(&grouping)?),
                    (false, _) if by_target && self.in_blocks.is_empty() => {
                        CopyAnswer::Groups(self.summarize_targets()?)
                    }
                    _ => CopyAnswer::List(self.list(None)?),
                }
            }
            CopyStep::List(groups) => CopyAnswer::List(self.list(Some(&groups))?),
            CopyStep::Send(listed) => CopyAnswer::Chunks(self.chunks(&listed)?),
            CopyStep::Read(order) => self.read(order, &querier.limits, stop)?,
        })
    }

    /// Finds the copies in the head, and makes one copy of all that the blocks have of a series and slot.
    fn find(&mut self, querier: &LocalQuerier) -> Result<(), QueryError> {
        let head = querier.head_states.head_for(&querier.head, &self.request.scope);
        self.found = head.find(&self.matchers, &self.window()).map_err(declined)?;
        self.in_blocks.sort_by(|a, b| (&a.labels, a.slot).cmp(&(&b.labels, b.slot)));
        self.in_blocks.dedup_by(|later, first| {
            let is_same = later.slot == first.slot && later.labels == first.labels;
            if is_same {
                first.chunks.append(&mut later.chunks);
            }
            is_same
        });
        for series in &mut self.in_blocks {
            cooperative::yield_now();
            self.memory.add(memory_bytes(series))?;
            series.chunks.sort_by_key(|chunk| (chunk.min_time, chunk.max_time));
            series.chunks.dedup();
            let digest = series.chunks.iter().fold(2, |digest, chunk| xxh3_64_with_seed(&chunk.data, digest));
            let (hash, digest) = (series.labels.hash64(), NonZeroU64::new(digest));
            self.block_copies.push(SeriesCopy { hash, slot: series.slot, times: Times::Unknown, digest });
        }
        check_slots(self.block_copies.iter().map(|copy| copy.slot))?;
        Ok(self.memory.add(FOUND_BYTES * self.len() as u64)?)
    }

    pub(super) fn window(&self) -> Window {
        window(&self.plan.selects()[self.request.what.input], self.request.params.lookback_ms)
    }

    /// Number of all copies.
    pub(super) fn len(&self) -> usize {
        self.in_head() + self.block_copies.len()
    }

    /// Number of the copies in the head.
    pub(super) fn in_head(&self) -> usize {
        self.found.hashes().len()
    }

    /// The hash of the series at a position.
    pub(super) fn hash(&self, at: usize) -> u64 {
        self.found.hashes().get(at).copied().unwrap_or_else(|| self.block_copies[at - self.in_head()].hash)
    }
}
