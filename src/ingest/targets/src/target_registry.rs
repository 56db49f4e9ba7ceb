//! TargetRegistry: the targets of this node for `/api/v1/targets`.
//!
//! Pools set the lists of targets, scrapers the result of the last scrape. Requests render them as JSON
//! without a message to any actor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_cluster::view::known_targets::TargetKeys;
use koios_config::ScrapeConfig;
use koios_model::metadata::MetricMetadata;
use koios_model::timestamp::rfc3339;
use koios_model::{Matcher, ReplicaSlot};
use koios_peer_calls::api_calls::{FamilyMetadata, ScrapedSlot, TargetFamilies, TargetSelection};
use koios_scrape::{SharedFamilies, Target, TargetHealth, TargetStatus};
use koios_telemetry::MetricWriter;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::job_targets::{ActiveTarget, JobTargets};
use crate::scrape_metrics::ScrapeMetrics;
use crate::target_list::{TargetEntry, TargetList};

/// The different metadata entries of each family.
pub type MetadataByFamily = BTreeMap<String, BTreeSet<MetricMetadata>>;

/// The targets of all jobs.
#[derive(Default)]
pub struct TargetRegistry {
    jobs: Mutex<BTreeMap<String, JobTargets>>,
    /// Of sources that fail, and of invalid objects of the Prometheus operator.
    warnings: Mutex<BTreeSet<String>>,
    /// The metrics of scrapes and of service discovery.
    pub metrics: ScrapeMetrics,
}

/// What fails and why. An API server that is away is one state, however many jobs use it, and so is each missing right.
fn state_of(warning: &str) -> (&str, &str) {
    let (subject, cause) = warning.split_once(": ").unwrap_or((warning, ""));
    match cause.split_once(": ").filter(|(what, _)| what.starts_with("cannot read /api")) {
        Some((collection, why)) if why.starts_with("status 403") => (collection, why),
        Some(_) => ("cannot read from the Kubernetes API server; jobs keep their last targets", cause),
        None => (subject, cause),
    }
}

impl TargetRegistry {
    /// Sets the targets of a job.
    pub fn set_job(&self, targets: JobTargets) {
        self.jobs.lock().insert(targets.config.job_name.clone(), targets);
    }

    /// Replaces the warnings of discovery and logs those that begin or end.
    pub fn set_warnings(&self, warnings: BTreeSet<String>) {
        koios_telemetry::log_states!(warnings.iter().map(|warning| state_of(warning)));
        *self.warnings.lock() = warnings;
    }

    /// Writes the metrics of scraping.
    pub fn export(&self, e: &mut MetricWriter) {
        self.metrics.export(e, &self.jobs.lock());
    }

    /// The settings of a job; `None` if this node does not have it.
    pub fn job_config(&self, job: &str) -> Option<Arc<ScrapeConfig>> {
        Some(self.jobs.lock().get(job)?.config.clone())
    }

    /// A target that service discovery has found and that has begun before `due`, whichever nodes hold it.
    pub(crate) fn known_target(&self, job: &str, key: u64, due: i64) -> Option<Target> {
        let has_begun = |job: &&JobTargets| job.times.begins.get(&key).is_none_or(|begin_ms| *begin_ms < due);
        let known = self.jobs.lock().get(job).filter(has_begun)?.known.clone();
        known.active.iter().find(|target| target.key == key).cloned()
    }

    /// Removes a job that no longer exists.
    pub fn remove(&self, job: &str) {
        self.jobs.lock().remove(job);
    }

    /// Number of targets scraped here.
    pub fn active(&self) -> usize {
        self.jobs.lock().values().map(|j| j.active.len()).sum()
    }

    /// Number of slots that are scraped here only until their new owner has started.
    pub fn lingering(&self) -> usize {
        self.jobs.lock().values().map(|j| j.lingering.len()).sum()
    }

    /// Whether no target of a job is scraped here.
    pub fn is_idle(&self, job: &str) -> bool {
        self.jobs
            .lock()
            .get(job)
            .is_none_or(|j| j.active.is_empty() && j.lingering.is_empty() && j.ending.is_empty())
    }

    /// Entries as in `list` for those of the targets `keys` that this node knows, whichever node scrapes
    /// them.
    pub(crate) fn known_entries(&self, keys: &TargetKeys) -> Vec<TargetEntry> {
        let jobs = self.jobs.lock();
        let targets = jobs.values().flat_map(|j| j.known.active.iter().map(|t| (t, &j.external_host)));
        let wanted = targets.filter(|(t, _)| keys.contains(t.key));
        wanted.map(|(t, host)| TargetEntry::new(TargetStatus::new(t, host), t.key)).collect()
    }

    /// Metadata of all targets by family, without duplicates, sorted. For one family or all; at most `limit`
    /// families with `per_metric` entries each.
    pub fn metadata(&self, metric: Option<&str>, limit: usize, per_metric: usize) -> MetadataByFamily {
        let (mut out, mut seen) = (MetadataByFamily::new(), BTreeSet::new());
        for target in self.scraped() {
            let families = target.families.lock();
            // Most targets of a job have the same families.
            if metric.is_none() && !seen.insert(families.digest()) {
                continue;
            }
            for (name, family) in families.select(metric) {
                if let Some(entries) = out.get_mut(name) {
                    if entries.len() < per_metric && !entries.contains(family) {
                        entries.insert(family.clone());
                    }
                } else if out.len() < limit && per_metric > 0 {
                    out.insert(name.to_owned(), [family.clone()].into());
                }
            }
        }
        out
    }

    /// Labels and metric families of each target.
    pub fn families(&self) -> Vec<(koios_model::Labels, SharedFamilies)> {
        self.scraped()
            .iter()
            .map(|target| (target.status.lock().labels.clone(), target.families.clone()))
            .collect()
    }

    /// The entries of `/api/v1/targets/metadata`: of one family or of all, for the targets whose labels match all
    /// matchers; at most `limit`.
    pub fn target_metadata(
        &self,
        matchers: &[Matcher],
        metric: Option<&str>,
        limit: usize,
    ) -> TargetFamilies {
        let mut out = TargetFamilies::default();
        let mut by_digest = BTreeMap::new();
        let mut entries = 0;
        for target in self.scraped() {
            if entries >= limit {
                break;
            }
            let labels = target.status.lock().labels.clone();
            if !matchers.iter().all(|m| m.matches(labels.value(&m.name))) {
                continue;
            }
            let families = target.families.lock();
            let set = *by_digest.entry(families.digest()).or_insert_with(|| {
                let sorted = BTreeMap::from_iter(families.select(metric));
                out.sets.push(Vec::from_iter(sorted.into_iter().map(|(name, family)| FamilyMetadata {
                    metric: metric.is_none().then(|| name.to_owned()),
                    ..family_metadata(family)
                })));
                out.sets.len() - 1
            });
            if !out.sets[set].is_empty() {
                entries += out.sets[set].len();
                out.targets.push((labels, set));
            }
        }
        out
    }

    /// The targets whose last scrape has succeeded, by key, and the keys of those whose last scrape has failed.
    pub(crate) fn by_health(&self) -> (BTreeMap<u64, Arc<ActiveTarget>>, Vec<u64>) {
        let (mut up, mut down) = (BTreeMap::new(), Vec::new());
        for target in self.assigned() {
            let health = target.status.lock().health;
            match health {
                TargetHealth::Up => drop(up.insert(target.key, target)),
                TargetHealth::Down => down.push(target.key),
                TargetHealth::Unknown => {}
            }
        }
        (up, down)
    }

    /// Also the targets that are being handed over, because their new holder may have no metadata yet.
    fn scraped(&self) -> Vec<Arc<ActiveTarget>> {
        self.jobs
            .lock()
            .values()
            .flat_map(|job| job.active.iter().chain(&job.lingering).chain(&job.ending).cloned())
            .collect()
    }

    /// The slots that belong to this node.
    fn assigned(&self) -> Vec<Arc<ActiveTarget>> {
        self.jobs.lock().values().flat_map(|j| j.active.iter().cloned()).collect()
    }

    /// Slots scraped here with their targets: `[{"key","slot","job","url","labels","health","lastError"}]`.
    /// Keys are in hexadecimal. `taken` returns the node from which a slot was taken, and until when
    /// (milliseconds); such a slot also has `takenFrom` and `takenUntil`.
    pub fn slots(&self, taken: impl Fn(u64, ReplicaSlot) -> Option<(String, i64)>) -> Vec<ScrapedSlot> {
        let line = |t: Arc<ActiveTarget>| {
            let s = t.status.lock();
            let (taken_from, until) = taken(t.key, t.slot()).unzip();
            ScrapedSlot {
                key: format!("{:016x}", t.key),
                slot: t.slot().0.into(),
                job: s.scrape_pool.clone(),
                url: s.scrape_url.clone(),
                labels: Value::from_iter(&s.labels),
                health: json!(s.health),
                last_error: s.last_error.clone(),
                taken_from,
                taken_until: until.map(rfc3339),
            }
        };
        self.assigned().into_iter().map(line).collect()
    }

    /// Number of targets scraped here by slot number, and number of slots scraped here by job.
    pub fn slot_counts(&self) -> (BTreeMap<u8, usize>, BTreeMap<String, usize>) {
        let (mut slots, mut jobs) = (BTreeMap::new(), BTreeMap::new());
        for (name, job) in self.jobs.lock().iter() {
            job.active.iter().for_each(|t| *slots.entry(t.slot().0).or_default() += 1);
            jobs.insert(name.clone(), job.active.len());
        }
        (slots, jobs)
    }

    /// The names of the jobs.
    pub fn job_names(&self) -> BTreeSet<String> {
        self.jobs.lock().keys().cloned().collect()
    }

    pub(crate) fn list(&self, wanted: &TargetSelection) -> TargetList {
        let jobs = self.jobs.lock().clone();
        let warnings = self.warnings.lock().clone();
        TargetList::new(jobs, warnings, wanted)
    }
}

pub(crate) fn family_metadata(metadata: &MetricMetadata) -> FamilyMetadata {
    let (help, unit) = (metadata.help.clone(), metadata.unit.clone());
    FamilyMetadata { r#type: metadata.kind.as_str().to_owned(), help, unit, metric: None }
}

#[cfg(test)]
mod tests {
    use koios_model::Labels;
    use koios_scrape::parse::ExpositionFormat;
    use koios_scrape::{IngestSettings, ScrapeBody, ScrapeLoopState};

    use super::*;

    fn job(job: &str, body: &str) -> JobTargets {
        let config = koios_config::ScrapeConfig::named(job, &koios_config::Config::default().global);
        let group = [("__address__", "h:1"), ("job", job)];
        let labels = Labels::from_pairs(group);
        let made = koios_scrape::populate_labels(&labels, &Labels::empty(), &config).unwrap().unwrap();
        let mut state = ScrapeLoopState::new(made.labels.clone(), IngestSettings::from_job(&config));
        let target = ActiveTarget::new(&made, "h");
        state.share_families(target.families.clone());
        let view = ScrapeBody { bytes: body.as_bytes(), format: ExpositionFormat::Text };
        assert!(state.ingest(1, Ok(view), 0.0, &mut Vec::new()).up);
        let (lingering, ending, known, external_host) = Default::default();
        JobTargets {
            config: config.into(),
            active: vec![target],
            lingering,
            ending,
            known,
            times: Arc::default(),
            external_host,
        }
    }

    #[test]
    fn metadata_stays_during_a_handover() {
        let (registry, before) = (TargetRegistry::default(), job("j", "# HELP a one\n"));
        registry.set_job(JobTargets { lingering: before.active.clone(), active: Vec::new(), ..before });
        assert!(registry.metadata(None, 9, 9).contains_key("a"));
        assert_eq!(registry.target_metadata(&[], None, 9).entries().count(), 1);
        let sizes = registry.families().into_iter().map(|(_, families)| families.lock().all().count());
        assert_eq!(Vec::from_iter(sizes), [1]);
    }

    #[test]
    fn metadata_is_joined_and_bounded() {
        let registry = TargetRegistry::default();
        let entries = ["# HELP a one\n# HELP b x\n", "# HELP a two\n", "# HELP a one\n# TYPE c gauge\n"];
        for (i, body) in entries.iter().enumerate() {
            registry.set_job(job(&format!("j{i}"), body));
        }
        let all = registry.metadata(None, 10, 10);
        assert_eq!(
            all.iter().map(|(n, s)| (n.as_str(), s.len())).collect::<Vec<_>>(),
            [("a", 2), ("b", 1), ("c", 1)]
        );
        assert_eq!(registry.metadata(Some("a"), 10, 1)["a"].len(), 1);
        assert_eq!((registry.metadata(None, 2, 9).len(), registry.metadata(Some("no"), 9, 9).len()), (2, 0));
        let one = registry.target_metadata(&[Matcher::equal("job", "j0")], None, 9);
        assert_eq!(
            one.entries().map(|t| t.family.metric.as_deref().unwrap()).collect::<Vec<_>>(),
            ["a", "b"]
        );
        assert_eq!(registry.target_metadata(&[], Some("a"), 2).entries().count(), 2);
        assert_eq!(registry.target_metadata(&[], None, 0).entries().count(), 0);
        let all = registry.target_metadata(&[], Some("a"), 9);
        assert_eq!(Vec::from_iter(all.entries().map(|t| &t.family.help)), ["one", "two", "one"]);
        let slots = json!(registry.slots(|key, _| (key == 1).then(|| ("a".to_owned(), 0))));
        assert_eq!((slots.as_array().unwrap().len(), &slots[0]["labels"]["job"]), (3, &Value::from("j0")));
        assert_eq!((registry.slot_counts().0[&0], registry.slot_counts().1["j1"]), (3, 1));
        registry.remove("j0");
        assert!(!registry.metadata(None, 9, 9).contains_key("b"));
    }
}
