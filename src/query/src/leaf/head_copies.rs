//! The leaf's side of a pushdown over heads: which copies of series its head has, and rows or chunks of the chosen
//! ones.
//!
//! The series found are kept until the request ends. Declines whenever blocks of this node may have some of the data:
//! then the head is not all that the node has.

use std::cell::Cell;
use std::sync::Arc;

use koios_chunk::{SeriesChunks, SeriesCopy, Window};
use koios_model::{Labels, SampleColumns};
use koios_promql::{EvalError, PushdownPart, QueryControl, QueryPlan, Select, SeriesReader, SeriesSet};

use crate::leaf::local_querier::LocalQuerier;
use crate::request::error::QueryError;
use crate::request::fragment::FragmentRequest;
use crate::request::fragment_limits::FragmentSize;
use crate::request::pushdown::{CopyChoice, PushdownRequest, PushdownResult};
use crate::samples::merge::{MergedSeries, show_to_tenants};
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
                let mut series = held.found.read(&wanted).map_err(|e| QueryError::Internal(e.to_string()))?;
                show_to_tenants(&mut series, tenant.as_deref());
                refused.get().map_or(Ok(series), |e| Err(QueryError::from(e)))
            };
            let sent = read(&|at| choice.send.has(at))?;
            let series = read(&|at| choice.evaluate.has(at))?;
            let mut tally = FragmentSize::default();
            sent.iter().chain(&series).for_each(|s| tally.add(s));
            tally.check(&held.scope, &limits)?;
            let control = stop.control(memory.clone());
            // Every series is there once, so there is nothing to merge.
            let series = series.into_iter().map(MergedSeries::from).collect();
            Ok::<_, QueryError>((rows(&held.plan, &held.what, UnsortedSeries(series), &control)?, sent))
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

/// Series in no particular order.
struct UnsortedSeries(Vec<MergedSeries>);

impl SeriesSet for UnsortedSeries {
    fn len(&self) -> usize {
        self.0.len()
    }

    fn is_sorted(&self) -> bool {
        false
    }

    fn reader<'a>(&'a self, _: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a> {
        Box::new(self)
    }
}

impl SeriesReader for &UnsortedSeries {
    fn labels(&mut self, at: usize) -> Result<Labels, EvalError> {
        Ok(self.0[at].labels.clone())
    }

    fn read(
        &mut self,
        at: usize,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<Labels, EvalError> {
        let series = &self.0[at];
        series
            .read_deduplicated(mint, maxt, out)
            .map_err(|e| EvalError::Source(format!("{}: {e}", series.labels)))?;
        Ok(series.labels.clone())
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
