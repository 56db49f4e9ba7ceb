//! The state of a rule group after its last evaluation, and its JSON in Prometheus' API.

use std::sync::Arc;

use koios_model::Labels;
use koios_model::format::float_e;
use koios_model::timestamp::rfc3339;
use serde_json::{Value, json};

use crate::alert_state::Alert;
use crate::assignment::GroupProgress;
use crate::backend::RuleFailure;
use crate::partial_response::PartialStrategy;
use crate::rule::Rule;
use crate::rule_set::LoadedGroup;

/// The last evaluation of a rule.
#[derive(Clone, Debug)]
pub struct RuleOutcome {
    /// When it began, Unix milliseconds.
    pub started_ms: i64,
    /// Its duration.
    pub seconds: f64,
    /// Number of samples in its result.
    pub samples: usize,
    /// Why it failed.
    pub error: Option<RuleFailure>,
    /// What may have been missing in its data.
    pub warning: Option<String>,
}

/// The state of a rule.
#[derive(Clone, Debug, Default)]
pub struct RuleStatus {
    /// `None` before the first evaluation.
    pub outcome: Option<RuleOutcome>,
    /// The pending and firing alerts.
    pub alerts: Vec<(Labels, Alert)>,
    /// Duration of the last restoration of its alerts.
    pub restore_seconds: f64,
}

/// The state of a group. Counters begin when this node takes the group.
#[derive(Clone, Debug)]
pub struct GroupStatus {
    /// The group.
    pub loaded: Arc<LoadedGroup>,
    /// One for each of its rules.
    pub rules: Vec<RuleStatus>,
    /// When the last evaluation began, Unix milliseconds.
    pub started_ms: Option<i64>,
    /// Its duration.
    pub seconds: f64,
    /// The last evaluation that had all data.
    pub progress: Option<GroupProgress>,
    /// Scheduled evaluations of the group.
    pub iterations: u64,
    /// Those that were skipped.
    pub iterations_missed: u64,
    /// Evaluations of rules.
    pub evaluations: u64,
    /// Those that failed.
    pub failures: u64,
}

impl GroupStatus {
    /// A group that was not evaluated yet.
    pub fn new(loaded: Arc<LoadedGroup>) -> Self {
        let rules = vec![RuleStatus::default(); loaded.group.rules.len()];
        Self {
            loaded,
            rules,
            started_ms: None,
            seconds: 0.0,
            progress: None,
            iterations: 0,
            iterations_missed: 0,
            evaluations: 0,
            failures: 0,
        }
    }

    /// The last evaluations of the rules.
    pub fn outcomes(&self) -> impl Iterator<Item = &RuleOutcome> {
        self.rules.iter().filter_map(|r| r.outcome.as_ref())
    }

    /// An element of `groups` in `/api/v1/rules`.
    pub fn to_json(&self, with_alerts: bool) -> Value {
        let group = &self.loaded.group;
        let rules =
            group.rules.iter().zip(&self.rules).map(|(rule, status)| rule_json(rule, status, with_alerts));
        let mut json = json!({
            "name": group.name, "file": group.file, "rules": null, "interval": seconds(self.loaded.interval_ms),
            "limit": group.limit, "evaluationTime": self.seconds, "lastEvaluation": time(self.started_ms),
        });
        json["rules"] = rules.collect();
        if group.partial == PartialStrategy::Warn {
            json["partialResponseStrategy"] = "WARN".into();
        }
        json
    }
}

fn rule_json(rule: &Rule, status: &RuleStatus, with_alerts: bool) -> Value {
    let outcome = status.outcome.as_ref();
    let mut json = json!({
        "name": rule.name,
        "query": rule.query,
        "type": if rule.alert { "alerting" } else { "recording" },
        "health": outcome.map_or("unknown", |o| if o.error.is_some() { "err" } else { "ok" }),
        "evaluationTime": outcome.map_or(0.0, |o| o.seconds),
        "lastEvaluation": time(outcome.map(|o| o.started_ms)),
    });
    if let Some(why) = outcome.and_then(|o| o.error.as_ref()) {
        json["lastError"] = why.to_string().into();
    }
    if let Some(warning) = outcome.and_then(|o| o.warning.as_deref()) {
        json["lastWarning"] = warning.into();
    }
    json["labels"] = json!(rule.labels);
    if rule.alert {
        let worst = status.alerts.iter().map(|(_, alert)| alert).max_by_key(|alert| alert.fired_at);
        json["state"] = outcome.map_or("unknown", |_| worst.map_or("inactive", Alert::state)).into();
        json["duration"] = seconds(rule.for_ms);
        json["keepFiringFor"] = seconds(rule.keep_firing_ms);
        json["annotations"] = json!(rule.annotations);
        json["alerts"] =
            if with_alerts { status.alerts.iter().map(alert_json).collect() } else { Value::Null };
    }
    json
}

fn alert_json((labels, alert): &(Labels, Alert)) -> Value {
    let mut json = json!({
        "labels": Value::from_iter(labels),
        "annotations": Value::from_iter(&alert.content.annotations),
        "state": alert.state(),
        "activeAt": rfc3339(alert.active_at),
        "value": float_e(alert.content.value),
    });
    if let Some(since) = alert.keep_firing_since {
        json["keepFiringSince"] = rfc3339(since).into();
    }
    json
}

/// Whole seconds have no fraction, as Go writes them.
pub(crate) fn seconds(ms: i64) -> Value {
    if ms % 1000 == 0 { (ms / 1000).into() } else { (ms as f64 / 1000.0).into() }
}

/// Go's zero time means "never".
fn time(ms: Option<i64>) -> String {
    ms.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), rfc3339)
}
