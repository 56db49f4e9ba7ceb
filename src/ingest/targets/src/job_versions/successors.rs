//! How a target gives way to the one that takes its place in a new version of the jobs. Pure.

use std::collections::HashSet;

use koios_config::{RelabelRule, ScrapeConfig};
use koios_scrape::{Target, next_due};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::target_names::{TargetNames, take_successions};

/// Time for the samples of a scrape to be stored after its response, milliseconds.
const STORING_MS: i64 = 1_000;
/// The last scrape of a target is at most this long before the first of its successor, so that they do not overtake each
/// other. At most a quarter of the interval. Milliseconds.
const DISTANCE_MS: i64 = 1_000;

/// What tells whether two targets are the same, or versions of one. It reveals neither labels nor URLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetMark {
    pub(super) key: u64,
    /// Digest of the settings that change its series or their times, and not its key.
    form: u64,
    names: TargetNames,
    interval_ms: i64,
    timeout_ms: i64,
    honors_labels: bool,
}

fn rules(rules: &[RelabelRule]) -> Value {
    let fields = |r: &RelabelRule| {
        let regex = r.regex.as_str();
        let action = r.action.as_str();
        json!([r.source_labels, r.separator, regex, r.modulus, r.target_label, r.replacement, action])
    };
    rules.iter().map(fields).collect()
}

fn form_of(job: &ScrapeConfig) -> u64 {
    let fields = json!([job.honor_labels, job.honor_timestamps, rules(&job.metric_relabel_configs)]);
    xxh3_64(fields.to_string().as_bytes())
}

/// `JobDigest::settings`. It is the same on all nodes, wherever their files are.
pub fn settings_digest(job: &ScrapeConfig) -> u64 {
    let histograms = [
        job.scrape_native_histograms,
        job.convert_classic_histograms_to_nhcb,
        job.always_scrape_classic_histograms,
    ];
    let url = json!([job.scheme.as_str(), job.metrics_path, job.params]);
    let fields = json!([job.scrape_interval_ms, url, histograms, rules(&job.relabel_configs)]);
    xxh3_64_with_seed(fields.to_string().as_bytes(), form_of(job)).max(1)
}

impl TargetMark {
    /// Those of the targets of a job.
    pub fn of_job(job: &ScrapeConfig, targets: &[Target]) -> Vec<Self> {
        let form = form_of(job);
        let names = TargetNames::of_all(targets.iter().map(|target| (&target.labels, target.url.reveal())));
        let mark = |(target, names): (&Target, TargetNames)| {
            let kinds = target.histograms;
            let kinds = [kinds.native, kinds.convert_classic, kinds.classic].map(u8::from);
            Self {
                key: target.key,
                form: xxh3_64_with_seed(&kinds, form.wrapping_add_signed(target.interval_ms)),
                names,
                interval_ms: target.interval_ms,
                timeout_ms: target.timeout_ms,
                honors_labels: job.honor_labels,
            }
        };
        targets.iter().zip(names).map(mark).collect()
    }

    /// Changes with any of the marks.
    pub(super) fn digest(marks: &[Self]) -> u64 {
        marks.iter().fold(0, |sum, mark| sum.wrapping_add(mark.key ^ mark.form))
    }
}

/// How a target gives way to its successor: its series end with the first scrape of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TargetEnd {
    pub(super) target: TargetMark,
    pub(super) successor: TargetMark,
    /// The successor is scraped after this time, Unix milliseconds.
    pub(super) from_ms: i64,
    /// False if a node with another job goes on scraping the target.
    pub marks_stale: bool,
    /// This node is stopping, so it cannot wait.
    pub(super) is_urgent: bool,
}

impl TargetEnd {
    /// The timestamp of the staleness markers, after a last scrape at `last_ms`.
    pub fn time(&self, last_ms: i64) -> i64 {
        next_due(self.successor.key, self.successor.interval_ms, self.from_ms.max(last_ms))
    }

    /// The latest time of a scrape.
    pub fn last_scrape_ms(&self) -> i64 {
        let interval_ms = self.target.interval_ms;
        (self.time(i64::MIN) - DISTANCE_MS.min(interval_ms / 4)).min(self.from_ms.saturating_add(interval_ms))
    }

    /// When to write the markers. A head refuses a sample for the time of a marker, so they come after the samples of a
    /// successor that may continue the series.
    pub fn write_ms(&self, last_ms: i64) -> i64 {
        let old = self.target;
        let new = self.successor;
        let may_continue = old.key != new.key && (old.names.has_labels_of(&new.names) || new.honors_labels);
        match (self.is_urgent, may_continue) {
            (true, _) => i64::MIN,
            (false, true) => self.time(last_ms) + new.timeout_ms + STORING_MS,
            (false, false) => self.time(last_ms),
        }
    }
}

/// Pairs targets that only `old` has with those that only `new` has, each at most once. `J` names the job.
pub(super) fn successions<J: Copy>(
    old: &[(J, TargetMark)],
    new: &[(J, TargetMark)],
    from_ms: i64,
) -> Vec<(J, J, TargetEnd)> {
    let only = |these: &[(J, TargetMark)], others: &[(J, TargetMark)]| {
        let others: HashSet<_> = others.iter().map(|(_, mark)| (mark.key, mark.form)).collect();
        let mut left =
            Vec::from_iter(these.iter().filter(|(_, m)| !others.contains(&(m.key, m.form))).copied());
        // All nodes must make the same pairs.
        left.sort_by_key(|(_, mark)| mark.key);
        left
    };
    let pairs = take_successions(&mut only(old, new), &mut only(new, old), |(_, mark)| mark.names);
    let end = |((job, target), (next_job, successor))| {
        (job, next_job, TargetEnd { target, successor, from_ms, marks_stale: true, is_urgent: false })
    };
    pairs.into_iter().map(end).collect()
}
