//! Finds the Alertmanagers with the sources of scrape jobs and gives them to the notifier. `Discovery` runs it on
//! every node.
//!
//! Each node looks up addresses with a prefix of Thanos (`dns+`, `dnssrv+`, `dnssrvnoa+`) itself, and keeps the last
//! result while the lookup fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use koios_config::{AlertmanagerConfig, ScrapeConfig};
use koios_dns::{Address, AddressBook, Resolved};
use koios_model::LabelsBuilder;
use koios_notifier::Notifier;
use koios_peer_calls::PeerCalls;
use koios_peer_calls::api_calls::{AlertmanagerErrors, AlertmanagerList, Alertmanagers};
use koios_runtime::Tasks;
use koios_scrape::TargetGroup;
use koios_scrape::target::ADDRESS;
use koios_targets::scrape_metrics::NOTIFY;
use koios_targets::sources::job_sources::{DiscoveredGroups, JobSources};
use koios_targets::{SharedSources, TargetRegistry};
use tokio::sync::watch;

/// Answers the calls of the HTTP API about Alertmanagers.
pub fn register_calls(calls: &PeerCalls, notifier: Arc<Notifier>) {
    let checked = notifier.clone();
    calls.register_blocking::<AlertmanagerErrors>(move |()| Ok(checked.last_errors()));
    calls.register_blocking::<Alertmanagers>(move |()| {
        let urls = notifier.urls();
        Ok(AlertmanagerList { active: urls.active, dropped: urls.dropped })
    });
}

/// The sources of each set of Alertmanagers.
pub struct AlertmanagerDiscovery {
    notifier: Arc<Notifier>,
    shared: Arc<SharedSources>,
    registry: Arc<TargetRegistry>,
    sets: Vec<DiscoveredSet>,
}

struct DiscoveredSet {
    config: Arc<AlertmanagerConfig>,
    sources: JobSources,
    last: DiscoveredGroups,
    /// Results by address with prefix. A lookup task ends after its receiver.
    lookups: BTreeMap<String, watch::Receiver<Resolved>>,
}

impl AlertmanagerDiscovery {
    /// No sets yet. `registry` has the metrics.
    pub fn new(notifier: Arc<Notifier>, shared: Arc<SharedSources>, registry: Arc<TargetRegistry>) -> Self {
        Self { notifier, shared, registry, sets: Vec::new() }
    }

    /// Takes the sets of the notifier's configuration. Returns whether they changed.
    pub fn follow_config(&mut self) -> bool {
        let (mut old, mut has_new) = (std::mem::take(&mut self.sets), false);
        for config in self.notifier.sets() {
            let kept =
                old.iter().position(|set| Arc::ptr_eq(&set.config, &config)).map(|i| old.swap_remove(i));
            has_new |= kept.is_none();
            self.sets.push(kept.unwrap_or_else(|| DiscoveredSet {
                sources: JobSources::new(Arc::new(config.targets.clone()), &self.shared),
                config,
                last: DiscoveredGroups::default(),
                lookups: BTreeMap::new(),
            }));
        }
        for set in &old {
            self.registry.metrics.remove_discovered(NOTIFY, &set.config.targets.job_name);
        }
        has_new || !old.is_empty()
    }

    /// The sources of each set, as a job has them.
    pub fn configs(&self) -> impl Iterator<Item = &ScrapeConfig> {
        self.sets.iter().map(|set| &set.config.targets)
    }

    /// Gives changed Alertmanagers to the notifier, and adds the failures of sources to `warnings`.
    pub fn poll(&mut self, warnings: &mut BTreeSet<String>) {
        for set in &mut self.sets {
            let found = set.sources.poll(&self.registry.metrics, "the set of Alertmanagers", warnings);
            if !found.is_same(&set.last) || set.lookups.values().any(|l| l.has_changed().unwrap_or(false)) {
                let groups = set.resolve_groups(&found, &self.shared.setup.tasks);
                self.notifier.set_targets(&set.config, groups.iter());
                let (name, now_ms) = (&set.config.targets.job_name, self.shared.setup.clock.now_ms());
                self.registry.metrics.record_discovered(NOTIFY, name, found.count(), now_ms);
            }
            set.last = found;
            for (address, lookup) in &set.lookups {
                let warning = |why| format!("cannot look up all Alertmanagers of {address}: {why}");
                warnings.extend(lookup.borrow().problem.as_ref().map(warning));
            }
        }
    }
}

impl DiscoveredSet {
    /// The groups, with the results of lookups in place of the addresses with a prefix.
    fn resolve_groups(&mut self, found: &DiscoveredGroups, tasks: &Tasks) -> Vec<TargetGroup> {
        let mut old = std::mem::take(&mut self.lookups);
        let mut groups: Vec<_> =
            found.lists.iter().flat_map(|list| list.iter()).map(|g| (**g).clone()).collect();
        for group in &mut groups {
            for target in std::mem::take(&mut group.targets) {
                let address = target.value(ADDRESS);
                if !address.contains('+') {
                    group.targets.push(target);
                    continue;
                }
                let lookup = self.lookups.entry(address.to_owned()).or_insert_with(|| {
                    old.remove(address).unwrap_or_else(|| {
                        let (results, receiver) = watch::channel(Resolved::default());
                        let interval = Duration::from_millis(self.config.lookup_interval_ms as u64);
                        let address = address.to_owned();
                        tasks.supervise("alertmanager-lookup", results, move |results| {
                            repeat_lookup(address.clone(), interval, results)
                        });
                        receiver
                    })
                });
                let at = |address: &String| LabelsBuilder::from_labels(&target).set(ADDRESS, address).build();
                group.targets.extend(lookup.borrow_and_update().addresses.iter().map(at));
            }
        }
        groups
    }
}

async fn repeat_lookup(address: String, interval: Duration, results: watch::Sender<Resolved>) {
    let book = AddressBook::default();
    while !results.is_closed() {
        results.send_replace(book.resolve(vec![Address::parse(&address)]).await.remove(0));
        tokio::time::sleep(interval).await;
    }
}
