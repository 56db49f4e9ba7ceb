//! The work for one query: estimate, limits, waiting for a slot, and evaluating some or all of its steps.
//!
//! An estimate takes a request to each node, so it is made only if a limit needs it or the query may be heavy. While
//! other callers ask light queries, the heavy ones of a caller get half of the processors.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{StreamExt, stream};
use koios_promql::{EvalError, MatrixSeries, QueryOutput, QueryValue};
use koios_query::{EvaluationSetup, PreparedQuery, QueryError, QueryPermit, QueryResponse};
use koios_scheduler::{LightQuery, Purpose, QueryClass, Requester};
use xxhash_rust::xxh3::xxh3_64;

use crate::cost::QueryCost;
use crate::cost::bound::WorkBound;
use crate::cost::limits::CostLimits;
use crate::frontend::{Frontend, PEER_TIMEOUT};
use crate::records::QueryWork;
use crate::records::running::{QueryKind, RunningQuery};
use crate::steps::Steps;

/// Samples and points from which a query is heavy. They take about a twentieth of a second.
const HEAVY_WORK: f64 = 5e6;
/// Most shards of an aggregation.
const SHARDS_MAX: usize = 64;

pub(crate) struct Execution<'a> {
    pub frontend: &'a Frontend,
    pub query: &'a PreparedQuery,
    pub running: &'a RunningQuery,
    pub steps: Steps,
    pub setup: EvaluationSetup,
    pub cost: Option<QueryCost>,
    pub work: QueryWork,
    bound: WorkBound,
    limits: CostLimits,
    permit: Option<QueryPermit>,
    is_heavy: bool,
    light: Option<LightQuery>,
}

/// The series of the result of a range query.
pub(crate) fn matrix(output: &QueryOutput) -> &[MatrixSeries] {
    if let QueryValue::Matrix(series) = &output.value { series } else { &[] }
}

impl<'a> Execution<'a> {
    pub fn new(frontend: &'a Frontend, query: &'a PreparedQuery, running: &'a RunningQuery) -> Self {
        let (steps, setup) = (Steps::of(&query.params), frontend.querier.setup(running.trace.clone()));
        let limits = CostLimits::of(
            &frontend.settings.limits,
            &running.caller.tenant,
            query.request.options.tenants.as_ref(),
        );
        let mut work = QueryWork::default();
        work.cache.steps = steps.count();
        Self {
            frontend,
            query,
            running,
            steps,
            setup,
            cost: None,
            work,
            bound: WorkBound::default(),
            limits,
            permit: None,
            is_heavy: false,
            light: None,
        }
    }

    pub async fn run(&mut self, normalized: &str) -> Result<QueryResponse, QueryError> {
        if self.running.kind == QueryKind::Rule {
            self.setup.requester.purpose = Purpose::Rule;
            return self.evaluate_whole().await;
        }
        if self.limits.needs_estimate() {
            let limits = self.limits.clone();
            limits.check(self.estimate().await).map_err(|text| QueryError::Limit(text.into()))?;
        }
        self.bound = self.frontend.work_bound(&self.setup.view, self.query);
        let is_small = tokio::time::timeout(self.optional_timeout(), self.frontend.is_small(&mut self.bound));
        self.setup.is_small = is_small.await == Ok(true);
        match self.answer_with_cache(normalized).await {
            Ok(mut response) => {
                self.frontend.querier.decide_query(self.query, &mut response)?;
                Ok(QueryResponse { timings: self.work.timings, ..response })
            }
            Err(QueryError::Limit(mut limit)) => {
                self.permit = None;
                if let Some(advice) = self.estimate().await.advice() {
                    limit.text = format!("{limit}. {advice}");
                }
                Err(QueryError::Limit(limit))
            }
            Err(e) => Err(e),
        }
    }

    /// Ends a query that was answered.
    pub fn finish(mut self, output: &QueryOutput) -> QueryWork {
        if !self.is_heavy && self.running.kind != QueryKind::Rule {
            self.frontend.recent.record(self.running.caller.id(), self.frontend.clock.mono_ns());
        }
        let series =
            if let QueryValue::Vector(all) = &output.value { all.len() } else { matrix(output).len() };
        self.work.points = (series * (self.work.cache.steps - self.work.cache.cached_steps)) as u64;
        self.work
    }

    pub fn time_left(&self) -> Duration {
        self.query.deadline.time_left()
    }

    /// How long to wait for something without which the query can be answered too.
    pub fn optional_timeout(&self) -> Duration {
        PEER_TIMEOUT.min(self.time_left() / 20)
    }

    async fn estimate(&mut self) -> &QueryCost {
        let cost = match self.cost.take() {
            Some(cost) => cost,
            None => {
                // A limit must not pass a query only because the index was slow.
                let timeout =
                    if self.limits.needs_estimate() { self.time_left() / 4 } else { self.optional_timeout() };
                self.frontend.estimate(&self.setup.view, self.query, timeout).await
            }
        };
        self.cost.insert(cost)
    }

    /// The estimate for this share of the query's work, or 0 if it is known to be small.
    async fn notable_work(&mut self, share: f64) -> f64 {
        let notable = HEAVY_WORK.min(self.frontend.settings.split_samples as f64) / share;
        let timeout = self.optional_timeout();
        if tokio::time::timeout(timeout, self.frontend.is_work_below(notable, &mut self.bound)).await
            == Ok(true)
        {
            return 0.0;
        }
        self.estimate().await.work * share
    }

    /// Waits for a slot for this share of the query's work, and decides how many processors it gets. The steps before
    /// `first_step` are cached.
    pub async fn admit(&mut self, share: f64, first_step: usize) -> Result<(), QueryError> {
        let Frontend { querier, clock, settings, recent, .. } = self.frontend;
        self.permit = None;
        let work = self.notable_work(share).await;

        let (caller, pool, queued_ns) =
            (&self.running.caller, &querier.coordinator().local_querier.pool, clock.mono_ns());
        self.is_heavy = work >= HEAVY_WORK;
        self.setup.requester =
            Requester::new(if self.is_heavy { Purpose::Heavy } else { Purpose::Light }, caller.id());
        self.setup.is_parallel = !(self.is_heavy && recent.has_other_than(caller.id(), queued_ns));
        // A query over several tenants takes a turn and a slot of one of them, and gets none of its own.
        let limit = self.limits.concurrency();
        let tenant =
            limit.map(|limit| limit.tenant()).or(caller.tenant.split('|').next()).unwrap_or_default();
        let class = QueryClass {
            tenant: xxh3_64(tenant.as_bytes()),
            caller: caller.id(),
            tenant_max: limit.map(|limit| limit.value as usize).or(querier.tenancy().map(|_| usize::MAX)),
            heavy_max: self.is_heavy.then_some(usize::MAX),
            reads_old_data: querier.reads_old_data(self.query, first_step),
        };
        if !self.setup.is_parallel {
            // Not for all of its time: the one before it may wait for a bucket and use no processor.
            let class = QueryClass { heavy_max: Some(pool.threads().div_ceil(2)), ..class };
            self.permit =
                querier.admission().admit(class, self.time_left().as_millis() as u64 / 4).await.ok();
        }
        if self.permit.is_none() {
            self.permit = Some(querier.admission().admit(class, self.time_left().as_millis() as u64).await?);
        }
        self.work.timings.queue_ns += clock.mono_ns().saturating_sub(queued_ns);
        self.light = if self.is_heavy { None } else { pool.begin_light_query() };
        self.setup.heavy = (!self.setup.is_parallel).then(Default::default);
        self.running.is_waiting.store(false, Ordering::Relaxed);
        if self.setup.is_parallel && !caller.no_store && !caller.wants_stats {
            let by_cost = if pool.is_idle() { ((work / HEAVY_WORK) as usize).min(pool.threads()) } else { 1 };
            self.setup.shards = settings.shards.unwrap_or(by_cost).min(SHARDS_MAX);
        }
        Ok(())
    }

    /// One evaluation of all steps.
    pub async fn evaluate_whole(&mut self) -> Result<QueryResponse, QueryError> {
        let range = (self.steps.start, self.steps.end);
        let response = self.frontend.querier.evaluate(self.query, range, &self.setup).await?;
        self.work.add(&response);
        Ok(response)
    }

    /// Evaluates runs of steps, some at a time. Together their results have the limit of one. It stops early once the
    /// trace says that steps depend on the range. With `first_alone`, the other runs wait for the first.
    pub async fn evaluate_parts(
        &mut self,
        parts: &[Range<usize>],
        first_alone: bool,
    ) -> Result<Vec<QueryResponse>, QueryError> {
        let querier = &self.frontend.querier;
        let threads =
            if self.setup.is_parallel { querier.coordinator().local_querier.pool.threads() } else { 1 };
        let at_once = threads.min(self.frontend.settings.parallelism).min(parts.len()).max(1);
        let setup = EvaluationSetup { shards: self.setup.shards.div_ceil(at_once), ..self.setup.clone() };
        let mut evaluations: Vec<_> =
            parts.iter().map(|run| querier.evaluate(self.query, self.steps.times(run), &setup)).collect();
        let others = stream::iter(evaluations.split_off(usize::from(first_alone))).buffered(at_once);
        let mut evaluations = stream::iter(evaluations).buffered(1).chain(others);
        let (mut responses, mut points) = (Vec::new(), 0);
        while !self.running.trace.depends_on_range()
            && let Some(response) = evaluations.next().await
        {
            let response = response?;
            self.work.add(&response);
            points += matrix(&response.output).iter().map(MatrixSeries::weight).sum::<u64>();
            self.check_size(points)?;
            responses.push(response);
        }
        Ok(responses)
    }

    /// Applies the limits of the engine to a result that it did not see as a whole.
    pub fn check_size(&self, points: u64) -> Result<(), EvalError> {
        let limits = &self.query.params.limits;
        match points {
            _ if points > limits.samples_max => Err(EvalError::TooManySamples),
            _ if points.saturating_mul(16) > limits.bytes_max => {
                Err(EvalError::TooManyBytes(limits.bytes_max))
            }
            _ => Ok(()),
        }
    }
}
