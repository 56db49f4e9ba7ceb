//! The state that all request handlers share.
//!
//! `NodeApi` is the interface to the node for everything except queries. Queries run on the network runtime,
//! because the gRPC channels belong to it. A query is canceled when its client disconnects.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use futures::FutureExt;
use koios_cluster::{ClusterView, EventLog};
use koios_frontend::Frontend;
use koios_model::{Clock, Labels, Reloadable};
use koios_peer_calls::{Body, PeerCall, PeerCalls};
use koios_query::Querier;
use koios_remote_api::Receiver;
use koios_remote_api::import::ImportRequest;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::api_resources::ClusterApiResources;
use crate::codec::response::ApiError;
use crate::downstream::Downstream;
use crate::request_metrics::RequestMetrics;

/// Startup state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Readiness {
    /// Replays the WAL or joins the cluster.
    Starting = 0,
    /// Startup is finished.
    Ready = 1,
    /// Hands over its targets and data before it exits.
    Stopping = 2,
}

/// Properties of this process that do not change, and its external labels.
#[derive(Clone, Debug, Default)]
pub struct NodeInfo {
    /// Node name, for `X-Served-By`.
    pub node: String,
    /// Version of Koios.
    pub version: String,
    /// Source revision, or `unknown`.
    pub revision: String,
    /// Version of the Rust compiler.
    pub rustc: String,
    /// Start time, Unix milliseconds.
    pub start_ms: i64,
    /// Command-line flags and their values.
    pub flags: Vec<(String, String)>,
    /// The flags that the command line or the environment has set.
    pub changed_flags: Vec<(String, String)>,
    /// Name of the machine, which may differ from that of the node.
    pub hostname: String,
    /// Working directory.
    pub cwd: String,
    /// External labels, added to series that other systems read.
    pub external: Reloadable<Labels>,
}

/// Functions of a node except queries. Returned texts are JSON unless their comment says otherwise.
#[async_trait::async_trait]
pub trait NodeApi: Send + Sync + 'static {
    /// The names of this node's scrape jobs.
    fn scrape_jobs(&self) -> std::collections::BTreeSet<String>;
    /// The active configuration as YAML with masked secrets. `with_includes` adds the jobs of `scrape_config_files`.
    fn config_yaml(&self, with_includes: bool) -> String;
    /// Values for `/api/v1/status/runtimeinfo`.
    fn runtime(&self) -> RuntimeInfo;
    /// The rules of the cluster.
    fn rules(&self) -> Arc<dyn crate::rule_api::RuleApi>;
    /// Metrics in the Prometheus text format.
    fn metrics(&self) -> String;
    /// Reloads the configuration.
    async fn reload(&self) -> Result<(), ApiError>;
    /// Deletes series on all nodes, and returns the id of the deletion. One that has begun is finished, also if this call is dropped.
    ///
    /// # Errors
    /// `unavailable` if it is refused and nothing is deleted, `internal` if a node has not finished it yet.
    async fn delete_series(&self, request: DeletionRequest) -> Result<String, ApiError>;
    /// The log of deletions and rewrites, with the retention by series.
    fn deletions(&self) -> Arc<koios_deletion::Deletions>;
    /// Sends and receives blocks.
    fn copies(&self) -> Arc<koios_block_copies::CopyExchange>;
    /// Why `/-/ready` reports this node as not ready although it has started.
    fn not_ready_reason(&self) -> Option<String>;
    /// Asks the other nodes for permission to stop. `returns` means that this node will restart with its
    /// disk.
    ///
    /// # Errors
    /// Why this node may not stop now.
    async fn may_stop(&self, returns: bool) -> Result<(), Refusal>;
    /// Removes a dead node that never comes back. Returns what happens now, for the user.
    ///
    /// # Errors
    /// `bad_data` with the reason why it is not removed.
    fn forget(&self, name: &str) -> Result<String, ApiError>;
    /// Ends the warnings about what a running node has lost. Returns a sentence that says for which time.
    async fn acknowledge_loss(&self, name: &str) -> Result<String, ApiError>;
    /// Starts an orderly shutdown, as SIGTERM does. Returns immediately.
    fn drain(&self);
    /// Copies the local data of this node into a new directory and returns its name. `head` means that the
    /// samples of the head are included.
    async fn snapshot(&self, head: bool) -> Result<String, ApiError>;
    /// Stores a part of an import. Returns `data` and `warnings` of the response. Belongs on the network runtime.
    async fn import(&self, request: ImportRequest) -> Result<(serde_json::Value, Vec<String>), ApiError>;
    /// First, last and current segment of the WAL replay.
    fn wal_replay(&self) -> (u64, u64, u64);
}

/// Why a node may not stop now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The named node stops first.
    Held(String),
    /// All other nodes are stopping.
    AllStop,
    /// Too few nodes respond.
    Unknown,
}

/// Properties of the process that change while it runs.
#[derive(Clone, Debug, Default)]
pub struct RuntimeInfo {
    /// Whether the last reload of the configuration succeeded.
    pub reload_ok: bool,
    /// Time of the last successful reload, Unix milliseconds.
    pub config_time_ms: i64,
    /// Number of corrupted WAL segments.
    pub corruptions: u64,
    /// Retention, in the format of Prometheus.
    pub retention: String,
}

/// State that all handlers share.
pub struct ApiState {
    /// Runs queries.
    pub querier: Arc<Querier>,
    /// Caches, limits and records the queries of clients.
    pub frontend: Arc<Frontend>,
    /// The server that answers the API instead of this node.
    pub downstream: Option<Downstream>,
    /// All other functions of the node.
    pub node: Arc<dyn NodeApi>,
    /// The handlers of this node for the calls that go to all nodes.
    pub calls: PeerCalls,
    /// Constant properties of the process.
    pub node_info: NodeInfo,
    /// The network runtime, on which queries run.
    pub net: Handle,
    /// The clock of the node.
    pub clock: Arc<dyn Clock>,
    /// The value of `Readiness`.
    pub readiness: Arc<AtomicU8>,
    /// Whether `/-/reload`, `/-/drain` and `/api/v1/cluster/forget` are enabled.
    pub lifecycle: bool,
    /// Whether `/-/reload` is enabled even without that.
    pub reloads: bool,
    /// Whether `/api/v1/admin` is enabled.
    pub admin: bool,
    /// Whether the node only scrapes and sends, and refuses queries.
    pub is_agent: bool,
    /// What only the pages need.
    pub pages: crate::pages::PageState,
    /// Counts and durations of requests.
    pub request_metrics: RequestMetrics,
    /// The events that this process has seen.
    pub events: Arc<EventLog>,
    /// Who has changed what.
    pub audit: Arc<crate::audit::AuditTrail>,
    /// Asks all nodes for their load, data and events.
    pub node_reports: Arc<koios_status::overview::collector::ReportCollector>,
    /// Number of replica slots per target.
    pub replicas: u8,
    /// The members on which scrape assignments are based. They stay unchanged if half of the peers disappear
    /// at once.
    pub ownership_view: watch::Receiver<Arc<ClusterView>>,
    /// The remote write receiver; `None` if it is disabled.
    pub receiver: Option<Arc<Receiver>>,
    /// The OTLP receiver; `None` if it is disabled.
    pub otlp: Option<Arc<koios_otlp::OtlpReceiver>>,
    /// What the requests of each tenant may take.
    pub shares: Arc<crate::tenants::RequestShares>,
    /// The tenant that requests may name while the cluster has no tenants.
    pub single_tenant: Arc<crate::tenants::single_tenant::SingleTenant>,
}

/// The samples that a user wants deleted.
#[derive(Clone, Debug)]
pub struct DeletionRequest {
    /// Selectors of the stored series as PromQL; one must match.
    pub selectors: Vec<String>,
    /// First deleted time, milliseconds.
    pub mint: i64,
    /// Last deleted time, milliseconds.
    pub maxt: i64,
}

impl ApiState {
    /// Startup state of the node.
    pub fn readiness(&self) -> Readiness {
        match self.readiness.load(Ordering::Acquire) {
            1 => Readiness::Ready,
            2 => Readiness::Stopping,
            _ => Readiness::Starting,
        }
    }

    /// The response of this node to a call, if it has one.
    pub(crate) fn own_report<C: PeerCall<Request = ()>>(&self) -> Option<serde_json::Value> {
        self.calls.call_blocking::<C>(&()).ok()?.into_value().ok()
    }

    /// Access to the data of all nodes and external endpoints.
    pub fn api_resources(&self) -> ClusterApiResources {
        ClusterApiResources {
            querier: self.querier.clone(),
            node: self.node.clone(),
            calls: self.calls.clone(),
            me: self.node_info.node.clone(),
            is_external: false,
            clock: self.clock.clone(),
            access: self
                .querier
                .tenants_or_default(None)
                .map(|scope| koios_tenant::TenantAccess { scope, is_operator: true }),
        }
    }

    /// Runs a future on the network runtime, for the tenant of the request. It is aborted if the caller is dropped.
    ///
    /// # Errors
    /// `internal` if it panicked.
    pub async fn on_network<F>(&self, work: F) -> Result<F::Output, ApiError>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        // One type for all routes, so that the task is compiled once.
        let work = work.map(|output| Box::new(output) as Box<dyn std::any::Any + Send>).boxed();
        let mut task = AbortOnDrop(koios_scheduler::spawn(&self.net, work));
        let output = (&mut task.0).await.map_err(|_| ApiError::internal(PANICKED))?;
        Ok(*output.downcast::<F::Output>().expect("BUG: a task returns the output of its future"))
    }

    /// `on_network` for a future that can fail.
    ///
    /// # Errors
    /// The error of the future, or `internal` if it panicked.
    pub async fn run_on_network<T: Send + 'static, E: Into<ApiError> + Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.on_network(work).await?.map_err(Into::into)
    }

    /// `run_on_network` for a query. A small one that needs no peer never waits, so it changes its thread only when it does.
    pub(crate) async fn run_query<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, koios_query::QueryError>> + Send + 'static,
    ) -> Result<T, ApiError> {
        let mut work = Box::pin(work);
        if !koios_scheduler::gives_way() {
            let _entered = self.net.enter();
            if let Some(result) = AssertUnwindSafe(&mut work).catch_unwind().now_or_never() {
                return result.map_err(|_| ApiError::internal(PANICKED))?.map_err(Into::into);
            }
        }
        self.run_on_network(work).await
    }
}

const PANICKED: &str = "internal error while running the query. This is a bug; the log has the details";

struct AbortOnDrop<T>(tokio::task::JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
