//! Fetches the small selects of queries that begin together as one, as those of the rules of a group do.
//!
//! Selects of the same times have a **union**, which reads the series of any of them. If it is too large or fails, each of them is
//! fetched alone, so limits, errors and pushdown are those of the single select.

mod select_union;

use std::borrow::Cow;
use std::sync::{Arc, Weak};

use koios_chunk::{Encoding, InternedList};
use koios_model::Matcher;
use koios_promql::{Select, SeriesSet};
use koios_store::CatalogueView;
use koios_tenant::STORED_LABEL;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::coordinator::prepared_query::{PreparedQuery, RunningQuery};
use crate::coordinator::pushdown::{SERIES_MIN, SMALL_SERIES_MAX};
use crate::coordinator::querier::Querier;
use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::select::SelectResult;
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::missing_range::{MissingRange, Remedy};
use crate::request::query_trace::{QueryTrace, SourceCost};
use crate::request::select_params::SelectParams;
use crate::stats::count;
use select_union::SelectUnion;

/// Most series of a union in this node's head, and most values. Peers may have twice as many series.
const SIZE_MAX: usize = SMALL_SERIES_MAX as usize / 2;
/// A select that cannot have more series is not counted: sixteen such selects fit into a union.
const FEW_SERIES: usize = SIZE_MAX / 16;
/// A longer select costs more for its samples than for its requests, milliseconds.
const RANGE_MAX_MS: u64 = 3_600_000;
/// Most matchers of a select. Each is compared with all those of its union.
const MATCHERS_MAX: usize = 32;
/// Most unions of a batch. Each select is compared with all of them.
const UNIONS_MAX: usize = 64;

/// Where queries of the same tenants and options meet.
#[derive(Debug, Default)]
pub struct SharedSelects(Mutex<Weak<Batch>>);

/// Queries that have begun together.
#[derive(Debug)]
struct Batch {
    query_id: String,
    unions: Mutex<Vec<Union>>,
}

#[derive(Debug)]
struct Union {
    range: (i64, i64),
    selects: SelectUnion,
    /// Only a head is read for several selectors at once.
    has_blocks: bool,
    size: usize,
    fetched: Arc<OnceCell<Option<FetchedUnion>>>,
}

#[derive(Debug)]
struct FetchedUnion {
    list: InternedList,
    /// For each series, a bit for each member that matches it.
    readers: Vec<u64>,
    gaps: Vec<MissingRange>,
    cost: SourceCost,
}

/// The part of one query in a batch.
#[derive(Debug)]
pub(super) struct BatchPart {
    batch: Arc<Batch>,
    /// For each select its union, and its position among the members of that.
    places: Vec<Option<(usize, usize)>>,
}

impl BatchPart {
    /// All queries of a batch have one id, so that their unions and their other selects see one state of each head.
    pub(super) fn query_id(&self) -> &str {
        &self.batch.query_id
    }
}

impl Union {
    /// Adds a select if it fits, and returns its position.
    fn add(&mut self, select: &Select, size: usize) -> Option<usize> {
        if self.range != (select.min_time_ms, select.max_time_ms) || self.size + size > SIZE_MAX {
            return None;
        }
        self.selects.add(&select.matchers, self.has_blocks).inspect(|_| self.size += size)
    }
}

impl Batch {
    /// Adds a select if it is small. Returns its union, and its position there.
    fn add(&self, select: &Select, size: usize, catalogue: &CatalogueView) -> Option<(usize, usize)> {
        // Such a matcher changes those that are added for the tenant.
        let names_mark = select.matchers.iter().any(|m| m.name == STORED_LABEL);
        if names_mark
            || select.matchers.len() > MATCHERS_MAX
            || size >= SERIES_MIN
            || select.max_time_ms.abs_diff(select.min_time_ms) > RANGE_MAX_MS
        {
            return None;
        }
        let mut unions = self.unions.lock();
        let place =
            unions.iter_mut().enumerate().find_map(|(at, union)| Some((at, union.add(select, size)?)));
        if place.is_some() || unions.len() == UNIONS_MAX {
            return place;
        }
        let (range, selects) = ((select.min_time_ms, select.max_time_ms), SelectUnion::new(&select.matchers));
        let has_blocks = catalogue.blocks().values().any(|meta| meta.overlaps(range.0, range.1));
        unions.push(Union { range, selects, has_blocks, size, fetched: Arc::default() });
        Some((unions.len() - 1, 0))
    }
}

impl Querier {
    /// Has a query share its selects with the others for which this task calls it at the same time.
    pub async fn share_selects(&self, query: &mut PreparedQuery, shared: &SharedSelects) {
        let scope = query.request.options.tenants.as_ref();
        // What endpoints send, and which of them are missing, depends on the single select.
        if !self.coordinator.endpoints.is_empty() || scope.is_some_and(|scope| scope.selectors().is_some()) {
            return;
        }
        let data = &self.coordinator.local_querier;
        let size_of = |select: &Select| {
            let mut stored = Cow::from(&select.matchers);
            if let Some(scope) = scope {
                scope.restrict(stored.to_mut());
            }
            let series = data.series_at_most(stored, FEW_SERIES + 1..);
            let values = select.matchers.iter().filter_map(Matcher::named_values).map(<[String]>::len);
            values.fold(series, usize::max)
        };
        let part = {
            let mut open = shared.0.lock();
            let new =
                || Batch { query_id: self.id_for_several_selects(&self.view()), unions: Mutex::default() };
            let batch = open.upgrade().unwrap_or_else(|| Arc::new(new()));
            *open = Arc::downgrade(&batch);
            let place = |select| batch.add(select, size_of(select), &data.catalogue.load());
            BatchPart { places: query.plan.selects().iter().map(place).collect(), batch }
        };
        // The others join meanwhile. None does once anything is read, so each sees all that was written before it began.
        tokio::task::yield_now().await;
        *shared.0.lock() = Weak::new();
        query.batch_part = Some(Arc::new(part));
    }

    /// The series of a select from its union. `None` if it has to be fetched alone.
    pub(super) async fn fetch_shared(
        &self,
        run: &RunningQuery,
        select: &Select,
        params: &SelectParams,
    ) -> Result<Option<SelectResult>, QueryError> {
        let place = run.batch_part.as_ref().and_then(|part| Some((&part.batch, part.places[select.id]?)));
        let Some((batch, (union, member))) = place else { return Ok(None) };
        let cell = Some(&batch.unions.lock()[union])
            .filter(|u| u.selects.members.len() > 1)
            .map(|u| u.fetched.clone());
        let Some((cell, of_tenant)) = cell.zip(params.matchers.strip_prefix(&select.matchers[..])) else {
            return Ok(None);
        };
        let fetch =
            || Box::pin(self.fetch_union(run, params, batch.unions.lock()[union].selects.clone(), of_tenant));
        let Some(FetchedUnion { list, readers, gaps, cost }) = cell.get_or_init(fetch).await else {
            count(&self.coordinator.stats.share_failed);
            return Ok(None);
        };
        count(&self.coordinator.stats.shared);
        let mut readers = readers.iter();
        let own = list.filtered(|_| readers.next().is_some_and(|bits| bits >> member & 1 == 1));
        let (series, bytes) = (own.series.len() as u64, own.chunk_bytes());
        params.trace.add(&run.view.me, "shared", SourceCost { series, bytes, ..cost.clone() });
        let merged = self.coordinator.merge(vec![own], params, false).await?;
        params.check_size(merged.series.len() as u64, bytes)?;
        Ok(Some(SelectResult { gaps: gaps.clone(), ..merged }))
    }

    /// `params` are those of any member. `of_tenant` are the matchers that each of them gets beside its own.
    async fn fetch_union(
        &self,
        run: &RunningQuery,
        params: &SelectParams,
        selects: SelectUnion,
        of_tenant: &[Matcher],
    ) -> Option<FetchedUnion> {
        let restricted = |matchers: &Vec<Matcher>| [matchers, of_tenant].concat();
        let select = SelectParams {
            matchers: restricted(&selects.covering()),
            needed: selects.members.iter().filter(|_| !selects.is_exact).map(restricted).collect(),
            series_max: params.series_max.min(SMALL_SERIES_MAX),
            trace: QueryTrace::default(),
            ..params.clone()
        };
        let budget = FetchBudget::new(select.bytes_max, self.coordinator.local_querier.memory.request());
        let fetched = self.coordinator.fetch_lists(&run.view, &select, SeriesForm::Chunks, &budget).await;
        let log =
            |e: &QueryError| tracing::debug!(query = run.query, err = %e, "selects are fetched one by one");
        let (lists, gaps) = fetched.inspect_err(log).ok()?;
        let mut list = InternedList::default();
        lists.into_iter().for_each(|more| list.append(more));
        // Damage may be in the series of one select only. Downsampled series need `finest_samples`.
        if gaps.iter().any(|gap| gap.remedy == Remedy::RestoreBlock)
            || list.chunks.iter().any(|chunk| chunk.encoding == Encoding::Aggregate)
        {
            return None;
        }
        let is_slow = selects.own_matchers().any(|(matcher, _)| matcher.needs_automaton());
        let divide = move || (selects.readers(&list), list);
        let (readers, list) = if is_slow { self.run_on_pool(divide).await.ok()? } else { divide() };
        let blocks = select.trace.sources().into_values().flat_map(|cost| cost.blocks).collect();
        Some(FetchedUnion { list, readers, gaps, cost: SourceCost { blocks, ..SourceCost::default() } })
    }
}
