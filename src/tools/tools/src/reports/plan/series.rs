//! Applies the planned labels, relabelling of metrics and limits to the present series of the targets.
//!
//! Those series have passed the running rules already. Where that may hide an effect, the job is named as not checked.

use std::collections::{BTreeMap, BTreeSet};

use koios_config::{RelabelAction, RelabelRule, ScrapeLimits, relabel};
use koios_model::metadata::REPORT_SERIES;
use koios_model::{Labels, Matcher};
use koios_scrape::ingest::check_limits;
use serde_json::Value;

use super::targets::{NextTarget, PlannedTarget};
use super::{Plan, Section, labels_of, selector_text};
use crate::reports::list;

/// The present series that change, each with its successor if it has one.
pub(super) type SeriesChanges = BTreeMap<Labels, Option<Labels>>;

impl PlannedTarget<'_> {
    fn running_rules(&self) -> &[RelabelRule] {
        self.job.map_or(&[], |job| &job.metric_relabel_configs)
    }

    fn may_change_series(&self) -> bool {
        self.next.as_ref().is_none_or(|next| {
            next.labels != self.labels
                || next.limit_error.is_some()
                || next.job.metric_relabel_configs != self.running_rules()
                || next.job.limits != self.job.map_or_else(ScrapeLimits::default, |job| job.limits)
        })
    }

    /// The rules that are left to apply, and whether they show the whole effect.
    fn further_rules(&self, next: &NextTarget<'_>) -> (Vec<RelabelRule>, bool) {
        let (running, planned) = (self.running_rules(), &next.job.metric_relabel_configs);
        let is_filter = |rule: &RelabelRule| matches!(rule.action, RelabelAction::Keep | RelabelAction::Drop);
        match planned.strip_prefix(running) {
            Some(further) => (further.to_vec(), true),
            // Series that the running rules drop may come back, and exceed a limit.
            None if running.iter().all(is_filter) => {
                (planned.clone(), next.job.limits == ScrapeLimits::default())
            }
            None => (planned.iter().filter(|rule| !running.contains(rule)).cloned().collect(), false),
        }
    }
}

fn is_report(series: &Labels) -> bool {
    REPORT_SERIES.contains(&series.metric_name())
}

/// The successor of each series of a target, and why its scrapes would fail.
fn successors(
    old: &Labels,
    next: &NextTarget<'_>,
    rules: &[RelabelRule],
    series: &[Labels],
) -> (Vec<Option<Labels>>, Option<String>) {
    let successor = |one: &Labels| {
        let own = one.filtered(|name| old.get(name).is_none());
        let labels = Labels::from_pairs(own.iter().chain(&next.labels));
        if is_report(one) {
            Some(labels)
        } else {
            relabel::process(&labels, rules).filter(|new| !new.is_empty())
        }
    };
    let all = Vec::from_iter(series.iter().map(successor));
    let (scraped, limits) = (|| all.iter().flatten().filter(|labels| !is_report(labels)), next.job.limits);
    let count = scraped().count() as u64;
    let failure = next
        .limit_error
        .clone()
        .or_else(|| {
            (1..count).contains(&limits.samples).then(|| format!("sample_limit exceeded by {count} samples"))
        })
        .or_else(|| {
            scraped().any(|labels| labels.metric_name().is_empty()).then(|| "missing metric name".to_owned())
        })
        .or_else(|| scraped().find_map(|labels| Some(check_limits(labels, &limits).err()?.cause)));
    (all, failure)
}

/// One line for each metric, with the number of its series.
pub(super) fn by_metric<'a>(series: impl Iterator<Item = &'a Labels>) -> Vec<String> {
    let mut counts = BTreeMap::<_, usize>::new();
    series.for_each(|labels| *counts.entry(labels.metric_name()).or_default() += 1);
    counts.into_iter().map(|(name, count)| format!("{name}: {count} series")).collect()
}

impl Plan<'_> {
    /// The series that have a value now. If the cluster does not tell, they are not checked.
    pub(super) async fn present_series(&self, selector: String) -> Vec<Labels> {
        match self.fetch("/api/v1/query", &[("query", selector.clone())]).await {
            Ok(data) => list(&data["result"]).map(|row| labels_of(&row["metric"])).collect(),
            Err(why) => {
                self.leave_unchecked(format!("the series of {selector}: {why}"));
                Vec::new()
            }
        }
    }

    /// The series of the targets that may change any, by the position of their target.
    async fn series_of(&self, targets: &[PlannedTarget<'_>], loaded: &Value) -> BTreeMap<usize, Vec<Labels>> {
        let rules = list(&loaded["groups"]).flat_map(|group| list(&group["rules"]));
        let recorded =
            rules.filter(|rule| rule["type"] == "recording").filter_map(|rule| rule["name"].as_str());
        let of_rules = BTreeSet::from_iter(recorded.chain(["ALERTS", "ALERTS_FOR_STATE"]));
        let mut by_name = BTreeMap::<_, Vec<usize>>::new();
        for (at, target) in targets.iter().enumerate() {
            by_name.entry(target.labels.keep(&["job", "instance"])).or_default().push(at);
        }
        let selector = |target: &PlannedTarget<'_>| {
            let name = if target.labels.get("job").is_some() { "job" } else { "instance" };
            selector_text(&[Matcher::equal(name, target.labels.value(name))])
        };
        let changing = || targets.iter().enumerate().filter(|(_, target)| target.may_change_series());
        let mut found = BTreeMap::from_iter(changing().map(|(at, _)| (at, Vec::new())));
        for selector in BTreeSet::from_iter(changing().map(|(_, target)| selector(target))) {
            for series in self.present_series(selector).await {
                let has_all = |at: &&usize| {
                    targets[**at].labels.iter().all(|(name, value)| series.get(name) == Some(value))
                };
                let candidates = by_name.get(&series.keep(&["job", "instance"])).into_iter().flatten();
                let target = candidates.filter(has_all).max_by_key(|at| targets[**at].labels.len());
                if let Some(all) = target.and_then(|at| found.get_mut(at))
                    && !of_rules.contains(series.metric_name())
                {
                    all.push(series);
                }
            }
        }
        found
    }

    pub(super) async fn series(
        &self,
        targets: &[PlannedTarget<'_>],
        loaded: &Value,
    ) -> (Vec<Section>, SeriesChanges) {
        let (mut changes, mut failing, mut dropped, mut merged) =
            (SeriesChanges::new(), Vec::new(), Vec::new(), 0);
        for (at, series) in self.series_of(targets, loaded).await {
            let target = &targets[at];
            let Some(next) = &target.next else {
                changes.extend(series.into_iter().map(|old| (old, None)));
                continue;
            };
            let (rules, is_exact) = target.further_rules(next);
            let hides_series = target.is_up && series.iter().all(is_report);
            if !is_exact || hides_series || next.job.honor_labels {
                self.leave_unchecked(format!("some series of job {}", next.job.job_name));
            }
            let (successors, failure) = successors(&target.labels, next, &rules, &series);
            let mut distinct = BTreeSet::new();
            for (old, mut new) in series.into_iter().zip(successors) {
                if failure.is_some() {
                    new.take_if(|new| !is_report(new));
                } else if new.as_ref().is_none_or(|new| !distinct.insert(new.clone())) {
                    merged += usize::from(new.is_some());
                    dropped.push(old.clone());
                }
                if new.as_ref() != Some(&old) {
                    changes.insert(old, new);
                }
            }
            failing.extend(failure.filter(|_| target.is_up).map(|why| format!("{}: {why}", next.labels)));
        }
        let mut lines = by_metric(dropped.iter());
        lines.extend(
            (merged > 0).then(|| format!("{merged} of these would get the labels of another series")),
        );
        let sections =
            vec![Section::loss("Targets that would fail", failing), Section::loss("Series that go", lines)];
        (sections, changes)
    }
}
