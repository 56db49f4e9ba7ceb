//! `prometheus_target_*` and `prometheus_sd_*`: the scrapes of this node and the jobs that it knows.
//!
//! Bounds: `INTERVALS_MAX` different scrape intervals; the series of a job end with the job.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use koios_config::ScrapeConfig;
use koios_model::duration::format_go_duration;
use koios_scrape::{ScrapeLimit, ScrapeReport};
use koios_telemetry::{Counter, MetricWriter, Summary};
use koios_tsdb::RejectReason;
use parking_lot::Mutex;

use crate::job_targets::JobTargets;

const INTERVALS_MAX: usize = 100;
const QUANTILES: &[f64] = &[0.01, 0.05, 0.5, 0.9, 0.99];
/// How the error of a scrape that exceeds a limit begins, and the counter of such scrapes.
const LIMITS: [(ScrapeLimit, &str); 4] = [
    (ScrapeLimit::BodySize, "prometheus_target_scrapes_exceeded_body_size_limit_total"),
    (ScrapeLimit::Samples, "prometheus_target_scrapes_exceeded_sample_limit_total"),
    (ScrapeLimit::HistogramBuckets, "prometheus_target_scrapes_exceeded_native_histogram_bucket_limit_total"),
    (ScrapeLimit::Labels, "prometheus_target_scrape_pool_exceeded_label_limits_total"),
];

/// The label `name` of `prometheus_sd_*` for scrape jobs.
pub const SCRAPE: &str = "scrape";
/// The same for Alertmanagers.
pub const NOTIFY: &str = "notify";

/// Changes of the discovered targets, for one value of the label `name`.
#[derive(Default)]
struct DiscoveryUpdates {
    count: u64,
    /// Entries that are left out because of a mistake.
    invalid: usize,
    /// By job: `DiscoveredGroups::count`, and the time of the last change in milliseconds.
    configs: BTreeMap<String, (Option<usize>, i64)>,
}

impl DiscoveryUpdates {
    fn export(&self, e: &mut MetricWriter, name: &str) {
        for metric in ["prometheus_sd_received_updates_total", "prometheus_sd_updates_total"] {
            e.counter(metric, "Changes of the discovered targets.", &[("name", name)], self.count as f64);
        }
        let help = "Entries of service discovery that are not valid.";
        e.gauge("prometheus_sd_failed_configs", help, &[("name", name)], self.invalid as f64);
        for (config, (targets, changed_ms)) in &self.configs {
            let labels = &[("config", config.as_str()), ("name", name)];
            if let Some(targets) = targets {
                e.gauge(
                    "prometheus_sd_discovered_targets",
                    "Targets before relabelling.",
                    labels,
                    *targets as f64,
                );
            }
            let help = "When the discovered targets last changed.";
            e.gauge("prometheus_sd_last_update_timestamp_seconds", help, labels, *changed_ms as f64 / 1e3);
        }
    }
}

/// What discovery has done for one job.
#[derive(Default)]
pub struct JobMetrics {
    /// Time to make targets of a changed list.
    pub sync_seconds: Summary,
    /// Changes of the target list.
    pub syncs: u64,
    /// Invalid targets in all lists so far.
    pub invalid_targets: usize,
    /// 0 means none.
    pub target_limit: u64,
}

/// The metrics of scrapes and of service discovery.
#[derive(Default)]
pub struct ScrapeMetrics {
    /// By job name.
    pub jobs: Mutex<BTreeMap<String, JobMetrics>>,
    /// Jobs that were started.
    pub pools: Counter,
    /// Jobs that a reload has changed.
    pub pool_reloads: Counter,
    /// Target lists that were too long.
    pub target_limit_exceeded: Counter,
    /// Scheduled scrapes that were left out.
    pub missed: Counter,
    /// Set when that keeps happening to a target, and cleared by the report (`missed_scrapes`).
    pub is_behind: AtomicBool,
    /// Scrapes that were stored in a reserve slot.
    pub without_majority: Counter,
    pub(crate) sent_bytes: Counter,
    pub(crate) failed_sends: Counter,
    pub(crate) file_errors: Counter,
    pub(crate) file_scan_seconds: Summary,
    updates: Mutex<BTreeMap<&'static str, DiscoveryUpdates>>,
    intervals: Mutex<BTreeMap<i64, Summary>>,
    limits_exceeded: [Counter; LIMITS.len()],
    duplicate: Counter,
    out_of_order: Counter,
    out_of_bounds: Counter,
}

impl ScrapeMetrics {
    /// Records a change of the targets of the job `config`.
    pub fn record_discovered(&self, name: &'static str, config: &str, targets: Option<usize>, now_ms: i64) {
        let mut all = self.updates.lock();
        let updates = all.entry(name).or_default();
        updates.count += 1;
        updates.configs.insert(config.to_owned(), (targets, now_ms));
    }

    /// Sets the number of invalid entries of service discovery to that in these jobs.
    pub fn count_invalid<'a>(&self, name: &'static str, jobs: impl Iterator<Item = &'a ScrapeConfig>) {
        self.updates.lock().entry(name).or_default().invalid =
            jobs.map(|job| job.discovery_problems.len()).sum();
    }

    /// Ends the series of the job `config`.
    pub fn remove_discovered(&self, name: &'static str, config: &str) {
        self.updates.lock().entry(name).or_default().configs.remove(config);
    }

    /// Records the time between the starts of two scrapes of a target.
    pub fn record_interval(&self, configured_ms: i64, actual_ns: u64) {
        let mut intervals = self.intervals.lock();
        if intervals.len() < INTERVALS_MAX || intervals.contains_key(&configured_ms) {
            intervals.entry(configured_ms).or_default().observe(actual_ns as f64 / 1e9);
        }
    }

    /// Counts the duplicates of a scrape, and the limit that it has exceeded.
    pub fn record_scrape(&self, report: &ScrapeReport) {
        self.duplicate.inc_by(report.duplicates);
        if let Some(limit) = LIMITS.iter().position(|(limit, _)| report.limit == Some(*limit)) {
            self.limits_exceeded[limit].inc();
        }
    }

    /// Counts samples that the storage has rejected.
    pub fn record_rejected(&self, why: RejectReason, samples: u64) {
        match why {
            RejectReason::Duplicate => self.duplicate.inc_by(samples),
            RejectReason::OutOfOrder => self.out_of_order.inc_by(samples),
            RejectReason::TooOld | RejectReason::TooFarInFuture => self.out_of_bounds.inc_by(samples),
            _ => {}
        }
    }

    pub(crate) fn export(&self, e: &mut MetricWriter, targets: &BTreeMap<String, JobTargets>) {
        for (ms, summary) in self.intervals.lock().iter() {
            let interval = format_go_duration(i128::from(*ms) * 1_000_000);
            let (help, labels) = ("Measured time between scrapes.", [("interval", &*interval)]);
            e.summary("prometheus_target_interval_length_seconds", help, &labels, QUANTILES, summary);
        }
        for ((_, name), counter) in LIMITS.iter().zip(&self.limits_exceeded) {
            e.counter(name, "Scrapes that failed because of this limit.", &[], counter.get());
        }
        for (name, help, counter) in [
            ("scrapes_sample_duplicate_timestamp", "Scraped samples refused as duplicates.", &self.duplicate),
            ("scrapes_sample_out_of_order", "Scraped samples refused as out of order.", &self.out_of_order),
            ("scrapes_sample_out_of_bounds", "Scraped samples too old or too new.", &self.out_of_bounds),
            ("scrape_pools", "Scrape jobs started.", &self.pools),
            ("scrape_pool_reloads", "Scrape jobs changed by a reload.", &self.pool_reloads),
            ("scrape_pool_exceeded_target_limit", "Target lists too long.", &self.target_limit_exceeded),
        ] {
            e.counter(&format!("prometheus_target_{name}_total"), help, &[], counter.get());
        }
        let help = "Total number of scheduled scrapes that this node left out because it was late.";
        e.counter("koios_scrape_iterations_missed_total", help, &[], self.missed.get());
        let help =
            "Total number of scrapes stored in a reserve slot, because another node may have made one too.";
        e.counter("koios_scrape_without_majority_total", help, &[], self.without_majority.get());
        let help = "Total size of the messages that pass scrapes to other nodes.";
        e.counter("koios_scrape_sent_bytes_total", help, &[], self.sent_bytes.get());
        let help = "Total number of failed attempts to pass a scrape to another node.";
        e.counter("koios_scrape_send_failures_total", help, &[], self.failed_sends.get());
        let help = "Failures to read a target file.";
        e.counter("prometheus_sd_file_read_errors_total", help, &[], self.file_errors.get());
        let (name, help) =
            ("prometheus_sd_file_scan_duration_seconds", "Time to read the target files of a job.");
        e.summary(name, help, &[], &[0.5, 0.9, 0.99], &self.file_scan_seconds);
        self.updates.lock().iter().for_each(|(name, updates)| updates.export(e, name));
        for (name, job) in self.jobs.lock().iter() {
            job.export(e, name, targets.get(name));
        }
    }
}

impl JobMetrics {
    fn export(&self, e: &mut MetricWriter, name: &str, targets: Option<&JobTargets>) {
        let (job, active) = (&[("scrape_job", name)], targets.map_or(&[][..], |t| &t.active));
        let help = "Time to turn a changed list of a job into targets.";
        e.summary("prometheus_target_sync_length_seconds", help, job, QUANTILES, &self.sync_seconds);
        let help = "Changes of the target list of a job.";
        e.counter("prometheus_target_scrape_pool_sync_total", help, job, self.syncs as f64);
        let help = "Invalid targets in the lists of a job.";
        e.counter("prometheus_target_sync_failed_total", help, job, self.invalid_targets as f64);
        let help = "Targets of a job that this node scrapes.";
        e.gauge("prometheus_target_scrape_pool_targets", help, job, active.len() as f64);
        let help = "Limit on the targets of a job; 0 means none.";
        e.gauge("prometheus_target_scrape_pool_target_limit", help, job, self.target_limit as f64);
        let families: usize = active.iter().map(|t| t.families.lock().len()).sum();
        let help = "Metric families with metadata, over the targets of a job.";
        e.gauge("prometheus_target_metadata_cache_entries", help, job, families as f64);
    }
}
