//! The leaf's side of a pushdown over heads: which copies of series its head has, and rows or chunks of the chosen
//! ones.
//!
//! The series found are kept until the request ends. Declines whenever blocks of this node may have some of the data:
//! then the head is not all that the node has.

use std::cell::Cell;
use std::sync::Arc;

use koios_chunk::{SeriesChunks, SeriesCopy, Window};
use koios_promql::{PushdownPart, QueryControl, QueryPlan, Select, SeriesSet};

use crate::leaf::local_querier::LocalQuerier;
use crate::request::error::QueryError;
use crate::request::fragment::FragmentRequest;
use crate::request::fragment_limits::FragmentSize;
use crate::request::pushdown::{CopyChoice, PushdownRequest, PushdownResult};
use crate::samples::head_series::{HeadSeries, sorted_list};
use crate::samples::merge::{MergedList, show_to_tenants};
use crate::samples::sample_reader::SampleReader;
use crate::stats::count;
use crate::traits::{FoundSeries, run_cancellable};

/// Typical memory of a series with some hours of samples, bytes.
const SERIES_BYTES: u64 = 1024;

/// Copies of matching series, and the request they belong to.
pub(crate) struct HeldSeries {
    pub copies: Vec<SeriesCopy>,
    found: Arc<dyn FoundSeries>,
    plan: Arc<QueryPlan>,
    what: PushdownPart,
    scope: FragmentRequest,
}

/// The samples that a select reads.
pub(crate) fn window(select: &Select, lookback_ms: i64) -> Window {
    let (mint, maxt) = (select.min_time_ms, select.max_time_ms);
    let newest_at = (select.hints.range_ms == 0).then(|| mint.saturating_add(lookback_ms - 1));
    Window { mint, maxt, newest_at }
}

impl LocalQuerier {
    /// Finds the copies of series that a part of a query reads. The inner error says why this node declines.
    ///
    /// # Errors
    /// When the query is invalid or the compute pool is full.
    pub(crate) async fn find_copies(
        &self,
        request: &PushdownRequest,
    ) -> Result<Result<HeldSeries, String>, QueryError> {
        count(&self.served.fragments);
        let plan = Arc::new(self.plan_of(request)?);
        let what = request.what.clone();
        let Some(select) = plan.selects().get(what.input) else { return Ok(Err("no such part".into())) };
        let (matchers, window) = (request.matchers(select), window(select, request.params.lookback_ms));
        let scope = FragmentRequest { mint: window.mint, maxt: window.maxt, ..request.scope.clone() };
        let head = self.head.clone();
        let found = run_cancellable(&*self.pool, move |_| head.find(&matchers, &window)).await?;
        let (found, copies) = match found {
            Ok(found) => found,
            Err(error) => return Ok(Err(error.to_string())),
        };
        if self.has_blocks(request, &scope) {
            return Ok(Err("blocks may have some of it".to_owned()));
        }
        if copies.iter().any(|c| c.slot.is_foreign()) {
            return Ok(Err("another producer wrote some of it".to_owned()));
        }
        Ok(Ok(HeldSeries { copies, found, plan, what, scope }))
    }

    /// Evaluates some copies and returns the chunks of others, as chosen by the coordinator.
    ///
    /// # Errors
    /// When a limit is exceeded or the compute pool is full.
    pub(crate) async fn answer(
        &self,
        request: &PushdownRequest,
        held: HeldSeries,
        choice: CopyChoice,
    ) -> Result<(PushdownResult, Vec<SeriesChunks>), QueryError> {
        let (limits, scope) = (self.limits.clone(), held.scope.clone());
        let (memory, tenant) = (Arc::new(self.memory.request()), request.tenant.clone());
        let answer = run_cancellable(&*self.pool, move |stop| {
            let read = |chosen: &dyn Fn(usize) -> bool| {
                let refused = Cell::new(None);
                let wanted = |at| {
                    if refused.get().is_some() || !chosen(at) {
                        return false;
                    }
                    refused.set(memory.add(SERIES_BYTES).err());
                    true
                };
                let list = held.found.read(&wanted).map_err(|e| QueryError::Internal(e.to_string()))?;
                refused.get().map_or(Ok(list), |e| Err(QueryError::from(e)))
            };
            let (sent, evaluated) = (read(&|at| choice.send.has(at))?, read(&|at| choice.evaluate.has(at))?);
            let mut tally = FragmentSize::default();
            for list in [&sent, &evaluated] {
                list.series.iter().for_each(|series| tally.add(list.chunks_of(series)));
            }
            tally.check(&held.scope, &limits)?;
            let mut sent: Vec<SeriesChunks> = sent.into_series().collect();
            show_to_tenants(&mut sent, tenant.as_deref());
            let is_as_stored = tenant.as_ref().is_none_or(|scope| scope.is_default());
            let reader = SampleReader { tenants: tenant, ..SampleReader::default() };
            let series = if is_as_stored { HeadSeries::new(evaluated, &reader) } else { Err(evaluated) };
            let control = stop.control(memory.clone());
            let rows = match series {
                Ok(series) => rows(&held.plan, &held.what, series, &control),
                Err(list) => {
                    let list = MergedList::new(vec![sorted_list(list, &memory)?], reader);
                    rows(&held.plan, &held.what, list, &control)
                }
            };
            Ok::<_, QueryError>((rows?, sent))
        });
        let (rows, sent) = answer.await??;
        // What the head dropped while it was read is in a block by now.
        let rows = if self.has_blocks(request, &scope) { Err("a block appeared".to_owned()) } else { rows };
        Ok((rows, sent))
    }

    fn has_blocks(&self, request: &PushdownRequest, scope: &FragmentRequest) -> bool {
        let catalogue = self.catalogue.load();
        !catalogue.was_read()
            || !request.blocks_beside_heads(&catalogue, (scope.mint, scope.maxt)).is_empty()
            || !catalogue.status().former_ranges(scope.mint, scope.maxt, koios_store::PREFER_RAW).is_empty()
    }
}

/// Evaluates a part of a query over a set of series.
pub(crate) fn rows(
    plan: &QueryPlan,
    what: &PushdownPart,
    set: impl SeriesSet + 'static,
    control: &QueryControl,
) -> Result<PushdownResult, QueryError> {
    let rows = plan.evaluate_part(what, Box::new(set), control)?;
    Ok(rows.ok_or_else(|| "pushdown would lose series".to_owned()))
}
