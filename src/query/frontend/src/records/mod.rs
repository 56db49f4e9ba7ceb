//! What is kept of a query: while it runs (`running`), and when it ends in any way (`query_log`, `statistics`, the log
//! of slow queries, metrics).

pub mod query_log;
pub mod running;
pub mod statistics;
mod suggestions;

use std::sync::Arc;

use koios_promql::{EvalError, QueryStats};
use koios_query::{QueryError, QueryRequest, QueryResponse, QueryTimings};
use xxhash_rust::xxh3::xxh3_64;

use crate::caller::Caller;
use crate::frontend::{CacheUse, Frontend};
use running::{QueryKind, RunningQuery};
use statistics::QueryTotals;

/// Bytes of a query that lists and the node's log show.
const SHOWN_MAX: usize = 4096;
/// Bytes of a query that the query log has.
const LOGGED_MAX: usize = 64 << 10;

/// The beginning of a text, at most this many bytes.
pub(crate) fn shortened(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

/// What was done for a query.
#[derive(Debug, Default)]
pub(crate) struct QueryWork {
    pub cache: CacheUse,
    pub timings: QueryTimings,
    pub stats: QueryStats,
    /// Points of the result that were computed.
    pub points: u64,
}

impl QueryWork {
    /// Adds one evaluation.
    pub fn add(&mut self, QueryResponse { output, timings, .. }: &QueryResponse) {
        self.cache.parts += 1;
        self.timings.fetch_ns += timings.fetch_ns;
        self.timings.eval_ns += timings.eval_ns;
        self.stats.samples_read += output.stats.samples_read;
        self.stats.samples_queryable += output.stats.samples_queryable;
        self.stats.samples_peak = self.stats.samples_peak.max(output.stats.samples_peak);
    }
}

/// A query is listed until this is dropped, and is recorded then.
pub(crate) struct QueryRecord<'a> {
    frontend: &'a Frontend,
    normalized: &'a str,
    pub query: Arc<RunningQuery>,
    pub work: QueryWork,
    error: Option<String>,
}

impl Frontend {
    /// `times` are start, end and step, milliseconds.
    pub(crate) fn begin<'a>(
        &'a self,
        kind: QueryKind,
        text: &str,
        normalized: &'a str,
        times: (i64, i64, i64),
        caller: Caller,
    ) -> QueryRecord<'a> {
        let query = self.running.add(kind, shortened(text, LOGGED_MAX), times, caller, &*self.clock);
        // It stays if the client hangs up.
        let error = Some(EvalError::Canceled.to_string());
        QueryRecord { frontend: self, normalized, query, work: QueryWork::default(), error }
    }
}

impl Frontend {
    /// Lists a backtest among the running queries while `work` runs, so that it can be stopped. The queries of which it
    /// consists are recorded themselves.
    ///
    /// # Errors
    /// That of the work, and `Canceled` if somebody stopped it.
    pub async fn run_backtest<T, E: From<QueryError>>(
        &self,
        request: &QueryRequest,
        caller: Caller,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        struct Listed<'a>(&'a Frontend, Arc<RunningQuery>);
        impl Drop for Listed<'_> {
            fn drop(&mut self) {
                self.0.running.remove(&self.1);
            }
        }
        let (text, times) =
            (shortened(&request.query, LOGGED_MAX), (request.start_ms, request.end_ms, request.step_ms));
        let listed = Listed(self, self.running.add(QueryKind::Backtest, text, times, caller, &*self.clock));
        tokio::select! {
            result = work => result,
            () = self.running.watch(&listed.1) => Err(QueryError::from(EvalError::Canceled).into()),
        }
    }
}

impl QueryRecord<'_> {
    /// Runs the work. If somebody stops the query it is dropped, which ends its computations and requests.
    pub async fn until_stopped<T>(
        &mut self,
        work: impl Future<Output = Result<T, QueryError>>,
    ) -> Result<T, QueryError> {
        let result = tokio::select! {
            biased;
            result = work => result,
            () = self.frontend.running.watch(&self.query) => Err(EvalError::Canceled.into()),
        };
        self.error = result.as_ref().err().map(QueryError::to_string);
        result
    }

    fn log_as_slow(&self, fingerprint: &str, totals: &QueryTotals) {
        let RunningQuery { caller, text, times: (start, end, step), .. } = &*self.query;
        // The names are those of Thanos.
        tracing::info!(
            method = caller.method,
            path = caller.path,
            remote_user = caller.user,
            remote_addr = caller.client,
            time_taken_ms = (totals.max_seconds * 1000.0) as u64,
            grafana_dashboard_uid = caller.dashboard,
            grafana_panel_id = caller.panel,
            org_id = caller.tenant,
            rule_group = caller.rule_group,
            param_query = shortened(text, SHOWN_MAX),
            param_start = *start as f64 / 1000.0,
            param_end = *end as f64 / 1000.0,
            param_step = *step as f64 / 1000.0,
            fingerprint,
            total_samples_loaded = totals.samples,
            fetched_bytes = totals.fetched_bytes,
            cached_steps = totals.cached_steps,
            err = self.error.as_deref().map(|error| shortened(error, SHOWN_MAX)),
            "slow query detected"
        );
    }
}

impl Drop for QueryRecord<'_> {
    fn drop(&mut self) {
        let (Frontend { running, clock, metrics, settings, .. }, query) = (self.frontend, &*self.query);
        running.remove(query);
        let (total_ns, cache) = (clock.mono_ns().saturating_sub(query.started_ns), &self.work.cache);
        let totals = QueryTotals {
            count: 1,
            errors: self.error.is_some().into(),
            seconds: total_ns.saturating_sub(self.work.timings.queue_ns) as f64 / 1e9,
            max_seconds: total_ns as f64 / 1e9,
            fetched_bytes: query.trace.fetched_bytes(),
            samples: self.work.stats.samples_queryable,
            points: self.work.points,
            steps: cache.steps as u64,
            cached_steps: cache.cached_steps as u64,
            of_rules: (query.kind == QueryKind::Rule).into(),
        };
        metrics.fetched_bytes.inc_by(totals.fetched_bytes);
        if query.kind == QueryKind::Range {
            metrics.steps.inc_by(totals.steps);
            metrics.cached_steps.inc_by(totals.cached_steps);
            metrics.parts.inc_by(cache.parts as u64);
            metrics.bypassed.inc_by(cache.bypassed.is_some().into());
        }
        let fingerprint = format!("{:016x}", xxh3_64(self.normalized.as_bytes()));
        if settings.slow_ms.is_some_and(|slow_ms| (total_ns / 1_000_000) as i64 >= slow_ms) {
            metrics.slow.inc();
            self.log_as_slow(&fingerprint, &totals);
        }
        self.frontend.statistics.lock().add(
            fingerprint,
            shortened(self.normalized, SHOWN_MAX),
            &query.caller,
            &totals,
        );
        if !matches!(query.kind, QueryKind::Labels | QueryKind::Series) {
            self.frontend
                .query_log
                .write(|| query_log::line(query, &self.work, self.error.as_deref(), total_ns));
        }
    }
}
