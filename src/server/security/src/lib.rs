//! The protection of a node: TLS and logins for clients (`http`, `grpc`), and the zone policy for peers (`peers`).
//!
//! `NodeSecurity` has the settings in force, and `status` reports on them. `required` keeps clients out of a node that lacks
//! a protection of its cluster. The certificate of the node comes from `certificates`. Starts no server: the node passes in
//! its connections and requests.

pub mod args;
pub mod certificates;
pub mod counted_stream;
mod error;
mod excluded_nodes;
pub mod grpc;
pub mod http;
pub mod open_connections;
pub mod own_scrape;
mod passwords;
mod peers;
mod refusals;
mod required;
mod status;

use std::path::Path;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use koios_auth::file_value::FileValue;
use koios_auth::web_file::{WebFile, server_tls};
use koios_auth::{AccessPolicy, Authenticator, RateLimiter};
use koios_cluster::{ClusterView, KeyRing, Protections, RequiredProtections};
use koios_config::{Config, Secret, SecuritySection};
use koios_model::Clock;
use koios_tls::{Certificate, NodeName, ServerTls};
use parking_lot::Mutex;

use args::SecurityArgs;
use certificates::NodeCertificates;
pub use error::SecurityError;
use excluded_nodes::ExcludedNodes;
pub use koios_peer_calls::tagged_stream;
pub use peers::PeerSecurity;
use refusals::RefusalLog;

const LOGINS_BYPASSED: &str =
    "without a cluster secret, whoever may join as a node needs no login or certificate";
const SET_SECRET: &str =
    "Write one with `openssl rand -hex 32 > secret`, and start every node with --cluster.secret-file=secret";

/// What `NodeSecurity::open` needs to know of the node.
pub struct SecuritySetup<'a> {
    /// The flags.
    pub args: &'a SecurityArgs,
    /// The configuration at the start.
    pub config: &'a Config,
    /// Cluster, zone and name of the node.
    pub name: NodeName,
    /// The storage directory, in which a node keeps a certificate that it gets by itself.
    pub storage: &'a Path,
    /// Whether the process uses that directory. A router does not.
    pub has_storage: bool,
    /// Whether HTTP listens only on loopback.
    pub is_http_local: bool,
    /// Host and gRPC port of each static peer.
    pub static_peers: &'a [String],
    /// The keys of the cluster.
    pub ring: Arc<KeyRing>,
    /// Whether the node was started with a command line of Thanos.
    pub replaces_thanos: bool,
    /// `None` without tenants.
    pub tenancy: Option<Arc<koios_tenant::Tenancy>>,
    /// The clock of the node.
    pub clock: Arc<dyn Clock>,
}

/// The certificates, logins and policies that are in force on a node.
pub struct NodeSecurity {
    /// The protection of connections with other nodes.
    pub peers: Arc<PeerSecurity>,
    /// The protections that it must have.
    pub required: Arc<RequiredProtections>,
    web: WebFile,
    /// The users of a peer, for a node without any of its own.
    followed_users: ArcSwapOption<Vec<(String, Secret)>>,
    refusals: RefusalLog,
    grpc_tls: Option<FileValue<ServerTls, SecurityError>>,
    access: ArcSwapOption<AccessPolicy>,
    authenticator: Authenticator,
    rate_limiter: RateLimiter,
    /// In Thanos, the web configuration says nothing about reads over gRPC.
    replaces_thanos: bool,
    is_http_local: bool,
    verifies_grpc_clients: bool,
    tenancy: Option<Arc<koios_tenant::Tenancy>>,
    excluded: Mutex<ExcludedNodes>,
    client_certificate: OnceLock<Box<dyn Fn() -> Option<koios_tls::Certificate> + Send + Sync>>,
    clock: Arc<dyn Clock>,
}

impl NodeSecurity {
    /// Reads all files.
    ///
    /// # Errors
    /// The first setting that cannot be kept, and how to fix it.
    pub fn open(setup: SecuritySetup<'_>) -> Result<Arc<Self>, SecurityError> {
        let SecuritySetup { args, config, name, ring, clock, .. } = setup;
        let grpc_tls = args.grpc_tls().map(|tls| {
            let in_flags = |why| SecurityError::in_setting("--grpc-server-tls-*", why);
            FileValue::new(move |files| server_tls(&tls, &["h2"], files).map_err(in_flags))
        });
        grpc_tls.as_ref().map(FileValue::current).transpose().map_err(SecurityError::unusable)?;
        let (storage, ended) = (setup.has_storage.then_some(setup.storage), args.ended.iter().copied());
        let required =
            RequiredProtections::open(storage, ended.collect()).map_err(SecurityError::unusable)?;
        let required = Arc::new(required);
        let open = |(dir, source)| {
            let peers = setup.static_peers.to_vec();
            NodeCertificates::open(name.clone(), dir, source, peers, ring.clone(), clock.clone())
        };
        let certificates = args.certificate_directory(setup.storage).map(open).transpose()?;
        let security = Self {
            web: WebFile::open(args.web_config_file())
                .map_err(|e| SecurityError::in_setting("--web.config.file", e))?,
            peers: Arc::new(PeerSecurity::new(name, certificates, ring, required.clone(), clock.clone())),
            required,
            followed_users: ArcSwapOption::empty(),
            refusals: RefusalLog::new(clock.clone()),
            grpc_tls,
            access: ArcSwapOption::empty(),
            authenticator: Authenticator::new(clock.clone()),
            rate_limiter: RateLimiter::new(clock.clone()),
            replaces_thanos: setup.replaces_thanos,
            is_http_local: setup.is_http_local,
            verifies_grpc_clients: args.grpc_tls().is_some_and(|tls| tls.verifies_all_clients()),
            excluded: Mutex::default(),
            client_certificate: OnceLock::new(),
            tenancy: setup.tenancy,
            clock,
        };
        security.check(config)?;
        security.apply(config);
        security.lacking();
        security.required.save();
        Ok(Arc::new(security))
    }

    /// Whether this node can keep the policies of a configuration.
    pub fn check(&self, config: &Config) -> Result<(), SecurityError> {
        let section = &config.koios.security;
        let has_certificate = self.peers.certificates.is_some();
        if (has_certificate || *section != SecuritySection::default()) && !self.peers.ring.knows_secret() {
            return Err(SecurityError::PolicyWithoutSecret);
        }
        // A follower starts with what it has saved, because the cluster may have something better by now.
        if config.file.is_none() {
            return Ok(());
        }
        let is_removed = section.access.is_none() && self.access.load().is_some();
        if is_removed && !self.required.ended.has(Protections::POLICY) {
            return Err(SecurityError::PolicyRemoved);
        }
        let policy = section
            .access
            .clone()
            .map(|access| AccessPolicy::new(access, config.external_labels().clone(), &self.clock));
        policy
            .and_then(|p| p.check_files().pop())
            .map_or(Ok(()), |why| Err(SecurityError::in_setting("koios.security.access", why)))
    }

    /// Puts the policies in force. What they demand and the node cannot do fails from now on.
    pub fn apply(&self, config: &Config) {
        let section = &config.koios.security;
        let earlier = self.access.load_full();
        let is_same = |p: &&Arc<AccessPolicy>| {
            Some(&p.config) == section.access.as_ref() && p.external_labels == *config.external_labels()
        };
        if let Some(unchanged) = earlier.as_ref().filter(is_same) {
            unchanged.check_files();
        } else {
            let policy = section
                .access
                .clone()
                .map(|access| AccessPolicy::new(access, config.external_labels().clone(), &self.clock));
            self.access.store(policy.map(|policy| Arc::new(policy.with_keys_of(earlier.as_deref()))));
        }
        self.peers.set_policy(section.zones.clone());
    }

    fn view(&self) -> Arc<ClusterView> {
        self.peers.view()
    }
}

/// The keys of a node without a cluster secret. Nodes need no login, so one with logins admits no others.
///
/// # Errors
/// If it has logins and `joins` a cluster.
pub fn ring_without_secret_file(
    args: &SecurityArgs,
    cluster: &str,
    joins: bool,
) -> Result<KeyRing, SecurityError> {
    // `NodeSecurity::open` reports a file with mistakes.
    let web = WebFile::open(args.web_config_file()).ok().and_then(|web| web.config.last_good());
    match (web.is_some_and(|web| web.requires_login()), joins) {
        (false, _) => Ok(KeyRing::new(cluster, &[])),
        (true, false) => Ok(KeyRing::random(cluster)),
        (true, true) => Err(SecurityError::LoginsWithoutSecret),
    }
}

/// The certificate of a client, if it proves who the client is.
fn client_certificate(tls: &ServerTls, session: &rustls::ServerConnection) -> Option<Certificate> {
    Certificate::parse(session.peer_certificates().filter(|_| tls.verifies_clients)?.first()?)
}
