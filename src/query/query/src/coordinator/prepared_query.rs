//! A query in two stages, for callers that decide themselves when it runs and for which of its steps.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::ClusterView;
use koios_metric_usage::{LastUse, MetricUsage, Reader, Reads};
use koios_model::{METRIC_NAME, Matcher};
use koios_promql::{Expr, QueryParams, QueryPlan, Select, parse};
use koios_scheduler::{Deadline, HeavyQuery, Purpose, Requester};
use koios_tenant::{CapacityUse, TenantScope};

use crate::coordinator::querier::{Querier, QueryRequest, QueryResponse, QueryTimings};
use crate::coordinator::shared_selects::BatchPart;
use crate::coordinator::tenants::check_query_length;
use crate::request::error::QueryError;
use crate::request::missing_range::MissingRange;
use crate::request::pending_requests::PendingRequests;
use crate::request::query_options::{MaxResolution, QueryOptions};
use crate::request::query_trace::QueryTrace;
use crate::request::spared_nodes::SparedNodes;
use crate::request::thresholds::Work;
use crate::samples::sample_reader::counts_events;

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
    /// When its time is over.
    pub deadline: Deadline,
    /// What the caller knows to be missing, by `Select::id`.
    pub known_gaps: Vec<(usize, MissingRange)>,
    pub(super) batch_part: Option<Arc<BatchPart>>,
    _memory: CapacityUse,
}

/// Memory for the trees and patterns of all queries that wait or run, bytes.
pub(super) const PARSED_BYTES_MAX: u64 = 128 << 20;
/// A query that needs less is not counted, bytes.
const PARSED_BYTES_FREE: usize = 64 << 10;
/// A byte of a query takes at most about this many as a tree and a plan, without patterns.
const PARSED_FACTOR: usize = 4;

/// How a prepared query is evaluated.
#[derive(Clone)]
pub struct EvaluationSetup {
    /// The nodes that are asked.
    pub view: Arc<ClusterView>,
    /// For whom they read.
    pub requester: Requester,
    /// Receives where the data came from.
    pub trace: QueryTrace,
    /// Whether free processors may help.
    pub is_parallel: bool,
    /// Whether it is likely to read few samples.
    pub is_small: bool,
    /// From `Querier::spared_nodes`.
    pub spared: Option<Arc<SparedNodes>>,
    /// Into how many shards an aggregation is divided where it can be.
    pub shards: usize,
    /// For a query that gives way to others.
    pub heavy: Option<Arc<HeavyQuery>>,
    /// `SiteRequest::version`: sites then send the version of their data with their rows.
    pub version_request: Vec<u8>,
}

/// One evaluation of a query.
pub(super) struct RunningQuery {
    pub view: Arc<ClusterView>,
    pub exclude_local: bool,
    pub resolution_ms: i64,
    pub options: QueryOptions,
    pub id: String,
    pub plan: Arc<QueryPlan>,
    pub query: String,
    pub params: QueryParams,
    pub deadline: Deadline,
    pub known_gaps: Vec<(usize, MissingRange)>,
    pub pending: PendingRequests,
    pub setup: EvaluationSetup,
    pub batch_part: Option<Arc<BatchPart>>,
    is_simple: bool,
}

impl RunningQuery {
    /// Whether no other node can be asked.
    pub fn is_alone(&self) -> bool {
        self.view.members.values().all(|m| m.name == self.view.me || !m.can_answer())
    }

    /// The work to evaluate this many fetched series. Chunks of blocks are in memory, because their checksums were just verified.
    pub fn work(&self, series: usize) -> Work {
        if !self.is_simple {
            return Work::UNBOUNDED;
        }
        let QueryParams { start_ms, end_ms, step_ms, lookback_ms, .. } = self.params;
        let steps_in = |ms: i64| ms.checked_div(step_ms).unwrap_or(0).unsigned_abs() as usize + 1;
        let steps = steps_in(end_ms.saturating_sub(start_ms));
        let window_ms = self.plan.selects().iter().map(|s| s.hints.range_ms).fold(lookback_ms, i64::max);
        // A byte of a chunk counts for every step that looks at it, and costs half of one of a message.
        let bytes =
            (self.setup.trace.fetched_bytes() as usize).saturating_mul(steps.min(steps_in(window_ms)));
        Work::series(series)
            .max(Work::lookups(steps.saturating_mul(series + 1)))
            .max(Work::scanned(bytes / 2))
    }
}

/// What a query takes from the series of a select. `None` if it only counts the series of each metric.
fn reads_of(select: &Select) -> Option<Reads> {
    match select.hints.func.as_str() {
        "count" if select.hints.by && select.hints.grouping == [METRIC_NAME] => None,
        "count" => Some(Reads::Labels),
        _ => Some(Reads::Samples),
    }
}

impl Querier {
    /// Which metrics were read through this node, and through the peers as far as it has learned that.
    pub fn usage(&self) -> &MetricUsage {
        &self.usage
    }

    /// Notes that a client or a rule reads the series of a selector. Queries and the StoreAPI do that themselves.
    pub fn note_use(
        &self,
        reader: Reader,
        reads: Reads,
        tenants: Option<&TenantScope>,
        matchers: &[Matcher],
    ) {
        self.usage.note(tenants, matchers, reads, LastUse { at_ms: self.clock.now_ms(), reader });
    }

    /// Parses and plans a query. Its time limit begins now.
    ///
    /// # Errors
    /// When the query is invalid, covers more time than its tenants may read, or finds no room.
    pub async fn prepare(&self, request: QueryRequest) -> Result<PreparedQuery, QueryError> {
        let query = self.prepare_unnoted(request).await?;
        for select in query.plan.selects() {
            if let Some(reads) = reads_of(select) {
                self.note_use(Reader::Query, reads, query.request.options.tenants.as_ref(), &select.matchers);
            }
        }
        Ok(query)
    }

    /// `prepare` without noting that the metrics are read.
    pub(super) async fn prepare_unnoted(
        &self,
        mut request: QueryRequest,
    ) -> Result<PreparedQuery, QueryError> {
        let (params, resolution_ms) = (self.params(&request), self.resolution(&request));
        let (text, planned) = (request.query.clone(), params.clone());
        let read = move || {
            let expr = parse(&text)?;
            Ok::<_, QueryError>((Arc::new(QueryPlan::new(&expr, &planned)?), expr))
        };
        let is_quick = koios_promql::is_quick_to_parse(&request.query);
        let (plan, expr) = if is_quick { read()? } else { self.run_on_pool(read).await?? };
        // A resolution that the request names is obeyed, as in Thanos.
        let is_chosen_here = !matches!(request.options.resolution, MaxResolution::Fixed(_));
        let resolution_ms =
            if is_chosen_here && plan.selects().iter().any(counts_events) { 0 } else { resolution_ms };
        let matchers = plan.selects().iter().flat_map(|select| &select.matchers);
        request.options.site_labels =
            self.site_labels(&request.options, matchers.clone(), |name| expr.names_label(name));
        let scope = request.options.tenants.as_ref();
        if let Some(scope) = scope {
            super::tenants::check_not_blocked(scope, &request.query, &expr)?;
            check_query_length(scope, &plan, &params)?;
        }
        let bytes = request.query.len() * PARSED_FACTOR + matchers.map(Matcher::memory_bytes).sum::<usize>();
        let mut memory = self.parsed_memory.begin(scope);
        if bytes > PARSED_BYTES_FREE && !memory.take(bytes as u64) {
            let why = "too many long queries, or queries with large regular expressions, are in progress. Try again later";
            return Err(QueryError::Overloaded(why.to_owned()));
        }
        let deadline =
            self.deadline().within(request.timeout_ms.map_or(Duration::MAX, Duration::from_millis));
        Ok(PreparedQuery {
            request,
            expr,
            params,
            plan,
            resolution_ms,
            deadline,
            known_gaps: Vec::new(),
            batch_part: None,
            _memory: memory,
        })
    }

    /// The usual setup, with the current view.
    pub fn setup(&self, trace: QueryTrace) -> EvaluationSetup {
        EvaluationSetup {
            view: self.view(),
            requester: Requester::new(Purpose::Other, 0),
            trace,
            is_parallel: true,
            is_small: false,
            spared: None,
            shards: 1,
            heavy: None,
            version_request: Vec::new(),
        }
    }

    /// Fetches and evaluates the steps in an inclusive `range`, without waiting for a permit. The response still has to pass
    /// `decide_query` or `decide_rule`.
    ///
    /// # Errors
    /// As `query`.
    pub async fn evaluate(
        &self,
        query: &PreparedQuery,
        range: (i64, i64),
        setup: &EvaluationSetup,
    ) -> Result<QueryResponse, QueryError> {
        let begun_ns = self.clock.mono_ns();
        let run = self.begin(query, range, setup).await?;
        let executed = HeavyQuery::scope(setup.heavy.clone(), self.execute_with_memory(&run)).await;
        let is_late = run.deadline.time_left().is_zero();
        let (response, fetched_ns) = executed.map_err(|e| if is_late { e.after_deadline() } else { e })?;
        let timings = QueryTimings {
            queue_ns: 0,
            fetch_ns: fetched_ns.saturating_sub(begun_ns),
            eval_ns: self.clock.mono_ns().saturating_sub(fetched_ns),
        };
        Ok(QueryResponse { timings, ..response })
    }

    /// An id that is unique in the cluster, and for which `FragmentRequest::has_several_selects` holds.
    pub(super) fn id_for_several_selects(&self, view: &ClusterView) -> String {
        let generation = view.local_member().map_or(0, |me| me.generation);
        format!("{:x}/{}", xxhash_rust::xxh64::xxh64(view.me.as_bytes(), generation), self.query_id())
    }

    /// Plans some steps of a query, and pins the nodes that are asked.
    pub(super) async fn begin(
        &self,
        query: &PreparedQuery,
        (start_ms, end_ms): (i64, i64),
        setup: &EvaluationSetup,
    ) -> Result<RunningQuery, QueryError> {
        let request = &query.request;
        let params = QueryParams { start_ms, end_ms, ..query.params.clone() };
        let plan = if params == query.params {
            query.plan.clone()
        } else {
            Arc::new(QueryPlan::new(&query.expr, &params)?)
        };
        let mint = plan.selects().iter().map(|select| select.min_time_ms).min().unwrap_or(i64::MAX);
        let view = self.after_returns(setup.view.clone(), mint, end_ms).await;
        let (view, exclude_local) = request.options.filter_view(view);
        let batch_part = query.batch_part.clone().filter(|_| Arc::ptr_eq(&plan, &query.plan));
        let id = match &batch_part {
            Some(part) => part.query_id().to_owned(),
            None if plan.selects().len() > 1 => self.id_for_several_selects(&setup.view),
            None => self.query_id(),
        };
        Ok(RunningQuery {
            view,
            exclude_local,
            resolution_ms: query.resolution_ms,
            id,
            plan,
            query: request.query.clone(),
            options: request.options.clone(),
            params,
            deadline: query.deadline.clone(),
            known_gaps: query.known_gaps.clone(),
            pending: PendingRequests::default(),
            setup: setup.clone(),
            batch_part,
            is_simple: koios_promql::is_quick_to_parse(&request.query) && query.expr.is_simple(),
        })
    }
}
