//! A holder's side of a pushdown: which copies of series it has in its head and in a bucket of its own.
//!
//! What was found is kept until the last step, which is in `evaluate`. A head drops samples only when they are in a
//! block. So after each step the node checks that the blocks it answers for have got no further samples, and names
//! the blocks that were cut lately. A failure is an answer too.

use std::sync::Arc;

use hashbrown::HashMap;
use koios_chunk::{SeriesCopy, Window};
use koios_model::{Labels, Matcher};
use koios_promql::{QueryPlan, Select, parse};
use koios_store::served_block::match_external_labels;
use koios_store::{BlockRanges, CatalogueView, PrefetchDepth};

use crate::leaf::fragment_reader::{BlockRead, FragmentReader, StopReason};
use crate::leaf::local_querier::{FETCH_SHARE, LocalQuerier, deadline};
use crate::request::copies::{CopyAnswer, CopyBits, CopyReply, CopyStep};
use crate::request::copy_groups::Grouping;
use crate::request::error::QueryError;
use crate::request::fragment::{FragmentRequest, MissingPart, SeriesForm};
use crate::request::fragment_limits::FragmentSize;
use crate::request::pushdown::PushdownRequest;
use crate::samples::sample_reader::SampleReader;
use crate::samples::site_share::no_series;
use crate::stats::count;
use crate::traits::{CancelFlag, FoundSeries, HeadReader, run_cancellable};

/// Memory for a copy that was found, without its samples, bytes.
const FOUND_BYTES: u64 = 40;

/// The copies that this node has for a request. Their positions are those in the head, and then the rows of `in_blocks`.
pub(crate) struct HeldCopies {
    pub(super) request: Arc<PushdownRequest>,
    pub(super) plan: QueryPlan,
    pub(super) reader: Arc<FragmentReader>,
    pub(super) sample_reader: SampleReader,
    pub(super) grouping: Grouping,
    pub(super) found: Box<dyn FoundSeries>,
    pub(super) in_blocks: Vec<BlockRead>,
    /// What these were found in.
    catalogue: Arc<CatalogueView>,
    /// The group of each copy that has samples.
    pub(super) groups: Vec<Option<u16>>,
    /// The copies with irregular times that the summary has decoded, by position.
    pub(super) decoded: HashMap<usize, SeriesCopy>,
    /// The positions of the copies that were listed, each with that of its entry in the list.
    pub(super) listed: Vec<(u32, u32)>,
}

impl HeldCopies {
    /// Whether a new block may have samples that a head has dropped meanwhile. One that merges known blocks has none.
    fn is_outdated(&self, now: &CatalogueView) -> Result<bool, StopReason> {
        let known = self.catalogue.blocks();
        let blocks = own_blocks(now, &self.request, &self.reader)?;
        let mut new =
            blocks.keys().filter(|id| !known.contains_key(id)).map(|id| &now.blocks()[id].compaction.parents);
        Ok(new.any(|parents| parents.is_empty() || parents.iter().any(|p| !known.contains_key(&p.ulid))))
    }
}

/// The blocks that only this node reads for a request.
fn own_blocks(
    catalogue: &CatalogueView,
    request: &PushdownRequest,
    reader: &FragmentReader,
) -> Result<BlockRanges, StopReason> {
    let scope = &request.scope;
    if !catalogue.status().former_ranges(scope.mint, scope.maxt, scope.max_resolution_ms).is_empty() {
        return Err(declined("some of it is in a former bucket"));
    }
    if scope.whole_bucket {
        request.blocks(catalogue, &reader.matchers).map_err(declined)
    } else {
        Ok(BlockRanges::new())
    }
}

/// The error for a request that this node does not take part in.
pub(super) fn declined(why: impl ToString) -> StopReason {
    QueryError::Internal(why.to_string()).into()
}

/// Declines if an external label would replace another value in the head.
fn check_external_labels(
    head: &dyn HeadReader,
    external: &Labels,
    window: &Window,
) -> Result<(), StopReason> {
    for (name, value) in external {
        let values = head.label_values(name, &[], window.mint, window.maxt).map_err(declined)?;
        if values.to_vec().iter().any(|stored| stored != value) {
            return Err(replaced_label(name));
        }
    }
    Ok(())
}

/// Keys leave out external labels, so series that differ only in one would pass for copies.
fn replaced_label(name: &str) -> StopReason {
    declined(format!("series have their own values of the external label {name}"))
}

/// Fails if anything is missing.
pub(super) fn check_whole(missing: &[MissingPart]) -> Result<(), StopReason> {
    missing.first().map_or(Ok(()), |part| Err(declined(format!("a block is missing: {}", part.detail))))
}

/// The work of a step for the compute pool.
type StepWork = Box<dyn FnOnce(&CancelFlag) -> Result<(CopyAnswer, HeldCopies), StopReason> + Send>;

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
        let (querier, is_last) = (self.clone(), matches!(step, CopyStep::Read(_)));
        let answered = async {
            let work = self.prepare(request, held, step).await?;
            let job = move |stop: &CancelFlag| {
                let (answer, held) = work(stop)?;
                if let CopyAnswer::Series(list) = &answer {
                    // Encoding copies all chunks, also those in mapped files.
                    held.reader.memory.add(list.chunk_bytes()).map_err(QueryError::from)?;
                }
                let answer =
                    if held.is_outdated(&querier.catalogue.load())? { CopyAnswer::Outdated } else { answer };
                let moved = querier.recently_cut_blocks(&held.request.scope);
                Ok(((!is_last).then_some(held), finish(CopyReply { answer, moved })))
            };
            run_cancellable(&*self.pool, job).await?
        };
        answered.await.unwrap_or_else(|halt: StopReason| {
            let e = QueryError::from(halt);
            let answer =
                e.no_memory().map_or_else(|| CopyAnswer::Declined(e.to_string()), CopyAnswer::NoMemory);
            (None, finish(CopyReply { answer, moved: Vec::new() }))
        })
    }

    /// Fetches what a step reads of blocks.
    async fn prepare(
        &self,
        request: &Arc<PushdownRequest>,
        held: Option<HeldCopies>,
        step: CopyStep,
    ) -> Result<StepWork, StopReason> {
        Ok(match (held, step) {
            (None, CopyStep::Find { grouping, has_replicas, selector }) => {
                self.prepare_find(request, grouping, has_replicas, selector).await?
            }
            (None, _) | (_, CopyStep::Find { .. }) => return Err(declined("the steps are out of order")),
            (Some(mut held), CopyStep::List(groups)) => {
                Box::new(move |_| Ok((CopyAnswer::List(held.list(&groups)?), held)))
            }
            (Some(held), CopyStep::Send(listed)) => Box::new(move |stop| {
                Ok((CopyAnswer::Series(held.read(&CopyBits::default(), &listed, Vec::new(), stop)?), held))
            }),
            (Some(held), CopyStep::Read(mut order)) => {
                let mut shared = Vec::new();
                if let Some(share) = order.blocks.take() {
                    if share.ranges.len() != request.scope.blocks.len() {
                        return Err(declined("the time ranges do not fit to the blocks"));
                    }
                    let blocks = request.scope.blocks.iter().copied().zip(share.ranges.clone()).collect();
                    let (groups, grouping) = (order.groups.clone(), held.grouping.clone());
                    let choose = move |read: &mut BlockRead| {
                        let (of_rows, rows) = (read.groups(share.by_target, &grouping), &read.table.rows);
                        read.rows.retain(|at| {
                            share.contains(&groups, of_rows[*at as usize], rows[*at as usize].key)
                        });
                    };
                    shared = self.fetch_chosen(&held.reader, blocks, choose).await?;
                }
                Box::new(move |stop| Ok((held.evaluate(*order, shared, stop)?, held)))
            }
        })
    }

    /// The first step. The query is planned with the limits of this node.
    async fn prepare_find(
        &self,
        request: &Arc<PushdownRequest>,
        grouping: Grouping,
        has_replicas: bool,
        selector: Vec<Matcher>,
    ) -> Result<StepWork, StopReason> {
        count(&self.served.fragments);
        let (scope, mut params) = (&request.scope, request.params.clone());
        (params.limits.bytes_max, params.limits.series_max) = (self.limits.bytes_max, self.limits.series_max);
        let plan = QueryPlan::new(&parse(&request.query).map_err(declined)?, &params).map_err(declined)?;
        let is_meant = |s: &&Select| (s.min_time_ms, s.max_time_ms) == (scope.mint, scope.maxt);
        let select = plan
            .selects()
            .get(request.what.input)
            .filter(is_meant)
            .ok_or_else(|| declined("no such select"))?;
        let mut matchers = select.matchers.clone();
        let share = request.reader.share.as_ref().map(|share| Arc::new(share.restrict(&mut matchers)));
        let tenants =
            request.reader.tenants.as_ref().map(|tenants| Arc::new(tenants.restrict(&mut matchers)));
        matchers.extend(selector);
        let sample_reader = SampleReader { tenants, share, ..request.reader.clone() }.for_select(
            &plan,
            select,
            params.lookback_ms,
            scope.max_resolution_ms,
        );
        // If the bucket is late, the coordinator needs time for a result without those blocks.
        let reader = self.reader(
            FragmentRequest { series_max: u64::MAX, timeout: scope.timeout / 2, ..scope.clone() },
            matchers,
            SeriesForm::Chunks,
        );
        let reader = Arc::new(FragmentReader {
            replica_labels: request.reader.replica_labels.clone(),
            external: self.head_labels(scope),
            ..reader
        });
        let newest_at = (select.hints.range_ms == 0 && !has_replicas)
            .then(|| scope.mint.saturating_add(params.lookback_ms - 1));
        let window = Window { mint: scope.mint, maxt: scope.maxt, newest_at };
        let catalogue = self.catalogue.load_full();
        let in_blocks = self.fetch_chosen(&reader, own_blocks(&catalogue, request, &reader)?, |_| ()).await?;
        let (head, request) = (self.head_states.head_for(&self.head, scope), request.clone());
        Ok(Box::new(move |_| {
            let stored = match_external_labels(&reader.external, &reader.matchers)
                .unwrap_or_else(|| vec![no_series()].into());
            check_external_labels(&*head, &reader.external, &window)?;
            let found = head
                .find(&stored, &window, &reader.names_beside_key(Default::default()))
                .map_err(declined)?;
            reader.memory.add(FOUND_BYTES * found.keys().len() as u64).map_err(QueryError::from)?;
            let (groups, decoded, listed) = Default::default();
            let mut held = HeldCopies {
                request,
                plan,
                reader,
                sample_reader,
                grouping,
                found,
                in_blocks,
                catalogue,
                groups,
                decoded,
                listed,
            };
            Ok((CopyAnswer::Groups(held.summarize()?), held))
        }))
    }

    /// Opens blocks, and fetches the chunks of the series that `choose` keeps.
    async fn fetch_chosen(
        &self,
        reader: &Arc<FragmentReader>,
        blocks: BlockRanges,
        choose: impl Fn(&mut BlockRead) + Send + 'static,
    ) -> Result<Vec<BlockRead>, StopReason> {
        if blocks.is_empty() {
            return Ok(Vec::new());
        }
        let (until, missing) = (deadline(&reader.scope, FETCH_SHARE), &mut Vec::new());
        let blocks = self.open_blocks(blocks, Vec::new(), &reader.scope, missing).await;
        check_whole(missing)?;
        let blocks = self.find_in_blocks(reader, blocks, until, missing, choose).await?;
        if let Some(name) = blocks.iter().find_map(|read| read.table.replaced.as_ref()) {
            return Err(replaced_label(name));
        }
        let blocks = self
            .prefetch(reader, blocks, PrefetchDepth::Chunks, FragmentSize::default(), until, missing)
            .await?;
        check_whole(missing).map(|()| blocks)
    }
}
