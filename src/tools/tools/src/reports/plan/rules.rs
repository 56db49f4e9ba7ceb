//! The rules and alerts that a planned configuration ends, and its new rules that would find nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use koios_config::{expand_globs, matches_file_name};
use koios_model::{METRIC_NAME, Matcher, SystemClock};
use koios_rules::Rule;
use serde_json::json;

use super::{Plan, Section};
use crate::ToolResult;
use crate::reports::list;

/// A selector of a new rule must have had a series within this time, milliseconds.
const RECENT_MS: i64 = 3_600_000;

impl Plan<'_> {
    pub(super) async fn rules(&self) -> ToolResult<Vec<Section>> {
        let mut groups = Vec::new();
        for path in expand_globs(&self.planned.rule_files) {
            groups.extend(koios_rules::read_rule_file(&path)?);
        }
        let all = Vec::from_iter(
            groups.iter().flat_map(|group| group.rules.iter().map(move |rule| (&*group.name, &**rule))),
        );
        // A rule with the same group, name and labels continues the series and alerts of another one.
        let identities = BTreeSet::from_iter(
            all.iter().map(|(group, rule)| json!([group, rule.name, rule.labels]).to_string()),
        );

        let running = self.fetch("/api/v1/rules", &[]).await?;
        let mut ended = Vec::new();
        let mut firing = Vec::new();
        let mut queries = BTreeSet::new();
        for group in list(&running["groups"]) {
            // The others were stored through the API, or come from flags or objects of the operator.
            let file = Path::new(group["file"].as_str().unwrap_or_default());
            let is_of_file = self.running.rule_files.iter().any(|pattern| matches_file_name(pattern, file));
            for rule in list(&group["rules"]) {
                queries.insert(rule["query"].as_str().unwrap_or_default());
                if is_of_file
                    && !identities.contains(&json!([group["name"], rule["name"], rule["labels"]]).to_string())
                {
                    ended.push(format!("{} in group {}", rule["name"], group["name"]));
                    let alerts = list(&rule["alerts"]).filter(|alert| alert["state"] == "firing");
                    firing.extend(alerts.map(|alert| alert["labels"].to_string()));
                }
            }
        }

        let recorded =
            BTreeSet::from_iter(all.iter().map(|(_, rule)| if rule.alert { "ALERTS" } else { &rule.name }));
        let mut found = BTreeMap::new();
        let mut unmatched = Vec::new();
        for (group, rule) in all.iter().filter(|(_, rule)| !queries.contains(&*rule.query)) {
            for selector in selectors(rule, &recorded) {
                if !found.contains_key(&selector) {
                    found.insert(selector.clone(), self.has_series(&selector).await?);
                }
                if !found[&selector] {
                    unmatched.push(format!("{:?} in group {group:?}: {selector}", rule.name));
                }
            }
        }
        Ok(vec![
            Section::loss("Rules that end", ended),
            Section::loss("Firing alerts that end", firing),
            Section::change("Selectors of new rules that match no series", unmatched),
        ])
    }

    async fn has_series(&self, selector: &str) -> ToolResult<bool> {
        let start = crate::times::api_time(SystemClock::shared().now_ms() - RECENT_MS);
        let params = [("match[]", selector.to_owned()), ("start", start)];
        let names = self.fetch("/api/v1/label/__name__/values", &params).await?;
        Ok(list(&names).next().is_some())
    }
}

/// The selectors of a rule, except those for the results of other rules.
fn selectors(rule: &Rule, recorded: &BTreeSet<&str>) -> BTreeSet<String> {
    let Ok(expr) = koios_promql::parse(&rule.expr) else { return BTreeSet::new() };
    let is_recorded = |m: &Matcher| &*m.name == METRIC_NAME && recorded.contains(&*m.value);
    let others = expr.selectors().into_iter().filter(|matchers| !matchers.iter().any(is_recorded));
    others
        .map(|matchers| format!("{{{}}}", Vec::from_iter(matchers.iter().map(Matcher::to_string)).join(",")))
        .collect()
}
