//! What clients with selectors may ask for, and what they see of the reports of nodes.
//!
//! The querier restricts all that is read from series. Targets, rules and metadata are not selected, so they are filtered
//! here, where the request arrives: peers report everything.

use std::collections::BTreeSet;

use koios_model::{Labels, METRIC_NAME, MatchType, Matcher};
use koios_peer_calls::api_calls::FamilyMetadata;
use koios_peer_calls::rule_reports::{GroupReport, RuleKind, RuleReport};
use koios_tenant::{Selectors, TenantError};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api_state::ApiState;

/// The routes that apply selectors. All others that show data are refused, so a new one shows nothing.
const ROUTES: [&str; 20] = [
    "/api/v1/alerts",
    "/api/v1/backtest",
    "/api/v1/cluster/costs",
    "/api/v1/label/{name}/values",
    "/api/v1/labels",
    "/api/v1/metadata",
    "/api/v1/query",
    "/api/v1/query_cost",
    "/api/v1/query_exemplars",
    "/api/v1/query_range",
    "/api/v1/read",
    "/api/v1/rules",
    "/api/v1/scrape_pools",
    "/api/v1/search/{kind:metric_names|label_names|label_values}",
    "/api/v1/series",
    "/api/v1/status/tsdb",
    "/api/v1/targets",
    "/api/v1/targets/metadata",
    "/federate",
    "/targets",
];

/// The refusal of everything else, also over gRPC.
pub const ONLY_UNRESTRICTED: &str = "this can show any series, and these credentials may see only some. Use credentials \
    without `selectors` in koios.security.access";

/// Replaces a message that may quote any series.
const HIDDEN_MESSAGE: &str = "the message is shown only for credentials without `selectors`";

pub(super) fn check_route(state: &ApiState, route: &str) -> Result<(), TenantError> {
    // The server behind a query frontend knows nothing of the selectors.
    let is_allowed = ROUTES.contains(&route) && state.downstream.is_none();
    if is_allowed { Ok(()) } else { Err(TenantError::Denied(ONLY_UNRESTRICTED.to_owned())) }
}

/// Leaves in a node's report the active targets whose series `up` is visible.
pub(crate) fn retain_targets(selectors: &Selectors, report: &mut Value) {
    if let Some(Value::Array(targets)) = report.get_mut("active") {
        targets.retain_mut(|target| {
            let Ok(labels) = Labels::deserialize(&target["labels"]) else { return false };
            if !selectors.matches_all_with(&labels) && target["lastError"] != "" {
                target["lastError"] = HIDDEN_MESSAGE.into();
            }
            selectors.matches(&labels.with(METRIC_NAME, "up"))
        });
    }
    *report = json!({ "active": report["active"].take() });
}

/// Whether a template may call the function `query`: it has that word behind a `{{`, other than as a field or a variable.
/// Text outside of actions counts only if a string could hide the end of one.
pub(crate) fn calls_query(template: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || "_.$".contains(c);
    let has_word = |text: &str| text.split(|c| !is_part(c)).any(|word| word == "query");
    let mut rest = template;
    while let Some((_, action)) = rest.split_once("{{") {
        let end = action.find("}}").unwrap_or(action.len());
        let is_plain = !action[..end].contains(['`', '\'', '\\'])
            && !action[..end].contains("/*")
            && action[..end].matches('"').count() % 2 == 0;
        if !is_plain || has_word(&action[..end]) {
            return has_word(action);
        }
        rest = &action[end..];
    }
    false
}

/// The metrics that have lately had a visible series.
pub(crate) struct VisibleMetrics(pub BTreeSet<String>);

impl VisibleMetrics {
    /// Whether one of them belongs to the family with this name and metadata.
    pub(crate) fn has_family(&self, name: &str, metadata: &FamilyMetadata) -> bool {
        let suffixes: &[&str] = match metadata.r#type.as_str() {
            "counter" => &["", "_total"],
            "histogram" | "gaugehistogram" | "summary" => &["", "_bucket", "_count", "_sum"],
            "info" => &["", "_info"],
            _ => &[""],
        };
        suffixes.iter().any(|suffix| self.0.contains(&format!("{name}{suffix}")))
    }

    /// The groups that have visible rules, with only these and their visible alerts.
    pub(crate) fn visible_groups(
        &self,
        selectors: &Selectors,
        mut groups: Vec<GroupReport>,
    ) -> Vec<GroupReport> {
        groups.retain_mut(|group| {
            group.rules.retain_mut(|rule| self.restrict_rule(selectors, rule));
            !group.rules.is_empty()
        });
        groups
    }

    /// Removes from a rule what may tell of hidden series. Returns whether the rest is shown.
    fn restrict_rule(&self, selectors: &Selectors, rule: &mut RuleReport) -> bool {
        // A query of a node with other features may not parse here. `info` reads series that it does not name.
        let expr = koios_promql::parse(&rule.query).ok().filter(|_| !rule.query.contains("info("));
        let read = expr.as_ref().map(koios_promql::Expr::selectors).unwrap_or_default();
        let reads_visible = !read.is_empty() && read.iter().all(|matchers| selectors.covers(matchers));
        let is_metric =
            |m: &Matcher| m.name == METRIC_NAME && m.kind == MatchType::Equal && self.0.contains(&m.value);
        if expr.is_none()
            || !read.iter().all(|matchers| selectors.covers(matchers) || matchers.iter().all(is_metric))
        {
            rule.query.clear();
        }
        if !reads_visible {
            let messages = rule.last_error.iter_mut().chain(&mut rule.last_warning);
            messages.filter(|text| !text.is_empty()).for_each(|text| *text = HIDDEN_MESSAGE.into());
        }
        let own = Labels::from_pairs(&rule.labels);
        if rule.r#type == RuleKind::Recording {
            return self.0.contains(&rule.name)
                && selectors.matches_some_with(&own.with(METRIC_NAME, &rule.name));
        }
        // A missing label is not enough: the alert may be about a sum that includes hidden series.
        let shows = |labels: &Labels| {
            selectors.matches_all_with(labels) || (reads_visible && selectors.matches_some_with(labels))
        };
        let removed =
            rule.annotations.get_or_insert_default().extract_if(.., |_, template| calls_query(template));
        let removed = Vec::from_iter(removed.map(|(name, _)| name));
        let has_visible_series = |labels: &Labels, state: &str| {
            selectors.matches(&labels.with(METRIC_NAME, "ALERTS").with("alertstate", state))
        };
        for alerts in rule.alerts.iter_mut().flatten() {
            alerts.retain(|alert| shows(&alert.labels) || has_visible_series(&alert.labels, &alert.state));
            for alert in alerts.iter_mut().filter(|alert| !shows(&alert.labels)) {
                // Its series tells that it is active, and no more.
                (alert.annotations, alert.value) = Default::default();
            }
        }
        rule.alerts_mut().for_each(|alert| alert.annotations.retain(|name, _| !removed.contains(name)));
        let state =
            ["firing", "pending"].into_iter().find(|state| rule.alerts_mut().any(|a| a.state == *state));
        if rule.state.as_deref() != Some("unknown") {
            rule.state = Some(state.unwrap_or("inactive").into());
        }
        state.is_some() || shows(&own.filtered(|name| !own.value(name).contains("{{")))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_function_query_counts() {
        for text in [
            "{{ $labels.job }} answers no query",
            "{{ $externalURL }}/query?a={{ $labels.query_type }}",
            "{{ .query }} {{ $query }}",
        ] {
            assert!(!super::calls_query(text), "{text}");
        }
        for text in [
            "{{ query \"up\" }}",
            "{{ 1 }}{{\"up\"|query}}",
            "{{ print \"}}\" (query \"up\") }}",
            "{{ print `}}` | query }}",
        ] {
            assert!(super::calls_query(text), "{text}");
        }
    }
}
