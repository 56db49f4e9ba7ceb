//! The rules and alerts that a planned configuration ends or leaves without input, and its new rules that would find nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use koios_config::{expand_globs, matches_file_name};
use koios_model::{Labels, METRIC_NAME, MatchType, Matcher, SystemClock};
use koios_rules::Rule;
use serde_json::{Value, json};

use super::series::SeriesChanges;
use super::{Plan, Section, labels_of, selector_text};
use crate::ToolResult;
use crate::reports::list;

/// A selector of a new rule must have had a series within this time, milliseconds.
const RECENT_MS: i64 = 3_600_000;

/// A loaded rule that goes on.
struct LastingRule<'a> {
    group: &'a Value,
    rule: &'a Value,
    /// Those that it has before and after the change.
    selectors: Vec<Vec<Matcher>>,
}

fn title(group: &Value, rule: &Value) -> String {
    format!("{} in group {}", rule["name"], group["name"])
}

fn firing(rule: &Value) -> impl Iterator<Item = &Value> {
    list(&rule["alerts"]).filter(|alert| alert["state"] == "firing").map(|alert| &alert["labels"])
}

fn selectors(query: &str) -> Vec<Vec<Matcher>> {
    let expr = koios_promql::parse(query).ok();
    expr.iter().flat_map(|expr| expr.selectors()).map(|matchers| matchers.to_vec()).collect()
}

fn metric_name(selector: &[Matcher]) -> Option<&str> {
    selector.iter().find(|m| m.name == METRIC_NAME && m.kind == MatchType::Equal).map(|m| &*m.value)
}

fn selects(selector: &[Matcher], series: &Labels) -> bool {
    selector.iter().all(|m| m.matches(series.value(&m.name)))
}

/// The rules that would no longer select a series, and their firing alerts that may come from one. `gone` has the metrics of
/// the recording rules that end.
fn without_input<'a>(
    rules: &[LastingRule<'a>],
    series: &SeriesChanges,
    mut gone: BTreeSet<&'a str>,
) -> [Vec<String>; 2] {
    let mut by_metric = BTreeMap::<_, Vec<_>>::new();
    series.iter().for_each(|change| by_metric.entry(change.0.metric_name()).or_default().push(change));
    let lost = |selector: &[Matcher]| {
        let candidates = match metric_name(selector) {
            Some(name) => by_metric.get(name).cloned().unwrap_or_default(),
            None => series.iter().collect(),
        };
        let is_lost = |(old, new): &(&Labels, &Option<Labels>)| {
            selects(selector, old) && !new.as_ref().is_some_and(|new| selects(selector, new))
        };
        Vec::from_iter(candidates.into_iter().filter(is_lost).map(|(old, _)| old))
    };
    let (mut lines, mut alerts, mut left) = (Vec::new(), Vec::new(), Vec::from_iter(rules));
    let mut is_first_pass = true;
    loop {
        let before = gone.len();
        left.retain(|LastingRule { group, rule, selectors }| {
            let direct = selectors.iter().filter(|_| is_first_pass).flat_map(|selector| lost(selector));
            let direct = Vec::from_iter(direct);
            let recorded = selectors
                .iter()
                .filter_map(|selector| metric_name(selector))
                .find(|name| gone.contains(name));
            let why = match (recorded, direct.first()) {
                (Some(name), _) => format!("results of {name}"),
                (None, Some(first)) => format!("{} series, such as {first}", direct.len()),
                (None, None) => return true,
            };
            lines.push(format!("{}: {why}", title(group, rule)));
            let comes_from = |alert: &Labels, series: &Labels| {
                let is_of_rule = |name: &str| !rule["labels"][name].is_null();
                series
                    .iter()
                    .all(|(name, value)| is_of_rule(name) || alert.get(name).is_none_or(|own| own == value))
            };
            let is_affected = |alert: &&Value| {
                recorded.is_some() || direct.iter().any(|series| comes_from(&labels_of(alert), series))
            };
            alerts.extend(firing(rule).filter(is_affected).map(Value::to_string));
            gone.extend(rule["name"].as_str().filter(|_| rule["type"] == "recording"));
            false
        });
        if gone.len() == before {
            return [lines, alerts];
        }
        is_first_pass = false;
    }
}

impl Plan<'_> {
    pub(super) async fn rules(&self, loaded: &Value, series: &SeriesChanges) -> ToolResult<Vec<Section>> {
        let mut groups = Vec::new();
        for path in expand_globs(&self.planned.rule_files) {
            groups.extend(koios_rules::read_rule_file(&path)?);
        }
        let all = Vec::from_iter(
            groups.iter().flat_map(|group| group.rules.iter().map(move |rule| (&*group.name, &**rule))),
        );
        // A rule with the same group, name and labels continues the series and alerts of another one.
        let mut planned = BTreeMap::<_, Vec<&Rule>>::new();
        for (group, rule) in &all {
            planned.entry(json!([group, rule.name, rule.labels]).to_string()).or_default().push(rule);
        }
        let (mut ended, mut ended_alerts, mut lasting) = (Vec::new(), Vec::new(), Vec::new());
        let (mut queries, mut gone) = (BTreeSet::new(), BTreeSet::new());
        for group in list(&loaded["groups"]) {
            // The others were stored through the API, or come from flags or objects of the operator.
            let file = Path::new(group["file"].as_str().unwrap_or_default());
            let is_of_file = self.running.rule_files.iter().any(|pattern| matches_file_name(pattern, file));
            for rule in list(&group["rules"]) {
                let query = rule["query"].as_str().unwrap_or_default();
                queries.insert(query);
                let mut selectors = selectors(query);
                match planned.get(&json!([group["name"], rule["name"], rule["labels"]]).to_string()) {
                    None if is_of_file => {
                        ended.push(title(group, rule));
                        ended_alerts.extend(firing(rule).map(Value::to_string));
                        gone.extend(rule["name"].as_str().filter(|_| rule["type"] == "recording"));
                        continue;
                    }
                    Some(next) if is_of_file && next.iter().all(|next| next.query != query) => {
                        let kept = Vec::from_iter(next.iter().flat_map(|next| self::selectors(&next.expr)));
                        selectors.retain(|selector| kept.contains(selector));
                        self.leave_unchecked(format!("the new expression of {}", title(group, rule)));
                    }
                    _ => {}
                }
                lasting.push(LastingRule { group, rule, selectors });
            }
        }
        gone.retain(|name| all.iter().all(|(_, rule)| rule.name != *name));
        let [without_input, alerts_without_input] = without_input(&lasting, series, gone);
        let unmatched = self.unmatched_selectors(&all, &queries, series).await?;
        Ok(vec![
            Section::loss("Rules that end", ended),
            Section::loss("Firing alerts that end", ended_alerts),
            Section::loss("Rules that lose input", without_input),
            Section::loss("Firing alerts that lose their input", alerts_without_input),
            Section::change("Selectors of new rules that match no series", unmatched),
        ])
    }

    /// Those for the results of other rules are left out.
    async fn unmatched_selectors(
        &self,
        all: &[(&str, &Rule)],
        running_queries: &BTreeSet<&str>,
        series: &SeriesChanges,
    ) -> ToolResult<Vec<String>> {
        let recorded =
            BTreeSet::from_iter(all.iter().map(|(_, rule)| if rule.alert { "ALERTS" } else { &rule.name }));
        let (mut found, mut unmatched) = (BTreeMap::new(), Vec::new());
        for (group, rule) in all.iter().filter(|(_, rule)| !running_queries.contains(&*rule.query)) {
            let own = selectors(&rule.expr).into_iter().map(|selector| (selector_text(&selector), selector));
            for (text, selector) in BTreeMap::from_iter(own) {
                if !found.contains_key(&text) {
                    let will_match = metric_name(&selector).is_some_and(|name| recorded.contains(name))
                        || series.values().flatten().any(|new| selects(&selector, new));
                    found.insert(text.clone(), will_match || self.has_series(&text).await?);
                }
                if !found[&text] {
                    unmatched.push(format!("{:?} in group {group:?}: {text}", rule.name));
                }
            }
        }
        Ok(unmatched)
    }

    async fn has_series(&self, selector: &str) -> ToolResult<bool> {
        let start = crate::times::api_time(SystemClock::shared().now_ms() - RECENT_MS);
        let params = [("match[]", selector.to_owned()), ("start", start)];
        let names = self.fetch("/api/v1/label/__name__/values", &params).await?;
        Ok(list(&names).next().is_some())
    }
}
