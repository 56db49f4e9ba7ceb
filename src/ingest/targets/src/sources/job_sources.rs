//! Collects the target groups of one scrape job or one set of Alertmanagers from all its sources.

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_config::ScrapeConfig;
use koios_scrape::file_sd::FileProblem;
use koios_scrape::{GroupList, group_list, source_key, static_groups};
use parking_lot::Mutex;

use super::file_sources::TargetFiles;
use super::kubernetes_sources::SharedView;
use super::polled_client::provider_keys;
use super::shared_sources::SharedSources;
use crate::scrape_metrics::ScrapeMetrics;

/// What the sources of a job have found.
#[derive(Default)]
pub struct DiscoveredGroups {
    /// The groups of each source.
    pub lists: Vec<GroupList>,
    /// Number of targets that came from `http_sd_configs`; `None` for a job without them.
    over_http: Option<usize>,
    /// Whether a source has given neither a list nor an error yet.
    pub is_pending: bool,
}

impl DiscoveredGroups {
    /// Whether both have the same groups.
    pub fn is_same(&self, other: &Self) -> bool {
        let same = |(a, b): (&GroupList, &GroupList)| Arc::ptr_eq(a, b) || a == b;
        self.lists.len() == other.lists.len() && self.lists.iter().zip(&other.lists).all(same)
    }

    /// Targets before relabelling; `None` if all come over HTTP. Those are counted by their source, and a sum must
    /// have each once.
    pub fn count(&self) -> Option<usize> {
        let count = count_targets(&self.lists) - self.over_http.unwrap_or(0);
        (count > 0 || self.over_http.is_none()).then_some(count)
    }
}

fn count_targets(lists: &[GroupList]) -> usize {
    lists.iter().flat_map(|list| list.iter()).map(|group| group.targets.len()).sum()
}

/// The sources of targets of one job.
pub struct JobSources {
    /// The settings of the job.
    pub config: Arc<ScrapeConfig>,
    shared: Arc<SharedSources>,
    static_groups: GroupList,
    files: Option<Arc<Mutex<TargetFiles>>>,
    /// For each entry of `kubernetes_sd_configs`.
    kubernetes: Vec<Result<Vec<SharedView>, String>>,
}

impl JobSources {
    /// Opens the files of the job, and its views of Kubernetes.
    pub fn new(config: Arc<ScrapeConfig>, shared: &Arc<SharedSources>) -> Self {
        Self {
            static_groups: group_list(static_groups(&config), &[]),
            files: (!config.file_sd_configs.is_empty()).then(|| shared.files.open(&config.file_sd_configs)),
            kubernetes: config
                .kubernetes_sd_configs
                .iter()
                .map(|sd| shared.kubernetes.open_views(sd))
                .collect(),
            config,
            shared: shared.clone(),
        }
    }

    /// Ends the watches of a job that was removed.
    pub fn close(&mut self) {
        self.files = None;
        self.kubernetes.clear();
    }

    /// The groups of its target files.
    pub fn file_groups(&self) -> Option<GroupList> {
        self.files.as_deref().map(|files| files.lock().groups.clone())
    }

    /// Adds a message for each source that fails to `warnings`. `kind` says what has the sources.
    pub fn poll(
        &mut self,
        metrics: &ScrapeMetrics,
        kind: &str,
        warnings: &mut BTreeSet<String>,
    ) -> DiscoveredGroups {
        let (config, polled) = (&self.config, &self.shared.polled);
        let mut found =
            DiscoveredGroups { lists: vec![self.static_groups.clone()], ..DiscoveredGroups::default() };
        let name = &config.job_name;
        if let Some(mut files) = self.files.as_deref().map(Mutex::lock) {
            files.poll(metrics, &*self.shared.setup.clock);
            found.lists.push(files.groups.clone());
            warnings.extend(files.problems.iter().map(|FileProblem { path, cause }| {
                format!("{kind} {name:?} keeps its last targets from the file {}: {cause}", path.display())
            }));
        }
        let mut add =
            |mechanism: &str, (list, error): (Option<GroupList>, Option<String>)| {
                let result = if list.is_some() { "keeps its last" } else { "has no" };
                found.is_pending |= list.is_none() && error.is_none();
                found.lists.extend(list);
                warnings.extend(error.map(|why| {
                    format!("{kind} {name:?} {result} targets from `{mechanism}_sd_configs`: {why}")
                }));
            };
        for sd in &config.http_sd_configs {
            let (list, error) = polled.targets(source_key(sd));
            *found.over_http.get_or_insert(0) += count_targets(list.as_slice());
            add("http", (list, error.map(|why| format!("{}: {why}", sd.url))));
        }
        provider_keys(config).for_each(|(key, provider)| add(provider.mechanism, polled.targets(key)));
        for entry in &self.kubernetes {
            match entry {
                Ok(views) => views
                    .iter()
                    .map(|view| view.lock())
                    .for_each(|mut view| add("kubernetes", (view.groups(), view.error()))),
                Err(why) => add("kubernetes", (None, Some(why.clone()))),
            }
        }
        found
    }
}
