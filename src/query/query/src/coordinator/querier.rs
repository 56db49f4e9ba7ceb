//! The querier: entry point for HTTP, rules and the adapters to Thanos.
//!
//! Owns the life of a query: parse, plan, admit, pin a view, fetch every select, check completeness, and evaluate on
//! the compute pool. `request::missing_data` decides what missing data does to a response.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use koios_cluster::ClusterView;
use koios_model::{Clock, Matcher, Reloadable};
use koios_promql::{
    EngineOptions, EvalLimits, QueryControl, QueryOutput, QueryParams, QueryPlan, Select, SeriesSet,
    bare_notes, parse,
};
use koios_store::{ExternalLabelMode, SeriesShard};
use koios_tenant::{BLOCK_LABEL, Tenancy};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::coordinator::inputs::FetchedInputs;
use crate::coordinator::prepared_query::{PreparedQuery, RunningQuery};
use crate::coordinator::select::{Coordinator, SelectResult};
use crate::coordinator::sites::Partitions;
use crate::request::error::QueryError;
use crate::request::missing_data::{Answer, UnknownRows, decide};
use crate::request::missing_range::MissingRange;
use crate::request::query_options::{MaxResolution, QueryOptions};
use crate::request::query_trace::QueryTrace;
use crate::request::select_params::SelectParams;
use crate::request::thresholds::Work;
use crate::samples::replica_labels::ReplicaLabels;
use crate::samples::sample_reader::{SampleReader, lookback_of, resolution_of, resolution_warning};

use crate::stats::count;
use crate::traits::{PoolHelpers, QueryAdmission, run_on_pool};
use koios_scheduler::memory_queue::MemoryQueue;
use koios_scheduler::{Deadline, QueryClass};

/// The response without its timings, and the time when everything was fetched.
type Executed = Result<(QueryResponse, u64), QueryError>;

/// Limits and defaults for all queries of a node.
#[derive(Clone, Debug)]
pub struct QuerierLimits {
    /// Maximum duration of a query, milliseconds.
    pub timeout_ms: u64,
    /// How far back an instant selector looks, milliseconds.
    pub lookback_ms: i64,
    /// Step of a subquery without one, milliseconds.
    pub subquery_step_ms: Reloadable<i64>,
    /// Maximum size of the chunks that one select may fetch, bytes.
    pub fetch_bytes_max: u64,
    /// Whether other nodes may evaluate parts of queries, where that does not change the result.
    pub push_down: bool,
    /// Maximum number of samples that one select may fetch from one node.
    pub fetch_samples_max: u64,
    /// Limits of the evaluation.
    pub engine: EvalLimits,
    /// Optional features of the PromQL engine.
    pub options: EngineOptions,
    /// Labels that distinguish replicas, unless a request names others.
    pub replica_labels: ReplicaLabels,
    /// Whether range queries may read samples as coarse as a fifth of their step by default.
    pub auto_downsampling: bool,
    /// For requests that do not set `partial`.
    pub partial_response: Option<bool>,
}

/// A query from the API.
#[derive(Clone, Debug)]
pub struct QueryRequest {
    /// PromQL.
    pub query: String,
    /// First evaluation time, milliseconds.
    pub start_ms: i64,
    /// Last evaluation time, milliseconds.
    pub end_ms: i64,
    /// Step, milliseconds; 0 makes an instant query.
    pub step_ms: i64,
    /// Lookback if not the default, milliseconds.
    pub lookback_ms: Option<i64>,
    /// A shorter timeout, milliseconds.
    pub timeout_ms: Option<u64>,
    /// If data may be missing: whether to return what there is, or an error. `None` returns only what is right.
    pub partial: Option<bool>,
    /// Resolution, replicas, and what is left out.
    pub options: QueryOptions,
}

/// The response to a query.
#[derive(Debug)]
pub struct QueryResponse {
    /// Result and annotations.
    pub output: QueryOutput,
    /// What may be missing; empty if the response is complete.
    pub gaps: Vec<MissingRange>,
    /// The rows and steps that `gaps` may change.
    pub unknown: Vec<UnknownRows>,
    /// Duration of each stage.
    pub timings: QueryTimings,
}

/// Duration of each stage of a query, nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueryTimings {
    /// Waiting for a permit to run.
    pub queue_ns: u64,
    /// Fetching the series.
    pub fetch_ns: u64,
    /// Evaluating and sorting the result, including the wait for the compute pool.
    pub eval_ns: u64,
}

/// Answers queries over the whole cluster.
pub struct Querier {
    pub(crate) coordinator: Coordinator,
    views: watch::Receiver<Arc<ClusterView>>,
    admission: Arc<dyn QueryAdmission>,
    pub(crate) clock: Arc<dyn Clock>,
    limits: QuerierLimits,
    next_id: AtomicU64,
    pub(super) memory_queue: MemoryQueue,
    pub(super) tenancy: Option<Arc<Tenancy>>,
    pub(super) parsed_memory: Arc<koios_tenant::SharedCapacity>,
    pub(super) open_batches: super::shared_selects::OpenBatches,
    pub(super) demands: super::select_plan::target_routing::Demands,
    pub(super) usage: koios_metric_usage::MetricUsage,
}

impl Querier {
    /// A querier on top of a coordinator.
    pub fn new(
        coordinator: Coordinator,
        views: watch::Receiver<Arc<ClusterView>>,
        admission: Arc<dyn QueryAdmission>,
        clock: Arc<dyn Clock>,
        limits: QuerierLimits,
    ) -> Self {
        let memory_queue = MemoryQueue::new(coordinator.local_querier.peer_requests.clone());
        let parsed_memory = koios_tenant::SharedCapacity::new(super::prepared_query::PARSED_BYTES_MAX);
        Self {
            coordinator,
            views,
            admission,
            clock,
            limits,
            next_id: AtomicU64::new(1),
            memory_queue,
            tenancy: None,
            parsed_memory,
            open_batches: Default::default(),
            demands: Default::default(),
            usage: Default::default(),
        }
    }

    /// The current view, as a query would use it.
    pub fn view(&self) -> Arc<ClusterView> {
        let view = self.views.borrow().clone();
        self.coordinator.old_samples.correct(view)
    }

    /// Fetches the data for this querier.
    pub fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// The selects of a query with their matchers and time ranges.
    ///
    /// # Errors
    /// When the query is invalid.
    pub fn plan_selects(&self, request: &QueryRequest) -> Result<Vec<Select>, QueryError> {
        Ok(QueryPlan::new(&parse(&request.query)?, &self.params(request))?.selects().to_vec())
    }

    pub(super) fn params(&self, request: &QueryRequest) -> QueryParams {
        QueryParams {
            start_ms: request.start_ms,
            end_ms: request.end_ms,
            step_ms: request.step_ms,
            lookback_ms: request
                .lookback_ms
                .unwrap_or_else(|| lookback_of(self.limits.lookback_ms, self.resolution(request))),
            default_subquery_step_ms: self.limits.subquery_step_ms.get(),
            limits: self.limits.engine.clone(),
            options: koios_promql::EngineOptions {
                delayed_name_removal: self.limits.options.delayed_name_removal
                    || request.options.delays_name_removal,
                ..self.limits.options
            },
        }
    }

    /// The coarsest resolution to read, milliseconds between samples.
    pub(super) fn resolution(&self, request: &QueryRequest) -> i64 {
        request.options.resolution.millis(self.limits.auto_downsampling, request.step_ms)
    }

    /// The replica labels of a request.
    pub fn replica_labels(&self, options: &QueryOptions) -> ReplicaLabels {
        let configured = self.limits.replica_labels.clone();
        match &options.replica_labels {
            Some(names) => ReplicaLabels { names: names.as_slice().into(), is_named: true, ..configured },
            None => configured,
        }
    }

    /// Limits and defaults.
    pub fn limits(&self) -> &QuerierLimits {
        &self.limits
    }

    /// Whether reading these times may have to wait for a bucket: that of this node, or one behind an endpoint.
    pub(crate) fn is_old_data(&self, mint: i64, maxt: i64) -> bool {
        /// What the head of a Prometheus holds at most.
        const RECENT_MS: i64 = 3 * 3_600_000;
        mint < self.clock.now_ms() - RECENT_MS
            || self.coordinator.local_querier.catalogue.load().blocks_in(mint, maxt).next().is_some()
    }

    /// Whether a query may have to wait for a bucket, from this step on.
    pub fn reads_old_data(&self, query: &PreparedQuery, first_step: usize) -> bool {
        let skipped_ms = query.params.step_ms.saturating_mul(first_step as i64);
        query.plan.selects().iter().any(|s| {
            // The times of a selector with `@` do not follow the steps.
            let mint = s.min_time_ms.saturating_add(skipped_ms).min(s.max_time_ms);
            self.is_old_data(mint, s.max_time_ms)
        })
    }

    /// Parses, fetches and evaluates a query.
    ///
    /// # Errors
    /// See `QueryError`.
    pub async fn query(&self, request: QueryRequest) -> Result<QueryResponse, QueryError> {
        let query = self.prepare(request).await?;
        let asked_ns = self.clock.mono_ns();
        let timeout_ms = query.deadline.time_left().as_nanos().div_ceil(1_000_000) as u64;
        let class = QueryClass { reads_old_data: self.reads_old_data(&query, 0), ..QueryClass::default() };
        let _permit = self.admission.admit(class, timeout_ms).await?;
        let queue_ns = self.clock.mono_ns().saturating_sub(asked_ns);
        let range = (query.params.start_ms, query.params.end_ms);
        let mut response = self.evaluate(&query, range, &self.setup(QueryTrace::default())).await?;
        let QueryResponse { output, timings, .. } = &mut response;
        self.admission.record_answer(timings.fetch_ns, timings.eval_ns, output.stats.samples_queryable);
        timings.queue_ns = queue_ns;
        self.decide_query(&query, &mut response)?;
        Ok(response)
    }

    /// Removes from an evaluation what missing data may change.
    ///
    /// # Errors
    /// `Incomplete` if the response is refused.
    pub fn decide_query(
        &self,
        query: &PreparedQuery,
        response: &mut QueryResponse,
    ) -> Result<(), QueryError> {
        let QueryResponse { output, gaps, unknown, .. } = response;
        self.decide(Answer::Rows(&mut output.value, unknown), gaps, query.request.partial)
    }

    /// The same for a rule. The default of this node does not apply. Rows stay if the result `is_proven`.
    ///
    /// # Errors
    /// `Incomplete` if the rule takes only complete responses.
    pub fn decide_rule(
        &self,
        query: &PreparedQuery,
        response: &mut QueryResponse,
        is_proven: bool,
    ) -> Result<(), QueryError> {
        let QueryResponse { output, gaps, unknown, .. } = response;
        let answer = if is_proven { Answer::Findings } else { Answer::RuleRows(&mut output.value, unknown) };
        self.decide_and_count(answer, gaps, query.request.partial)
    }

    /// `partial` is that of the request.
    pub(super) fn decide(
        &self,
        answer: Answer<'_>,
        gaps: &[MissingRange],
        partial: Option<bool>,
    ) -> Result<(), QueryError> {
        self.decide_and_count(answer, gaps, partial.or(self.limits.partial_response))
    }

    fn decide_and_count(
        &self,
        answer: Answer<'_>,
        gaps: &[MissingRange],
        partial: Option<bool>,
    ) -> Result<(), QueryError> {
        let (decided, stats) = (decide(answer, gaps, partial), &self.coordinator.stats);
        if !gaps.is_empty() {
            count(if decided.is_ok() { &stats.partial } else { &stats.refused });
        }
        decided
    }

    /// The limit on running queries.
    pub fn admission(&self) -> &dyn QueryAdmission {
        &*self.admission
    }

    /// Fetches and evaluates, again if there was no memory.
    pub(super) fn execute_with_memory<'a>(&'a self, run: &'a RunningQuery) -> BoxFuture<'a, Executed> {
        Box::pin(self.with_retries(&run.deadline, |push_down| self.execute(run, push_down)))
    }

    async fn execute(&self, run: &RunningQuery, push_down: bool) -> Executed {
        let work = async {
            let mut wants = self.selects_of(run);
            let mut sites = Partitions::default();
            if push_down && !self.coordinator.endpoints.is_empty() {
                sites = Box::pin(self.evaluate_at_sites(run, &mut wants)).await?.unwrap_or_default();
            }
            let asks_few = run.is_alone() || run.setup.spared.is_some();
            let parts = (push_down && !asks_few).then(|| run.plan.pushdown_parts());
            let is_needed = |id: usize| sites.rows.is_empty() || sites.partitioning.is_outside[id];
            let inputs = self.fetch_inputs(run, &wants, &is_needed, parts).await?;
            Ok::<_, QueryError>((inputs, sites, wants))
        };
        // Not dropped before the error is made: it names the running requests.
        let mut work = std::pin::pin!(work);
        let worked = tokio::time::timeout(run.deadline.time_left(), &mut work).await;
        let (mut inputs, mut sites, wants) = worked.map_err(|_| QueryError::timeout(&run.pending))??;

        inputs.selects.iter_mut().zip(sites.selects.drain(..)).for_each(|(sum, more)| sum.add(more));
        let (mut thanos, mut warnings) = (run.options.named, Vec::new());
        let (mut gaps, mut unknown) = (Vec::new(), Vec::new());
        let is_explicit = matches!(run.options.resolution, MaxResolution::Fixed(_));
        for ((select, params), selected) in run.plan.selects().iter().zip(&wants).zip(&mut inputs.selects) {
            let SelectResult { content, gaps: more, .. } = selected;
            more.extend(run.known_gaps.iter().filter(|(id, _)| *id == select.id).map(|(_, gap)| gap.clone()));
            if !more.is_empty() {
                let is_shown = |name: &str, value: &str| self.shows_source_label(params, name, value);
                unknown.extend(UnknownRows::find(&run.plan, select, more, is_shown));
                gaps.append(more);
            }
            if content.needs_choice {
                params.trace.record_range_dependence();
            }
            thanos |= content.has_other_producers;
            if content.resolution_ms > params.max_resolution_ms {
                warnings.extend(resolution_warning(select, content.resolution_ms, is_explicit));
            }
        }
        gaps.dedup();
        let fetched_ns = self.clock.mono_ns();
        let mut output = self.evaluate_inputs(run, inputs, sites).await?;
        if output.has_unordered_ties {
            run.setup.trace.record_range_dependence();
        }
        if thanos {
            output.warnings = bare_notes(&output.warnings);
            output.infos = bare_notes(&output.infos);
        }
        warnings.sort();
        warnings.dedup();
        output.warnings.extend(warnings);
        Ok((QueryResponse { output, gaps, unknown, timings: QueryTimings::default() }, fetched_ns))
    }

    /// Whether the series of a source are sure to have one of its external labels in a result.
    fn shows_source_label(&self, select: &SelectParams, name: &str, value: &str) -> bool {
        self.coordinator.local_querier.block_pool.own_labels().get(name) != Some(value)
            && !select.reader.replica_labels.names.iter().any(|replica| replica == name)
            && ![BLOCK_LABEL, koios_block::meta::REPLICA_LABEL].contains(&name)
            && !name.starts_with("__")
    }

    /// What stops an evaluation, and the threads that may help it.
    pub(super) fn evaluation_tools(
        &self,
        run: &RunningQuery,
        wants_help: bool,
    ) -> (QueryControl, Arc<PoolHelpers>) {
        let deadline = run.deadline.clone();
        let memory = Arc::new(self.coordinator.local_querier.memory.request());
        let is_late = move || deadline.time_left().is_zero();
        let helpers = PoolHelpers {
            pool: self.coordinator.local_querier.pool.clone(),
            net: Handle::current(),
            is_allowed: wants_help && run.setup.is_parallel && !koios_scheduler::gives_way(),
        };
        (QueryControl::with_deadline(is_late).with_memory(memory), Arc::new(helpers))
    }

    async fn evaluate_inputs(
        &self,
        run: &RunningQuery,
        mut inputs: FetchedInputs,
        sites: Partitions,
    ) -> Result<QueryOutput, QueryError> {
        let has_rows = !inputs.pushed.is_empty() || !sites.rows.is_empty();
        let series = inputs.selects.iter().map(|select| select.series.len()).sum();
        let work = if has_rows { Work::UNBOUNDED } else { run.work(series) };
        let local = &self.coordinator.local_querier;
        let (control, helpers) = self.evaluation_tools(run, !local.is_quick(work));
        let _stop = CancelQueryOnDrop(control.clone());
        if run.setup.shards > 1
            && !has_rows
            && inputs.selects.len() == 1
            && let Some((by, labels)) = run.plan.shard_labels()
        {
            let shard = SeriesShard { index: 0, count: run.setup.shards as u64, by, labels };
            return self
                .evaluate_shards(run, Arc::new(inputs.selects.remove(0).series), shard, control, helpers)
                .await;
        }
        let series = inputs.selects.into_iter().map(|select| Box::new(select.series) as _).collect();
        let (plan, inputs) = (run.plan.clone(), koios_promql::QueryInputs { series, pushed: inputs.pushed });
        let job = move || {
            plan.evaluate_partitions(inputs, &sites.partitioning.names, sites.rows, &control, helpers)
        };
        Ok(run_on_pool(local.pool_for(work), job).await??)
    }

    /// The selects of a query, for the tenants that ask.
    pub(super) fn selects_of(&self, run: &RunningQuery) -> Vec<SelectParams> {
        let restricted = |select| self.restricted(select, run.options.tenants.as_ref());
        self.unrestricted_selects(run).into_iter().map(restricted).collect()
    }

    /// The selects of a query. They still have to pass `restricted`.
    pub(super) fn unrestricted_selects(&self, run: &RunningQuery) -> Vec<SelectParams> {
        let selects = run.plan.selects();
        let replica_labels = self.replica_labels(&run.options);
        let label_mode =
            if run.options.has_external_labels { ExternalLabelMode::All } else { Default::default() };
        let select = |s: &Select| {
            let max_resolution_ms = resolution_of(s, run.resolution_ms);
            SelectParams {
                deadline: run.deadline.clone(),
                requester: run.setup.requester,
                max_resolution_ms,
                label_mode,
                reader: SampleReader {
                    replica_labels: replica_labels.clone(),
                    keep_replicas: run.options.keep_replicas,
                    shard: run.options.shard.clone(),
                    ..SampleReader::default()
                }
                .for_select(&run.plan, s, run.params.lookback_ms, max_resolution_ms),
                hints: s.hints.clone(),
                is_small: run.setup.is_small,
                spared: run.setup.spared.clone(),
                exclude_local: run.exclude_local,
                outside: run.options.endpoint_options(),
                pending: run.pending.clone(),
                trace: run.setup.trace.clone(),
                ..self.select_within_limits(run.id.clone(), s.matchers.clone(), s.min_time_ms, s.max_time_ms)
            }
        };
        selects.iter().map(select).collect()
    }

    /// For a request that begins now and names no timeout.
    pub fn deadline(&self) -> Deadline {
        Deadline::after(self.clock.clone(), Duration::from_millis(self.limits().timeout_ms))
    }

    /// Runs a job on the compute pool.
    ///
    /// # Errors
    /// `Overloaded` when the queue is full, `Internal` when the job panicked.
    pub async fn run_on_pool<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, QueryError> {
        run_on_pool(&*self.coordinator.local_querier.pool, job).await
    }

    /// A select of raw samples with the limits of this node. It still has to pass `restricted`.
    pub(crate) fn select_within_limits(
        &self,
        query_id: String,
        matchers: Vec<Matcher>,
        mint: i64,
        maxt: i64,
    ) -> SelectParams {
        SelectParams {
            query_id,
            mint,
            maxt,
            matchers,
            series_max: self.limits.engine.series_max,
            bytes_max: self.limits.fetch_bytes_max,
            samples_max: self.limits.fetch_samples_max,
            deadline: self.deadline(),
            ..SelectParams::default()
        }
    }

    pub(super) fn query_id(&self) -> String {
        self.next_id.fetch_add(1, Ordering::Relaxed).to_string()
    }
}

/// Cancels a query when its caller goes away.
pub(super) struct CancelQueryOnDrop(pub QueryControl);

impl Drop for CancelQueryOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}
