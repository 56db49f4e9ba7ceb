//! ConfigLoader: changes the active configuration, one change at a time.
//!
//! Messages: `Reload` after SIGHUP or a request to the API; `ApplyFetched` and `ScrapeOwnNodes` from the follower. The
//! actor has a thread of its own, because it reads and parses files. Bound: 16 messages. Its state is in
//! `NodeConfiguration`, so a restart loses only the change in progress: the follower fetches it again, and a reload fails.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AtomicResponse, Context, Handler, Message, WrapFuture};
use async_trait::async_trait;
use koios_cluster::view::events::{EventDetails, EventKind, EventLog};
use koios_cluster::{Gossip, NodeProblems};
use koios_compact::retention::RetentionHold;
use koios_config::Config;
use koios_model::{Clock, Reloadable};
use koios_node_storage::NodeStorage;
use koios_peer_calls::{PeerCalls, PeerClients};
use tokio::sync::OwnedSemaphorePermit;

use super::content::ConfigurationContent;
use super::settings_follower::SettingsFollower;
use super::stored::ConfigurationOrigin;
use super::{ApplyError, ConfigurationError, LoadStatus, NodeConfiguration, calls, follower};
use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime};
use crate::rules::NodeRules;

const BOUND: usize = 16;
/// Longest wait for a change, including the changes before it. Each step of a change has a shorter timeout.
pub(super) const LOAD_TIMEOUT: Duration = Duration::from_secs(600);
const NEEDS_RESTART: &str = "koios.scrape of the cluster's configuration takes effect after a restart";

/// The parts of a node that take their settings from the configuration. The functions may block.
#[async_trait]
pub trait ConfigurableNode: Send + Sync {
    /// Reads the configuration file and the files that flags name, and applies what can change without a restart.
    /// Returns the configuration and its state.
    async fn reload_files(&self) -> Result<(Config, Arc<NodeConfiguration>), ApplyError>;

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
    pub storage: Arc<NodeStorage>,
    /// Gets what the retention must not delete.
    pub hold: Reloadable<RetentionHold>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

/// Sends reloads to the loader.
#[derive(Clone)]
pub struct ConfigLoaderHandle(Mailbox<ConfigLoader>, Arc<SettingsFollower>);

impl ConfigLoaderHandle {
    /// Starts the loader and the follower of a node that has started with `config`.
    pub fn start(runtime: &NodeRuntime, setup: ConfigLoaderSetup, config: &Config) -> Self {
        let configuration = &setup.configuration;
        let now_ms = setup.clock.now_ms();
        *configuration.status.lock() =
            LoadStatus { is_ok: setup.rules.check_files().is_ok(), loaded_ms: now_ms };
        *configuration.yaml.lock() = config.redacted_yaml();
        *configuration.offered_rules.lock() = setup.rules.files();
        configuration.record_file_time(now_ms);
        calls::register(&setup.calls, configuration);
        let setup = Arc::new(setup);
        let mailbox = Mailbox::new("config-loader", BOUND);
        let shared = setup.clone();
        runtime.start_actor(&mailbox, "config", move |exit_guard| ConfigLoader {
            setup: shared.clone(),
            _exit_guard: exit_guard,
        });
        follower::start(&runtime.tasks, setup.clone(), mailbox.clone());
        Self(mailbox, SettingsFollower::start(&runtime.tasks, setup))
    }

    /// Follows the settings of the cluster from now on. `expects_peers`: the node has seeds, or has had peers.
    pub async fn follow_settings(&self, expects_peers: bool) {
        self.1.join(expects_peers).await;
    }

    /// Reads the configuration file and the secret file again. Applies what Prometheus applies, and the secrets. Other
    /// settings need a restart and keep their value. Without a file, the configuration of the cluster stays active.
    pub async fn reload(&self) -> Result<(), ConfigurationError> {
        self.0.ask(Reload, LOAD_TIMEOUT).await?
    }
}

pub(super) struct ConfigLoader {
    setup: Arc<ConfigLoaderSetup>,
    _exit_guard: ExitGuard,
}

impl Actor for ConfigLoader {
    type Context = Context<Self>;
}

impl ConfigLoader {
    /// Runs a change while the actor handles no other message.
    fn run_change<T, F: Future<Output = T> + 'static>(
        &self,
        permit: OwnedSemaphorePermit,
        change: impl FnOnce(Arc<ConfigLoaderSetup>) -> F,
    ) -> AtomicResponse<Self, T> {
        let change = change(self.setup.clone());
        let with_permit = async move {
            let _permit = permit;
            change.await
        };
        AtomicResponse::new(Box::pin(with_permit.into_actor(self)))
    }
}

#[derive(Message)]
#[rtype(result = "Result<(), ConfigurationError>")]
struct Reload;

impl Handler<BoundedMessage<Reload>> for ConfigLoader {
    type Result = AtomicResponse<Self, Result<(), ConfigurationError>>;

    fn handle(&mut self, message: BoundedMessage<Reload>, _: &mut Context<Self>) -> Self::Result {
        self.run_change(message.permit, |setup| async move {
            let result = setup.reload().await;
            setup.record_load(result.is_ok());
            result
        })
    }
}

/// Saves and applies a configuration of the cluster. If it is invalid here, the last valid one stays active.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct ApplyFetched {
    pub content: ConfigurationContent,
    pub origin: ConfigurationOrigin,
}

impl Handler<BoundedMessage<ApplyFetched>> for ConfigLoader {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, message: BoundedMessage<ApplyFetched>, _: &mut Context<Self>) -> Self::Result {
        let ApplyFetched { content, origin } = message.body;
        self.run_change(message.permit, |setup| async move {
            // A reload may have found a file since the follower fetched this.
            if !setup.configuration.has_file() {
                setup.apply_fetched(content, origin).await;
            }
        })
    }
}

/// No node has a configuration, so this one scrapes the nodes of the cluster.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct ScrapeOwnNodes;

impl Handler<BoundedMessage<ScrapeOwnNodes>> for ConfigLoader {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, message: BoundedMessage<ScrapeOwnNodes>, _: &mut Context<Self>) -> Self::Result {
        self.run_change(message.permit, |setup| async move {
            if setup.configuration.is_decided() {
                return;
            }
            match setup.node.scrape_own_nodes().await {
                Ok(()) => setup.configuration.state.lock().is_decided = true,
                Err(error) => {
                    tracing::warn!(err = %error, "cannot start scraping the nodes of the cluster, will retry")
                }
            }
        })
    }
}

impl ConfigLoaderSetup {
    async fn reload(&self) -> Result<(), ConfigurationError> {
        let (config, reloaded) = self.node.reload_files().await.inspect_err(|error| {
            tracing::error!(err = %error, "configuration reload failed; the old configuration stays active");
        })?;
        if config.file.is_some() {
            *self.configuration.yaml.lock() = config.redacted_yaml();
        }
        self.configuration.replace_with(&reloaded, self.clock.now_ms());
        self.load_rules(&config).await;
        self.rules.check_files()?;
        tracing::info!("configuration reloaded");
        Ok(())
    }

    async fn load_rules(&self, config: &Config) {
        self.rules.load_files(config, self.configuration.followed_rules());
        *self.configuration.offered_rules.lock() = self.rules.files();
        self.rules.assign_groups().await;
    }

    async fn apply_fetched(&self, content: ConfigurationContent, origin: ConfigurationOrigin) {
        match self.save_and_apply(&content, &origin).await {
            Ok(config) => {
                *self.configuration.yaml.lock() = config.redacted_yaml();
                self.record_load(true);
                self.record_applied(&config, Arc::new(content), origin);
                self.load_rules(&config).await;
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
    pub(super) fn report_problem(&self, problem: String) {
        self.record_load(false);
        let previous = self.configuration.state.lock().problem.replace(problem.clone());
        if previous.as_ref() != Some(&problem) {
            tracing::error!("{problem}");
            self.record_event("could not apply the configuration of the cluster", problem);
        }
    }

    fn record_event(&self, what: &str, why: String) {
        let node = self.gossip.view().me.clone();
        self.events.push(EventDetails { kind: EventKind::Node, what: format!("{node} {what}"), node, why });
    }
}
