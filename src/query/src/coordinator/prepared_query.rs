//! A query in two stages, for callers that decide themselves when it runs and for which of its steps.

use std::sync::Arc;

use koios_cluster::ClusterView;
use koios_promql::{Expr, QueryParams, QueryPlan, parse};

use crate::coordinator::querier::{Querier, QueryRequest, QueryResponse, QueryTimings};
use crate::pause_hook::{PAUSE_HOOK, PauseHook};
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::pending_requests::PendingRequests;
use crate::request::query_options::QueryOptions;
use crate::request::query_trace::QueryTrace;

/// A query that was parsed and planned.
#[derive(Debug)]
pub struct PreparedQuery {
    /// What was asked.
    pub request: QueryRequest,
    /// Its syntax tree.
    pub expr: Expr,
    /// Times, limits and options, with the defaults of this node.
    pub params: QueryParams,
    /// The plan for all steps.
    pub plan: Arc<QueryPlan>,
    /// The coarsest resolution to read, milliseconds between samples.
    pub resolution_ms: i64,
    /// When its time is over, monotonic nanoseconds.
    pub deadline_ns: u64,
}

/// How a prepared query is evaluated.
#[derive(Clone)]
pub struct EvaluationSetup {
    /// The nodes that are asked.
    pub view: Arc<ClusterView>,
    /// Receives where the data came from.
    pub trace: QueryTrace,
    /// Whether free processors may help.
    pub is_parallel: bool,
    /// Into how many shards an aggregation is divided where it can be.
    pub shards: usize,
    /// For a query that gives way to others.
    pub pause: Option<PauseHook>,
}

/// One evaluation of a query.
pub(super) struct RunningQuery {
    pub view: Arc<ClusterView>,
    pub exclude_local: bool,
    pub resolution_ms: i64,
    pub terms: QueryOptions,
    pub id: String,
    pub plan: Arc<QueryPlan>,
    pub query: String,
    pub params: QueryParams,
    pub deadline_ns: u64,
    pub partial: bool,
    pub pending: PendingRequests,
    pub setup: EvaluationSetup,
}

impl Querier {
    /// Parses and plans a query. Its time limit begins now.
    ///
    /// # Errors
    /// When the query is invalid.
    pub fn prepare(&self, request: QueryRequest) -> Result<PreparedQuery, QueryError> {
        let expr = parse(&request.query)?;
        if let Some(scope) = &request.terms.tenants {
            let length = request.end_ms.abs_diff(request.start_ms);
            scope.check(koios_tenant::Resource::QueryLength, length).map_err(QueryError::BadData)?;
        }
        let (params, resolution_ms) = (self.params(&request), self.resolution(&request));
        let plan = Arc::new(QueryPlan::new(&expr, &params)?);
        let timeout_ms = request.timeout_ms.unwrap_or(u64::MAX).min(self.limits().timeout_ms);
        let deadline_ns = self.clock.mono_ns().saturating_add(timeout_ms.saturating_mul(1_000_000));
        Ok(PreparedQuery { request, expr, params, plan, resolution_ms, deadline_ns })
    }

    /// The usual setup, with the current view.
    pub fn setup(&self, trace: QueryTrace) -> EvaluationSetup {
        EvaluationSetup { view: self.view(), trace, is_parallel: true, shards: 1, pause: None }
    }

    /// Fetches and evaluates the steps from `start_ms` to `end_ms`, without waiting for a permit.
    ///
    /// # Errors
    /// As `query`.
    pub async fn evaluate(
        &self,
        query: &PreparedQuery,
        (start_ms, end_ms): (i64, i64),
        setup: &EvaluationSetup,
    ) -> Result<QueryResponse, QueryError> {
        let (request, begun_ns) = (&query.request, self.clock.mono_ns());
        let params = QueryParams { start_ms, end_ms, ..query.params.clone() };
        let plan = match params == query.params {
            true => query.plan.clone(),
            false => Arc::new(QueryPlan::new(&query.expr, &params)?),
        };
        let (view, exclude_local) = request.terms.filter_view(setup.view.clone());
        let run = RunningQuery {
            view,
            exclude_local,
            resolution_ms: query.resolution_ms,
            id: self.query_id(),
            plan,
            query: request.query.clone(),
            terms: request.terms.clone(),
            params,
            deadline_ns: query.deadline_ns,
            partial: request.partial.unwrap_or(self.limits().partial_response),
            pending: PendingRequests::default(),
            setup: setup.clone(),
        };
        let form = if run.terms.allow_pushdown() { SeriesForm::Lazy } else { SeriesForm::Chunks };
        let executed = PAUSE_HOOK.scope(setup.pause.clone(), self.execute_with_memory(&run, form)).await;
        let is_late = self.clock.mono_ns() >= run.deadline_ns;
        let (output, gaps, fetched_ns) =
            executed.map_err(|e| if is_late { e.after_deadline() } else { e })?;
        let timings = QueryTimings {
            queue_ns: 0,
            fetch_ns: fetched_ns.saturating_sub(begun_ns),
            eval_ns: self.clock.mono_ns().saturating_sub(fetched_ns),
        };
        Ok(QueryResponse { output, gaps, timings })
    }
}
