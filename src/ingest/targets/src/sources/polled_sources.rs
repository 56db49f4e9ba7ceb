//! Requests target lists at their refresh intervals: from HTTP servers, DNS, clouds and registries.
//!
//! One node, the leader, requests a source, and the others get the list from it
//! (`koios_placement::sd_leadership` decides which node requests from which). `Discovery` calls `poll` every
//! second and uses the lists. The reports to peers contain them when this node is the leader. Jobs with the
//! same source share it. A changed list is saved to disk at once, so that a restart while the source is down
//! loses no target. Requests run on the network runtime, one at a time per source. An error keeps the last list.
//!
//! Bound: a list over HTTP has at most `koios_http_client::api::ANSWER_MAX` bytes; a list from a peer must fit into one
//! report.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_cluster::join::identity::replace_file;
use koios_cluster::{ClusterView, Member};
use koios_config::{ScrapeConfig, StaticGroup};
use koios_discovery::Refresh;
use koios_peer_calls::{CallError, CallRefusal};
use koios_placement::sd_leadership::{PollAction, SdLeadership};
use koios_scrape::GroupList;
use koios_scrape::file_sd::parse_json;
use koios_telemetry::{Counter, MetricWriter, Summary};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::polled_client::PolledClient;
use super::source_list::{ListPiece, SourceList};
use crate::peer_messages::{CALL_TIMEOUT, HexKey};
use crate::sources::setup::{LEADS_HELP, SourceReaders, SourcesSetup};

koios_peer_calls::peer_call! {
    /// The target list of a source, from the leader. A node without the source has no answer.
    pub(super) SourceTargets = Read("source", SourceRequest) -> SourceResponse;
}

#[derive(Serialize, Deserialize)]
pub(super) struct SourceRequest {
    key: HexKey,
    /// Identifies the list that the caller has.
    etag: HexKey,
    /// Whether it can read `changes`.
    #[serde(default)]
    takes_changes: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SourceResponse {
    /// Whether the node is the leader.
    leads: bool,
    /// Time since the last request to the source.
    tried_ms: Option<u64>,
    /// Time since the last response of the source.
    heard_ms: Option<u64>,
    /// Whether the caller has the same list.
    same: bool,
    /// The list in the format of HTTP service discovery, unless the caller has it or gets `changes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    list: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    changes: Option<Vec<ListPiece>>,
}

struct SdSource {
    source: Arc<PolledClient>,
    leadership: SdLeadership,
    list: SourceList,
    targets: GroupList,
    is_requesting: bool,
    /// Whether this node requests the source for itself, whichever node leads.
    is_unshared: bool,
    /// Its task ends when the source reports a change.
    change: JoinSet<()>,
    /// Of this node's last request.
    error: Option<String>,
    /// Whether that has given no list, also if the leader has got one since.
    has_failed: bool,
    metrics: Arc<RefreshMetrics>,
}

/// Of the requests of this node to the sources with the same labels.
#[derive(Default)]
struct RefreshMetrics {
    labels: [(&'static str, String); 2],
    requests: Counter,
    failures: Counter,
    seconds: Summary,
}

impl SdSource {
    fn next_action(&mut self, ranks: &[Arc<Member>], now_ns: u64, view: &ClusterView) -> PollAction {
        let Some(leader) = ranks.first().cloned() else { return PollAction::Wait };
        let action = self.leadership.next_action(now_ns, ranks, &view.me);
        let (leads, tried_ns, _) = self.leadership.status(now_ns);
        let is_other_host =
            view.local_member().is_some_and(|me| me.record.http.ip() != leader.record.http.ip());
        self.is_unshared = self.source.is_local() && is_other_host;
        let is_due = tried_ns.is_none_or(|ns| ns / 1_000_000 >= self.source.refresh_ms() as u64);
        let has_changed = self.change.try_join_next().is_some();
        match (leads || self.is_unshared, action) {
            (true, _) if is_due || has_changed => PollAction::PollSource,
            (true, _) => PollAction::Wait,
            // The leader may get its first list at any moment.
            (false, PollAction::Wait) if self.list.etag() == 0 => PollAction::PollLeader(leader),
            (false, action) => action,
        }
    }
}

/// The polled sources of all jobs, by their keys.
pub struct PolledSources {
    setup: Arc<SourcesSetup>,
    all: Mutex<BTreeMap<u64, SdSource>>,
}

impl PolledSources {
    pub(super) fn new(setup: Arc<SourcesSetup>) -> Arc<Self> {
        Arc::new(Self { setup, all: Mutex::default() })
    }

    /// Replaces the sources with those of these jobs. A new source starts with the list saved on disk.
    pub fn set_sources<'a>(&self, jobs: impl Iterator<Item = &'a ScrapeConfig>) {
        let mut wanted = BTreeMap::new();
        for job in jobs {
            for (key, client) in PolledClient::all_of(job, &self.setup.clock) {
                wanted.insert(key, (client.labels(&job.job_name), Arc::new(client)));
            }
        }
        let mut all = self.all.lock();
        all.retain(|key, _| wanted.contains_key(key));
        let mut metrics = BTreeMap::from_iter(
            all.values().map(|source| (source.metrics.labels.clone(), source.metrics.clone())),
        );
        for (key, (labels, client)) in wanted {
            let known = all.entry(key).or_insert_with(|| self.open(key, client.clone()));
            let new =
                |labels: &[_; 2]| RefreshMetrics { labels: labels.clone(), ..Default::default() }.into();
            known.metrics = metrics.entry(labels).or_insert_with_key(new).clone();
            // The key does not cover secrets, and a reload may have changed one.
            if !known.source.has_config_of(&client) {
                known.source = client;
            }
        }
        remove_stale_files(&self.setup.dir, &all);
    }

    fn open(&self, key: u64, source: Arc<PolledClient>) -> SdSource {
        let path = path(&self.setup.dir, key);
        let mut list = SourceList::default();
        let mut targets = GroupList::default();
        match std::fs::read_to_string(&path).map(|text| parse_json(&text)) {
            Ok(Ok(groups)) => {
                list.update(&groups);
                targets = source.targets(&groups, &targets);
            }
            Ok(Err(err)) => {
                tracing::warn!(path = %path.display(), %err, "saved target list is corrupted; starting without it");
            }
            Err(_) => {}
        }
        SdSource {
            leadership: SdLeadership::new(source.refresh_ms(), self.setup.clock.mono_ns()),
            targets,
            source,
            list,
            is_requesting: false,
            is_unshared: false,
            change: JoinSet::new(),
            error: None,
            has_failed: false,
            metrics: Arc::default(),
        }
    }

    /// The targets of a source, if it has ever given a list, and why they may be outdated.
    pub(super) fn targets(&self, key: u64) -> (Option<GroupList>, Option<String>) {
        let of = |e: &SdSource| ((e.list.etag() != 0).then(|| e.targets.clone()), e.error.clone());
        self.all.lock().get(&key).map(of).unwrap_or_default()
    }

    /// Whether the last request of this node has failed, for each source.
    pub(super) fn failures(&self) -> Vec<(u64, bool)> {
        self.all.lock().iter().map(|(key, source)| (*key, source.has_failed)).collect()
    }

    pub(super) fn poll(self: &Arc<Self>, readers: &SourceReaders) {
        let view = self.setup.views.borrow().clone();
        let now_ns = self.setup.clock.mono_ns();
        for (&key, entry) in self.all.lock().iter_mut().filter(|(_, e)| !e.is_requesting) {
            let me = self.clone();
            match entry.next_action(&readers.ranks(&view, key), now_ns, &view) {
                PollAction::Wait => continue,
                PollAction::PollSource => {
                    let (source, last) = (entry.source.clone(), entry.list.text().clone());
                    // A task of its own, so that a panic is only a failed refresh.
                    let fetch = self
                        .setup
                        .tasks
                        .net()
                        .spawn(async move { source.fetch(&last).await.map_err(|e| e.to_string()) });
                    self.setup.tasks.net().spawn(async move {
                        let response = fetch.await.unwrap_or_else(|e| Err(e.to_string()));
                        me.handle_source_response(key, now_ns, response);
                    });
                }
                PollAction::PollLeader(member) => {
                    entry.leadership.record_node_poll(now_ns);
                    let request = SourceRequest {
                        key: HexKey(key),
                        etag: HexKey(entry.list.etag()),
                        takes_changes: true,
                    };
                    self.setup.tasks.net().spawn(async move {
                        let response =
                            me.setup.peers.call::<SourceTargets>(&member, &request, CALL_TIMEOUT).await;
                        me.handle_leader_response(key, response);
                    });
                }
            }
            (entry.is_requesting, entry.change) = (true, JoinSet::new());
        }
    }

    fn handle_source_response(&self, key: u64, start_ns: u64, response: Result<Refresh, String>) {
        let now_ns = self.setup.clock.mono_ns();
        let mut all = self.all.lock();
        let Some(entry) = all.get_mut(&key) else { return };
        entry.is_requesting = false;
        entry.metrics.requests.inc();
        entry.metrics.seconds.observe((now_ns - start_ns) as f64 / 1e9);
        entry.leadership.record_source_poll(now_ns, response.is_ok());
        entry.has_failed = response.is_err();
        entry.metrics.failures.inc_by(u64::from(entry.has_failed));
        entry.error = match response {
            Ok(Refresh { targets, problem }) => {
                entry.change.spawn(entry.source.clone().wait_for_change());
                self.update(key, entry, &targets);
                problem
            }
            Err(why) => Some(why),
        };
    }

    fn handle_leader_response(&self, key: u64, response: Result<SourceResponse, CallError>) {
        let now_ns = self.setup.clock.mono_ns();
        let mut all = self.all.lock();
        let Some(entry) = all.get_mut(&key) else { return };
        entry.is_requesting = false;
        let parsed = response.map_err(|e| e.to_string()).and_then(|response| {
            let changed = response.changes.as_deref().and_then(|pieces| entry.list.with_changes(pieces));
            let groups = changed
                .as_deref()
                .or(response.list.as_deref())
                .map(parse_json)
                .transpose()
                .map_err(|e| e.to_string())?;
            Ok((response, groups))
        });
        match parsed {
            Ok((SourceResponse { leads, tried_ms, heard_ms, .. }, groups)) => {
                let ns = |ms: Option<u64>| ms.map(|ms| ms.saturating_mul(1_000_000));
                let is_fresh =
                    entry.leadership.record_node_response(now_ns, leads, ns(tried_ms), ns(heard_ms));
                // The leader's last request has succeeded.
                entry.error.take_if(|_| leads && heard_ms == tried_ms);
                if let Some(groups) = groups.filter(|_| is_fresh) {
                    self.update(key, entry, &groups);
                }
            }
            Err(error) => {
                tracing::debug!(err = error, "the node that runs service discovery does not respond")
            }
        }
    }

    fn update(&self, key: u64, entry: &mut SdSource, groups: &[StaticGroup]) {
        if !entry.list.update(groups) {
            return;
        }
        entry.targets = entry.source.targets(groups, &entry.targets);
        let (path, text) = (path(&self.setup.dir, key), entry.list.text().clone());
        // Not on the threads that serve the network. The order is kept, because there is one request at a
        // time.
        self.setup.tasks.net().spawn_blocking(move || {
            koios_telemetry::log_state!(
                replace_file(&path, &text).err(),
                "could not save the target list to disk",
                path = path.display()
            );
        });
    }

    pub(super) fn report(&self, request: &SourceRequest) -> Result<SourceResponse, CallRefusal> {
        let all = self.all.lock();
        let entry = all.get(&request.key.0).ok_or(CallRefusal::NoAnswer)?;
        let (leads, tried_ns, heard_ns) = entry.leadership.status(self.setup.clock.mono_ns());
        let same = entry.list.etag() == request.etag.0;
        let changes = entry.list.changes_since(request.etag.0).filter(|_| request.takes_changes);
        Ok(SourceResponse {
            leads,
            tried_ms: tried_ns.map(|ns| ns / 1_000_000),
            heard_ms: heard_ns.map(|ns| ns / 1_000_000),
            same,
            list: (!same && changes.is_none() && entry.list.etag() != 0)
                .then(|| entry.list.text().to_string()),
            changes,
        })
    }

    pub(super) fn export(&self, e: &mut MetricWriter) {
        let (all, mut by_labels) = (self.all.lock(), BTreeMap::<_, Vec<&SdSource>>::new());
        all.values().for_each(|source| by_labels.entry(&source.metrics.labels).or_default().push(source));
        for (labels, sources) in by_labels {
            let (labels, metrics) = (&labels.each_ref().map(|(n, v)| (*n, v.as_str())), &sources[0].metrics);
            let help = "Total number of failed refreshes.";
            e.counter("prometheus_sd_refresh_failures_total", help, labels, metrics.failures.get());
            let (name, help) = ("prometheus_sd_refresh_duration_seconds", "Duration of refreshes.");
            e.summary(name, help, labels, &[0.5, 0.9, 0.99], &metrics.seconds);
            let help =
                "Total number of refreshes by this node. The other nodes get the targets from the leader.";
            e.counter("koios_sd_requests_total", help, labels, metrics.requests.get());
            let leads = sources.iter().any(|source| source.is_unshared || source.leadership.status(0).0);
            e.gauge("koios_sd_leads", LEADS_HELP, labels, leads.into());
            if let PolledClient::Http(_) = &*sources[0].source {
                let targets: usize =
                    sources.iter().flat_map(|s| s.targets.iter()).map(|g| g.targets.len()).sum();
                e.gauge(
                    "prometheus_sd_discovered_targets",
                    "Targets before relabelling.",
                    labels,
                    targets as f64,
                );
                let help = "Always 0: an empty target list removes all targets.";
                e.counter("koios_sd_empty_results_ignored_total", help, labels, 0.0);
                let help = "Failed requests of HTTP service discovery.";
                e.counter("prometheus_sd_http_failures_total", help, &labels[1..], metrics.failures.get());
            }
        }
        for (name, help, count) in koios_discovery::counters() {
            e.counter(name, help, &[], count as f64);
        }
    }
}

fn path(dir: &Path, key: u64) -> PathBuf {
    dir.join(format!("{key:016x}.json"))
}

/// Deletes the saved lists of sources that are no longer configured.
fn remove_stale_files(dir: &Path, wanted: &BTreeMap<u64, SdSource>) {
    let Ok(entries) = std::fs::read_dir(dir) else { return };
    for file in entries.filter_map(|e| e.ok().map(|e| e.path())) {
        let key = file.file_stem().and_then(|s| u64::from_str_radix(s.to_str()?, 16).ok());
        if key.is_some_and(|key| !wanted.contains_key(&key)) {
            let _ = std::fs::remove_file(&file);
        }
    }
}
