//! What clients with selectors may ask for, and what they see of the reports of nodes.
//!
//! The querier restricts all that is read from series. Targets, rules and metadata are not selected, so they are filtered
//! here, where the request arrives: peers report everything.

use std::collections::BTreeSet;

use koios_model::{Labels, METRIC_NAME, MatchType, Matcher};
use koios_query::thanos::rule_groups::each;
use koios_tenant::{Selectors, TenantError};
use serde_json::{Value, json};

use crate::api_state::ApiState;

/// The routes that apply selectors. All others that show data are refused, so a new one shows nothing.
const ROUTES: [&str; 19] = [
    "/api/v1/alerts",
    "/api/v1/backtest",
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

pub(crate) fn labels_of(object: &Value) -> Labels {
    Labels::from_pairs(
        object.as_object().into_iter().flatten().filter_map(|(name, v)| Some((name, v.as_str()?))),
    )
}

fn retain(list: Option<&mut Value>, keeps: impl FnMut(&mut Value) -> bool) {
    if let Some(Value::Array(list)) = list {
        list.retain_mut(keeps);
    }
}

fn hide_messages(entry: &mut Value) {
    for field in ["lastError", "lastWarning"] {
        if let Some(message) = entry.get_mut(field).filter(|message| **message != "") {
            *message = HIDDEN_MESSAGE.into();
        }
    }
}

/// Leaves in a node's report the active targets whose series `up` is visible.
pub(crate) fn retain_targets(selectors: &Selectors, report: &mut Value) {
    retain(report.get_mut("active"), |target| {
        let labels = labels_of(&target["labels"]);
        if !selectors.matches_all_with(&labels) {
            hide_messages(target);
        }
        selectors.matches(&labels.with(METRIC_NAME, "up"))
    });
    *report = json!({ "active": report["active"].take() });
}

/// The metrics that have lately had a visible series.
pub(crate) struct VisibleMetrics(pub BTreeSet<String>);

impl VisibleMetrics {
    /// Whether one of them belongs to the family with this name and metadata.
    pub(crate) fn has_family(&self, name: &str, metadata: &Value) -> bool {
        let suffixes: &[&str] = match metadata["type"].as_str() {
            Some("counter") => &["", "_total"],
            Some("histogram" | "gaugehistogram" | "summary") => &["", "_bucket", "_count", "_sum"],
            Some("info") => &["", "_info"],
            _ => &[""],
        };
        suffixes.iter().any(|suffix| self.0.contains(&format!("{name}{suffix}")))
    }

    /// Leaves in a report of metadata the families of these metrics.
    pub(crate) fn retain_families(&self, report: &mut Value) {
        if let Some(families) = report.as_object_mut() {
            families.retain(|name, entries| each(entries).any(|entry| self.has_family(name, entry)));
        }
    }

    /// Leaves the visible rules and alerts, and the groups that have any.
    pub(crate) fn retain_rules(&self, selectors: &Selectors, groups: &mut Vec<Value>) {
        groups.retain_mut(|group| {
            retain(group.get_mut("rules"), |rule| self.restrict_rule(selectors, rule));
            group["rules"][0].is_object()
        });
    }

    /// Removes from a rule what may tell of hidden series. Returns whether the rest is shown.
    fn restrict_rule(&self, selectors: &Selectors, rule: &mut Value) -> bool {
        let text = |field: &str| rule[field].as_str().unwrap_or_default().to_owned();
        let (name, query) = (text("name"), text("query"));
        // A query of a node with other features may not parse here. `info` reads series that it does not name.
        let expr = koios_promql::parse(&query).ok().filter(|_| !query.contains("info("));
        let read = expr.as_ref().map(koios_promql::Expr::selectors).unwrap_or_default();
        let reads_visible = !read.is_empty() && read.iter().all(|matchers| selectors.covers(matchers));
        let is_metric =
            |m: &Matcher| m.name == METRIC_NAME && m.kind == MatchType::Equal && self.0.contains(&m.value);
        if expr.is_none()
            || !read.iter().all(|matchers| selectors.covers(matchers) || matchers.iter().all(is_metric))
        {
            rule["query"] = "".into();
        }
        if !reads_visible {
            hide_messages(rule);
        }
        let own = labels_of(&rule["labels"]);
        if rule["type"] != "alerting" {
            return self.0.contains(&name) && selectors.matches_some_with(&own.with(METRIC_NAME, &name));
        }
        // A missing label is not enough: the alert may be about a sum that includes hidden series.
        let shows = |labels: &Labels| {
            selectors.matches_all_with(labels) || (reads_visible && selectors.matches_some_with(labels))
        };
        let templates = labels_of(&rule["annotations"]);
        let remove_queries = |entry: &mut Value| {
            let asks = |name: &str| {
                templates.value(name).split_once("{{").is_some_and(|(_, rest)| rest.contains("query"))
            };
            entry["annotations"]
                .as_object_mut()
                .into_iter()
                .for_each(|all| all.retain(|name, _| !asks(name)));
        };
        retain(rule.get_mut("alerts"), |alert| shows(&labels_of(&alert["labels"])));
        each(&mut rule["alerts"]).for_each(remove_queries);
        remove_queries(rule);
        let state = ["firing", "pending"]
            .into_iter()
            .find(|state| each(&mut rule["alerts"]).any(|alert| alert["state"] == *state));
        if rule["state"] != "unknown" {
            rule["state"] = state.unwrap_or("inactive").into();
        }
        state.is_some() || shows(&own.filtered(|name| !own.value(name).contains("{{")))
    }
}
