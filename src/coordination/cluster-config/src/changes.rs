//! The changes of the active configuration. The actor `ConfigLoader` makes them, one at a time. They block.

use std::sync::Arc;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use koios_cluster::view::events::{EventDetails, EventKind, EventLog};
use koios_cluster::{Gossip, NodeProblems};
use koios_compact::retention::RetentionHold;
use koios_config::Config;
use koios_model::{Clock, Reloadable};
use koios_peer_calls::{PeerCalls, PeerClients};
use koios_ruler::NodeRules;
use koios_store::CatalogueView;

use crate::calls;
use crate::content::ConfigurationContent;
use crate::error::{ApplyError, ConfigurationError, DiscoveryMistakes};
use crate::state::{LoadStatus, NodeConfiguration};
use crate::stored::ConfigurationOrigin;

const NEEDS_RESTART: &str = "koios.scrape of the cluster's configuration takes effect after a restart";

/// The parts of a node that take their settings from the configuration. The functions may block.
#[async_trait]
pub trait ConfigurableNode: Send + Sync {
    /// Reads the configuration file and the files that flags name, and applies what can change without a restart.
    /// Returns the configuration and its state.
    async fn reload_files(&self) -> Result<(Config, Arc<NodeConfiguration>), ApplyError>;

    /// Fails if the node could not start with its files as they are now.
    fn check_start(&self) -> Result<(), ApplyError>;

    /// Applies a configuration that came from the cluster, after it has changed what flags override.
    async fn apply_cluster_config(&self, config: &mut Config) -> Result<(), ApplyError>;

    /// Applies those settings of the cluster that can change without a restart.
    async fn apply_settings(&self, config: &Config) -> Result<(), ApplyError>;

    /// Replaces the scrape jobs with the built-in job.
    async fn scrape_own_nodes(&self) -> Result<(), ApplyError>;
}

/// Dependencies of the loader and the follower.
pub struct ConfigLoaderSetup {
    /// The state that the node started with.
    pub configuration: Arc<NodeConfiguration>,
    /// Applies configurations.
    pub node: Box<dyn ConfigurableNode>,
    /// Loads the rule files.
    pub rules: Arc<NodeRules>,
    /// The members of the cluster.
    pub gossip: Arc<Gossip>,
    /// Calls the other nodes.
    pub peers: Arc<PeerClients>,
    /// The calls that this node answers.
    pub calls: PeerCalls,
    /// The events that `/cluster` shows.
    pub events: Arc<EventLog>,
    /// The problems that `/cluster` shows.
    pub problems: Arc<NodeProblems>,
    /// The blocks of this node.
    pub catalogue: Arc<ArcSwap<CatalogueView>>,
    /// Whether their bucket belongs to this node alone.
    pub own_bucket: bool,
    /// Gets what the retention must not delete.
    pub hold: Reloadable<RetentionHold>,
    /// Whether the data of a shared bucket is this cluster's to delete; `None` until that is known.
    pub is_bucket_confirmed: Reloadable<Option<bool>>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

impl ConfigLoaderSetup {
    /// Records the configuration that the node has started with, and answers the peers.
    pub fn record_start(&self, config: &Config) {
        let configuration = &self.configuration;
        let now_ms = self.clock.now_ms();
        *configuration.status.lock() = LoadStatus {
            is_ok: self.rules.check_files().is_ok() && configuration.check_discovery().is_ok(),
            loaded_ms: now_ms,
        };
        *configuration.yaml.lock() = [config.redacted_yaml(), config.redacted_yaml_with_includes()];
        *configuration.offered_rules.lock() = self.rules.files();
        configuration.record_file_time(now_ms);
        configuration.loaded.lock().at_start = Some(Arc::new(config.clone()));
        self.record_active(config);
        calls::register(&self.calls, configuration);
    }

    /// Scrapes the nodes of the cluster, unless the jobs of this node are decided.
    pub async fn scrape_own_nodes(&self) {
        if self.configuration.is_decided() {
            return;
        }
        let started = self.node.scrape_own_nodes().await;
        self.configuration.state.lock().is_decided |= started.is_ok();
        koios_telemetry::log_state!(
            started.err(),
            "cannot start scraping the nodes of the cluster, will retry"
        );
    }

    /// Reads the files again, applies them, and records the result.
    pub async fn reload(&self) -> Result<(), ConfigurationError> {
        let result = self.load_files().await;
        self.record_load(result.is_ok());
        self.record_reload(&result);
        result
    }

    async fn load_files(&self) -> Result<(), ConfigurationError> {
        let (config, reloaded) = self.node.reload_files().await.inspect_err(|error| {
            tracing::error!(err = %error, "configuration reload failed; the old configuration stays active");
        })?;
        if config.file.is_some() {
            *self.configuration.yaml.lock() = [config.redacted_yaml(), config.redacted_yaml_with_includes()];
        }
        self.configuration.replace_with(&reloaded, self.clock.now_ms());
        self.load_rules(&config).await;
        self.record_active(&config);
        self.rules.check_files()?;
        tracing::info!("configuration reloaded");
        Ok(())
    }

    async fn load_rules(&self, config: &Config) {
        self.rules.load_files(config, self.configuration.followed_rules());
        *self.configuration.offered_rules.lock() = self.rules.files();
        self.rules.assign_groups().await;
    }

    /// Saves and applies a configuration of the cluster. If it is invalid here, the last valid one stays active.
    pub async fn apply_fetched(&self, content: ConfigurationContent, origin: ConfigurationOrigin) {
        // A reload may have found a file since the follower fetched this.
        if self.configuration.has_file() {
            return;
        }
        match self.save_and_apply(&content, &origin).await {
            Ok(config) => {
                *self.configuration.yaml.lock() =
                    [config.redacted_yaml(), config.redacted_yaml_with_includes()];
                self.record_load(true);
                self.record_applied(&config, Arc::new(content), origin);
                self.load_rules(&config).await;
                self.record_active(&config);
            }
            Err(error) => {
                // This revision is not requested again.
                self.configuration.state.lock().origin.revision = origin.revision;
                self.report_problem(format!(
                    "cannot apply the configuration of {}; keeping the last valid one: {error}",
                    origin.from
                ));
            }
        }
    }

    async fn save_and_apply(
        &self,
        content: &ConfigurationContent,
        origin: &ConfigurationOrigin,
    ) -> Result<Config, ApplyError> {
        let dir = &self.configuration.dir;
        let mut config = dir.config(content)?;
        // Its node has started with a mistake, and had no good version of that part.
        let kept = self.configuration.state.lock().kept.clone();
        if let Some(active) = kept.and_then(|kept| dir.config(&kept).ok()) {
            let mut mistakes = DiscoveryMistakes::of(&config);
            mistakes.0.retain(|(part, _)| active.discovery_mistakes().iter().all(|(known, _)| known != part));
            if !mistakes.0.is_empty() {
                return Err(mistakes.into());
            }
        }
        dir.save(content)?;
        dir.save_origin(origin)?;
        self.node.apply_cluster_config(&mut config).await?;
        Ok(config)
    }

    fn record_load(&self, is_ok: bool) {
        let mut status = self.configuration.status.lock();
        status.is_ok = is_ok;
        if is_ok {
            status.loaded_ms = self.clock.now_ms();
        }
    }

    fn record_applied(
        &self,
        config: &Config,
        content: Arc<ConfigurationContent>,
        origin: ConfigurationOrigin,
    ) {
        let from = origin.from.clone();
        let mut state = self.configuration.state.lock();
        let is_new = state.kept.as_ref().is_none_or(|kept| kept.digest != content.digest);
        state.follow(content.clone(), origin);
        state.restart =
            (config.koios.scrape.replicas != self.configuration.replicas).then_some(NEEDS_RESTART);
        drop(state);
        if !is_new {
            tracing::info!(from, "files of the cluster's configuration updated");
            return;
        }
        tracing::info!(from, jobs = config.scrape_configs.len(), "configuration of the cluster applied");
        for part in &content.left_out {
            tracing::warn!(
                "{} is not in the configuration from the cluster: {}; {}",
                part.what,
                part.why,
                part.advice
            );
        }
        self.record_event(&format!("applied the configuration of {from}"), String::new());
    }

    /// Records why the configuration of the cluster is not active. The same problem is logged once.
    pub(crate) fn report_problem(&self, problem: String) {
        self.record_load(false);
        let previous = self.configuration.state.lock().problem.replace(problem.clone());
        if previous.as_ref() != Some(&problem) {
            tracing::error!("{problem}");
            self.record_event("could not apply the configuration of the cluster", problem);
        }
    }

    fn record_event(&self, what: &str, why: String) {
        let node = self.gossip.view().me.clone();
        self.events.audit("reload", &node, what, Some(why.clone()).filter(|why| !why.is_empty()));
        self.events.push(EventDetails { kind: EventKind::Node, what: format!("{node} {what}"), node, why });
    }
}
