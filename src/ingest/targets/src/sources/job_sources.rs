//! Collects the target groups of one scrape job or one set of Alertmanagers from all its sources.
//!
//! Target files are read at the next poll after a file watch reports a change, and in any case at their refresh
//! interval. The other sources are shared between jobs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_config::ScrapeConfig;
use koios_scrape::file_sd::FileProblem;
use koios_scrape::{FileDiscovery, FileWatch, GroupList, group_list, source_key, static_groups};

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
    files: FileDiscovery,
    file_groups: GroupList,
    /// The files that exist and could not be read last time.
    file_problems: Vec<FileProblem>,
    _watch: Option<FileWatch>,
    touched: Arc<AtomicBool>,
    next_read_ns: u64,
    /// For each entry of `kubernetes_sd_configs`.
    kubernetes: Vec<Result<Vec<SharedView>, String>>,
}

impl JobSources {
    /// Starts to watch the files of the job, and opens its views of Kubernetes.
    pub fn new(config: Arc<ScrapeConfig>, shared: &Arc<SharedSources>) -> Self {
        let files = FileDiscovery::new(&config.file_sd_configs);
        let touched = Arc::new(AtomicBool::new(true));
        let flag = touched.clone();
        let watch = (!config.file_sd_configs.is_empty())
            .then(|| files.watch(move || flag.store(true, Ordering::Release)));
        if let Some(Err(err)) = &watch {
            tracing::warn!(
                job = config.job_name,
                %err,
                "cannot watch the target files for changes; reading them at every refresh_interval instead"
            );
        }
        Self {
            static_groups: group_list(static_groups(&config)),
            kubernetes: config
                .kubernetes_sd_configs
                .iter()
                .map(|sd| shared.kubernetes.open_views(sd))
                .collect(),
            config,
            shared: shared.clone(),
            files,
            file_groups: GroupList::default(),
            file_problems: Vec::new(),
            _watch: watch.and_then(Result::ok),
            touched,
            next_read_ns: 0,
        }
    }

    /// Adds a message for each source that fails to `warnings`. `kind` says what has the sources.
    pub fn poll(
        &mut self,
        metrics: &ScrapeMetrics,
        kind: &str,
        warnings: &mut BTreeSet<String>,
    ) -> DiscoveredGroups {
        if !self.config.file_sd_configs.is_empty() {
            self.read_files(metrics);
        }
        let (config, polled) = (&self.config, &self.shared.polled);
        let mut found = DiscoveredGroups {
            lists: vec![self.static_groups.clone(), self.file_groups.clone()],
            ..DiscoveredGroups::default()
        };
        let name = &config.job_name;
        warnings.extend(self.file_problems.iter().map(|FileProblem { path, cause }| {
            format!("{kind} {name:?} keeps its last targets from the file {}: {cause}", path.display())
        }));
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

    fn read_files(&mut self, metrics: &ScrapeMetrics) {
        let now_ns = self.shared.setup.clock.mono_ns();
        if !self.touched.swap(false, Ordering::AcqRel) && now_ns < self.next_read_ns {
            return;
        }
        self.next_read_ns = now_ns + self.files.refresh_ms().max(1000) as u64 * 1_000_000;
        let update = metrics.file_scan_seconds.time(|| self.files.poll());
        // As in Prometheus, a file that does not exist is one without targets.
        self.file_problems = update.problems.into_iter().filter(|problem| problem.path.exists()).collect();
        metrics.file_errors.inc_by(self.file_problems.len() as u64);
        if update.changed {
            self.file_groups = group_list(update.groups);
        }
    }
}
