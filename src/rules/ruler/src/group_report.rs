//! The state of a rule group as the HTTP API shows it.

use koios_model::Labels;
use koios_model::format::float_e;
use koios_model::timestamp::rfc3339;
use koios_peer_calls::rule_reports::{AlertReport, GroupReport, RuleKind, RuleReport};
use koios_rules::alert_state::Alert;
use koios_rules::api::{GroupDetail, RuleSelection};
use koios_rules::partial_response::PartialStrategy;
use koios_rules::rule::Rule;
use koios_rules::status::{GroupStatus, RuleStatus, seconds};

/// A group with its selected rules.
pub(crate) fn group_report(
    status: &GroupStatus,
    wanted: &RuleSelection,
    detail: GroupDetail,
    owner: Option<&String>,
) -> GroupReport {
    let group = &status.loaded.group;
    let named = GroupReport { file: group.file.clone(), name: group.name.clone(), ..GroupReport::default() };
    if detail == GroupDetail::Owner {
        return GroupReport {
            node: owner.cloned(),
            missed_evaluations: Some(status.iterations_missed),
            ..named
        };
    }
    let rules = group.rules.iter().zip(&status.rules).filter(|(rule, status)| wanted.has_rule(rule, status));
    let rules = rules.map(|(rule, status)| rule_report(rule, status, detail)).collect();
    if wanted.needs_alerts {
        return GroupReport { rules, ..named };
    }
    GroupReport {
        rules,
        interval: seconds(status.loaded.interval_ms),
        limit: Some(group.limit.into()),
        evaluation_time: Some(status.seconds),
        last_evaluation: time(status.started_ms),
        partial_response_strategy: (group.partial == PartialStrategy::Warn).then(|| "WARN".to_owned()),
        ..named
    }
}

fn rule_report(rule: &Rule, status: &RuleStatus, detail: GroupDetail) -> RuleReport {
    let outcome = status.outcome.as_ref();
    let report = RuleReport {
        name: rule.name.clone(),
        query: rule.query.clone(),
        health: outcome.map_or("unknown", |o| if o.error.is_some() { "err" } else { "ok" }).to_owned(),
        evaluation_time: Some(outcome.map_or(0.0, |o| o.seconds)),
        last_evaluation: time(outcome.map(|o| o.started_ms)),
        last_error: outcome.and_then(|o| o.error.as_ref()).map(ToString::to_string),
        last_warning: outcome.and_then(|o| o.warning.clone()),
        labels: rule.labels.clone(),
        ..RuleReport::default()
    };
    if !rule.alert {
        return report;
    }
    let worst = status.alerts.iter().map(|(_, alert)| alert).max_by_key(|alert| alert.fired_at);
    RuleReport {
        r#type: RuleKind::Alerting,
        state: Some(outcome.map_or("unknown", |_| worst.map_or("inactive", Alert::state)).to_owned()),
        duration: seconds(rule.for_ms),
        keep_firing_for: seconds(rule.keep_firing_ms),
        annotations: Some(rule.annotations.clone()),
        alerts: Some(
            (detail == GroupDetail::Alerts).then(|| status.alerts.iter().map(alert_report).collect()),
        ),
        ..report
    }
}

fn alert_report((labels, alert): &(Labels, Alert)) -> AlertReport {
    AlertReport {
        labels: labels.clone(),
        annotations: alert.content.annotations.iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect(),
        state: alert.state().to_owned(),
        active_at: rfc3339(alert.active_at),
        value: float_e(alert.content.value),
        keep_firing_since: alert.keep_firing_since.map(rfc3339),
    }
}

/// Go's zero time means "never".
fn time(ms: Option<i64>) -> String {
    ms.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), rfc3339)
}
