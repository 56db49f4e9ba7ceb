//! Fetches the small selects of queries that begin together as one, as those of the rule groups of a tick do.
//!
//! Selects of similar times have a **union**, which reads the series of any of them. A select is small if it was at the last
//! evaluation of its query. If a union is too large or fails, each of its selects is fetched alone, so limits, errors and
//! pushdown are those of the single select.

mod readers;
mod select_union;

use std::sync::{Arc, Weak};

use hashbrown::HashMap;
use koios_chunk::{Encoding, InternedList};
use koios_model::Matcher;
use koios_promql::{QueryPlan, Select, SeriesSet};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::coordinator::prepared_query::{PreparedQuery, RunningQuery};
use crate::coordinator::querier::Querier;
use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::select::SelectResult;
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::missing_range::{MissingRange, Remedy};
use crate::request::query_trace::{QueryTrace, SourceCost};
use crate::request::select_params::SelectParams;
use crate::request::thresholds::{Thresholds, Work};
use crate::stats::count;
use crate::traits::run_on_pool;
use select_union::{LastFetch, Place, SIZE_MAX, SelectUnion, SmallSelect};

/// A union that has grown since the last evaluation is given up at this many bytes.
const FETCHED_BYTES_MAX: u64 = 32 * SIZE_MAX;
/// A select that took longer is shared only within its group, so that it delays no other. Nanoseconds.
const SLOW_NS: u64 = 1_000_000_000;
/// Most sizes that a group remembers. Templates can make a new query at each evaluation.
const SIZES_MAX: usize = 16_384;
/// A batch with this many selects takes no further query. Each select is compared with all unions.
const SELECTS_MAX: usize = 512;

/// The sizes of the selects of a rule group that were small at their last evaluation, by a hash of their query.
#[derive(Debug, Default)]
pub struct SelectSizes(Mutex<HashMap<u64, LastFetch>>);

/// For each tenant, the batch that takes further queries.
#[derive(Debug, Default)]
pub(super) struct OpenBatches(Mutex<HashMap<Option<String>, Weak<Batch>>>);

/// Queries that have begun together.
#[derive(Debug, Default)]
struct Batch {
    query_id: String,
    /// The plan and the id of each small select.
    selects: Mutex<Vec<(Arc<QueryPlan>, usize, LastFetch)>>,
    unions: std::sync::OnceLock<(Vec<Union>, Vec<Option<Place>>)>,
}

type Union = (SelectUnion, OnceCell<Option<FetchedUnion>>);

#[derive(Debug)]
struct FetchedUnion {
    list: InternedList,
    /// For each series, a bit for each selector that matches it.
    readers: Vec<u64>,
    gaps: Vec<MissingRange>,
}

/// The part of one query in a batch.
#[derive(Debug)]
pub(super) struct BatchPart {
    batch: Arc<Batch>,
    sizes: Arc<SelectSizes>,
    /// For each select its key in `sizes`, and its position in the batch.
    selects: Vec<(u64, Option<usize>)>,
}

impl BatchPart {
    /// All queries of a batch have one id, so that their unions and their other selects see one state of each head.
    pub(super) fn query_id(&self) -> &str {
        &self.batch.query_id
    }

    /// Remembers a select that was fetched in this time, if it can be shared at the next evaluation.
    pub(super) fn record(
        &self,
        select: &Select,
        fetched: &SelectResult,
        duration_ns: u64,
        thresholds: &Thresholds,
    ) {
        let (here, elsewhere) = (fetched.series.size(), fetched.evaluated);
        let (series, bytes) = (here.0.saturating_add(elsewhere.0), here.1.saturating_add(elsewhere.1));
        let is_plain = fetched.content.resolution_ms == 0 && !has_damage(&fetched.gaps);
        if is_plain && series < thresholds.pushdown_series_min as u64 && bytes < SIZE_MAX {
            let mut sizes = self.sizes.0.lock();
            if sizes.len() == SIZES_MAX {
                sizes.clear();
            }
            let slow_group = (duration_ns >= SLOW_NS).then(|| Arc::as_ptr(&self.sizes).addr());
            // So a union has half of the series of a small select.
            let series_size = 2 * SIZE_MAX / thresholds.small_series_max as u64;
            sizes.insert(
                self.selects[select.id].0,
                LastFetch { size: series * series_size + bytes, slow_group },
            );
        }
    }
}

fn has_damage(gaps: &[MissingRange]) -> bool {
    gaps.iter().any(|gap| gap.remedy == Remedy::RestoreBlock)
}

impl Querier {
    /// Has a query share its selects with the others of its tenants for which this is called at the same time. They must have
    /// the same options.
    pub async fn share_selects(&self, query: &mut PreparedQuery, sizes: &Arc<SelectSizes>) {
        let scope = query.request.options.tenants.as_ref();
        // What endpoints send, and which of them are missing, depends on the single select.
        if !self.coordinator.endpoints.is_empty() || scope.is_some_and(|scope| scope.selectors().is_some()) {
            return;
        }
        let tenants = scope.map(ToString::to_string);
        let part = {
            let mut all = self.open_batches.0.lock();
            let open = all.entry(tenants.clone()).or_default();
            let new = || Batch { query_id: self.id_for_several_selects(&self.view()), ..Batch::default() };
            let batch = open.upgrade().filter(|batch| batch.selects.lock().len() < SELECTS_MAX);
            let batch = batch.unwrap_or_else(|| Arc::new(new()));
            *open = Arc::downgrade(&batch);
            let text = xxh3_64_with_seed(query.request.query.as_bytes(), query.params.lookback_ms as u64);
            let add = |select: &Select| {
                let (key, mut small) = (text ^ select.id as u64, batch.selects.lock());
                let last = sizes.0.lock().get(&key).copied().filter(|_| small.len() < 2 * SELECTS_MAX);
                small.extend(last.map(|last| (query.plan.clone(), select.id, last)));
                (key, last.map(|_| small.len() - 1))
            };
            BatchPart { selects: query.plan.selects().iter().map(add).collect(), batch, sizes: sizes.clone() }
        };
        // The others join meanwhile. None does once anything is read, so each sees all that was written before it began.
        tokio::task::yield_now().await;
        let mut all = self.open_batches.0.lock();
        if all.get(&tenants).is_some_and(|open| open.as_ptr() == Arc::as_ptr(&part.batch)) {
            all.remove(&tenants);
        }
        // A select that fails is not recorded again.
        part.selects.iter().for_each(|(key, _)| _ = sizes.0.lock().remove(key));
        query.batch_part = Some(Arc::new(part));
    }

    /// The union of a select, and the position of its selector there.
    fn union_of<'a>(&self, run: &'a RunningQuery, select: &Select) -> Option<(&'a Union, usize)> {
        let part = run.batch_part.as_ref()?;
        let at = part.selects[select.id].1?;
        let (unions, places) = part.batch.unions.get_or_init(|| {
            let selects = std::mem::take(&mut *part.batch.selects.lock());
            let catalogue = self.coordinator.local_querier.catalogue.load();
            let of_tenant =
                &self.restricted(SelectParams::default(), run.options.tenants.as_ref()).matchers[..];
            let (unions, places) =
                select_union::plan(&Vec::from_iter(selects.iter().map(|(plan, id, last)| {
                    let Select { matchers, min_time_ms, max_time_ms, .. } = &plan.selects()[*id];
                    let range = (*min_time_ms, *max_time_ms);
                    let sent = std::cell::LazyCell::new(|| [matchers, of_tenant].concat());
                    let is_read = |meta: &Arc<_>| catalogue.may_match(meta, &sent);
                    let has_blocks = catalogue.blocks_in(range.0, range.1).any(is_read);
                    SmallSelect { matchers, range, last: *last, has_blocks }
                })));
            (unions.into_iter().map(|union| (union, OnceCell::new())).collect(), places)
        });
        places[at].map(|place| (&unions[place.union], place.selector))
    }

    /// The series of a select from its union. `None` if it has to be fetched alone.
    pub(super) async fn fetch_shared(
        &self,
        run: &RunningQuery,
        select: &Select,
        params: &SelectParams,
    ) -> Result<Option<SelectResult>, QueryError> {
        let union = self.union_of(run, select);
        let Some((((union, cell), selector), of_tenant)) =
            union.zip(params.matchers.strip_prefix(&select.matchers[..]))
        else {
            return Ok(None);
        };
        let fetch = || Box::pin(self.fetch_union(run, params, union, of_tenant));
        let Some(FetchedUnion { list, readers, gaps }) = cell.get_or_init(fetch).await else {
            count(&self.coordinator.stats.share_failed);
            return Ok(None);
        };
        count(&self.coordinator.stats.shared);
        let own = list.series.iter().zip(readers).filter(|(_, bits)| *bits >> selector & 1 == 1);
        let own = list.within(own.map(|(series, _)| series), params.mint, params.maxt);
        let (series, bytes) = (own.series.len() as u64, own.chunk_bytes());
        params.trace.add(&run.view.me, "shared", SourceCost { series, bytes, ..SourceCost::default() });
        let merged = self.coordinator.merge(vec![own], params, false).await?;
        params.check_size(merged.series.len() as u64, bytes)?;
        let gaps = gaps.iter().filter_map(|gap| gap.within(params.mint, params.maxt));
        let gaps = gaps.filter(|gap| super::completeness::concerns(gap, &run.view, params)).collect();
        Ok(Some(SelectResult { gaps, ..merged }))
    }

    /// `params` are those of any of its selects. `of_tenant` are the matchers that each of them gets beside its own.
    async fn fetch_union(
        &self,
        run: &RunningQuery,
        params: &SelectParams,
        union: &SelectUnion,
        of_tenant: &[Matcher],
    ) -> Option<FetchedUnion> {
        let (data, (mint, maxt)) = (&self.coordinator.local_querier, union.range);
        let needed: Arc<[_]> = union.selectors().map(|matchers| [matchers, of_tenant].concat()).collect();
        let catalogue = data.catalogue.load_full();
        let is_read = |meta: &&Arc<_>| needed.iter().any(|matchers| catalogue.may_match(meta, matchers));
        let sources = 1 + catalogue.blocks_in(mint, maxt).filter(is_read).count() as u64;
        let select = SelectParams {
            mint,
            maxt,
            matchers: of_tenant.to_vec(),
            needed,
            series_max: params.series_max.min(data.thresholds.small_series_max as u64 * sources),
            bytes_max: params.bytes_max.min(FETCHED_BYTES_MAX),
            trace: QueryTrace::default(),
            ..params.clone()
        };
        let budget = FetchBudget::new(select.bytes_max, data.memory.request());
        let fetched = self.coordinator.fetch_lists(&run.view, &select, SeriesForm::Chunks, &budget).await;
        let log =
            |e: &QueryError| tracing::debug!(query = run.query, err = %e, "selects are fetched one by one");
        let (lists, gaps) = fetched.inspect_err(log).ok()?;
        let mut list = InternedList::default();
        lists.into_iter().for_each(|more| list.append(more.series));
        // Damage may be in the series of one select only. Downsampled series need `finest_samples`.
        if has_damage(&gaps) || list.chunks.iter().any(|chunk| chunk.encoding == Encoding::Aggregate) {
            return None;
        }
        let work = if union.selectors().flatten().any(Matcher::needs_automaton) {
            Work::UNBOUNDED
        } else {
            Work::NONE
        };
        let added = of_tenant.len();
        let divide = move || {
            let selectors = select.needed.iter().map(|matchers| &matchers[..matchers.len() - added]);
            FetchedUnion { readers: readers::of_series(selectors, &list), list, gaps }
        };
        run_on_pool(data.pool_for(work), divide).await.ok()
    }
}
