//! Target files, which are read once for all jobs with the same `file_sd_configs`.
//!
//! Each poll reads those that have changed, and all of them at their refresh interval.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use koios_config::FileSd;
use koios_model::Clock;
use koios_scrape::file_sd::FileProblem;
use koios_scrape::{FileDiscovery, GroupList, group_list};
use parking_lot::Mutex;

use crate::scrape_metrics::ScrapeMetrics;

/// Jobs that share files poll them at almost the same time, and only the first one has to look. Nanoseconds.
const PAUSE_NS: u64 = 500_000_000;

/// The files that any job uses, by their entries as text.
#[derive(Default)]
pub(super) struct FileSources(Mutex<HashMap<String, Weak<Mutex<TargetFiles>>>>);

#[derive(Default)]
pub(super) struct TargetFiles {
    files: FileDiscovery,
    pub groups: GroupList,
    /// The files that exist and could not be read last time.
    pub problems: Vec<FileProblem>,
    /// The times of the next look and of the next refresh, monotonic nanoseconds.
    next_look_ns: u64,
    next_refresh_ns: u64,
}

impl FileSources {
    /// The files of a job. They are read at the next poll.
    pub fn open(&self, configs: &[FileSd]) -> Arc<Mutex<TargetFiles>> {
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|_, files| files.strong_count() > 0);
        }
        let known = all.entry(format!("{configs:?}")).or_default();
        let new = || {
            Arc::new(Mutex::new(TargetFiles { files: FileDiscovery::new(configs), ..TargetFiles::default() }))
        };
        let shared = known.upgrade().unwrap_or_else(new);
        *known = Arc::downgrade(&shared);
        shared.lock().next_look_ns = 0;
        shared
    }
}

impl TargetFiles {
    /// Reads the files that have changed.
    pub fn poll(&mut self, metrics: &ScrapeMetrics, clock: &dyn Clock) {
        let now_ns = clock.mono_ns();
        if now_ns < self.next_look_ns {
            return;
        }
        self.next_look_ns = now_ns + PAUSE_NS;
        let is_refresh = now_ns >= self.next_refresh_ns;
        if is_refresh {
            self.next_refresh_ns = now_ns + self.files.refresh_ms().max(1000) as u64 * 1_000_000;
        }
        let Some(has_changed) = self.files.read_changed(is_refresh) else { return };
        metrics.file_scan_seconds.observe((clock.mono_ns() - now_ns) as f64 / 1e9);
        // As in Prometheus, a file that does not exist is one without targets.
        self.problems = self.files.problems().filter(|problem| problem.path.exists()).collect();
        metrics.file_errors.inc_by(self.problems.len() as u64);
        if has_changed {
            self.groups = group_list(self.files.groups().cloned(), &self.groups);
        }
    }
}
