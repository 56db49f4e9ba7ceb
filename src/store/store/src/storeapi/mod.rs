//! Thanos' StoreAPI, client and server.
//!
//! Owns the meaning of its messages: how matchers on external labels are evaluated, how replica labels are removed and
//! series sorted, shards, and the partial response strategies (`server`, `info`). Also owns series as frames of chunks
//! (`series_frames`), requests to other endpoints (`client`), and API resources such as rules and targets
//! (`api_resources`). The data of the cluster comes through `ClusterSource`, so one endpoint serves the data of all
//! nodes. A node asks a peer for the peer's sidecar through `SidecarSource`.
//!
//! Invariants: series are sent sorted by the labels that the client receives. An incomplete response says so in a
//! warning, or is an error if the client asks for that. A request that is not understood is refused with an
//! explanation.

pub mod api_resources;
mod api_resources_pb;
pub mod call_metrics;
pub mod client;
pub mod client_admission;
pub mod info;
pub mod series_frames;
pub mod server;
pub mod snappy;

use std::sync::Arc;

use async_trait::async_trait;
use koios_chunk::SeriesChunks;
use koios_model::{Labels, MatchType, Matcher};
use koios_proto::thanos as pb;
use koios_tenant::{TenantAccess, TenantScope};
use tonic::Request;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::storeapi::api_resources::ApiResourceSource;
use crate::storeapi::client::EndpointInfo;
pub use api_resources_pb::mask_targets;

/// Metadata key that names the Koios clusters through which a request came, to prevent loops between clusters.
pub const VIA_HEADER: &str = "x-koios-via";

/// Metadata key with which another Koios cluster asks for slots as they are stored, marked by `STORED_SLOT_LABEL`. In a
/// description it means that the endpoint understands this.
pub const SLOTS_HEADER: &str = "x-koios-slots";
/// Carries the slot of a series between Koios clusters. No series has a label of this name.
pub(crate) const STORED_SLOT_LABEL: &str = "__koios_slot__";
/// Its value for `ReplicaSlot::MERGED`.
const STORED_MERGED_SLOT: &str = "00";

/// Adds a token to a request that proves that a node of this cluster sent it.
pub type RequestSigner = Arc<dyn Fn(&mut tonic::metadata::MetadataMap) + Send + Sync>;

/// What a node needs to call the StoreAPI of its peers.
#[derive(Clone)]
pub struct PeerAccess {
    /// For each request.
    pub signer: RequestSigner,
    /// For each connection.
    pub connector: Arc<dyn koios_peer_calls::peer_connector::PeerConnector>,
}

/// Metadata key with which a node asks a peer for its sidecar only. In the response it means that the peer has a
/// sidecar.
pub const SIDECAR_HEADER: &str = "x-koios-beside";
/// Metadata key of a sidecar's description: since when its Prometheus has run without a restart, wall-clock
/// milliseconds.
pub const SINCE_HEADER: &str = "x-koios-since";

/// A request for series or labels of the cluster.
#[derive(Clone, Debug, Default)]
pub struct SeriesRequest {
    /// Time of the first sample, inclusive, milliseconds.
    pub mint: i64,
    /// Time of the last sample, inclusive, milliseconds.
    pub maxt: i64,
    /// Matchers, also on external labels and on the slot label.
    pub matchers: Vec<Matcher>,
    /// The preferred resolution, as in `crate::block_ranges`; 0 for raw data only.
    pub max_resolution_ms: i64,
    /// Whether only the labels of the series are needed, without samples.
    pub labels_only: bool,
    /// Labels that the client does not want to see, because they distinguish replicas.
    pub without_labels: Vec<String>,
    /// Whether the client merges copies itself. It gets no slot label, and chunks as they are stored.
    pub keeps_slots: bool,
    /// Koios clusters through which the request came.
    pub via: Vec<String>,
    /// For servers of `remote_read:`: what the query does with the samples.
    pub hints: koios_proto::prometheus::ReadHints,
}

/// A result, with warnings about missing data.
#[derive(Clone, Debug)]
pub struct WithWarnings<T> {
    /// The result.
    pub found: Vec<T>,
    /// One sentence for each thing that is missing.
    pub warnings: Vec<String>,
}

/// The blocks and heads with the same external labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TsdbInfo {
    /// External labels, including the replica label.
    pub labels: Labels,
    /// Time of the oldest sample, milliseconds.
    pub mint: i64,
    /// Time of the newest sample, milliseconds; `i64::MAX` while samples still arrive.
    pub maxt: i64,
}

/// The data of the whole cluster.
#[async_trait]
pub trait ClusterSource: Send + Sync + 'static {
    /// Series with all external labels, in any order. They may still have the labels that the client does not want.
    ///
    /// # Errors
    /// Only errors that fail the whole request.
    async fn series(&self, request: SeriesRequest) -> Result<WithWarnings<SeriesChunks>, Status>;

    /// Label names (`name` empty) or values of label `name`, without the slot label.
    ///
    /// # Errors
    /// As `series`.
    async fn label_values(&self, request: SeriesRequest, name: &str) -> Result<WithWarnings<String>, Status>;

    /// External labels and time range of each producer.
    fn tsdb_infos(&self) -> Vec<TsdbInfo>;

    /// Whether a request for these times may have to wait for a bucket.
    fn is_old_data(&self, _mint: i64, _maxt: i64) -> bool {
        false
    }

    /// Name of the label that only `series` knows: it shows the slot of Koios' own series.
    fn slot_label(&self) -> Option<&str> {
        None
    }

    /// The same source with only the data of these tenants; `None` if it cannot keep tenants apart.
    fn of_tenants(&self, _scope: &TenantScope) -> Option<Arc<dyn ClusterSource>> {
        None
    }
}

/// A Prometheus whose sidecar is one node. Other nodes reach it through that node.
#[async_trait]
pub trait SidecarSource: ClusterSource + ApiResourceSource {
    /// Description of the Prometheus.
    ///
    /// # Errors
    /// Why it cannot be reached.
    async fn info(&self) -> Result<EndpointInfo, Status>;
}

/// The sources of data that this node's StoreAPI serves.
#[derive(Clone)]
pub struct ApiSources {
    /// The samples of the cluster, with all sidecars and endpoints.
    pub cluster: Arc<dyn ClusterSource>,
    /// The API resources of the same.
    pub facts: Arc<dyn ApiResourceSource>,
    /// This node's own sidecar.
    pub sidecar: Option<Arc<dyn SidecarSource>>,
}

/// The source that answers a request.
#[derive(Clone)]
enum ApiSource {
    Cluster(Arc<dyn ClusterSource>, Arc<dyn ApiResourceSource>),
    Sidecar(Arc<dyn SidecarSource>),
}

impl ApiSource {
    fn source(&self) -> &dyn ClusterSource {
        match self {
            ApiSource::Cluster(source, _) => &**source,
            ApiSource::Sidecar(b) => &**b,
        }
    }

    fn resources(&self) -> &dyn ApiResourceSource {
        match self {
            ApiSource::Cluster(_, facts) => &**facts,
            ApiSource::Sidecar(b) => &**b,
        }
    }
}

impl ApiSources {
    /// Selects the source for a request.
    fn of<T>(&self, request: &Request<T>) -> Result<ApiSource, Status> {
        let denied = || Status::permission_denied("this source does not keep tenants apart");
        let access = request.extensions().get::<TenantAccess>();
        match (request.metadata().contains_key(SIDECAR_HEADER), &self.sidecar) {
            (false, _) => {
                let cluster =
                    access.map_or(Some(self.cluster.clone()), |a| self.cluster.of_tenants(&a.scope));
                Ok(ApiSource::Cluster(cluster.ok_or_else(denied)?, self.facts.clone()))
            }
            (true, _) if is_for_tenant(request) => Err(denied()),
            (true, Some(sidecar)) => Ok(ApiSource::Sidecar(sidecar.clone())),
            (true, None) => Err(Status::failed_precondition("this node is not a sidecar")),
        }
    }
}

/// Whether a request may use only what keeps tenants apart.
fn is_for_tenant<T>(request: &Request<T>) -> bool {
    request.extensions().get::<TenantAccess>().is_some_and(|access| !access.is_operator)
}

/// The Koios clusters through which a request came.
pub fn visited_clusters(metadata: &MetadataMap) -> Vec<String> {
    let text = metadata.get(VIA_HEADER).and_then(|v| v.to_str().ok()).unwrap_or("");
    text.split(',').filter(|c| !c.is_empty()).map(str::to_owned).collect()
}

/// Converts matchers from protobuf.
///
/// # Errors
/// `InvalidArgument` with the invalid matcher.
pub fn matchers_from_pb(matchers: &[pb::LabelMatcher]) -> Result<Vec<Matcher>, Status> {
    let mut budget = koios_model::MatcherBudget::default();
    let one = |m: &pb::LabelMatcher| {
        let kind = MatchType::ALL[m.r#type() as usize];
        let wrong = |e| Status::invalid_argument(format!("matcher on {:?}: {e}", m.name));
        let matcher = Matcher::new(kind, &m.name, &m.value).map_err(wrong)?;
        budget.add(&matcher).map(|()| matcher).map_err(|e| Status::invalid_argument(e.to_string()))
    };
    matchers.iter().map(one).collect()
}

/// Converts matchers to protobuf.
pub fn matchers_to_pb(matchers: &[Matcher]) -> Vec<pb::LabelMatcher> {
    let one = |m: &Matcher| pb::LabelMatcher {
        r#type: m.kind as i32,
        name: m.name.clone(),
        value: m.value.clone(),
    };
    matchers.iter().map(one).collect()
}
