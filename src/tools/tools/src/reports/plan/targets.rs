//! The targets that a planned configuration adds, removes or changes.

use std::collections::{BTreeMap, BTreeSet};

use koios_config::{Config, ScrapeConfig, mask_sent_values};
use koios_model::Labels;
use koios_scrape::file_sd::FILE_PATH;
use koios_scrape::target::job_labels;
use koios_scrape::{FileDiscovery, TargetGroup, TargetSet, TargetStatus, static_groups};
use serde_json::Value;

use super::target_names::{TargetNames, take_successions};
use super::{Plan, Section, labels_of};
use crate::ToolResult;
use crate::reports::list;

/// The labels and the URL of a target.
type ShownTarget = (Labels, String);

/// A running target, and what becomes of it.
pub(super) struct PlannedTarget<'a> {
    pub labels: Labels,
    pub job: Option<&'a ScrapeConfig>,
    pub is_up: bool,
    /// `None` if it goes.
    pub next: Option<NextTarget<'a>>,
}

/// A target of the planned configuration.
#[derive(Clone)]
pub(super) struct NextTarget<'a> {
    pub labels: Labels,
    pub job: &'a ScrapeConfig,
    /// Set if the job has too many targets.
    pub limit_error: Option<String>,
}

/// The targets that a job names in its file and in its target files.
pub(super) fn listed_groups(job: &ScrapeConfig) -> Vec<TargetGroup> {
    [static_groups(job), FileDiscovery::new(&job.file_sd_configs).poll().groups].concat()
}

/// The entries of service discovery that ask a server, without secrets and paths.
pub(super) fn servers(job: &ScrapeConfig) -> Vec<String> {
    let providers = job.providers.iter().map(|provider| mask_sent_values(provider.identity()));
    let kubernetes =
        job.kubernetes_sd_configs.iter().map(|sd| format!("{:?}", (sd.role, &sd.namespaces, &sd.selectors)));
    providers.chain(kubernetes).chain(job.http_sd_configs.iter().map(|sd| sd.url.to_string())).collect()
}

/// What the servers of a running job have found, without the labels that come from the job.
fn found_by(job: &ScrapeConfig, all: &Value) -> TargetGroup {
    let defaults = job_labels(job);
    let targets = list(&all["activeTargets"]).chain(list(&all["droppedTargets"]));
    let targets =
        targets.filter(|t| t["scrapePool"] == *job.job_name).map(|t| labels_of(&t["discoveredLabels"]));
    let is_of_server =
        |labels: &Labels| labels.iter().any(|(name, _)| name.starts_with("__meta_") && name != FILE_PATH);
    let own = |labels: Labels| {
        Labels::from_pairs(labels.iter().filter(|(name, value)| defaults.get(name) != Some(value)))
    };
    TargetGroup { targets: targets.filter(is_of_server).map(own).collect(), ..TargetGroup::default() }
}

/// The targets of one version that another one lacks.
fn only_in<'a>(
    version: &'a BTreeSet<ShownTarget>,
    other: &BTreeSet<ShownTarget>,
) -> Vec<(&'a ShownTarget, TargetNames)> {
    let names = TargetNames::of_all(version.iter().map(|(labels, url)| (labels, url.as_str())));
    version.iter().zip(names).filter(|(target, _)| !other.contains(target)).collect()
}

impl Plan<'_> {
    /// The planned targets, and the jobs for which they are not known.
    fn next_targets(&self, all: &Value) -> (BTreeMap<ShownTarget, NextTarget<'_>>, Vec<String>) {
        let (mut planned, mut unknown) = (BTreeMap::new(), Vec::new());
        for job in &self.planned.scrape_configs {
            let (mut groups, wanted) = (listed_groups(job), servers(job));
            if !wanted.is_empty() {
                let same = self.running.scrape_configs.iter().filter(|running| servers(running) == wanted);
                let Some(running) = same.max_by_key(|running| running.job_name == job.job_name) else {
                    unknown.push(job.job_name.clone());
                    continue;
                };
                groups.push(found_by(running, all));
            }
            let TargetSet { active, limit_error, .. } = TargetSet::from_groups(job, &groups);
            for target in active {
                let next =
                    NextTarget { labels: target.labels.clone(), job, limit_error: limit_error.clone() };
                planned.insert((target.labels.clone(), TargetStatus::new(&target, "").scrape_url), next);
            }
        }
        (planned, unknown)
    }

    pub(super) async fn targets(&self) -> ToolResult<(Vec<Section>, Vec<PlannedTarget<'_>>)> {
        let all = self.fetch("/api/v1/targets", &[]).await?;
        let (next, unknown) = self.next_targets(&all);
        let planned = BTreeSet::from_iter(next.keys().cloned());
        // Those of the Prometheus operator have a slash in their name, and are in no file.
        let names =
            |config: &Config, name: &str| config.scrape_configs.iter().any(|job| job.job_name == name);
        let is_compared = |target: &&Value| {
            let job = target["scrapePool"].as_str().unwrap_or_default();
            let is_of_file = !job.contains('/') || names(&self.running, job) || names(&self.planned, job);
            is_of_file && target.get("scrapers").is_some() && !unknown.iter().any(|name| name == job)
        };
        let shown = |target: &Value| {
            (labels_of(&target["labels"]), target["scrapeUrl"].as_str().unwrap_or_default().to_owned())
        };
        let reported =
            BTreeMap::from_iter(list(&all["activeTargets"]).filter(is_compared).map(|t| (shown(t), t)));
        let running = BTreeSet::from_iter(reported.keys().cloned());

        let mut ended = only_in(&running, &planned);
        let mut begun = only_in(&planned, &running);
        let changed = take_successions(&mut ended, &mut begun, |(_, names)| *names);
        let successors = BTreeMap::from_iter(changed.iter().map(|((old, _), (new, _))| (*old, *new)));
        let jobs =
            BTreeMap::from_iter(self.running.scrape_configs.iter().map(|job| (Some(&*job.job_name), job)));
        let targets = Vec::from_iter(reported.iter().map(|(shown, target)| PlannedTarget {
            labels: shown.0.clone(),
            job: jobs.get(&target["scrapePool"].as_str()).copied(),
            is_up: target["health"] == "up",
            next: next.get(successors.get(shown).unwrap_or(&shown)).cloned(),
        }));
        let line = |((labels, url), _): (&ShownTarget, TargetNames)| format!("{url} {labels}");
        let sections = vec![
            Section::change("Targets that come", begun.into_iter().map(line)),
            Section::loss("Targets that go", ended.into_iter().map(line)),
            Section::change(
                "Targets that get other labels or another URL",
                changed.into_iter().map(|(old, new)| format!("{} becomes {}", line(old), line(new))),
            ),
            Section::change(
                "Jobs whose targets are known only after the reload, because their discovery is new",
                unknown,
            ),
        ];
        Ok((sections, targets))
    }
}
