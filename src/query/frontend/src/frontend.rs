//! The entry point for queries of the HTTP API and of rules, and the state that they share.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use koios_cluster::NodeProblems;
use koios_model::Clock;
use koios_model::duration::format_duration;
use koios_query::{PreparedQuery, Querier, QueryError, QueryRequest, QueryResponse, QueryTrace};
use koios_runtime::{Tasks, next_tick};
use parking_lot::Mutex;
use serde::Serialize;
use tracing::Instrument;

use crate::cache::ResultCache;
use crate::caller::{Caller, RecentCallers};
use crate::execution::Execution;
use crate::metrics::FrontendMetrics;
use crate::records::query_log::QueryLog;
use crate::records::running::{QueryKind, RunningQueries};
use crate::records::statistics::Statistics;
use crate::settings::FrontendSettings;

/// Most bytes of a query in its span.
const TRACED_BYTES_MAX: usize = 2048;

/// Longest wait for a version, an estimate or a cached result of a peer. The query then goes on without.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(1);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// With less memory left for requests the cache is emptied, bytes.
const MEMORY_LOW: u64 = 64 << 20;

/// What the cache did for a query.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CacheUse {
    /// All steps.
    pub steps: usize,
    /// Those that were not evaluated.
    pub cached_steps: usize,
    /// Number of evaluations.
    pub parts: usize,
    /// Why the cache was not used.
    pub bypassed: Option<String>,
}

/// The response to a query, and where it came from.
#[derive(Debug)]
pub struct FrontendResponse {
    /// As from the querier.
    pub response: QueryResponse,
    /// Nodes and blocks that were read.
    pub trace: QueryTrace,
    /// What the cache did.
    pub cache: CacheUse,
}

/// The query frontend of a node.
pub struct Frontend {
    pub(crate) querier: Arc<Querier>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: FrontendSettings,
    pub(crate) cache: Arc<ResultCache>,
    pub(crate) running: Arc<RunningQueries>,
    pub(crate) statistics: Mutex<Statistics>,
    pub(crate) query_log: QueryLog,
    pub(crate) recent: RecentCallers,
    pub(crate) metrics: FrontendMetrics,
}

impl Frontend {
    /// Logs the queries that the last process left unfinished, and starts the loop that expires cached results
    /// and reports failing cache servers to `problems`.
    pub fn start(
        querier: Arc<Querier>,
        settings: FrontendSettings,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
        problems: Arc<NodeProblems>,
    ) -> Arc<Self> {
        let cache =
            Arc::new(ResultCache::open(&settings.cache, &settings.dir.join("query-cache"), clock.clone()));
        let memory = querier.coordinator().local_querier.memory.clone();
        let state =
            (cache.clone(), memory, querier.coordinator().local_querier.head_states.clone(), problems);
        tasks.supervise("query-cache-expiry", state, |(cache, memory, head_states, problems)| async move {
            loop {
                next_tick(EXPIRY_INTERVAL).await;
                cache.expire(cache.memory_bytes() > 0 && memory.available() < MEMORY_LOW);
                head_states.expire();
                problems.set("result cache", cache.problem());
            }
        });
        let running = RunningQueries::start(settings.dir.join("queries.active"), tasks);
        let query_log = QueryLog::new(tasks.clone());
        let (statistics, recent, metrics) = Default::default();
        Arc::new(Self { querier, clock, settings, cache, running, statistics, query_log, recent, metrics })
    }

    /// The querier that evaluates its queries.
    pub fn querier(&self) -> &Arc<Querier> {
        &self.querier
    }

    /// Its settings.
    pub fn settings(&self) -> &FrontendSettings {
        &self.settings
    }

    /// Opens `query_log_file` anew, or ends the log.
    pub fn set_query_log(&self, path: Option<&Path>) {
        self.query_log.open(path);
    }

    /// Applies the limit on the range of a query.
    ///
    /// # Errors
    /// `BadData` if the range is longer.
    pub fn check_length(&self, start_ms: i64, end_ms: i64) -> Result<(), QueryError> {
        let length = end_ms.saturating_sub(start_ms);
        if let Some(most) = self.settings.length_max_ms.filter(|most| length > *most) {
            return Err(QueryError::BadData(format!(
                "the query time range exceeds the limit (query length: {}, limit: {}). Ask for a shorter range, or \
                 raise --query-range.max-query-length",
                format_duration(length),
                format_duration(most)
            )));
        }
        Ok(())
    }

    /// Applies the settings that change or limit a request, and plans it.
    pub(crate) async fn prepare(&self, mut request: QueryRequest) -> Result<PreparedQuery, QueryError> {
        self.check_length(request.start_ms, request.end_ms)?;
        if self.settings.aligns_ranges && request.step_ms > 0 {
            for t in [&mut request.start_ms, &mut request.end_ms] {
                *t = t.saturating_sub(t.rem_euclid(request.step_ms));
            }
        }
        request.partial = request.partial.or(self.settings.range_partial);
        self.querier.prepare(request).await
    }

    /// Answers an instant or a range query. Dropping the future stops it.
    ///
    /// # Errors
    /// Those of the querier, `Limit` if the estimate exceeds one, and `Canceled` if somebody stopped it.
    pub fn query(
        &self,
        request: QueryRequest,
        caller: Caller,
    ) -> BoxFuture<'_, Result<FrontendResponse, QueryError>> {
        Box::pin(async move {
            let kind = if request.step_ms == 0 { QueryKind::Instant } else { QueryKind::Range };
            let query = self.prepare(request).await?;
            self.note_ages(&query, &caller.dashboard);
            self.answer(&query, kind, caller).await
        })
    }

    /// Answers the query of a rule. It waits for no slot and is neither cached nor limited by an estimate. The response
    /// still has to pass `Querier::decide_rule`.
    ///
    /// # Errors
    /// Those of the querier, and `Canceled` if somebody stopped it.
    pub fn rule_query<'a>(
        &'a self,
        query: &'a PreparedQuery,
        file: &'a str,
        group: &'a str,
    ) -> BoxFuture<'a, Result<FrontendResponse, QueryError>> {
        Box::pin(async move {
            let tenant = query.request.options.tenants.as_ref().map(ToString::to_string).unwrap_or_default();
            let caller = Caller {
                tenant,
                rule_file: file.to_owned(),
                rule_group: group.to_owned(),
                ..Caller::default()
            };
            let span = koios_telemetry::requests::begin_trace("rule");
            self.answer(query, QueryKind::Rule, caller).instrument(span).await
        })
    }

    async fn answer(
        &self,
        query: &PreparedQuery,
        kind: QueryKind,
        caller: Caller,
    ) -> Result<FrontendResponse, QueryError> {
        let QueryRequest { query: text, start_ms, end_ms, step_ms, .. } = &query.request;
        let normalized = query.expr.normalized().unwrap_or_else(|| text.clone());
        let mut record = self.begin(kind, text, &normalized, (*start_ms, *end_ms, *step_ms), caller);
        let running = record.query.clone();
        let mut execution = Execution::new(self, query, &running);
        let span = koios_telemetry::child_span!(
            "query",
            query = &text[..text.floor_char_boundary(TRACED_BYTES_MAX)],
            start_ms,
            end_ms,
            step_ms
        );
        let response = record.until_stopped(execution.run(&normalized)).instrument(span).await?;
        let QueryResponse { output, timings, .. } = &response;
        self.querier.admission().record_answer(
            timings.fetch_ns,
            timings.eval_ns,
            execution.work.stats.samples_queryable,
        );
        record.work = execution.finish(output);
        Ok(FrontendResponse { response, trace: running.trace.clone(), cache: record.work.cache.clone() })
    }
}
