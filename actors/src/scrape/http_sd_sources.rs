//! HTTP service discovery: requests the target lists of this node's jobs.
//!
//! In each zone one node, the leader, requests a source, and the others get the list from it
//! (`koios_cluster::sd_leadership` decides which node requests from which). `Discovery` calls `poll` every
//! second and uses the lists. The reports to peers contain them when this node is the leader. Jobs with the
//! same source share it. A changed list is saved to disk at once, so that a restart while the source is down
//! loses no target. Requests run on the network runtime, one at a time per source.
//!
//! Bound: a list has at most `koios_scrape::http_sd::ANSWER_MAX` bytes; a list from a peer must fit into one
//! message.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use koios_cluster::identity::replace_file;
use koios_cluster::sd_leadership::{PollAction, SdLeadership};
use koios_cluster::{ClusterView, Member};
use koios_config::{HttpSd, StaticGroup};
use koios_model::Clock;
use koios_scrape::http_sd::parse;
use koios_scrape::{GroupList, HttpSdClient, SourceTargetList, group_list, source_key};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// Requests a report of a given kind from a node.
pub type RequestReport =
    Arc<dyn Fn(Arc<Member>, String) -> BoxFuture<'static, Result<Vec<u8>, String>> + Send + Sync>;

/// Name of the report that the other nodes of a zone request from the leader.
pub const SOURCE_REPORT: &str = "source";
/// Timeout of a request to the leader.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Dependencies of the sources.
pub struct SourcesSetup {
    /// The current member list.
    pub views: watch::Receiver<Arc<ClusterView>>,
    /// Requests a report from a peer.
    pub ask: RequestReport,
    /// Directory of the saved target lists.
    pub dir: PathBuf,
    /// Runtime for the requests.
    pub net: Handle,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

struct SdSource {
    source: Arc<HttpSdClient>,
    course: SdLeadership,
    list: SourceTargetList,
    targets: GroupList,
    is_asking: bool,
    counts: SdCounts,
}

/// Counters of a source since it was configured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SdCounts {
    /// Requests to the source itself.
    pub asked: u64,
    /// Failed requests.
    pub failed: u64,
    /// Error of the last request; empty if it succeeded.
    pub error: String,
}

/// Status of a source.
#[derive(Clone, Debug)]
pub struct SdSourceStatus {
    /// URL without a password.
    pub url: String,
    /// Whether this node is the leader, which requests the source for its zone.
    pub leads: bool,
    /// Otherwise the node from which it gets the list.
    pub followed: Option<String>,
    /// Number of targets in the list that is in use.
    pub targets: usize,
    /// Seconds since the last successful response of the source.
    pub heard_s: Option<u64>,
    /// Counters.
    pub counts: SdCounts,
}

/// See the module documentation.
pub struct HttpSdSources {
    setup: SourcesSetup,
    all: Mutex<BTreeMap<u64, SdSource>>,
}

impl HttpSdSources {
    /// No sources yet.
    pub fn new(setup: SourcesSetup) -> Arc<Self> {
        Arc::new(Self { setup, all: Mutex::default() })
    }

    /// Replaces the set of sources. A new source starts with the list saved on disk.
    pub fn set_sources<'a>(&self, configs: impl Iterator<Item = &'a HttpSd>) {
        let wanted: BTreeMap<u64, &HttpSd> = configs.map(|c| (source_key(c), c)).collect();
        let mut all = self.all.lock();
        all.retain(|key, _| wanted.contains_key(key));
        for (key, config) in &wanted {
            let known = all.entry(*key).or_insert_with(|| self.open(*key, config));
            // The key does not cover secrets, and a reload may have changed one.
            if known.source.config() != *config {
                known.source = Arc::new(HttpSdClient::new((*config).clone(), self.setup.clock.clone()));
            }
        }
        remove_stale_files(&self.setup.dir, &wanted);
    }

    fn open(&self, key: u64, config: &HttpSd) -> SdSource {
        let now_ns = self.setup.clock.mono_ns();
        let source = Arc::new(HttpSdClient::new(config.clone(), self.setup.clock.clone()));
        let remembered = std::fs::read_to_string(path(&self.setup.dir, key)).ok();
        let read = remembered.map(|text| parse(&text).map_err(|e| (e, config.url.to_string())));
        let list = match read {
            Some(Ok(groups)) => SourceTargetList::from_saved(groups),
            Some(Err((error, url))) => {
                tracing::warn!(url, err = error, "saved target list is corrupted; starting without it");
                SourceTargetList::default()
            }
            None => SourceTargetList::default(),
        };
        let targets = group_list(source.targets(list.groups()));
        let course = SdLeadership::new(key, config.refresh_ms, now_ns);
        SdSource { source, course, list, targets, is_asking: false, counts: SdCounts::default() }
    }

    /// Current targets of a source.
    pub fn targets(&self, config: &HttpSd) -> GroupList {
        self.all.lock().get(&source_key(config)).map(|e| e.targets.clone()).unwrap_or_default()
    }

    /// Sends the requests that are due. Call it once a second.
    pub fn poll(self: &Arc<Self>) {
        let view = self.setup.views.borrow().clone();
        let now_ns = self.setup.clock.mono_ns();
        for (&key, entry) in self.all.lock().iter_mut().filter(|(_, e)| !e.is_asking) {
            let me = self.clone();
            match entry.course.next_action(now_ns, &view) {
                PollAction::Wait => continue,
                PollAction::PollSource => {
                    let source = entry.source.clone();
                    self.setup
                        .net
                        .spawn(async move { me.handle_source_response(key, source.fetch_groups().await) });
                }
                PollAction::PollLeader(member) => {
                    entry.course.record_node_poll(now_ns);
                    let etag = format!("{:016x}", entry.list.etag());
                    let kind = json!({ "key": format!("{key:016x}"), "etag": etag });
                    let answer = (self.setup.ask)(member, format!("{SOURCE_REPORT} {kind}"));
                    self.setup.net.spawn(async move { me.handle_leader_response(key, answer.await) });
                }
            }
            entry.is_asking = true;
        }
    }

    fn handle_source_response(&self, key: u64, answer: Result<Vec<StaticGroup>, String>) {
        let now_ns = self.setup.clock.mono_ns();
        let mut all = self.all.lock();
        let Some(entry) = all.get_mut(&key) else { return };
        entry.is_asking = false;
        entry.counts.asked += 1;
        entry.course.record_source_poll(now_ns, answer.is_ok());
        let url = entry.source.config().url.to_string();
        match answer {
            Ok(groups) => {
                entry.counts.error.clear();
                self.update(key, entry, groups);
            }
            Err(error) => {
                tracing::warn!(url, err = error, "HTTP service discovery failed; keeping the last targets");
                entry.counts.failed += 1;
                entry.counts.error = error;
            }
        }
    }

    fn handle_leader_response(&self, key: u64, answer: Result<Vec<u8>, String>) {
        let now_ns = self.setup.clock.mono_ns();
        let mut all = self.all.lock();
        let Some(entry) = all.get_mut(&key) else { return };
        entry.is_asking = false;
        let told = answer.and_then(|body| {
            let told: Value = serde_json::from_slice(&body).map_err(|e| e.to_string())?;
            let groups = told["list"].as_str().map(parse).transpose()?;
            Ok((told, groups))
        });
        match told {
            Ok((told, groups)) => {
                let ns = |field: &str| told[field].as_u64().map(|ms| ms.saturating_mul(1_000_000));
                let leads = told["leads"] == true;
                let is_fresh =
                    entry.course.record_node_response(now_ns, leads, ns("tried_ms"), ns("heard_ms"));
                if let Some(groups) = groups.filter(|_| is_fresh) {
                    self.update(key, entry, groups);
                }
            }
            Err(error) => tracing::debug!(
                err = error,
                "the node that runs HTTP service discovery for this zone does not respond"
            ),
        }
    }

    fn update(&self, key: u64, entry: &mut SdSource, groups: Vec<StaticGroup>) {
        if !entry.list.update(groups) {
            return;
        }
        entry.targets = group_list(entry.source.targets(entry.list.groups()));
        let (path, text) = (path(&self.setup.dir, key), entry.list.text().clone());
        // Not on the threads that serve the network. The order is kept, because there is one request at a
        // time.
        self.setup.net.spawn_blocking(move || {
            let kept = std::fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))
                .map_err(|e| e.to_string())
                .and_then(|()| replace_file(&path, &text).map_err(|e| e.to_string()));
            if let Err(error) = kept {
                tracing::warn!(path = %path.display(), err = error, "could not save the target list to disk");
            }
        });
    }

    /// The report for a peer that gets its list from this node: whether this node is the leader, how old its
    /// list is, and the list itself unless the peer has the same. `None` when the source is not configured
    /// here.
    pub fn report(&self, ask: &Value) -> Option<Value> {
        let hex = |field: &str| u64::from_str_radix(ask[field].as_str()?, 16).ok();
        let (key, etag) = (hex("key")?, hex("etag")?);
        let all = self.all.lock();
        let entry = all.get(&key)?;
        let (leads, tried, heard) = entry.course.status(self.setup.clock.mono_ns());
        let mut told = json!({
            "leads": leads,
            "tried_ms": tried.map(|ns| ns / 1_000_000),
            "heard_ms": heard.map(|ns| ns / 1_000_000),
            "same": entry.list.etag() == etag,
        });
        if entry.list.etag() != etag && entry.list.etag() != 0 {
            told["list"] = Value::from(&**entry.list.text());
        }
        Some(told)
    }

    /// Status of all sources.
    pub fn statuses(&self) -> Vec<SdSourceStatus> {
        let now_ns = self.setup.clock.mono_ns();
        let standing = |e: &SdSource| {
            let (leads, _, heard) = e.course.status(now_ns);
            SdSourceStatus {
                url: e.source.config().url.to_string(),
                leads,
                followed: e.course.leader().map(str::to_owned),
                targets: e.list.groups().iter().map(|g| g.targets.len()).sum(),
                heard_s: heard.map(|ns| ns / 1_000_000_000),
                counts: e.counts.clone(),
            }
        };
        self.all.lock().values().map(standing).collect()
    }
}

fn path(dir: &Path, key: u64) -> PathBuf {
    dir.join(format!("{key:016x}.json"))
}

/// Deletes the saved lists of sources that are no longer configured.
fn remove_stale_files(dir: &Path, wanted: &BTreeMap<u64, &HttpSd>) {
    let Ok(entries) = std::fs::read_dir(dir) else { return };
    for file in entries.filter_map(|e| e.ok().map(|e| e.path())) {
        let key = file.file_stem().and_then(|s| u64::from_str_radix(s.to_str()?, 16).ok());
        if key.is_some_and(|key| !wanted.contains_key(&key)) {
            let _ = std::fs::remove_file(&file);
        }
    }
}
