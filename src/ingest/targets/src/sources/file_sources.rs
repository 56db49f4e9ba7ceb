//! Target files, which are watched and read once for all jobs with the same `file_sd_configs`.
//!
//! They are read at the next poll after the watch reports a change, and in any case at their refresh interval.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use koios_config::{FileSd, ScrapeConfig};
use koios_scrape::file_sd::FileProblem;
use koios_scrape::{FileDiscovery, FileWatch, GroupList, group_list};
use parking_lot::Mutex;

use crate::scrape_metrics::ScrapeMetrics;

/// The files that any job uses.
#[derive(Default)]
pub(super) struct FileSources(Mutex<Vec<Weak<Mutex<TargetFiles>>>>);

pub(super) struct TargetFiles {
    configs: Vec<FileSd>,
    files: FileDiscovery,
    pub groups: GroupList,
    /// The files that exist and could not be read last time.
    pub problems: Vec<FileProblem>,
    watch: Option<FileWatch>,
    touched: Arc<AtomicBool>,
    next_read_ns: u64,
}

impl FileSources {
    /// The files of a job. They are watched anew, and read at the next poll.
    pub fn open(&self, job: &ScrapeConfig) -> Arc<Mutex<TargetFiles>> {
        let (mut all, configs) = (self.0.lock(), job.file_sd_configs.clone());
        all.retain(|files| files.strong_count() > 0);
        let known = all.iter().filter_map(Weak::upgrade).find(|files| files.lock().configs == configs);
        let shared = known.unwrap_or_else(|| {
            let (files, (groups, problems, watch, touched)) =
                (FileDiscovery::new(&configs), Default::default());
            let new = Arc::new(Mutex::new(TargetFiles {
                configs,
                files,
                groups,
                problems,
                watch,
                touched,
                next_read_ns: 0,
            }));
            all.push(Arc::downgrade(&new));
            new
        });
        shared.lock().watch(&job.job_name);
        shared
    }
}

impl TargetFiles {
    fn watch(&mut self, job: &str) {
        let touched = self.touched.clone();
        match self.files.watch(move || touched.store(true, Ordering::Release)) {
            Ok(watch) => self.watch = Some(watch),
            Err(err) => tracing::warn!(
                job,
                %err,
                "cannot watch the target files for changes; reading them at every refresh_interval instead"
            ),
        }
        self.next_read_ns = 0;
    }

    /// Reads the files if that is due.
    pub fn poll(&mut self, metrics: &ScrapeMetrics, now_ns: u64) {
        if !self.touched.swap(false, Ordering::AcqRel) && now_ns < self.next_read_ns {
            return;
        }
        self.next_read_ns = now_ns + self.files.refresh_ms().max(1000) as u64 * 1_000_000;
        let update = metrics.file_scan_seconds.time(|| self.files.poll());
        // As in Prometheus, a file that does not exist is one without targets.
        self.problems = update.problems.into_iter().filter(|problem| problem.path.exists()).collect();
        metrics.file_errors.inc_by(self.problems.len() as u64);
        if update.changed {
            self.groups = group_list(update.groups, &self.groups);
        }
    }
}
