//! The configuration state of this node: one active configuration and at most one offer to other nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::join::identity::replace_file;
use koios_cluster::{ConfigurationRecord, ConfigurationSource, KeyRing};
use koios_config::Config;
use koios_rules::RuleText;
use parking_lot::Mutex;

use crate::change_log::{Change, ChangeLog};
use crate::content::{self, ConfigurationContent, ConfigurationOffer, OmittedPart};
use crate::differences::{ConfigurationSummary, PeerConfigurations};
use crate::error::DiscoveryMistakes;
use crate::last_good::LastGood;
use crate::node_settings::NodeSettings;
use crate::stored::{ConfigurationDir, ConfigurationOrigin};

const DECISION_TIMEOUT: Duration = Duration::from_secs(12);
const DECISION_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The result of loading the configuration.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadStatus {
    /// Whether the last load succeeded.
    pub is_ok: bool,
    /// Time of the last load that succeeded, Unix milliseconds.
    pub loaded_ms: i64,
}

/// The configuration that `NodeConfiguration::select` has found.
pub struct SelectedConfiguration {
    state: State,
    replicas: u8,
}

/// The active configuration of this node, its origin, and how those of the peers differ.
pub struct NodeConfiguration {
    pub(crate) dir: ConfigurationDir,
    /// File with the time since when the configuration file has had its current content.
    since_file: PathBuf,
    pub(crate) ring: Arc<KeyRing>,
    /// The number of replicas per target, which takes effect only at a start.
    pub(crate) replicas: u8,
    pub(crate) state: Mutex<State>,
    pub(crate) settings: Mutex<NodeSettings>,
    pub(crate) others: Mutex<PeerConfigurations>,
    pub(crate) status: Mutex<LoadStatus>,
    /// The active configuration as YAML with masked secrets: without, and with the jobs of included files.
    pub(crate) yaml: Mutex<[String; 2]>,
    pub(crate) last_good: LastGood,
    pub(crate) change_log: ChangeLog,
    pub(crate) loaded: Mutex<LoadedState>,
    /// The rule files that followers get. They are not read from the disk, where they may be changed or broken.
    pub(crate) offered_rules: Mutex<Vec<RuleText>>,
}

/// What the loads so far have left for `/cluster` and `/config`.
#[derive(Default)]
pub(crate) struct LoadedState {
    /// The configuration that the process has started with.
    pub at_start: Option<Arc<Config>>,
    /// Why the last reload has failed.
    pub failure: Option<String>,
    /// The URLs of `remote_write`, without secrets.
    pub queues: Vec<String>,
    pub changes: Vec<Change>,
    /// See `compared_parts::of_files`.
    pub parts: BTreeMap<String, String>,
    /// See `ConfigurationReport::nodes`.
    pub nodes: Vec<serde_json::Value>,
}

#[derive(Default)]
pub(crate) struct State {
    pub source: ConfigurationSource,
    /// The configuration from the file.
    own: Option<Arc<Config>>,
    /// The mistakes in that file.
    mistakes: Vec<(String, String)>,
    /// The configuration from the cluster.
    pub kept: Option<Arc<ConfigurationContent>>,
    pub origin: ConfigurationOrigin,
    pub parts: BTreeMap<String, u64>,
    pub digest: u64,
    since: i64,
    /// Why the active configuration is not the expected one.
    pub problem: Option<String>,
    pub offer: Option<Arc<ConfigurationOffer>>,
    /// Why a part of the configuration has no effect yet.
    pub restart: Option<&'static str>,
    /// Whether a node without a file knows which jobs to scrape.
    pub is_decided: bool,
    /// Whether the node has met no peer.
    pub is_alone: bool,
    /// Number of rounds of the follower in which the jobs were not decided.
    pub undecided_rounds: u64,
}

impl NodeConfiguration {
    /// Finds the configuration at a start or a reload. If `config` is not from a file, it is replaced with the saved configuration of
    /// the cluster. An invalid saved configuration is not an error, because the cluster may send another one.
    pub fn select(config: &mut Config, storage: &Path) -> SelectedConfiguration {
        let dir = ConfigurationDir::below(storage);
        let mut state = State::default();
        if config.file.is_some() {
            state.source = ConfigurationSource::File;
            state.mistakes = DiscoveryMistakes::of(config).0;
            LastGood::below(storage).restore(config);
            state.parts = content::parts(config);
            state.digest = content::digest(&state.parts);
            state.own = Some(Arc::new(config.clone()));
            state.is_decided = true;
        } else {
            let loaded = dir.load().and_then(|saved| {
                if let Some((content, origin)) = saved {
                    *config = dir.config(&content)?;
                    state.follow(Arc::new(content), origin);
                }
                Ok(())
            });
            state.problem =
                loaded.err().map(|why| format!("cannot load the saved configuration of the cluster: {why}"));
        }
        SelectedConfiguration { state, replicas: config.koios.scrape.replicas }
    }

    /// Creates the state at the start of the node. `joins`: the node may get a configuration from peers.
    pub fn new(
        mut selected: SelectedConfiguration,
        settings: NodeSettings,
        storage: &Path,
        ring: Arc<KeyRing>,
        joins: bool,
    ) -> Self {
        selected.state.is_decided |= !joins;
        Self {
            dir: ConfigurationDir::below(storage),
            since_file: storage.join("cluster").join("configuration-since"),
            ring,
            replicas: selected.replicas,
            state: Mutex::new(selected.state),
            settings: Mutex::new(settings),
            others: Mutex::default(),
            status: Mutex::default(),
            yaml: Mutex::default(),
            last_good: LastGood::below(storage),
            change_log: ChangeLog::below(storage),
            loaded: Mutex::default(),
            offered_rules: Mutex::default(),
        }
    }

    /// Takes the result of a reload. If the file was removed, the node uses the configuration of the cluster
    /// from now on.
    pub(crate) fn replace_with(&self, reloaded: &Self, now_ms: i64) {
        let configured = reloaded.settings.lock().configured().clone();
        self.settings.lock().configure(|config| *config = configured, now_ms);
        {
            let mut new = reloaded.state.lock();
            let mut state = self.state.lock();
            if new.source != ConfigurationSource::File && state.source != ConfigurationSource::File {
                return;
            }
            *state = std::mem::take(&mut *new);
            state.is_decided = state.source == ConfigurationSource::File;
        }
        self.record_file_time(now_ms);
    }

    /// Sets the time since when the file has had its current content. A restart does not change that time.
    pub(crate) fn record_file_time(&self, now_ms: i64) {
        let mut state = self.state.lock();
        if state.source != ConfigurationSource::File {
            return;
        }
        let digest = format!("{:016x}", state.digest);
        let known = std::fs::read_to_string(&self.since_file).unwrap_or_default();
        let same = known.split_once(' ').filter(|(known, _)| *known == digest);
        let since = same.and_then(|(_, since)| since.trim().parse().ok());
        state.since = since.unwrap_or(now_ms);
        // Readers of the state must not wait for the disk.
        drop(state);
        self.dir.remove();
        if since.is_none()
            && let Err(e) = replace_file(&self.since_file, &format!("{digest} {now_ms}"))
        {
            tracing::warn!(
                err = %e,
                "cannot save the time of the last configuration change; after a restart, other nodes \
                 will treat this configuration as new"
            );
        }
    }

    /// Takes the changed files with the limits of tenants.
    pub fn set_tenant_limits(&self, texts: Vec<String>, now_ms: i64) {
        self.settings.lock().configure(|config| config.set_tenant_limits(texts), now_ms);
    }

    /// Fails if the file has mistakes that only a start tolerates.
    ///
    /// # Errors
    /// All of them.
    pub fn check_discovery(&self) -> Result<(), DiscoveryMistakes> {
        let mistakes = self.state.lock().mistakes.clone();
        if mistakes.is_empty() { Ok(()) } else { Err(DiscoveryMistakes(mistakes)) }
    }

    /// Whether the last load succeeded, and when one last did.
    pub fn status(&self) -> LoadStatus {
        *self.status.lock()
    }

    /// The active configuration as YAML with masked secrets.
    pub fn redacted_yaml(&self, with_includes: bool) -> String {
        self.yaml.lock()[usize::from(with_includes)].clone()
    }

    /// Whether the active configuration is from a file of this node.
    pub fn has_file(&self) -> bool {
        self.state.lock().source == ConfigurationSource::File
    }

    /// Waits until a joining node knows which jobs to scrape, so that no targets are assigned to it that it does
    /// not know. The wait has a time limit. `has_peers`: whether the node has met a peer.
    pub async fn wait_for_decision(&self, has_peers: bool) {
        self.state.lock().is_alone = !has_peers;
        let decided = async {
            while !self.is_decided() {
                tokio::time::sleep(DECISION_CHECK_INTERVAL).await;
            }
        };
        if tokio::time::timeout(DECISION_TIMEOUT, decided).await.is_err() {
            tracing::warn!("no configuration received from the cluster yet, will retry");
        }
    }

    /// Encodes the active configuration with the current files. Blocks while it reads them.
    pub(crate) fn make_offer(&self) -> Result<(), String> {
        let state = self.state.lock();
        if state.own.is_none() && state.offer.is_some() {
            return Ok(());
        }
        let own = state.own.clone();
        let kept = state.kept.clone();
        let since = state.since;
        drop(state);
        let content = match (own, kept) {
            (Some(own), _) => {
                let content = ConfigurationContent::of(&own, since, self.ring.has_secret());
                Arc::new(content.with_rules(&self.offered_rules.lock()))
            }
            (None, Some(kept)) => kept,
            (None, None) => return Ok(()),
        };
        let offer = ConfigurationOffer::of(&content, &self.ring)?;
        self.state.lock().offer = Some(Arc::new(offer));
        Ok(())
    }

    /// The configuration state that this node gossips.
    pub fn record(&self) -> ConfigurationRecord {
        let state = self.state.lock();
        let is_partial = state.problem.is_some() || state.restart.is_some() || !state.left_out().is_empty();
        ConfigurationRecord { source: state.source, digest: state.digest, since: state.since, is_partial }
    }

    /// The rule files that came with the cluster's configuration.
    pub fn followed_rules(&self) -> Vec<RuleText> {
        self.state.lock().kept.as_ref().map(|kept| kept.rules.clone()).unwrap_or_default()
    }

    /// Whether scrape jobs are configured, by a file or by the cluster.
    pub(crate) fn has_jobs(&self) -> bool {
        self.state.lock().source != ConfigurationSource::None
    }

    /// Whether a node without a file knows already which jobs to scrape.
    pub(crate) fn is_decided(&self) -> bool {
        self.state.lock().is_decided
    }

    /// Describes where the configuration comes from.
    pub fn described(&self) -> String {
        let state = self.state.lock();
        match (state.source, &state.own) {
            (ConfigurationSource::File, Some(own)) => {
                own.file.as_ref().map(|p| p.display().to_string()).unwrap_or_default()
            }
            (ConfigurationSource::Cluster, _) => {
                let left = state.left_out().iter().map(|l| l.what.as_str()).collect::<Vec<_>>().join(", ");
                let without = if left.is_empty() { left } else { format!(", without {left}") };
                format!("the cluster's, from {}{without}", state.origin.from)
            }
            _ if state.is_decided => "none; only the nodes of the cluster are scraped".to_owned(),
            _ => "none yet: it comes from the cluster".to_owned(),
        }
    }
}

impl State {
    /// Makes a configuration of the cluster the active one.
    pub fn follow(&mut self, content: Arc<ConfigurationContent>, origin: ConfigurationOrigin) {
        self.source = ConfigurationSource::Cluster;
        self.digest = content.digest;
        self.since = content.since;
        self.parts = content.parts.clone();
        self.origin = origin;
        self.is_decided = true;
        self.kept = Some(content);
        self.own = None;
        self.offer = None;
        self.problem = None;
    }

    pub(crate) fn summary(&self) -> ConfigurationSummary {
        let problem = self.problem.clone().or_else(|| self.restart.map(str::to_owned));
        ConfigurationSummary { parts: self.parts.clone(), left_out: self.left_out().to_vec(), problem }
    }

    pub fn left_out(&self) -> &[OmittedPart] {
        self.kept.as_ref().map_or(&[], |c| &c.left_out)
    }
}
