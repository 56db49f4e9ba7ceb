//! The configuration of this node: where it comes from, and what other nodes may get from it.
//!
//! A node with a configuration file uses it and offers it to other nodes. A node without a file uses the
//! configuration of the cluster (`follower`), saves it on disk (`stored`) and passes it on. `content` is the
//! transfer format; `differences` shows how the configurations of the nodes differ. This module has the
//! common state: one active configuration and at most one offer. Secrets are never shown.

pub mod content;
mod differences;
pub mod follower;
pub mod jobs;
pub mod restart;
mod stored;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_cluster::join::identity::replace_file;
use koios_cluster::{ConfigurationRecord, ConfigurationSource, KeyRing};
use koios_config::Config;
use koios_rules::RuleText;
use parking_lot::Mutex;
use serde_json::Value;

use content::{ConfigurationContent, ConfigurationOffer, OmittedPart};
use differences::PeerConfigurations;
use stored::{ConfigurationDir, ConfigurationOrigin};

/// The report with which a node gives its configuration to others: `configuration {"question","have"}`.
pub const CONTENT: &str = "configuration";
/// The report with digests of the parts of a node's configuration, without their content.
pub const STATE: &str = "configuration_state";
/// The report that shows users how the configurations differ.
pub const COMPARED: &str = "configurations";

/// The configuration that a node finds at its start or at a reload.
pub struct Found {
    /// The active configuration.
    pub config: Config,
    source: ConfigurationSource,
    kept: Option<(ConfigurationContent, ConfigurationOrigin)>,
    problem: Option<String>,
}

impl Found {
    /// Reads the file if there is one. Otherwise reads the saved configuration of the cluster.
    ///
    /// # Errors
    /// All errors in the file. An invalid saved configuration is not an error, because the cluster may send
    /// another one.
    pub fn read(file: Option<&Path>, storage: &Path) -> Result<Self, String> {
        let config = crate::settings::read_config(file).map_err(|e| e.to_string())?;
        if config.file.is_some() {
            return Ok(Self { config, source: ConfigurationSource::File, kept: None, problem: None });
        }
        let dir = ConfigurationDir::below(storage);
        let loaded = dir.load().and_then(|kept| {
            let Some((content, origin)) = kept else { return Ok(None) };
            Ok(Some((dir.config(&content)?, content, origin)))
        });
        let (config, kept, problem) = match loaded {
            Ok(Some((config, content, origin))) => (config, Some((content, origin)), None),
            Ok(None) => (config, None, None),
            Err(why) => {
                (config, None, Some(format!("cannot load the saved configuration of the cluster: {why}")))
            }
        };
        let source = if kept.is_some() { ConfigurationSource::Cluster } else { ConfigurationSource::None };
        Ok(Self { config, source, kept, problem })
    }
}

/// See the module documentation.
pub struct NodeConfiguration {
    dir: ConfigurationDir,
    /// File with the time since when the configuration file has had its current content.
    since: PathBuf,
    ring: Arc<KeyRing>,
    /// The number of replicas per target, which takes effect only at a start.
    replicas: u8,
    state: Mutex<State>,
    others: Mutex<PeerConfigurations>,
    /// The rule files in force on this node.
    rules: Mutex<Vec<RuleText>>,
}

#[derive(Default)]
struct State {
    source: ConfigurationSource,
    /// The configuration from the file.
    own: Option<Arc<Config>>,
    /// The configuration from the cluster.
    kept: Option<Arc<ConfigurationContent>>,
    origin: ConfigurationOrigin,
    parts: BTreeMap<String, u64>,
    digest: u64,
    since: i64,
    /// Why the active configuration is not the expected one.
    problem: Option<String>,
    offer: Option<Arc<ConfigurationOffer>>,
    /// Why a part of it has no effect yet.
    restart: Option<&'static str>,
    /// Whether a node without a file knows which jobs to scrape.
    is_decided: bool,
    /// Whether the node has met no peer.
    is_alone: bool,
    /// Number of checks of the peers before that was decided.
    undecided: u64,
}

impl NodeConfiguration {
    /// Creates the state at the start of the node. `joins`: the node may get a configuration from peers.
    pub fn new(found: Found, storage: &Path, ring: Arc<KeyRing>, joins: bool) -> Self {
        let new = Self {
            dir: ConfigurationDir::below(storage),
            since: storage.join("cluster").join("configuration-since"),
            ring,
            replicas: found.config.koios.scrape.replicas,
            state: Mutex::new(State::of(found)),
            others: Mutex::default(),
            rules: Mutex::default(),
        };
        new.state.lock().is_decided |= !joins;
        new
    }

    /// Takes the result of a reload. If the file was removed, the node uses the configuration of the cluster
    /// from now on.
    pub fn read_again(&self, read: &Self, now_ms: i64) {
        {
            let mut new = read.state.lock();
            let mut state = self.state.lock();
            if new.source != ConfigurationSource::File && state.source != ConfigurationSource::File {
                return;
            }
            *state = std::mem::take(&mut *new);
            state.is_decided = state.source == ConfigurationSource::File;
        }
        self.date(now_ms);
    }

    /// Sets the time since when the file has had its current content. A restart does not change it.
    fn date(&self, now_ms: i64) {
        let mut state = self.state.lock();
        if state.source != ConfigurationSource::File {
            return;
        }
        self.dir.remove();
        let digest = format!("{:016x}", state.digest);
        let known = std::fs::read_to_string(&self.since).unwrap_or_default();
        let same = known.split_once(' ').filter(|(known, _)| *known == digest);
        state.since = match same.and_then(|(_, since)| since.trim().parse().ok()) {
            Some(since) => since,
            None => {
                if let Err(e) = replace_file(&self.since, &format!("{digest} {now_ms}")) {
                    tracing::warn!(
                        err = %e,
                        "cannot save the time of the last configuration change; after a restart, other nodes \
                         will treat this configuration as new"
                    );
                }
                now_ms
            }
        };
    }

    /// The configuration state that this node gossips.
    pub fn record(&self) -> ConfigurationRecord {
        let s = self.state.lock();
        let is_partial = s.problem.is_some() || s.restart.is_some() || !s.left_out().is_empty();
        ConfigurationRecord { source: s.source, digest: s.digest, since: s.since, is_partial }
    }

    /// The rule files that came with the cluster's configuration.
    pub fn followed_rules(&self) -> Vec<RuleText> {
        self.state.lock().kept.as_ref().map(|kept| kept.rules.clone()).unwrap_or_default()
    }

    /// Sets the rule files that followers get. They are not read from the disk, where they may be changed or broken.
    pub fn offer_rules(&self, rules: Vec<RuleText>) {
        *self.rules.lock() = rules;
    }

    /// Whether scrape jobs are configured, by a file or by the cluster.
    pub fn has_jobs(&self) -> bool {
        self.state.lock().source != ConfigurationSource::None
    }

    /// Whether a node without a file knows already which jobs to scrape.
    pub fn is_decided(&self) -> bool {
        self.state.lock().is_decided
    }

    /// Describes where the configuration comes from.
    pub fn described(&self) -> String {
        let s = self.state.lock();
        match (s.source, &s.own) {
            (ConfigurationSource::File, Some(own)) => {
                own.file.as_ref().map(|p| p.display().to_string()).unwrap_or_default()
            }
            (ConfigurationSource::Cluster, _) => {
                let left = s.left_out().iter().map(|l| l.what.as_str()).collect::<Vec<_>>().join(", ");
                let without = if left.is_empty() { left } else { format!(", without {left}") };
                format!("the cluster's, from {}{without}", s.origin.from)
            }
            _ if s.is_decided => "none; only the nodes of the cluster are scraped".to_owned(),
            _ => "none yet: it comes from the cluster".to_owned(),
        }
    }

    /// Answers the reports `CONTENT`, `STATE` and `COMPARED`. `ask` has the arguments of `CONTENT`.
    pub fn report(&self, word: &str, ask: &Value) -> Option<Value> {
        match word {
            CONTENT => {
                let offer = self.state.lock().offer.clone()?;
                offer.answer(&self.ring, ask["question"].as_str()?, ask["have"].as_str()?)
            }
            STATE => serde_json::to_value(self.state.lock().summary()).ok(),
            COMPARED => Some(self.compared()),
            _ => None,
        }
    }
}

impl State {
    fn of(found: Found) -> Self {
        let mut state = Self { source: found.source, problem: found.problem, ..Self::default() };
        match (found.source, found.kept) {
            (ConfigurationSource::Cluster, Some((content, origin))) => state.take(Arc::new(content), origin),
            (ConfigurationSource::File, _) => {
                state.parts = content::parts(&found.config);
                state.digest = content::digest(&state.parts);
                state.own = Some(Arc::new(found.config));
                state.is_decided = true;
            }
            _ => {}
        }
        state
    }

    fn take(&mut self, content: Arc<ConfigurationContent>, origin: ConfigurationOrigin) {
        self.source = ConfigurationSource::Cluster;
        (self.digest, self.since, self.parts) = (content.digest, content.since, content.parts.clone());
        (self.origin, self.is_decided) = (origin, true);
        (self.kept, self.own, self.offer, self.problem) = (Some(content), None, None, None);
    }

    fn left_out(&self) -> &[OmittedPart] {
        self.kept.as_ref().map_or(&[], |c| &c.left_out)
    }
}

#[cfg(test)]
mod tests;
