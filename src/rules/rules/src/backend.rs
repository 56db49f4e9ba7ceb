//! What rules need from the node that evaluates them: queries, writes, a processor, and settings.

pub mod query_response;

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use koios_model::{Labels, Reloadable, stale_nan};
use koios_promql::{QueryValue, SampleValue, VectorSample};

use crate::partial_response::PartialStrategy;
use crate::rule_set::LoadedGroup;

/// Why a rule was not evaluated or not stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleFailure {
    /// Data, nodes or memory are missing now. Another try may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The rule fails with this data.
    #[error("{0}")]
    Invalid(String),
}

impl RuleFailure {
    /// For a rule that needs the data of which `warning` says that it may be missing.
    pub fn incomplete(warning: &str) -> Self {
        Self::Unavailable(format!(
            "{warning}. With `partial_response_strategy: warn` the group is evaluated over the available data"
        ))
    }
}

/// An instant query.
#[derive(Clone, Copy, Debug)]
pub struct RuleQuery<'a> {
    /// PromQL.
    pub expr: &'a str,
    /// Evaluation time, milliseconds.
    pub t_ms: i64,
    /// Lookback if not the default, milliseconds.
    pub lookback_ms: Option<i64>,
    /// Which partial responses are accepted.
    pub partial: PartialStrategy,
    /// Whether it is the query of an alerting rule.
    pub is_alert: bool,
}

impl<'a> RuleQuery<'a> {
    /// A query that needs all data.
    pub fn whole(expr: &'a str, t_ms: i64) -> Self {
        Self { expr, t_ms, lookback_ms: None, partial: PartialStrategy::Abort, is_alert: false }
    }

    /// A query that takes whatever data there is.
    pub fn partial(expr: &'a str, t_ms: i64) -> Self {
        Self { partial: PartialStrategy::Warn, ..Self::whole(expr, t_ms) }
    }
}

/// The result of a query.
#[derive(Clone, Debug, Default)]
pub struct RuleAnswer {
    /// The vector.
    pub samples: Vec<VectorSample>,
    /// What may be missing in it.
    pub warning: Option<String>,
    /// Number of samples that the query has worked on, if it is known.
    pub samples_used: Option<u64>,
    /// Series with all labels of one of these sets may be missing from `samples`. They do not end, and their alerts stay.
    pub unknown: Vec<Labels>,
    /// Whose data is missing, and whether that includes the present.
    pub causes: BTreeSet<(String, bool)>,
    /// If only results of recording rules are missing: how many of these lie between the missing data and this rule.
    pub hops: u8,
}

impl RuleAnswer {
    /// Stands for a query that has failed.
    pub(crate) fn of_failure() -> Self {
        Self { unknown: vec![Labels::empty()], causes: [(String::new(), true)].into(), ..Self::default() }
    }

    /// Whether any series may be missing from it.
    pub(crate) fn is_all_unknown(&self) -> bool {
        self.unknown.iter().any(Labels::is_empty)
    }
}

/// The storage that a rule group reads and writes.
#[async_trait]
pub trait RuleBackend: Send + Sync {
    /// Evaluates a query as a vector.
    async fn query(&self, query: RuleQuery<'_>) -> Result<RuleAnswer, RuleFailure>;

    /// Stores samples. One for a time at which its series has a value is ignored.
    async fn write(&self, samples: &[VectorSample]) -> Result<(), RuleFailure>;

    /// Learns that a write that has failed is not repeated.
    fn abandon_write(&self, _samples: &[VectorSample]) {}

    /// Runs a long computation where it delays nothing else.
    async fn compute(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), RuleFailure>;
}

/// `RuleBackend::compute` for a job with a result.
pub(crate) async fn compute<T: Send + 'static>(
    backend: &dyn RuleBackend,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RuleFailure> {
    let (sender, result) = futures::channel::oneshot::channel();
    backend.compute(Box::new(move || drop(sender.send(job())))).await?;
    result.await.map_err(|_| RuleFailure::Unavailable("the computation was canceled".to_owned()))
}

/// The result of a query as rules use it: a scalar becomes an element without labels.
///
/// # Errors
/// For a matrix or a string.
pub fn to_vector(value: QueryValue) -> Result<Vec<VectorSample>, RuleFailure> {
    match value {
        QueryValue::Vector(vector) => Ok(vector),
        QueryValue::Scalar(t_ms, v) => Ok(vec![float_sample(Labels::empty(), t_ms, v)]),
        _ => Err(RuleFailure::Invalid("rule result is not a vector or scalar".to_owned())),
    }
}

pub(crate) fn float_sample(labels: Labels, t_ms: i64, v: f64) -> VectorSample {
    VectorSample { labels, t_ms, value: SampleValue::Float(v) }
}

pub(crate) fn stale_marker(labels: &Labels, t_ms: i64) -> VectorSample {
    float_sample(labels.clone(), t_ms, stale_nan())
}

/// The value of a float sample; 0 for a histogram, as in Prometheus' alerts.
pub(crate) fn float_value(sample: &VectorSample) -> f64 {
    match sample.value {
        SampleValue::Float(v) => v,
        SampleValue::Histogram(_) => 0.0,
    }
}

/// Settings of all rule groups of a node.
#[derive(Clone, Debug)]
pub struct RuleOptions {
    /// `$externalLabels` of templates.
    pub external_labels: Reloadable<Labels>,
    /// All groups that the node knows.
    pub groups: Reloadable<Arc<[Arc<LoadedGroup>]>>,
    /// `$externalURL` of templates.
    pub external_url: String,
    /// Least time between two notifications of one alert, milliseconds.
    pub resend_ms: i64,
    /// Greatest age of `ALERTS_FOR_STATE` from which an alert continues, milliseconds.
    pub outage_tolerance_ms: i64,
    /// Least time that a pending alert waits after an outage, milliseconds.
    pub grace_ms: i64,
    /// Most series of one recording rule.
    pub series_max: usize,
    /// Most alerts of one alerting rule.
    pub alerts_max: usize,
    /// Number of independent rules of one group that are evaluated at a time.
    pub concurrency: usize,
}

impl Default for RuleOptions {
    /// The defaults of Prometheus, which has no limits.
    fn default() -> Self {
        Self {
            external_labels: Labels::empty().into(),
            groups: Reloadable::default(),
            external_url: String::new(),
            resend_ms: 60_000,
            outage_tolerance_ms: 3_600_000,
            grace_ms: 600_000,
            series_max: usize::MAX,
            alerts_max: usize::MAX,
            concurrency: 1,
        }
    }
}
