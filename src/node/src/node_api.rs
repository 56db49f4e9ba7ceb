//! The node as seen by the HTTP API.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use koios_actors::actix_ext::Mailbox;
use koios_actors::cluster::configuration::ConfigLoaderHandle;
use koios_actors::ingest::scrape::Discovery;
use koios_block_copies::stop_permission::StopAnswer;
use koios_bucket_compaction::policy::retention_text;
use koios_cluster::Gossip;
use koios_cluster::view::events::{EventDetails, EventKind, EventLog};
use koios_cluster_config::NodeConfiguration;
use koios_compact::retention::Retention;
use koios_http::NodeApi;
use koios_http::api_state::{DeletionRequest, Refusal, RuntimeInfo};
use koios_http::codec::response::ApiError;
use koios_model::Reloadable;
use koios_peer_calls::PeerClients;
use koios_remote_api::import::ImportRequest;
use koios_telemetry::Registry;
use tokio::sync::Notify;

use crate::components::rules::RuleComponents;

/// Everything except queries that the node offers to the HTTP API.
pub struct NodeApiHandler {
    pub ingest: Arc<crate::components::IngestComponents>,
    pub storage: PathBuf,
    /// `None` with a shared bucket.
    pub retention: Option<Reloadable<Retention>>,
    pub registry: Arc<Registry>,
    pub gossip: Arc<Gossip>,
    pub peers: Arc<PeerClients>,
    pub queues: Arc<koios_actors::ingest::remote_write::RemoteWriteQueues>,
    pub discovery: Mailbox<Discovery>,
    pub loader: ConfigLoaderHandle,
    pub rules: Arc<RuleComponents>,
    pub history: koios_block_upload::HistoryImport,
    /// Notified when a shutdown is requested over HTTP.
    pub drain_requested: Notify,
    pub events: Arc<EventLog>,
    pub configuration: Arc<NodeConfiguration>,
    pub departure: crate::components::DepartureComponents,
}

#[async_trait]
impl NodeApi for NodeApiHandler {
    fn scrape_jobs(&self) -> std::collections::BTreeSet<String> {
        self.ingest.target_registry.job_names()
    }

    fn config_yaml(&self, with_includes: bool) -> String {
        self.configuration.redacted_yaml(with_includes)
    }

    fn runtime(&self) -> RuntimeInfo {
        let status = self.configuration.status();
        RuntimeInfo {
            reload_ok: status.is_ok,
            config_time_ms: status.loaded_ms,
            corruptions: self.ingest.wal_corruptions.load(Ordering::Relaxed),
            retention: retention_text(
                &self.deletions().setup.retention.plan(),
                self.retention.as_ref().map(Reloadable::get).unwrap_or_default(),
            ),
        }
    }

    fn rules(&self) -> Arc<dyn koios_http::rule_api::RuleApi> {
        self.rules.clone()
    }

    fn metrics(&self) -> String {
        self.registry.render_text()
    }

    async fn reload(&self) -> Result<(), ApiError> {
        let outcome = self.loader.reload().await.map_err(|e| ApiError::internal(&e.to_string()));
        let (what, why) = match &outcome {
            Ok(()) => ("configuration reloaded", String::new()),
            Err(e) => (koios_http::api::notifications::RELOAD_FAILED_EVENT, e.to_string()),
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

    fn forget(&self, name: &str) -> Result<String, ApiError> {
        self.departure.removal.remove(name).map_err(|e| ApiError::bad_data(e.to_string()))
    }

    async fn acknowledge_loss(&self, name: &str) -> Result<String, ApiError> {
        self.departure.lost_data.acknowledge(name).await.map_err(|e| ApiError::bad_data(e.to_string()))
    }

    fn drain(&self) {
        self.drain_requested.notify_one();
    }

    async fn delete_series(&self, request: DeletionRequest) -> Result<String, ApiError> {
        let deleted =
            self.departure.admin.deletions.request(request.selectors, request.mint, request.maxt).await;
        deleted.map_err(|e| ApiError { code: koios_model::HasErrorCode::code(&e), message: e.to_string() })
    }

    fn deletions(&self) -> Arc<koios_deletion::Deletions> {
        self.departure.admin.deletions.clone()
    }

    fn copies(&self) -> Arc<koios_block_copies::CopyExchange> {
        self.departure.copies.clone()
    }

    async fn snapshot(&self, head: bool) -> Result<String, ApiError> {
        self.departure
            .admin
            .snapshot(head)
            .await
            .map_err(|e| ApiError::internal(&format!("create snapshot: {e}")))
    }

    async fn import(&self, request: ImportRequest) -> Result<(serde_json::Value, Vec<String>), ApiError> {
        let imported = self.history.import(request).await;
        imported.map_err(|e| ApiError { code: koios_model::HasErrorCode::code(&e), message: e.to_string() })
    }

    fn wal_replay(&self) -> (u64, u64, u64) {
        let head = self.storage.join("head");
        let shards = (0..self.ingest.heads.shards()).map(|n| head.join(format!("shard-{n}")).join("wal"));
        let found: Vec<(u64, u64)> = shards.filter_map(|dir| koios_tsdb::segment_numbers(&dir)).collect();
        let min = found.iter().map(|f| f.0).min().unwrap_or(0);
        let max = found.iter().map(|f| f.1).max().unwrap_or(0);
        (min, max, if self.ingest.heads.all().is_ok() { max } else { min })
    }
}
