//! Series in memory that rules read from and write to.
//!
//! The next rule sees written samples at once. Reads have an upper time limit, so that a test sees only the samples
//! up to its current time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use koios_model::{Labels, METRIC_NAME, MatchType, SampleColumns};
use koios_promql::{MemorySeries, QueryControl, QueryParams, QueryPlan, SampleValue, VectorSample, parse};
use parking_lot::Mutex;

use crate::backend::{RuleAnswer, RuleBackend, RuleFailure, RuleQuery, to_vector};

type Metric = BTreeMap<Labels, Arc<MemorySeries>>;

/// Series by their metric name and their labels.
#[derive(Debug)]
pub struct SeriesStore {
    series: Mutex<BTreeMap<String, Metric>>,
    subquery_step_ms: i64,
    /// Queries see no later samples. Milliseconds.
    pub until_ms: i64,
}

impl SeriesStore {
    /// Creates a store with initial series.
    pub fn new(series: Vec<Arc<MemorySeries>>, subquery_step_ms: i64) -> Self {
        let mut metrics = BTreeMap::<_, Metric>::new();
        for one in series {
            metrics.entry(one.labels.metric_name().to_owned()).or_default().insert(one.labels.clone(), one);
        }
        Self { series: Mutex::new(metrics), subquery_step_ms, until_ms: i64::MAX }
    }

    /// The series of the metrics that a plan may read, sorted.
    fn candidates(&self, plan: &QueryPlan) -> Vec<Arc<MemorySeries>> {
        let metrics = self.series.lock();
        let names = plan.selects().iter().map(|select| {
            let name = select.matchers.iter().find(|m| m.name == METRIC_NAME && m.kind == MatchType::Equal);
            name.map(|name| name.value.as_str())
        });
        let read = match names.collect::<Option<BTreeSet<_>>>() {
            Some(names) => Vec::from_iter(names.into_iter().filter_map(|name| metrics.get(name))),
            None => metrics.values().collect(),
        };
        let mut all = Vec::from_iter(read.into_iter().flat_map(Metric::values).cloned());
        all.sort_by(|a, b| a.labels.cmp(&b.labels));
        all
    }
}

#[async_trait]
impl RuleBackend for SeriesStore {
    async fn query(&self, query: RuleQuery<'_>) -> Result<RuleAnswer, RuleFailure> {
        let invalid = |e: &dyn ToString| RuleFailure::Invalid(e.to_string());
        let mut params = QueryParams::instant(query.t_ms);
        params.default_subquery_step_ms = self.subquery_step_ms;
        params.lookback_ms = query.lookback_ms.unwrap_or(params.lookback_ms);
        let expr = parse(query.expr).map_err(|e| invalid(&e))?;
        let plan = QueryPlan::new(&expr, &params).map_err(|e| invalid(&e))?;
        let inputs = plan.inputs_from(&self.candidates(&plan), Some(self.until_ms));
        let samples = to_vector(plan.evaluate(inputs, &QueryControl::new()).map_err(|e| invalid(&e))?.value)?;
        Ok(RuleAnswer { samples, ..RuleAnswer::default() })
    }

    /// A sample that is not newer than the last one of its series is ignored.
    async fn write(&self, samples: &[VectorSample]) -> Result<(), RuleFailure> {
        let mut all = self.series.lock();
        for VectorSample { labels, t_ms, value } in samples {
            let fresh =
                || Arc::new(MemorySeries { labels: labels.clone(), columns: SampleColumns::default() });
            let metric = all.entry(labels.metric_name().to_owned()).or_default();
            let columns = &mut Arc::make_mut(metric.entry(labels.clone()).or_insert_with(fresh)).columns;
            match value {
                _ if columns.times.last() >= Some(t_ms) => {}
                SampleValue::Float(v) => columns.push(*t_ms, *v),
                SampleValue::Histogram(h) => columns.push_histogram(*t_ms, h.clone()),
            }
        }
        Ok(())
    }

    async fn compute(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), RuleFailure> {
        job();
        Ok(())
    }
}
