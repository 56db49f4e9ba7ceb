//! What a planned configuration does to all that leaves the cluster: external labels, alerts and remote write.

use std::collections::BTreeSet;

use koios_config::{AlertmanagerConfig, Config, RelabelRule, RemoteWriteConfig, relabel};
use koios_model::Labels;
use koios_notifier::AlertmanagerUrls;
use koios_scrape::static_groups;
use serde_json::Value;

use super::series::{SeriesChanges, by_metric};
use super::targets::{listed_groups, servers};
use super::{Plan, Section, labels_of};
use crate::ToolResult;
use crate::reports::list;

/// The Alertmanagers of one set.
struct Receivers<'a> {
    rules: &'a [RelabelRule],
    urls: BTreeSet<String>,
    /// Whether it may have others, which only a node finds.
    has_unknown: bool,
}

impl<'a> Receivers<'a> {
    /// Only the target files of the planned configuration are at hand.
    fn of(set: &'a AlertmanagerConfig, is_planned: bool) -> Self {
        let groups = if is_planned { listed_groups(&set.targets) } else { static_groups(&set.targets) };
        let has_files = !is_planned && !set.targets.file_sd_configs.is_empty();
        Self {
            rules: &set.alert_relabel_configs,
            urls: AlertmanagerUrls::of(set, groups.iter()).active.into_iter().collect(),
            has_unknown: has_files || !servers(&set.targets).is_empty(),
        }
    }

    fn all(config: &'a Config, is_planned: bool) -> Vec<Self> {
        let sets = config.alerting.alertmanagers.iter().map(|set| Self::of(set, is_planned));
        sets.filter(|set| set.has_unknown || !set.urls.is_empty()).collect()
    }
}

/// The labels with which a series or an alert leaves; `None` if it is dropped.
fn leaving(config: &Config, labels: &Labels, rules: &[RelabelRule]) -> Option<Labels> {
    relabel::process(&Labels::from_pairs(config.external_labels().iter().chain(labels)), rules)
}

fn is_delivered(config: &Config, sets: &[Receivers<'_>], alert: &Labels) -> bool {
    let labels = leaving(config, alert, &config.alerting.alert_relabel_configs);
    labels.is_some_and(|labels| sets.iter().any(|set| relabel::process(&labels, set.rules).is_some()))
}

fn queue_name(queue: &RemoteWriteConfig) -> String {
    format!(
        "{}{}",
        queue.url,
        queue.tenant.as_ref().map(|name| format!(" of tenant {name}")).unwrap_or_default()
    )
}

impl Plan<'_> {
    pub(super) async fn notifications(&self, loaded: &Value) -> ToolResult<Vec<Section>> {
        let (running, planned) = (Receivers::all(&self.running, false), Receivers::all(&self.planned, true));
        let [mut before, after] = [&running, &planned]
            .map(|sets| BTreeSet::from_iter(sets.iter().flat_map(|set| set.urls.iter().cloned())));
        let found = self.fetch("/api/v1/alertmanagers", &[]).await?;
        let found =
            BTreeSet::from_iter(list(&found["activeAlertmanagers"]).filter_map(|one| one["url"].as_str()));
        let [has_unknown, gets_unknown] =
            [&running, &planned].map(|sets| sets.iter().any(|set| set.has_unknown));
        if has_unknown && !gets_unknown {
            before.extend(found.iter().map(|url| (*url).to_owned()));
        }
        let undelivered = match (before.is_empty() && !has_unknown || found.is_empty(), planned.is_empty()) {
            (true, _) => Vec::new(),
            (false, true) => vec!["all alerts".to_owned()],
            (false, false) => self.dropped_alerts(loaded, &running, &planned),
        };
        let [old, new] = [&self.running, &self.planned].map(Config::external_labels);
        let labels = format!("{old} becomes {new}, in alerts, remote write, federation and new blocks");
        let coming = after.difference(&before).filter(|url| !found.contains(url.as_str()));
        Ok(vec![
            Section::change("External labels that change", (old != new).then_some(labels)),
            Section::change("Alertmanagers that come", coming.cloned()),
            Section::change("Alertmanagers that go", before.difference(&after).cloned()),
            Section::loss("Alerts that would reach no Alertmanager", undelivered),
        ])
    }

    /// Of a rule without alerts only its own labels are known.
    fn dropped_alerts(
        &self,
        loaded: &Value,
        running: &[Receivers<'_>],
        planned: &[Receivers<'_>],
    ) -> Vec<String> {
        let all_rules = |config: &Config, sets: &[Receivers<'_>]| {
            let of_sets = sets.iter().map(|set| set.rules.to_vec());
            Vec::from_iter([config.alerting.alert_relabel_configs.clone()].into_iter().chain(of_sets))
        };
        let rules = all_rules(&self.planned, planned);
        let is_same = rules == all_rules(&self.running, running)
            && self.running.external_labels() == self.planned.external_labels();
        let mut read = BTreeSet::from_iter(rules.iter().flatten().flat_map(|rule| &rule.source_labels));
        read.retain(|name| {
            [&self.running, &self.planned].iter().all(|config| config.external_labels().get(name).is_none())
        });
        let mut dropped = Vec::new();
        let loaded = list(&loaded["groups"]).flat_map(|group| list(&group["rules"]));
        for rule in loaded.filter(|rule| rule["type"] == "alerting" && !is_same) {
            let mut alerts = Vec::from_iter(list(&rule["alerts"]).map(|alert| labels_of(&alert["labels"])));
            let own = labels_of(&rule["labels"]).with("alertname", rule["name"].as_str().unwrap_or_default());
            if !read.iter().all(|name| own.get(name).is_some_and(|value| !value.contains("{{"))) {
                self.leave_unchecked(format!(
                    "whether future alerts of {} reach an Alertmanager",
                    rule["name"]
                ));
            } else if alerts.is_empty() {
                alerts.push(own);
            }
            alerts.retain(|alert| {
                is_delivered(&self.running, running, alert) && !is_delivered(&self.planned, planned, alert)
            });
            dropped.extend(alerts.iter().map(Labels::to_string));
        }
        dropped
    }

    pub(super) async fn sending(&self, changes: &SeriesChanges) -> Vec<Section> {
        let [before, after] = [&self.running, &self.masked]
            .map(|config| Vec::from_iter(config.remote_write.iter().map(queue_name)));
        let has_new_labels =
            !changes.is_empty() || self.running.external_labels() != self.planned.external_labels();
        let (mut unsent, mut present) = (Vec::new(), None);
        for name in BTreeSet::from_iter(before.iter().filter(|name| after.contains(name))) {
            let [running, planned] = [&self.running, &self.masked].map(|config| {
                let queues = config.remote_write.iter().filter(|queue| queue_name(queue) == *name);
                Vec::from_iter(queues.map(|queue| &queue.write_relabel_configs[..]))
            });
            if planned.iter().any(|rules| rules.is_empty()) || (running == planned && !has_new_labels) {
                continue;
            }
            if name.contains(" of tenant ") {
                self.leave_unchecked(format!("the series that {name} gets"));
                continue;
            }
            if present.is_none() {
                present = Some(self.present_series("{__name__!=\"\"}".to_owned()).await);
            }
            let is_sent = |config, queues: &[&[RelabelRule]], series: &Labels| {
                queues.iter().any(|rules| leaving(config, series, rules).is_some())
            };
            let lost = present.iter().flatten().filter(|old| {
                let new = changes.get(*old).map_or(Some(*old), Option::as_ref);
                is_sent(&self.running, &running, old)
                    && new.is_some_and(|new| !is_sent(&self.planned, &planned, new))
            });
            unsent.extend(by_metric(lost).into_iter().map(|line| format!("{line} to {name}")));
        }
        let only_in = |own: &[String], other: &[String]| {
            Vec::from_iter(own.iter().filter(|name| !other.contains(name)).cloned())
        };
        vec![
            Section::change("Queues of remote write that come", only_in(&after, &before)),
            Section::loss("Queues of remote write that go", only_in(&before, &after)),
            Section::loss("Series that are no longer sent", unsent),
        ]
    }
}
