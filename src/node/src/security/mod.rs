//! The protection of a node: TLS and logins for clients (`http`, `grpc`), and the zone policy for peers (`peers`).
//!
//! This module has the settings in force. `status` reports on them. The certificate of the node comes from
//! `koios_security::certificates`.

pub mod args;
mod excluded_nodes;
pub mod grpc;
pub mod http;
mod links;
pub mod own_scrape;
mod peer_handshake;
mod peers;
mod refusals;
pub mod status;

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use koios_auth::file_value::FileValue;
use koios_auth::web_file::{WebFile, server_tls};
use koios_auth::{AccessPolicy, Authenticator, RateLimiter, Refusal};
use koios_cluster::{ClusterView, ConfigurationSource, Gossip, KeyRing, Protection};
use koios_config::{Config, SecuritySection};
use koios_model::Clock;
use koios_telemetry::Registry;
use koios_tls::{Certificate, ServerTls};

use crate::cli::RunArgs;
use crate::configuration::NodeConfiguration;
use crate::settings::Settings;
use excluded_nodes::ExcludedNodes;
use koios_security::certificates::NodeCertificates;
use parking_lot::Mutex;
use peers::PeerSecurity;
use refusals::RefusalLog;

const LOGINS_BYPASSED: &str =
    "without a cluster secret, all who reach the gRPC or cluster port can act as a node and need no login";
const SET_SECRET: &str =
    "Write one with `openssl rand -hex 32 > secret`, and start every node with --cluster.secret-file=secret";

/// See the module documentation.
pub struct NodeSecurity {
    pub web: WebFile,
    pub peers: Arc<PeerSecurity>,
    pub refusals: RefusalLog,
    grpc_tls: Option<FileValue<ServerTls>>,
    access: ArcSwapOption<AccessPolicy>,
    authenticator: Authenticator,
    rate_limiter: RateLimiter,
    /// In Thanos, the web configuration says nothing about gRPC.
    replaces_thanos: bool,
    tenancy: Option<Arc<koios_tenant::Tenancy>>,
    configuration: Arc<NodeConfiguration>,
    excluded: Mutex<ExcludedNodes>,
    /// Set before the servers start.
    running: OnceLock<(Arc<Gossip>, Arc<Registry>)>,
    clock: Arc<dyn Clock>,
}

impl NodeSecurity {
    /// Reads all files.
    ///
    /// # Errors
    /// The first setting that cannot be kept, and how to fix it.
    pub fn open(settings: &Settings, node: &str, clock: Arc<dyn Clock>) -> Result<Arc<Self>, String> {
        let args = &settings.args.security;
        let grpc_tls = args.grpc_tls().map(|tls| {
            FileValue::new(move |files| {
                server_tls(&tls, &["h2"], files).map_err(|why| format!("--grpc-server-tls-*: {why}"))
            })
        });
        grpc_tls.as_ref().map(FileValue::current).transpose()?;
        let name = koios_tls::NodeName {
            cluster: settings.ring.cluster().to_owned(),
            zone: settings.zone.clone(),
            node: node.to_owned(),
        };
        let open = |(dir, source)| {
            NodeCertificates::open(
                name,
                dir,
                source,
                settings.peers.clone(),
                settings.ring.clone(),
                clock.clone(),
            )
        };
        let certificates = args.certificate_directory(&settings.args.storage_path).map(open).transpose()?;
        let security = Self {
            web: WebFile::open(args.web_config_file()).map_err(|why| format!("--web.config.file: {why}"))?,
            peers: Arc::new(PeerSecurity::new(certificates, settings.ring.clone(), clock.clone())),
            refusals: RefusalLog::new(clock.clone()),
            grpc_tls,
            access: ArcSwapOption::empty(),
            authenticator: Authenticator::new(clock.clone()),
            rate_limiter: RateLimiter::new(clock.clone()),
            replaces_thanos: settings.args.replaces_thanos,
            configuration: settings.configuration.clone(),
            excluded: Mutex::default(),
            running: OnceLock::new(),
            tenancy: settings.tenancy.clone(),
            clock,
        };
        security.check(&settings.config)?;
        security.apply(&settings.config);
        Ok(Arc::new(security))
    }

    /// Whether this node can keep the policies of a configuration.
    pub fn check(&self, config: &Config) -> Result<(), String> {
        let (section, has_certificate) = (&config.koios.security, self.peers.certificates.is_some());
        if (has_certificate || *section != SecuritySection::default()) && !self.peers.ring.has_secret() {
            return Err(format!(
                "koios.security and certificates of nodes need a cluster secret, because without one anybody can join as a node. {SET_SECRET}"
            ));
        }
        // A follower starts with what it has saved, because the cluster may have something better by now.
        if config.file.is_none() {
            return Ok(());
        }
        if !has_certificate && section.zones.as_ref().is_some_and(|zones| zones.needs_certificate()) {
            return Err(format!("koios.security.zones asks for mtls, but {}", peers::NO_CERTIFICATE));
        }
        let policy = section.access.clone().map(|access| AccessPolicy::new(access, &self.clock));
        policy
            .and_then(|p| p.check_files().pop())
            .map_or(Ok(()), |why| Err(format!("koios.security.access: {why}")))
    }

    /// Puts the policies in force. What they demand and the node cannot do fails from now on.
    pub fn apply(&self, config: &Config) {
        let section = &config.koios.security;
        match self.access.load_full().filter(|policy| Some(&policy.config) == section.access.as_ref()) {
            Some(unchanged) => drop(unchanged.check_files()),
            None => {
                let earlier = self.access.load_full();
                let policy = section.access.clone().map(|access| AccessPolicy::new(access, &self.clock));
                self.access.store(policy.map(|policy| Arc::new(policy.with_keys_of(earlier.as_deref()))));
            }
        }
        self.peers.set_policy(section.zones.clone());
    }

    /// The access policy. A node that follows the cluster serves nobody while its peers have one and it has not.
    fn policy(&self) -> Result<Option<Arc<AccessPolicy>>, Refusal> {
        let policy = self.access.load_full();
        if policy.is_none()
            && self.peers.ring.has_secret()
            && !self.peers_with(|p| p.has_roles).is_empty()
            && self.configuration.record().source != ConfigurationSource::File
        {
            return Err(Refusal::Unavailable(
                "this node waits for the access policy of the cluster. Try again",
            ));
        }
        Ok(policy)
    }

    fn view(&self) -> Arc<ClusterView> {
        self.running.get().map(|(gossip, _)| gossip.view()).unwrap_or_default()
    }

    /// Names of live peers.
    fn peers_with(&self, has: impl Fn(Protection) -> bool) -> Vec<String> {
        let view = self.view();
        let peers = view.members.values().filter(|m| m.name != view.me && m.is_alive());
        peers.filter(|m| has(m.record.protection)).map(|m| m.name.clone()).collect()
    }

    /// What this node tells its peers.
    pub fn protection(&self) -> Protection {
        let (web, has_roles) = (self.web.config.last_good(), self.access.load().is_some());
        Protection {
            has_https: self.web.server_tls().is_some(),
            has_logins: has_roles || web.is_some_and(|web| web.requires_login()),
            has_roles,
            has_tenants: self.tenancy.is_some(),
            requires_certificates: self.peers.requires_certificates(),
            issues_certificates: self.peers.certificates.as_ref().is_some_and(|c| c.has_authority()),
        }
    }
}

/// The keys of a node without a cluster secret. Nodes need no login, so one with logins admits no others.
///
/// # Errors
/// If it has logins and `joins` a cluster.
pub fn ring_without_secret_file(args: &RunArgs, cluster: &str, joins: bool) -> Result<KeyRing, String> {
    // `NodeSecurity::open` reports a file with mistakes.
    let web = WebFile::open(args.security.web_config_file()).ok().and_then(|web| web.config.last_good());
    match !args.replaces_thanos && web.is_some_and(|web| web.requires_login()) {
        false => Ok(KeyRing::new(cluster, &[])),
        true if joins => Err(format!("--web.config.file has logins, but {LOGINS_BYPASSED}. {SET_SECRET}")),
        true => Ok(KeyRing::random(cluster)),
    }
}

/// The certificate of a client, if it proves who the client is.
pub fn client_certificate(tls: &ServerTls, session: &rustls::ServerConnection) -> Option<Certificate> {
    Certificate::parse(session.peer_certificates().filter(|_| tls.verifies_clients)?.first()?)
}
