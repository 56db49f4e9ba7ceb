//! Plans a select, then fetches it: makes the estimate, lets `route` choose, and follows the route and its fallbacks.
//!
//! Three decisions concern several selects and come first: the nodes that `target_routing` leaves out, what other `sites`
//! evaluate, and the unions of `shared_selects`.

mod route;
pub(super) mod target_routing;

use std::sync::Arc;

use koios_cluster::ClusterView;
use koios_model::Matcher;
use koios_promql::{PushdownParts, Select};
use koios_store::ExternalLabelMode;
use koios_store::served_block::match_external_labels;

pub use self::route::Route;
use self::route::{SelectEstimate, Sources};
use crate::coordinator::prepared_query::RunningQuery;
use crate::coordinator::pushdown::{FetchedInput, QueryInput};
use crate::coordinator::querier::{Querier, QueryRequest};
use crate::coordinator::select::Coordinator;
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::pushdown::Fallback;
use crate::request::query_trace::QueryTrace;
use crate::request::select_params::SelectParams;
use crate::request::thresholds::Work;
use crate::traits::run_on_pool;

/// How a select of a query would be fetched now.
#[derive(Clone, Debug)]
pub struct SelectPlan {
    /// Its matchers and times.
    pub select: Select,
    /// Whether other sites are first asked to evaluate their series. The route is then for the case that they decline.
    pub asks_sites: bool,
    /// The first route.
    pub route: Route,
}

impl RunningQuery {
    /// One of its selects. `parts` are those that other nodes can evaluate.
    pub(super) fn input<'a>(&'a self, select: &Select, parts: &'a [PushdownParts]) -> QueryInput<'a> {
        let part = parts.iter().find(|part| part.input == select.id);
        QueryInput { query: &self.query, params: &self.params, select: select.id, part }
    }
}

impl Querier {
    /// The plans of the selects of a query. No other node is asked, and no metric counts as read.
    ///
    /// # Errors
    /// As `prepare`.
    pub async fn explain(&self, request: QueryRequest) -> Result<Vec<SelectPlan>, QueryError> {
        let query = self.prepare_unnoted(request).await?;
        let range = (query.params.start_ms, query.params.end_ms);
        let run = self.begin(&query, range, &self.setup(QueryTrace::default())).await?;
        let wants = self.selects_of(&run);
        let parts = run.plan.pushdown_parts();
        let push_down = self.limits().push_down;
        let asks_sites = push_down && !self.shares(&run, &wants).is_empty();
        let mut plans = Vec::new();
        for (select, params) in run.plan.selects().iter().zip(&wants) {
            let route =
                self.route_of(&run, run.input(select, &parts), params, push_down && !run.is_alone()).await;
            plans.push(SelectPlan { select: select.clone(), asks_sites, route });
        }
        Ok(plans)
    }

    pub(super) async fn route_of(
        &self,
        run: &RunningQuery,
        input: QueryInput<'_>,
        select: &SelectParams,
        may_push_down: bool,
    ) -> Route {
        if may_push_down {
            Box::pin(self.coordinator.plan(&run.view, input, select)).await
        } else {
            Route::AllCopies(None)
        }
    }
}

impl Coordinator {
    /// Fetches the input of a query, by pushdown if it is large and no endpoint has a part of it.
    ///
    /// # Errors
    /// As `select`.
    pub async fn fetch_input(
        &self,
        view: &Arc<ClusterView>,
        input: QueryInput<'_>,
        select: &SelectParams,
    ) -> Result<FetchedInput, QueryError> {
        let route = self.plan(view, input, select).await;
        self.follow(route, view, input, select).await
    }

    async fn plan(&self, view: &ClusterView, input: QueryInput<'_>, select: &SelectParams) -> Route {
        let selectors = select.by_selector();
        let sources = match self.holders(view, &input.request(select), select, &mut Vec::new()) {
            Ok(None) => Sources::ThisNode,
            Ok(Some(holders)) => Sources::Holders {
                others: holders.others,
                blocks: holders.blocks.len(),
                series_samples: holders.series_samples(select) as usize,
            },
            Err(Fallback::Endpoints) if selectors.is_none() => Sources::WithEndpoints,
            Err(reason) => Sources::Unfit(reason),
        };
        let mut series_here = 0;
        if matches!(sources, Sources::Holders { .. } | Sources::WithEndpoints) {
            for part in selectors.as_deref().unwrap_or(std::slice::from_ref(select)) {
                series_here += self.matching_here(part).await;
            }
        }
        let estimate = SelectEstimate {
            sources,
            series_here,
            wants_rows: input.wants_rows(select),
            series_max: select.series_max,
        };
        Route::choose(&estimate, &self.local_querier.thresholds)
    }

    /// About how many series of this node's head match.
    async fn matching_here(&self, select: &SelectParams) -> usize {
        let local = &self.local_querier;
        let external = if select.label_mode == ExternalLabelMode::All {
            local.block_pool.own_labels()
        } else {
            Default::default()
        };
        let Some(matchers) = match_external_labels(&external, &select.matchers).map(Vec::from) else {
            return 0;
        };
        let work = match local.head.matching_at_most(&matchers) {
            0 => return 0,
            _ if matchers.iter().any(Matcher::needs_automaton) => Work::UNBOUNDED,
            bound => Work::counted(bound),
        };
        let head = local.head.clone();
        run_on_pool(local.pool_for(work), move || head.matching(&matchers)).await.unwrap_or(0)
    }

    /// Tries a route, and then its fallbacks.
    pub(super) async fn follow(
        &self,
        mut route: Route,
        view: &Arc<ClusterView>,
        input: QueryInput<'_>,
        select: &SelectParams,
    ) -> Result<FetchedInput, QueryError> {
        loop {
            let fetched = match route {
                Route::AllCopies(reason) => {
                    if let Some(reason) = reason {
                        self.record_fallback(select, reason, reason.to_string());
                    }
                    Some(FetchedInput::Series(self.select(view, select, SeriesForm::Chunks).await?))
                }
                Route::Trial { series_max } => self.try_all_copies(view, select, series_max).await?,
                Route::Pushdown { series } => Box::pin(self.push_down(view, input, select, series)).await?,
                // Only the `Querier` can evaluate what the endpoints send.
                Route::BesideEndpoints { .. } => None,
            };
            if let Some(fetched) = fetched {
                return Ok(fetched);
            }
            route = route.fallback();
        }
    }

    /// `None` if the select exceeds a limit, such as this lower one.
    async fn try_all_copies(
        &self,
        view: &Arc<ClusterView>,
        select: &SelectParams,
        series_max: usize,
    ) -> Result<Option<FetchedInput>, QueryError> {
        let small =
            SelectParams { series_max: series_max as u64, trace: QueryTrace::default(), ..select.clone() };
        let fetched = self.select(view, &small, SeriesForm::Chunks).await;
        if let Err(QueryError::Limit(_)) = fetched {
            return Ok(None);
        }
        select.trace.add_all(&small.trace);
        Ok(Some(FetchedInput::Series(fetched?)))
    }
}
