//! Answers the calls of the HTTP API about jobs and targets.

use std::sync::Arc;

use koios_cluster::view::known_targets::TargetKeys;
use koios_config::{RelabelRule, ScrapeConfig, mask_labels};
use koios_model::Labels;
use koios_model::duration::format_duration;
use koios_peer_calls::api_calls::{
    JobSettings, Known, RelabelStep, RelabelSteps, SelectedTargets, Slots, TargetFamilies, TargetMetadata,
    TargetMetadataRequest,
};
use koios_peer_calls::{Binary, CallRefusal, Json, PeerCalls};
use serde_json::{Value, json};

use crate::scrape_load::ScrapeLoad;
use crate::target_registry::TargetRegistry;

/// Registers the handlers.
pub fn register(calls: &PeerCalls, registry: &Arc<TargetRegistry>, load: Arc<ScrapeLoad>) {
    let targets = registry.clone();
    calls.register_blocking::<SelectedTargets>(move |wanted| {
        targets.list(&wanted).into_lines(wanted.label_lines).map(Binary).map_err(CallRefusal::failed)
    });
    let targets = registry.clone();
    calls.register_blocking::<Slots>(move |()| Ok(targets.slots(|key, slot| load.previous_owner(key, slot))));
    let targets = registry.clone();
    calls.register_blocking::<Known>(move |request| {
        let keys = TargetKeys::parse(&request.keys).map_err(|_| CallRefusal::NoAnswer)?;
        serde_json::to_vec(&targets.known_entries(&keys)).map(Binary).map_err(CallRefusal::failed)
    });
    let targets = registry.clone();
    calls.register_blocking::<RelabelSteps>(move |request| {
        let job = targets.job_config(&request.job).ok_or(CallRefusal::NoAnswer)?;
        Json::new(&relabel_steps(&job, Labels::from_pairs(&request.labels)))
    });
    let targets = registry.clone();
    calls.register_blocking::<JobSettings>(move |request| {
        let job = targets.job_config(&request.job).ok_or(CallRefusal::NoAnswer)?;
        Json::new(&settings(&job))
    });
    let targets = registry.clone();
    calls.register_blocking::<TargetMetadata>(move |request| {
        let found = target_metadata(&targets, &request).ok_or(CallRefusal::NoAnswer)?;
        serde_json::to_vec(&found).map(Binary).map_err(CallRefusal::failed)
    });
}

/// `None` if the selector is invalid.
fn target_metadata(targets: &TargetRegistry, request: &TargetMetadataRequest) -> Option<TargetFamilies> {
    let matchers = match &request.target {
        Some(text) => koios_promql::parse_selector(text).ok()?,
        None => Vec::new(),
    };
    Some(targets.target_metadata(&matchers, request.metric.as_deref(), request.limit))
}

/// The labels after each rule. From the rule on that drops the target, they are empty.
fn relabel_steps(job: &ScrapeConfig, labels: Labels) -> Vec<RelabelStep> {
    // Otherwise all values come from the caller or from rules that it sees.
    let has_secret = job.relabel_configs.iter().any(|rule| rule.masked_replacement().is_some());
    let mut labels = Some(labels);
    let steps = job.relabel_configs.iter().map(|rule| {
        labels = labels
            .take()
            .and_then(|before| koios_config::relabel::process(&before, std::slice::from_ref(rule)));
        let shown = labels.clone().map(|labels| if has_secret { mask_labels(labels) } else { labels });
        let output: Value = shown.iter().flatten().collect();
        RelabelStep { rule: rule_json(rule), output, keep: labels.is_some() }
    });
    steps.collect()
}

/// Settings that cannot hold a secret, under their names in the configuration.
fn settings(job: &ScrapeConfig) -> Value {
    let rules = |list: &[RelabelRule]| list.iter().map(rule_json).collect::<Value>();
    json!({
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
    })
}

/// Fields that are not set and have no default are left out, as in Prometheus.
fn rule_json(rule: &RelabelRule) -> Value {
    let fields = [
        ("source_labels", (!rule.source_labels.is_empty()).then(|| json!(rule.source_labels))),
        ("separator", Some(json!(rule.separator))),
        ("regex", Some(json!(rule.regex.as_str()))),
        ("modulus", (rule.modulus > 0).then(|| json!(rule.modulus))),
        ("target_label", (!rule.target_label.is_empty()).then(|| json!(rule.target_label))),
        ("replacement", Some(json!(rule.masked_replacement().as_ref().unwrap_or(&rule.replacement)))),
        ("action", Some(json!(rule.action.as_str()))),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}
