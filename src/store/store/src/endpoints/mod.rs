//! Endpoints that are queried in addition to the cluster: Thanos components, other Koios clusters, and sidecars.
//!
//! Owns the list of endpoints (`spec`), their addresses, their last descriptions, and the decision which of them
//! are asked. Every `CHECK_INTERVAL` each endpoint is asked for its description. One that did not answer the last check
//! gets no queries. It is reported as missing if it is strict or answered within the last `REMEMBER_MISSING_MS`. The
//! sidecars of this cluster's nodes (`sidecars`) are endpoints too, and always strict. Does no gossip: the data of this
//! cluster is not reached this way, and the list of nodes comes from outside.
//! Invariants: published views are immutable; a request that already came through this cluster is not sent on in a
//! loop.

mod error;
pub mod failover;
pub mod remote_source;
pub mod sidecars;
pub mod site;
pub mod spec;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use koios_dns::AddressBook;
use koios_model::{Clock, Reloadable};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use crate::BlockSelector;
pub use crate::endpoints::error::EndpointError;
use crate::endpoints::remote_source::RemoteSource;
use crate::endpoints::sidecars::{ClusterPeer, SidecarRegistry};
use crate::endpoints::site::SiteInfo;
use crate::endpoints::spec::{EndpointSpec, EndpointTls, read_targets};
use crate::own_blocks::ClusterIdentity;
use crate::storeapi::client::{EndpointClient, EndpointInfo};
use crate::storeapi::{PeerAccess, SidecarSource};

/// How often an endpoint is asked for its description, and how long it may take to answer.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often names are resolved again, milliseconds.
const LOOKUP_INTERVAL_MS: i64 = 30_000;
/// How long an endpoint that does not answer is reported as missing, milliseconds.
pub const REMEMBER_MISSING_MS: i64 = 300_000;
/// `EndpointSet::cluster` before the cluster is formed.
pub const NO_CLUSTER: &str = "none";
/// Maximum number of endpoints.
const ENDPOINTS_MAX: usize = 4096;
const CHECKS_IN_FLIGHT: usize = 64;

/// The current state of one endpoint.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// Client with its connection.
    pub client: EndpointClient,
    /// Name of the node whose sidecar it is, if it is one.
    pub sidecar: Option<String>,
    /// Whether results must report its absence.
    pub strict: bool,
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
}

impl Endpoint {
    /// Its last description as a site, if it is one.
    pub fn site(&self) -> Option<&SiteInfo> {
        self.info.as_ref()?.site.as_deref()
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

#[derive(Default)]
struct ResolvedNames {
    looked_up_ms: Option<i64>,
    /// The last valid entries of each file.
    of_files: BTreeMap<PathBuf, Vec<EndpointSpec>>,
    /// Resolved addresses of each entry.
    behind: BTreeMap<EndpointSpec, Vec<String>>,
    /// Why entries or addresses may be missing or outdated.
    problems: BTreeSet<String>,
}

/// The endpoints of this node, with their state.
pub struct EndpointSet {
    /// Identity of this cluster, by which it knows requests that have passed it before. Names are not unique.
    pub cluster: ClusterIdentity,
    fixed: Vec<EndpointSpec>,
    files: Vec<PathBuf>,
    selector: Option<BlockSelector>,
    default_tls: Option<EndpointTls>,
    names: Mutex<ResolvedNames>,
    address_book: AddressBook,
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
            default_tls: None,
            selector: None,
            names: Mutex::default(),
            address_book: AddressBook::default(),
            sidecars: SidecarRegistry::default(),
            remote_reads: Reloadable::default(),
            change_lock: tokio::sync::Mutex::default(),
            view: watch::Sender::default(),
            clock,
        }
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

    /// Whether results must report that an endpoint is missing: it is strict, or answered not long ago.
    pub fn must_report_missing(&self, endpoint: &Endpoint) -> bool {
        let lately = |at: i64| self.clock.now_ms().saturating_sub(at) < REMEMBER_MISSING_MS;
        endpoint.strict || endpoint.well_ms.is_some_and(lately)
    }

    /// Whether there are no endpoints.
    pub fn is_empty(&self) -> bool {
        self.fixed.is_empty() && self.files.is_empty() && self.sidecars.is_empty()
    }

    /// The current state of all endpoints.
    pub fn view(&self) -> Arc<EndpointMap> {
        self.view.borrow().clone()
    }

    /// Resolves names if that is due, asks every endpoint for its description, and publishes the new view.
    pub async fn refresh(&self) {
        let _guard = self.change_lock.lock().await;
        self.resolve_names().await;
        let mut wanted: BTreeMap<String, EndpointOrigin> = {
            let names = self.names.lock();
            let all = names.behind.iter().flat_map(|(s, found)| {
                found.iter().map(move |a| (a.clone(), EndpointOrigin::Configured(s.clone())))
            });
            all.collect::<BTreeMap<_, _>>().into_iter().take(ENDPOINTS_MAX).collect()
        };
        wanted
            .extend(self.sidecars.all().into_iter().map(|n| (n.address.clone(), EndpointOrigin::Sidecar(n))));
        let last = self.view();
        let checks = wanted.into_iter().map(|(address, origin)| {
            let last = last.get(&address).cloned();
            async move {
                let checked = self.check(&address, &origin, last).await?;
                Some((address, Arc::new(checked)))
            }
        });
        let mut next: EndpointMap = stream::iter(checks)
            .buffer_unordered(CHECKS_IN_FLIGHT)
            .filter_map(std::future::ready)
            .collect()
            .await;
        self.view.send_modify(|view| {
            // Calls that have gone on at another node meanwhile must not be ended again.
            let has_moved = |(address, now): &(&String, &Arc<Endpoint>)| {
                last.get(*address).is_some_and(|last| last.client.node() != now.client.node())
            };
            next.extend(view.iter().filter(has_moved).map(|(address, now)| (address.clone(), now.clone())));
            *view = Arc::new(next);
        });
    }

    async fn resolve_names(&self) {
        let now = self.clock.now_ms();
        if self.names.lock().looked_up_ms.is_some_and(|at| now.saturating_sub(at) < LOOKUP_INTERVAL_MS) {
            return;
        }
        let (mut of_files, mut problems) = (self.names.lock().of_files.clone(), BTreeSet::new());
        for file in &self.files {
            let text = koios_model::read_text(file).map_err(String::from);
            match text.and_then(|text| read_targets(&text).map_err(|e| e.to_string())) {
                Ok(found) => _ = of_files.insert(file.clone(), found),
                Err(why) => {
                    _ = problems.insert(format!("{} keeps its last endpoints: {why}", file.display()))
                }
            }
        }
        let specs = BTreeSet::from_iter(self.fixed.iter().chain(of_files.values().flatten()).cloned());
        let addresses = specs.iter().map(EndpointSpec::dns_address).collect();
        let mut behind = BTreeMap::new();
        for (spec, found) in specs.into_iter().zip(self.address_book.resolve(addresses).await) {
            problems
                .extend(found.problem.map(|why| format!("lookup of the endpoint {}: {why}", spec.address)));
            behind.insert(spec, found.addresses);
        }
        let mut names = self.names.lock();
        koios_telemetry::log_states!(problems.iter().map(|text| text.split_once(": ").unwrap_or((text, ""))));
        *names = ResolvedNames { looked_up_ms: Some(now), of_files, behind, problems };
    }

    /// Why endpoints may be missing or outdated. Each cause is logged when it begins.
    pub fn lookup_problems(&self) -> BTreeSet<String> {
        self.names.lock().problems.clone()
    }

    async fn check(
        &self,
        address: &str,
        origin: &EndpointOrigin,
        last: Option<Arc<Endpoint>>,
    ) -> Option<Endpoint> {
        let mut client = match &last {
            Some(last) => last.client.clone(),
            None => {
                let client = self.client(address, origin);
                koios_telemetry::log_state!(
                    client.as_ref().err(),
                    "invalid endpoint, skipped",
                    endpoint = address
                );
                client.ok()?
            }
        };
        let begun_ns = self.clock.mono_ns();
        let mut response = client.info(CHECK_INTERVAL).await;
        let mut round_trip = Duration::from_nanos(self.clock.mono_ns().saturating_sub(begun_ns));
        if let Some(last) = last.as_ref().filter(|_| response.is_err()) {
            round_trip = last.round_trip;
            if let Some((other, info)) = last.other_node().await {
                (client, response) = (other, Ok(info));
            }
        }
        let now = self.clock.now_ms();
        let (info, error, well_ms) = match response {
            Ok(info) => (Some(info), None, Some(now)),
            Err(e) => {
                let last = last.as_ref();
                let error = format!("{}: {}", e.code(), e.message());
                (last.and_then(|l| l.info.clone()), Some(error), last.and_then(|l| l.well_ms))
            }
        };
        let (sidecar, strict) = match origin {
            EndpointOrigin::Configured(spec) => (None, spec.strict),
            EndpointOrigin::Sidecar(node) => (Some(node.name.clone()), true),
        };
        Some(Endpoint { client, sidecar, strict, info, error, checked_ms: now, well_ms, round_trip })
    }

    fn client(&self, address: &str, origin: &EndpointOrigin) -> Result<EndpointClient, EndpointError> {
        match origin {
            EndpointOrigin::Configured(spec) => {
                EndpointClient::new(address, tls(address, spec.tls.as_ref().or(self.default_tls.as_ref()))?)
            }
            EndpointOrigin::Sidecar(node) => self.sidecars.client(node),
        }
    }
}

/// Why an endpoint is in the list.
enum EndpointOrigin {
    Configured(EndpointSpec),
    /// It is the sidecar of a node.
    Sidecar(ClusterPeer),
}

fn tls(address: &str, tls: Option<&EndpointTls>) -> Result<Option<ClientTlsConfig>, EndpointError> {
    let Some(tls) = tls else { return Ok(None) };
    let read = |file: &PathBuf| std::fs::read(file).map_err(|e| EndpointError::unusable(file.display(), e));
    let mut config = ClientTlsConfig::new();
    config = match &tls.ca_file {
        Some(file) => config.ca_certificate(Certificate::from_pem(read(file)?)),
        None => config.with_native_roots(),
    };
    if let (Some(cert), Some(key)) = (&tls.cert_file, &tls.key_file) {
        config = config.identity(Identity::from_pem(read(cert)?, read(key)?));
    }
    // The other nodes of a site must show a certificate for the same name.
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    Ok(Some(config.domain_name(tls.server_name.as_deref().unwrap_or(host))))
}
