//! ConfigLoader: changes the active configuration, one change at a time.
//!
//! Messages: `Reload` after SIGHUP or a request to the API; `ApplyFetched` and `ScrapeOwnNodes` from the follower. The
//! actor has a thread of its own, because it reads and parses files. Bound: 16 messages. Its state is in
//! `NodeConfiguration`, so a restart loses only the change in progress: the follower fetches it again, and a reload fails.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AtomicResponse, Context, Handler, Message, WrapFuture};
use async_trait::async_trait;
use koios_cluster_config::{
    ChangeQueue, ConfigFollower, ConfigLoaderSetup, ConfigurationContent, ConfigurationError,
    ConfigurationOrigin, SettingsFollower,
};
use koios_config::Config;
use tokio::sync::OwnedSemaphorePermit;

use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime};

const BOUND: usize = 16;
/// Longest wait for a change, including the changes before it. Each step of a change has a shorter timeout.
const LOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// Sends reloads to the loader.
#[derive(Clone)]
pub struct ConfigLoaderHandle(Mailbox<ConfigLoader>, Arc<SettingsFollower>);

impl ConfigLoaderHandle {
    /// Starts the loader and the follower of a node that has started with `config`.
    pub fn start(runtime: &NodeRuntime, setup: ConfigLoaderSetup, config: &Config) -> Self {
        setup.record_start(config);
        let setup = Arc::new(setup);
        let mailbox = Mailbox::new("config-loader", BOUND);
        let shared = setup.clone();
        runtime.start_actor(&mailbox, "config", move |exit_guard| ConfigLoader {
            setup: shared.clone(),
            _exit_guard: exit_guard,
        });
        ConfigFollower::start(&runtime.tasks, setup.clone(), Arc::new(mailbox.clone()));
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

#[async_trait]
impl ChangeQueue for Mailbox<ConfigLoader> {
    async fn apply_fetched(&self, content: ConfigurationContent, origin: ConfigurationOrigin) {
        let _ = self.ask(ApplyFetched { content, origin }, LOAD_TIMEOUT).await;
    }

    async fn scrape_own_nodes(&self) {
        let _ = self.ask(ScrapeOwnNodes, LOAD_TIMEOUT).await;
    }
}

struct ConfigLoader {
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
        self.run_change(message.permit, |setup| async move { setup.reload().await })
    }
}

/// Saves and applies a configuration of the cluster. If it is invalid here, the last valid one stays active.
#[derive(Message)]
#[rtype(result = "()")]
struct ApplyFetched {
    content: ConfigurationContent,
    origin: ConfigurationOrigin,
}

impl Handler<BoundedMessage<ApplyFetched>> for ConfigLoader {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, message: BoundedMessage<ApplyFetched>, _: &mut Context<Self>) -> Self::Result {
        let ApplyFetched { content, origin } = message.body;
        self.run_change(message.permit, |setup| async move { setup.apply_fetched(content, origin).await })
    }
}

/// No node has a configuration, so this one scrapes the nodes of the cluster.
#[derive(Message)]
#[rtype(result = "()")]
struct ScrapeOwnNodes;

impl Handler<BoundedMessage<ScrapeOwnNodes>> for ConfigLoader {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, message: BoundedMessage<ScrapeOwnNodes>, _: &mut Context<Self>) -> Self::Result {
        self.run_change(message.permit, |setup| async move { setup.scrape_own_nodes().await })
    }
}
