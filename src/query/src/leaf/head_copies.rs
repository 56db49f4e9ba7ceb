//! A holder's side of a pushdown: which copies of series it has in its head and in blocks.
//!
//! What was found is kept until the last step, which is in `evaluate`. A head drops samples only when they are in a
//! block. So after each step the node checks that the blocks it answers for are still those that it has read, and names
//! the blocks that were cut lately. Any failure is answered with `CopyAnswer::Declined`.

use std::num::NonZeroU64;
use std::sync::Arc;

use hashbrown::HashMap;
use koios_chunk::{InternedList, SeriesChunks, SeriesCopy, Times};
use koios_model::{BlockId, Matcher, MemoryUse, cooperative};
use koios_promql::{QueryPlan, parse};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::leaf::local_querier::LocalQuerier;
use crate::request::copies::{
    CopyAnswer, CopyBits, CopyChunks, CopyGroups, CopyKind, CopyList, CopyReply, CopyStep, ListedCopy,
};
use crate::request::copy_groups::Grouping;
use crate::request::error::QueryError;
use crate::request::fragment::{FragmentRequest, SeriesForm};
use crate::request::fragment_limits::{chunk_memory_bytes, memory_bytes};
use crate::request::pushdown::{PushdownRequest, window};
use crate::stats::count;
use crate::traits::{CancelFlag, FoundSeries, run_cancellable};

/// Memory for a copy that was found and listed, without its samples, bytes.
const COPY_BYTES: u64 = 128;
/// Copies whose groups are computed before other work may run.
const GROUPED_AT_ONCE: usize = 4096;

/// The copies that this node has for a request.
pub(crate) struct HeldCopies {
    pub(super) request: Arc<PushdownRequest>,
    pub(super) plan: QueryPlan,
    matchers: Vec<Matcher>,
    /// Those of the head, then those in blocks.
    pub(super) copies: Vec<SeriesCopy>,
    found: Arc<dyn FoundSeries>,
    /// The series of the last `copies`, in label order.
    pub(super) in_blocks: Vec<SeriesChunks>,
    /// The blocks that these were read from.
    blocks: Vec<BlockId>,
    /// The group of each of `copies`; empty if they were not summarized.
    pub(super) groups: Vec<u16>,
    /// The positions in `copies` of the list that was sent.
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
                (None, CopyStep::Find(_)) => self.read_block_copies(request).await?,
                (None, _) | (_, CopyStep::Find(_)) => return Err(declined("the steps are out of order")),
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
            copies: Vec::new(),
            found: Arc::new(InternedList::default()),
            in_blocks,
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
            CopyStep::Find(grouping) => {
                self.find(querier)?;
                // Scraped series have no digest outside the first slot, and no two copies of them are equal.
                match grouping.filter(|_| self.copies.iter().all(|copy| copy.digest.is_some())) {
                    Some(grouping) => CopyAnswer::Groups(self.summarize(&grouping)),
                    None => CopyAnswer::List(self.list(None)),
                }
            }
            CopyStep::List(groups) => CopyAnswer::List(self.list(Some(&groups))),
            CopyStep::Send(listed) => CopyAnswer::Chunks(self.chunks(&listed)?),
            CopyStep::Read(order) => self.read(order, &querier.limits, stop)?,
        })
    }

    /// Finds the copies in the head, and makes one copy of all that the blocks have of a series and slot.
    fn find(&mut self, querier: &LocalQuerier) -> Result<(), QueryError> {
        let window = window(&self.plan.selects()[self.request.what.input], self.request.params.lookback_ms);
        (self.found, self.copies) = querier.head.find(&self.matchers, &window).map_err(declined)?;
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
            self.copies.push(SeriesCopy { hash, slot: series.slot, times: Times::Unknown, digest });
        }
        if self.copies.iter().any(|copy| copy.slot.is_foreign()) {
            return Err(declined("another producer wrote some of it"));
        }
        Ok(self.memory.add(COPY_BYTES * self.copies.len() as u64)?)
    }

    /// Number of the copies in the head.
    pub(super) fn in_head(&self) -> usize {
        self.copies.len() - self.in_blocks.len()
    }

    fn summarize(&mut self, grouping: &Grouping) -> CopyGroups {
        for part in self.copies.chunks(GROUPED_AT_ONCE) {
            cooperative::yield_now();
            self.groups.extend(grouping.groups(part.iter().map(|copy| copy.hash)));
        }
        let mut groups = vec![(0u32, 0u64); 1 << grouping.bits()];
        for (copy, group) in self.copies.iter().zip(&self.groups) {
            let (count, sum) = &mut groups[usize::from(*group)];
            let words = [copy.hash, copy.digest.map_or(0, NonZeroU64::get)].map(u64::to_le_bytes);
            *count += 1;
            *sum = sum.wrapping_add(xxh3_64_with_seed(words.as_flattened(), copy.slot.0.into()));
        }
        CopyGroups { has_head: self.in_head() > 0, groups }
    }

    /// Lists the copies of some groups, or all.
    fn list(&mut self, groups: Option<&CopyBits>) -> CopyList {
        let (mut kinds, mut numbers, mut all) = (Vec::<CopyKind>::new(), HashMap::new(), Vec::new());
        let (in_head, mut number) = (self.in_head(), 0);
        let is_wanted =
            |at: usize| groups.is_none_or(|set| self.groups.get(at).is_some_and(|g| set.has((*g).into())));
        for (at, copy) in self.copies.iter().enumerate().filter(|(at, _)| is_wanted(*at)) {
            let kind = CopyKind { slot: copy.slot, times: copy.times, is_in_blocks: at >= in_head };
            // The series of one target are usually next to each other.
            if kinds.get(number as usize) != Some(&kind) {
                number = *numbers.entry(kind).or_insert_with(|| {
                    kinds.push(kind);
                    kinds.len() as u32 - 1
                });
            }
            all.push((copy.hash, copy.digest.map_or(0, NonZeroU64::get), number, at as u32));
        }
        cooperative::yield_now();
        all.sort_unstable_by_key(|copy| copy.0);
        self.listed = all.iter().map(|copy| copy.3).collect();
        CopyList {
            copies: all
                .into_iter()
                .map(|(hash, digest, kind, _)| ListedCopy { hash, digest, kind })
                .collect(),
            kinds,
        }
    }

    /// For each copy, whether it is one of these listed ones.
    pub(super) fn by_position(&self, listed: &CopyBits) -> Vec<bool> {
        let mut is_chosen = vec![false; self.copies.len()];
        self.listed.iter().enumerate().for_each(|(n, at)| is_chosen[*at as usize] = listed.has(n));
        is_chosen
    }

    /// The copies in the head at the positions that are wanted.
    pub(super) fn read_head(&self, wanted: &dyn Fn(usize) -> bool) -> Result<InternedList, QueryError> {
        let list = self.found.read(wanted).map_err(declined)?;
        self.memory.add(chunk_memory_bytes(&list.chunks))?;
        Ok(list)
    }

    fn chunks(&self, listed: &CopyBits) -> Result<Vec<CopyChunks>, QueryError> {
        let (is_chosen, in_head) = (self.by_position(listed), self.in_head());
        let head = self.read_head(&|at| is_chosen[at])?;
        let of_head = head.series.iter().map(|s| (s.hash, s.slot, head.chunks_of(s)));
        let blocks = (in_head..).zip(&self.in_blocks).filter(|(at, _)| is_chosen[*at]);
        let of_blocks = blocks.map(|(at, s)| (self.copies[at].hash, s.slot, &s.chunks[..]));
        Ok(of_head
            .chain(of_blocks)
            .map(|(hash, slot, chunks)| CopyChunks { hash, slot, chunks: chunks.to_vec() })
            .collect())
    }
}
