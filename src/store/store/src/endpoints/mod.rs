//! Endpoints that are queried in addition to the cluster: Thanos components, other Koios clusters, and sidecars.
//!
//! Owns the list of endpoints (`spec`), their addresses, their last descriptions, and the decision which of them
//! are asked. Every `CHECK_INTERVAL` each endpoint is asked for its description. One that did not answer the last check
//! gets no queries. What it has described last is missing (`saved_descriptions`), or anything if it has never answered. The
//! sidecars of this cluster's nodes (`sidecars`) are endpoints too. Does no gossip: the data of this
//! cluster is not reached this way, and the list of nodes comes from outside.
//! Invariants: published views are immutable; a request that already came through this cluster is not sent on in a
//! loop.

mod addresses;
mod checks;
mod error;
pub mod failover;
pub mod remote_source;
mod saved_descriptions;
pub mod sidecars;
pub mod site;
pub mod spec;
mod unknown;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_dns::AddressBook;
use koios_model::{Clock, Reloadable};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::BlockSelector;
use crate::endpoints::addresses::ResolvedNames;
pub use crate::endpoints::error::EndpointError;
use crate::endpoints::remote_source::RemoteSource;
use crate::endpoints::saved_descriptions::RememberedEndpoints;
use crate::endpoints::sidecars::{ClusterPeer, SidecarRegistry};
use crate::endpoints::site::SiteInfo;
use crate::endpoints::spec::{EndpointSpec, EndpointTls};
use crate::own_blocks::ClusterIdentity;
use crate::storeapi::client::{EndpointClient, EndpointInfo};
use crate::storeapi::{PeerAccess, SidecarSource};

/// How often an endpoint is asked for its description, and how long it may take to answer.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// `EndpointSet::cluster` before the cluster is formed.
pub const NO_CLUSTER: &str = "none";

/// The current state of one endpoint.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// Client with its connection.
    pub client: EndpointClient,
    /// Name of the node whose sidecar it is, if it is one.
    pub sidecar: Option<String>,
    /// Its last description.
    pub info: Option<EndpointInfo>,
    /// Error of the last check; `None` when it answered.
    pub error: Option<String>,
    /// Time of the last check, wall-clock milliseconds.
    pub checked_ms: i64,
    /// When it last answered, wall-clock milliseconds.
    pub well_ms: Option<i64>,
    /// Duration of the last check that it answered.
    pub round_trip: Duration,
    /// Hash of the certificates and the server name that `client` uses; `None` without TLS.
    tls_digest: Option<u64>,
    /// What `client` shows to it.
    certificate: Option<koios_tls::Certificate>,
}

impl Endpoint {
    /// An endpoint of which nothing is known.
    fn new(client: EndpointClient) -> Self {
        let (sidecar, info, error, checked_ms, well_ms, round_trip, tls_digest, certificate) =
            Default::default();
        Self { client, sidecar, info, error, checked_ms, well_ms, round_trip, tls_digest, certificate }
    }

    /// Its last description as a site, if it is one.
    pub fn site(&self) -> Option<&SiteInfo> {
        self.info.as_ref()?.site.as_deref()
    }

    /// Whether it is one of the clusters through which a request has come. That one reads its own data.
    pub fn is_among(&self, via: &[String]) -> bool {
        self.site().is_some_and(|site| via.contains(&site.cluster))
    }

    /// Short name for tables: the external labels of a site, or else the address.
    pub fn short_name(&self) -> String {
        self.site().and_then(SiteInfo::name).unwrap_or_else(|| self.client.address().to_owned())
    }

    /// Name for messages to users.
    pub fn display_name(&self) -> String {
        match &self.sidecar {
            Some(node) => format!("the Prometheus of sidecar {node}"),
            None if self.client.remote_source().is_some() => format!("remote_read {}", self.client.address()),
            None => match self.site().and_then(SiteInfo::name) {
                Some(name) => format!("site {name} (endpoint {})", self.client.address()),
                None => format!("endpoint {}", self.client.address()),
            },
        }
    }
}

/// All endpoints, by address.
pub type EndpointMap = BTreeMap<String, Arc<Endpoint>>;

/// The endpoints of this node, with their state.
pub struct EndpointSet {
    /// Identity of this cluster, by which it knows requests that have passed it before. Names are not unique.
    pub cluster: ClusterIdentity,
    fixed: Vec<EndpointSpec>,
    /// Patterns of files with targets.
    files: Vec<PathBuf>,
    config_file: Option<PathBuf>,
    selector: Option<BlockSelector>,
    default_tls: Option<EndpointTls>,
    names: Mutex<ResolvedNames>,
    address_book: AddressBook,
    remembered: RememberedEndpoints,
    sidecars: SidecarRegistry,
    remote_reads: Reloadable<Arc<[Arc<Endpoint>]>>,
    /// Allows one refresh at a time.
    change_lock: tokio::sync::Mutex<()>,
    view: watch::Sender<Arc<EndpointMap>>,
    clock: Arc<dyn Clock>,
}

impl EndpointSet {
    /// The endpoints of fixed entries and of files with targets.
    pub fn new(
        cluster: ClusterIdentity,
        fixed: Vec<EndpointSpec>,
        files: Vec<PathBuf>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            cluster,
            fixed,
            files,
            config_file: None,
            default_tls: None,
            selector: None,
            names: Mutex::default(),
            address_book: AddressBook::default(),
            remembered: RememberedEndpoints::default(),
            sidecars: SidecarRegistry::default(),
            remote_reads: Reloadable::default(),
            change_lock: tokio::sync::Mutex::default(),
            view: watch::Sender::default(),
            clock,
        }
    }

    /// The same set with the endpoints of a file in the format of Thanos, which may change.
    #[must_use]
    pub fn with_config_file(self, config_file: Option<PathBuf>) -> Self {
        Self { config_file, ..self }
    }

    /// The same set, which keeps the descriptions of its endpoints in a file.
    #[must_use]
    pub fn with_state_file(self, file: PathBuf) -> Self {
        Self { remembered: RememberedEndpoints::open(file), ..self }
    }

    /// Of the certificates that endpoints are shown, the one that ends first.
    pub fn client_certificate(&self) -> Option<koios_tls::Certificate> {
        self.view().values().filter_map(|e| e.certificate.as_ref()).min_by_key(|c| c.not_after).cloned()
    }

    /// The same set with TLS for configured endpoints that have no settings of their own.
    #[must_use]
    pub fn with_default_tls(self, default_tls: Option<EndpointTls>) -> Self {
        Self { default_tls, ..self }
    }

    /// The same set, of which only the producers are read whose external labels the rules of `selector` keep.
    #[must_use]
    pub fn with_selector(self, selector: Option<BlockSelector>) -> Self {
        Self { selector, ..self }
    }

    /// Whether the producer with these external labels is read.
    pub fn selects(&self, labels: &koios_model::Labels) -> bool {
        labels.is_empty() || self.selector.as_ref().is_none_or(|selector| selector.keeps(labels))
    }

    /// Sets this node's own sidecar.
    pub fn set_local_sidecar(&self, me: ClusterPeer, source: Arc<dyn SidecarSource>) {
        self.sidecars.set_local(me, source);
    }

    /// Replaces the servers that are asked by remote read.
    pub fn set_remote_reads(&self, sources: Vec<Arc<dyn RemoteSource>>) {
        self.remote_reads.set(sources.into_iter().map(Endpoint::of_remote).map(Arc::new).collect());
    }

    /// The servers that are asked by remote read. `view` and `is_empty` leave them out, because they are not checked.
    pub fn remote_reads(&self) -> Arc<[Arc<Endpoint>]> {
        self.remote_reads.get()
    }

    /// Sets what proves to peers that a request comes from this cluster.
    pub fn set_peer_access(&self, access: PeerAccess) {
        self.sidecars.set_peer_access(access);
    }

    /// This node's own sidecar.
    pub fn local_sidecar(&self) -> Option<Arc<dyn SidecarSource>> {
        self.sidecars.local()
    }

    /// Asks the peers in `nodes` that have not answered yet whether they have a sidecar, and forgets peers that are not
    /// in the list. Returns whether all have answered.
    pub async fn update_peers(&self, nodes: Vec<ClusterPeer>) -> bool {
        let (changed, all) = self.sidecars.update_peers(nodes).await;
        if changed {
            self.refresh().await;
        }
        all
    }

    /// Whether there are no endpoints.
    pub fn is_empty(&self) -> bool {
        self.fixed.is_empty()
            && self.files.is_empty()
            && self.config_file.is_none()
            && self.sidecars.is_empty()
    }

    /// The current state of all endpoints.
    pub fn view(&self) -> Arc<EndpointMap> {
        self.view.borrow().clone()
    }
}

#[cfg(test)]
mod tests;
