//! Queries and writes of rules. Queries see the whole cluster, and results are replicated like pushed samples.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use koios_frontend::Frontend;
use koios_model::Labels;
use koios_promql::{SampleValue, VectorSample};
use koios_query::samples::site_share::has_labels;
use koios_query::{QueryOptions, QueryRequest, SelectSizes};
use koios_remote_api::tenant_write::TenantWrite;
use koios_remote_api::{
    DropReason, PushBatch, PushError, PushRejectReason, PushSample, PushSeries, PushValue, SampleAccount,
    WriteBackend, WriteLimits,
};
use koios_rules::{RuleAnswer, RuleBackend, RuleFailure, RuleGroup, RuleQuery};
use koios_scheduler::{ComputePool, TenantWork};
use koios_tenant::names::{split_name, stored_labels};
use koios_tenant::{DEFAULT_TENANT, Tenancy, TenantScope};
use parking_lot::Mutex;

use crate::incomplete::{UnrecordedMetrics, to_answer, to_failure};
use crate::joined_writes::{GroupWriter, JoinedWrites};
use crate::query_apis::QueryApis;
use crate::scope::RuleScope;

/// Most samples in one write, about as many as senders of remote write use.
const WRITE_SAMPLES_MAX: usize = 10_000;

const NOT_WRITTEN: DropReason = DropReason::rejected(
    "write_failed",
    "the storage did not take them",
    "see the error of the rule on /rules",
);
/// The series has a sample at this time or later, which is normal when a new owner repeats an evaluation.
const EVALUATED_BEFORE: DropReason = DropReason::intended("evaluated_before");

/// The backend of a rule group.
#[derive(Clone)]
pub struct RuleStorage {
    pub frontend: Arc<Frontend>,
    /// Other servers that evaluate the rules of the default tenant.
    pub query_apis: Option<Arc<QueryApis>>,
    /// File and name of the group. `for_group` sets them.
    pub file: String,
    pub group: String,
    pub selects: Arc<SelectSizes>,
    pub unrecorded: UnrecordedMetrics,
    pub writer: Arc<GroupWriter>,
    /// The writes of each tenant with groups on this node. A batch belongs to one tenant.
    pub writers: Arc<Mutex<HashMap<String, Weak<JoinedWrites>>>>,
    /// Counts what becomes of the results.
    pub account: SampleAccount,
    pub pool: ComputePool,
    pub tenancy: Option<Arc<Tenancy>>,
    /// The limits of remote write, which hold for the rules of tenants too.
    pub limits: WriteLimits,
    /// Whether queries leave out the endpoints.
    pub scope: Arc<RuleScope>,
}

impl RuleStorage {
    /// The tenant of the group. Any node may get the group of a tenant, also one that has no tenants itself.
    fn tenant(&self) -> Option<TenantScope> {
        let (mark, _) = split_name(&self.file);
        let without_limits = || mark.map(|tenant| TenantScope::new(tenant, DEFAULT_TENANT));
        self.tenancy.as_ref().map(|tenancy| tenancy.scope(mark)).or_else(without_limits)
    }

    /// Counts `count` dropped samples of one evaluation, of which `sample` is one.
    fn count_dropped(&self, reason: DropReason, count: usize, sample: &VectorSample) {
        let example = || format!("{} of the group {:?}", sample.labels.metric_name(), self.group);
        self.account.count_dropped(reason, count as u64, Some((sample.t_ms, sample.t_ms)), example);
    }

    /// Stores some samples. Returns the first that was refused, and why. Counts them unless it fails.
    async fn write_part(&self, samples: &[VectorSample]) -> Result<Option<String>, PushError> {
        let mark = split_name(&self.file).0;
        if let Some(sample) = samples.iter().find(|s| mark.is_some() && !self.limits.allows(&s.labels)) {
            let rest = Vec::from_iter(samples.iter().filter(|s| self.limits.allows(&s.labels)).cloned());
            Box::pin(self.write_part(&rest)).await?;
            self.account.count((samples.len() - rest.len()) as u64, 0, 0);
            self.count_dropped(PushRejectReason::LabelLimit.into(), samples.len() - rest.len(), sample);
            let name = sample.labels.metric_name();
            return Ok(Some(format!(
                "a series of {name:.200}: its labels exceed the limits in koios.receive"
            )));
        }
        let (outcome, limit) = match self.tenancy.clone().zip(self.tenant()) {
            _ if samples.is_empty() => return Ok(None),
            Some((tenancy, scope)) => {
                let tenant = TenantWrite { tenancy, scope };
                let (outcome, limits) = tenant.push(&*self.writer, to_batch(samples, Labels::clone)).await?;
                (outcome, limits.first().map(ToString::to_string))
            }
            None => {
                let batch = to_batch(samples, |labels| stored_labels(labels.clone(), mark));
                (self.writer.push(Arc::new(batch)).await?, None)
            }
        };
        let is_error = |why| !matches!(why, PushRejectReason::Duplicate | PushRejectReason::OutOfOrder);
        self.account.count(samples.len() as u64, (samples.len() - outcome.rejected.len()) as u64, 0);
        for run in outcome.rejected.chunk_by(|a, b| a.1 == b.1) {
            let (at, why) = run[0];
            let reason = if is_error(why) { why.into() } else { EVALUATED_BEFORE };
            self.count_dropped(reason, run.len(), &samples[at as usize]);
        }
        let first = outcome.rejected.into_iter().find(|(_, why)| is_error(*why));
        Ok(first.map(|(at, why)| {
            format!(
                "{:.1000}: {}",
                samples[at as usize].labels.to_string(),
                limit.as_deref().unwrap_or(why.text())
            )
        }))
    }

    /// One query of this cluster. Returns what `to_answer` does.
    async fn evaluate(&self, query: RuleQuery<'_>) -> Result<(RuleAnswer, Option<String>), RuleFailure> {
        let mut request = to_request(query);
        request.options.tenants = self.tenant();
        request.options.skips_sites = self.scope.skips_sites();
        let (frontend, file, group) = (self.frontend.clone(), self.file.clone(), self.group.clone());
        let tenant = request.options.tenants.as_ref().and_then(|scope| scope.names()?.first());
        let work = tenant.map(|tenant| TenantWork::new(self.pool.clone(), tenant));
        let (selects, unrecorded) = (self.selects.clone(), self.unrecorded.clone());
        let evaluation = async move {
            let mut prepared = frontend.querier().prepare(request).await?;
            let hops = unrecorded.add_gaps(&mut prepared, split_name(&file).0);
            frontend.querier().share_selects(&mut prepared, &selects).await;
            Ok((frontend.rule_query(&prepared, &file, &group).await?, prepared, hops))
        };
        let evaluated = match work {
            Some(work) => work.run(evaluation).await,
            None => evaluation.await,
        };
        let (response, prepared, hops) = evaluated.map_err(to_failure)?;
        to_answer(self.frontend.querier(), query, prepared, response.response, hops)
    }

    /// The backend whose queries count as those of a group.
    pub fn for_group(&self, group: &RuleGroup) -> Self {
        let mut writers = self.writers.lock();
        writers.retain(|_, writer| writer.strong_count() > 0);
        let known = writers.entry(split_name(&group.file).0.unwrap_or_default().to_owned()).or_default();
        let writer = known.upgrade().unwrap_or_else(|| Arc::new(self.writer.joined.separate()));
        *known = Arc::downgrade(&writer);
        Self {
            file: group.file.clone(),
            writer: Arc::new(GroupWriter::new(writer)),
            group: group.name.clone(),
            selects: Arc::default(),
            ..self.clone()
        }
    }
}

/// The instant query of a rule as a request to the querier.
pub fn to_request(query: RuleQuery<'_>) -> QueryRequest {
    QueryRequest {
        query: query.expr.to_owned(),
        start_ms: query.t_ms,
        end_ms: query.t_ms,
        step_ms: 0,
        lookback_ms: query.lookback_ms,
        timeout_ms: None,
        partial: query.partial.partial_response(),
        options: QueryOptions::default(),
    }
}

fn to_batch(samples: &[VectorSample], stored: impl Fn(&Labels) -> Labels) -> PushBatch {
    let mut batch = PushBatch::default();
    for (sample, at) in samples.iter().zip(0..) {
        let v = match &sample.value {
            SampleValue::Float(v) => PushValue::Float(*v),
            SampleValue::Histogram(h) => PushValue::FloatHistogram(h.clone()),
        };
        batch.series.push(PushSeries::new(stored(&sample.labels), at..at + 1));
        batch.samples.push(PushSample { t: sample.t_ms, v, start: 0 });
    }
    batch
}

#[async_trait]
impl RuleBackend for RuleStorage {
    async fn query(&self, query: RuleQuery<'_>) -> Result<RuleAnswer, RuleFailure> {
        // Only the restoring of alerts has a lookback of its own. It reads what this cluster has stored.
        let is_for_others = query.lookback_ms.is_none() && split_name(&self.file).0.is_none();
        if let Some(apis) = self.query_apis.as_ref().filter(|_| is_for_others) {
            return apis.query(query).await;
        }
        let _running = self.writer.begin_query();
        let (mut answer, proven) = self.evaluate(query).await?;
        if let Some(expr) = proven {
            let (more, _) = self.evaluate(RuleQuery { expr: &expr, ..query }).await?;
            let is_unknown = |s: &VectorSample| answer.unknown.iter().any(|set| has_labels(&s.labels, set));
            answer.samples.extend(more.samples.into_iter().filter(is_unknown));
        }
        Ok(answer)
    }

    fn abandon_write(&self, samples: &[VectorSample]) {
        if let Some(first) = samples.first() {
            self.account.count(samples.len() as u64, 0, 0);
            self.count_dropped(NOT_WRITTEN, samples.len(), first);
        }
    }

    async fn write(&self, samples: &[VectorSample]) -> Result<(), RuleFailure> {
        let mut refused = None;
        for (number, part) in samples.chunks(WRITE_SAMPLES_MAX).enumerate() {
            let first = self.write_part(part).await.map_err(|e| {
                let why = format!("cannot store the result: {e}");
                let is_limit = matches!(
                    e,
                    PushError::RateLimited { .. } | PushError::TooLarge(_) | PushError::Refused(_)
                );
                if is_limit {
                    self.abandon_write(&samples[number * WRITE_SAMPLES_MAX..]);
                }
                if is_limit && self.tenancy.is_some() {
                    RuleFailure::Invalid(why)
                } else {
                    RuleFailure::Unavailable(why)
                }
            })?;
            refused = refused.or(first);
        }
        refused.map_or(Ok(()), |why| Err(RuleFailure::Invalid(format!("cannot store {why}"))))
    }

    async fn compute(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), RuleFailure> {
        self.pool.run(job).await.map_err(|e| RuleFailure::Unavailable(e.to_string()))
    }
}
