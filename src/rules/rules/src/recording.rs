//! One evaluation of a recording rule.

use std::collections::HashSet;
use std::sync::Arc;

use koios_model::cooperative::yield_now;
use koios_model::{Labels, LabelsBuilder, METRIC_NAME};
use koios_promql::VectorSample;

use crate::backend::{RuleFailure, compute};
use crate::group_runner::Evaluation;
use crate::rule::Rule;

/// Larger results are relabelled on the compute pool.
const INLINE_SERIES_MAX: usize = 1_000;

/// Prometheus' error for a result in which two series become one.
pub(crate) const SAME_LABELS: &str =
    "vector contains metrics with the same labelset after applying rule labels";

/// The samples that `rule` records for the result of its query.
pub(crate) async fn evaluate(
    e: Evaluation<'_>,
    rule: &Arc<Rule>,
    result: Vec<VectorSample>,
) -> Result<Vec<VectorSample>, RuleFailure> {
    let (series, limit) = (result.len(), e.loaded.group.limit);
    if limit > 0 && series as u64 > limit {
        return Err(RuleFailure::Invalid(format!("exceeded limit of {limit} with {series} series")));
    }
    check_series(series, e.options.series_max)?;
    let (rule, t_ms) = (rule.clone(), e.sample_ms());
    let job = move || relabel(&rule, result, t_ms);
    if series <= INLINE_SERIES_MAX { job() } else { compute(e.backend, job).await? }
}

pub(crate) fn check_series(series: usize, max: usize) -> Result<(), RuleFailure> {
    if series > max {
        return Err(RuleFailure::Invalid(format!(
            "the rule would record {series} series, and the limit is {max}. Aggregate over more labels, or raise \
             --rules.max-series"
        )));
    }
    Ok(())
}

/// The labels under which `rule` records a series of its result.
pub(crate) fn recorded_labels(rule: &Rule, labels: &Labels) -> Labels {
    let mut builder = LabelsBuilder::from_labels(labels);
    builder.set(METRIC_NAME, &rule.name);
    for (name, value) in &rule.labels {
        builder.set(name, value);
    }
    builder.build()
}

fn relabel(rule: &Rule, mut result: Vec<VectorSample>, t_ms: i64) -> Result<Vec<VectorSample>, RuleFailure> {
    let mut seen = HashSet::with_capacity(result.len());
    for sample in &mut result {
        yield_now();
        (sample.labels, sample.t_ms) = (recorded_labels(rule, &sample.labels), t_ms);
        if !seen.insert(sample.labels.clone()) {
            return Err(RuleFailure::Invalid(SAME_LABELS.to_owned()));
        }
    }
    Ok(result)
}
