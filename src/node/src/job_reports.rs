//! The reports `relabel_steps {job, labels}` and `job_settings {job}`. A node that does not have the job gives none.

use koios_actors::ingest::scrape::TargetRegistry;
use koios_config::RelabelRule;
use koios_model::Labels;
use koios_model::duration::format_duration;
use serde_json::{Value, json};

/// The labels after each rule. From the rule on that drops the target, they are empty.
pub fn relabel_steps(targets: &TargetRegistry, ask: &Value) -> Option<Value> {
    let job = targets.job_config(ask["job"].as_str()?)?;
    let pairs =
        ask["labels"].as_object()?.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)));
    let mut labels = Some(Labels::from_pairs(pairs));
    let steps = job.relabel_configs.iter().map(|rule| {
        labels = labels.take().and_then(|before| koios_relabel::process(&before, std::slice::from_ref(rule)));
        let output: Value = labels.iter().flatten().collect();
        json!({ "rule": rule_json(rule), "output": output, "keep": labels.is_some() })
    });
    Some(steps.collect())
}

/// Settings that cannot hold a secret, under their names in the configuration.
pub fn settings(targets: &TargetRegistry, ask: &Value) -> Option<Value> {
    let job = targets.job_config(ask["job"].as_str()?)?;
    let rules = |list: &[RelabelRule]| list.iter().map(rule_json).collect::<Value>();
    Some(json!({
        "job_name": job.job_name,
        "honor_labels": job.honor_labels,
        "honor_timestamps": job.honor_timestamps,
        "scrape_interval": format_duration(job.scrape_interval_ms),
        "scrape_timeout": format_duration(job.scrape_timeout_ms),
        "metrics_path": job.metrics_path,
        "scheme": job.scheme.as_str(),
        "sample_limit": job.limits.samples,
        "target_limit": job.limits.targets,
        "label_limit": job.limits.labels,
        "relabel_configs": rules(&job.relabel_configs),
        "metric_relabel_configs": rules(&job.metric_relabel_configs),
    }))
}

/// Fields that are not set and have no default are left out, as in Prometheus.
fn rule_json(rule: &RelabelRule) -> Value {
    let fields = [
        ("source_labels", (!rule.source_labels.is_empty()).then(|| json!(rule.source_labels))),
        ("separator", Some(json!(rule.separator))),
        ("regex", Some(json!(rule.regex.as_str()))),
        ("modulus", (rule.modulus > 0).then(|| json!(rule.modulus))),
        ("target_label", (!rule.target_label.is_empty()).then(|| json!(rule.target_label))),
        ("replacement", Some(json!(rule.replacement))),
        ("action", Some(json!(rule.action.as_str()))),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}
