//! Fetches the selects of a query, some at a time, as series or as the rows of a pushdown.

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use koios_promql::{PushdownParts, PushdownRows, QueryInputs, Select};

use crate::coordinator::prepared_query::RunningQuery;
use crate::coordinator::pushdown::FetchedInput;
use crate::coordinator::querier::Querier;
use crate::coordinator::select::SelectResult;
use crate::coordinator::select_plan::Route;
use crate::request::error::QueryError;
use crate::request::select_params::SelectParams;

/// Selects of one query that are fetched at the same time.
const SELECTS_IN_FLIGHT: usize = 4;
/// The same for a small query, whose selects travel to a peer in one message.
const SMALL_SELECTS_IN_FLIGHT: usize = 32;

/// What was fetched for a query.
#[derive(Default)]
pub(super) struct FetchedInputs {
    /// For each select.
    pub selects: Vec<SelectResult>,
    pub pushed: Vec<(PushdownParts, Vec<Vec<PushdownRows>>)>,
}

impl FetchedInputs {
    /// Takes the series and rows for the engine.
    pub fn take(&mut self) -> QueryInputs {
        let series = self.selects.iter_mut().map(|select| Box::new(select.take_series()) as _).collect();
        QueryInputs { series, pushed: std::mem::take(&mut self.pushed) }
    }
}

impl Querier {
    /// Fetches the selects that are needed; the others stay empty. Without `parts` there is no pushdown.
    pub(super) fn fetch_inputs<'a>(
        &'a self,
        run: &'a RunningQuery,
        wants: &'a [SelectParams],
        is_needed: &'a (dyn Fn(usize) -> bool + Sync),
        parts: Option<Vec<PushdownParts>>,
    ) -> BoxFuture<'a, Result<FetchedInputs, QueryError>> {
        Box::pin(async move {
            let (selects, parts) = (run.plan.selects(), parts.filter(|_| !run.is_alone()));
            let needed = Vec::from_iter(selects.iter().filter(|select| is_needed(select.id)));
            let begun_ns = self.clock.mono_ns();
            let fetches =
                Vec::from_iter(needed.iter().map(|s| self.fetch(run, s, &wants[s.id], parts.as_deref())));
            let at_once = if run.setup.is_small { SMALL_SELECTS_IN_FLIGHT } else { SELECTS_IN_FLIGHT };
            let fetched: Vec<_> = stream::iter(fetches).buffered(at_once).try_collect().await?;
            let mut all = FetchedInputs::default();
            all.selects.resize_with(selects.len(), SelectResult::default);
            for (select, input) in needed.into_iter().zip(fetched) {
                all.selects[select.id] = match input {
                    FetchedInput::Series(selected) if select.hints.range_ms > 0 => selected,
                    FetchedInput::Series(selected) => {
                        let times = (select.min_time_ms, select.max_time_ms);
                        self.mark_outdated(selected, times, run.params.lookback_ms).await?
                    }
                    FetchedInput::Rows(part, rows, selected) => {
                        all.pushed.push((part, rows));
                        selected
                    }
                };
                all.selects[select.id].series.overlap = run.setup.trace.overlap.clone();
                if let Some(part) = &run.batch_part {
                    let thresholds = &self.coordinator.local_querier.thresholds;
                    part.record(select, &all.selects[select.id], self.clock.mono_ns() - begun_ns, thresholds);
                }
            }
            Ok(all)
        })
    }

    async fn fetch(
        &self,
        run: &RunningQuery,
        select: &Select,
        params: &SelectParams,
        parts: Option<&[PushdownParts]>,
    ) -> Result<FetchedInput, QueryError> {
        if let Some(selected) = self.fetch_shared(run, select, params).await? {
            return Ok(FetchedInput::Series(selected));
        }
        let input = run.input(select, parts.unwrap_or_default());
        let mut route = self.route_of(run, input, params, parts.is_some()).await;
        if let Route::BesideEndpoints { series } = route {
            if let Some(fetched) = Box::pin(self.fetch_beside_endpoints(run, input, params, series)).await? {
                return Ok(fetched);
            }
            route = route.fallback();
        }
        Box::pin(self.coordinator.follow(route, &run.view, input, params)).await
    }
}
