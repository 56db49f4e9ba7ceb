//! The node as seen by the HTTP API and by peers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_actors::actix_ext::Mailbox;
use koios_actors::cluster::departure::StopAnswer;
use koios_actors::ingest::HeadViews;
use koios_actors::ingest::scrape::discovery::{Discovery, ScrapeJobs};
use koios_actors::ingest::scrape::{ApplyConfig, TargetRegistry};
use koios_cluster::gossip::key_ring::KeyRotation;
use koios_cluster::view::events::{EventDetails, EventKind, EventLog};
use koios_cluster::{Gossip, KeyRing};
use koios_config::Config;
use koios_http::NodeApi;
use koios_http::api_state::{DeletionRequest, Refusal, RuntimeInfo};
use koios_http::codec::response::ApiError;
use koios_model::Clock;
use koios_peer::PeerClients;
use koios_telemetry::Registry;
use parking_lot::RwLock;
use tokio::sync::Notify;

use crate::cli::RunArgs;
use crate::components::NodeComponents;
use crate::configuration::{NodeConfiguration, jobs};
use crate::features::Features;
use crate::peer_reports::LocalReports;
use crate::settings::Settings;
use crate::{tsdb_status, unsupported_config};

const APPLY_PATIENCE: Duration = Duration::from_secs(10);

/// Everything except queries that the node offers to the HTTP API.
pub struct NodeApiHandler {
    pub features: Features,
    pub args: RunArgs,
    pub components: Arc<NodeComponents>,
    pub target_registry: Arc<TargetRegistry>,
    pub heads: Arc<HeadViews>,
    pub registry: Arc<Registry>,
    pub gossip: Arc<Gossip>,
    pub peers: Arc<PeerClients>,
    pub discovery: Mailbox<Discovery>,
    pub keys: Arc<KeyRing>,
    pub runtime: Arc<RwLock<RuntimeInfo>>,
    pub config_yaml: RwLock<String>,
    pub clock: Arc<dyn Clock>,
    pub reports: Arc<LocalReports>,
    /// Notified when a shutdown is requested over HTTP.
    pub told_to_drain: Notify,
    pub events: Arc<EventLog>,
    pub configuration: Arc<NodeConfiguration>,
    pub departure: crate::components::DepartureComponents,
}

impl NodeApiHandler {
    /// Replaces the scrape jobs.
    pub async fn apply_jobs(&self, jobs: ScrapeJobs) -> Result<(), String> {
        self.discovery.ask(ApplyConfig(jobs), APPLY_PATIENCE).await.map_err(|e| e.to_string())
    }

    /// Applies the part of a configuration that belongs to the cluster.
    async fn apply_shared(&self, config: &Config) -> Result<(), String> {
        self.args.tenants.check(config)?;
        self.components.cluster.security.apply(config);
        self.components.notifier.apply(crate::alerting::notifier_config(&self.args, config)?);
        self.apply_jobs(jobs::configured(config)).await?;
        self.components.blocks.external.set(config.external_labels().clone());
        self.components
            .queries
            .subquery_step_ms
            .set(self.args.subquery_step_or(config.global.evaluation_interval_ms));
        Ok(())
    }

    /// Applies this node's file. What can refuse a value comes first.
    async fn apply_file(&self, settings: &Settings) -> Result<(), String> {
        self.components.cluster.security.check(&settings.config)?;
        self.components.ingest.reload_head_limits(settings).await?;
        self.apply_shared(&settings.config).await?;
        self.components.blocks.retention.set(settings.retention);
        self.runtime.write().retention = crate::local_bucket::retention_text(&settings.retention);
        if let Some(frontend) = self.components.queries.frontend.get() {
            frontend.set_query_log(settings.config.global.query_log_file.as_deref());
        }
        Ok(())
    }

    /// Applies the cluster's configuration, like a reload.
    pub async fn apply_cluster(&self, config: &Config) -> Result<(), String> {
        self.apply_shared(config).await?;
        *self.config_yaml.write() = config.redacted_yaml();
        let mut runtime = self.runtime.write();
        (runtime.reload_ok, runtime.config_time_ms) = (true, self.clock.now_ms());
        unsupported_config::unsupported_settings(config).iter().for_each(|note| tracing::warn!("{note}"));
        Ok(())
    }

    /// Reads the configuration file and the secret file again. Applies what Prometheus applies, and the
    /// secrets. Other settings need a restart and keep their value. Without a file, the configuration of the cluster
    /// stays active.
    async fn reload_config(&self) -> Result<(), String> {
        let read = Settings::read(self.args.clone());
        let applied = match read {
            Ok(settings) => match self.reload_keys(settings.secret_file.as_deref()) {
                Ok(()) if settings.config.file.is_none() => {
                    self.components.notifier.apply(settings.notifier.clone());
                    Ok(settings)
                }
                Ok(()) => self.apply_file(&settings).await.map(|()| settings),
                Err(e) => Err(e),
            },
            Err(e) => Err(e),
        };
        let settings = applied.inspect_err(|e| {
            self.runtime.write().reload_ok = false;
            tracing::error!(err = e, "configuration reload failed; the old configuration stays active");
        })?;
        if settings.config.file.is_some() {
            *self.config_yaml.write() = settings.config.redacted_yaml();
            self.features.apply_float_encoding(&settings.config);
        }
        if let Some((running, read)) = self.components.ingest.tenancy.as_ref().zip(settings.tenancy.as_ref())
        {
            running.limits.set(read.limits.get());
        }
        self.configuration.read_again(&settings.configuration, self.clock.now_ms());
        unsupported_config::unsupported_settings(&settings.config)
            .iter()
            .for_each(|note| tracing::warn!("{note}"));
        self.reports.rules.reload(&settings.config).await;
        let mut runtime = self.runtime.write();
        self.reports.rules.sources.file_errors().inspect_err(|_| runtime.reload_ok = false)?;
        (runtime.reload_ok, runtime.config_time_ms) = (true, self.clock.now_ms());
        tracing::info!("configuration reloaded");
        Ok(())
    }

    /// Reloads the cluster secrets. The first one encrypts messages; all of them can decrypt.
    fn reload_keys(&self, secret_file: Option<&Path>) -> Result<(), String> {
        let Some(path) = secret_file else { return Ok(()) };
        let turned = self.keys.reload(path).map_err(|e| e.to_string())?;
        if turned != KeyRotation::default() {
            let KeyRotation { primary, added, removed } = turned;
            tracing::info!(primary, added, removed, "cluster secrets changed");
            let node = self.gossip.view().me.clone();
            let first =
                if primary { "the secret for sending changed" } else { "the secret for sending is the same" };
            let what =
                format!("{node} reloaded its cluster secrets: {added} added, {removed} removed, {first}");
            self.events.push(EventDetails { kind: EventKind::Node, node, what, why: String::new() });
        }
        Ok(())
    }
}

#[async_trait]
impl NodeApi for NodeApiHandler {
    fn targets(&self) -> String {
        self.target_registry.to_json()
    }

    fn config_yaml(&self) -> String {
        self.config_yaml.read().clone()
    }

    fn tsdb_status(&self, limit: usize) -> String {
        tsdb_status::tsdb(&self.heads, limit)
    }

    fn runtime(&self) -> RuntimeInfo {
        self.runtime.read().clone()
    }

    fn rules(&self) -> Arc<dyn koios_http::rule_api::RuleApi> {
        self.reports.rules.clone()
    }

    fn metrics(&self) -> String {
        self.registry.render_text()
    }

    async fn reload(&self) -> Result<(), String> {
        let outcome = self.reload_config().await;
        let (what, why) = match &outcome {
            Ok(()) => ("configuration reloaded", String::new()),
            Err(e) => (koios_http::api::notifications::RELOAD_FAILED_EVENT, e.clone()),
        };
        let node = self.gossip.view().me.clone();
        self.events.push(EventDetails { kind: EventKind::Node, node, what: what.to_owned(), why });
        outcome
    }

    fn not_ready_reason(&self) -> Option<String> {
        let why = "gossip stopped and is restarting, so the member list of this node may be out of date";
        let waits = self.gossip.notices().into_iter().find(|n| n.is_waiting);
        waits
            .map(|n| format!("{}: {}", n.cause, n.advice))
            .or_else(|| (!self.gossip.health().is_running()).then(|| why.to_owned()))
    }

    async fn may_stop(&self, returns: bool) -> Result<(), Refusal> {
        match self.departure.actor.request_stop(returns).await {
            StopAnswer::Granted => Ok(()),
            StopAnswer::Held(by) => Err(Refusal::Held(by)),
            StopAnswer::AllStop => Err(Refusal::AllStop),
            StopAnswer::Unknown => Err(Refusal::Unknown),
        }
    }

    fn forget(&self, name: &str) -> Result<String, String> {
        self.departure.removal.remove(name).map_err(|e| e.to_string())
    }

    fn drain(&self) {
        self.told_to_drain.notify_one();
    }

    async fn delete_series(&self, request: DeletionRequest) -> Result<(), ApiError> {
        let deleted =
            self.departure.admin.deletions.request(request.selectors, request.mint, request.maxt).await;
        deleted.map_err(|e| ApiError { code: koios_model::HasErrorCode::code(&e), message: e.to_string() })
    }

    async fn snapshot(&self, head: bool) -> Result<String, String> {
        self.departure.admin.snapshot(head).await.map_err(|e| e.to_string())
    }

    fn wal_replay(&self) -> (u64, u64, u64) {
        let head = self.args.storage_path.join("head");
        let shards = (0..self.heads.shards()).map(|n| head.join(format!("shard-{n}")).join("wal"));
        let found: Vec<(u64, u64)> = shards.filter_map(|dir| koios_tsdb::segment_numbers(&dir)).collect();
        let min = found.iter().map(|f| f.0).min().unwrap_or(0);
        let max = found.iter().map(|f| f.1).max().unwrap_or(0);
        (min, max, if self.heads.all().is_ok() { max } else { min })
    }
}
