//! The certificate by which a node is known to its peers.
//!
//! It is always read from a directory (`files`). Either users fill that, with `koios certs` (`command`) or their own CA,
//! or the node does: with the key of the CA, or by asking a peer that has it (`enrolment`).

pub mod command;
mod enrolment;
mod files;
pub mod frames;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_auth::file_value::FileValue;
use koios_cluster::{Gossip, KeyRing};
use koios_model::Clock;
use koios_tls::{Certificate, NodeName, NodeTls};
use parking_lot::Mutex;
use rustls::CertificateError;

use crate::settings::Settings;

/// Time between two questions to the CA, and so the time that a revocation takes.
const ASK_EVERY: Duration = Duration::from_secs(3);

/// Who fills the directory.
enum Source {
    Users,
    /// With the directory of the CA.
    OwnAuthority(PathBuf),
    /// With the file of the join token.
    Peer(PathBuf),
}

/// See the module documentation.
pub struct NodeCertificates {
    pub name: NodeName,
    pub files: FileValue<NodeTls>,
    dir: PathBuf,
    source: Source,
    static_peers: Vec<String>,
    /// Held while the directory is updated, so that a certificate and a key of two updates do not mix.
    updating: tokio::sync::Mutex<()>,
    /// Why the last update failed.
    failure: Mutex<Option<String>>,
    ring: Arc<KeyRing>,
    clock: Arc<dyn Clock>,
}

impl NodeCertificates {
    /// `None` without any of the flags.
    ///
    /// # Errors
    /// Why the node has no valid certificate and will not get one.
    pub fn open(settings: &Settings, node: &str, clock: Arc<dyn Clock>) -> Result<Option<Arc<Self>>, String> {
        let args = settings.args.security.clone();
        let own = settings.args.storage_path.join("cluster").join("tls");
        let (flag, dir, source) =
            match (args.cluster_tls_dir, args.cluster_ca_dir, args.cluster_join_token_file) {
                (Some(dir), ..) => ("tls-dir", dir, Source::Users),
                (_, Some(ca), _) => ("ca-dir", own, Source::OwnAuthority(ca)),
                (.., Some(token)) => ("join-token-file", own, Source::Peer(token)),
                _ => return Ok(None),
            };
        let name = NodeName {
            cluster: settings.ring.cluster().to_owned(),
            zone: settings.zone.clone(),
            node: node.to_owned(),
        };
        let (watched, expected) = (dir.clone(), name.clone());
        let this = Self {
            files: FileValue::new(move |reader| {
                let tls = files::read_node(&watched, reader)?;
                check_name(&tls.certificate, &expected).map(|()| tls)
            }),
            name,
            dir,
            source,
            static_peers: settings.peers.clone(),
            updating: tokio::sync::Mutex::default(),
            failure: Mutex::default(),
            ring: settings.ring.clone(),
            clock,
        };
        let usable = match &this.source {
            Source::Users => this.valid().map(drop),
            Source::OwnAuthority(ca) => this.update_from_directory(ca),
            Source::Peer(token) => files::read_tokens(token).map(drop),
        };
        usable.map(|()| Some(Arc::new(this))).map_err(|why| format!("--cluster.{flag}: {why}"))
    }

    fn now_s(&self) -> i64 {
        self.clock.now_ms() / 1000
    }

    /// The certificate in the directory, if a peer with the same CAs accepts it.
    fn valid(&self) -> Result<Certificate, String> {
        let tls = self.files.current()?;
        tls.verify(&tls.chain, self.now_s()).map_err(|e| format!("{}. Give this node a new one", explain(&e)))
    }

    /// Whether this node issues certificates.
    pub fn has_authority(&self) -> bool {
        matches!(self.source, Source::OwnAuthority(_))
    }

    /// Whether it needs a peer to get a valid certificate.
    pub fn is_waiting(&self) -> bool {
        matches!(self.source, Source::Peer(_)) && self.valid().is_err()
    }

    /// What users must look into.
    pub fn problem(&self) -> Option<String> {
        let invalid = || match self.is_waiting() {
            true => Some("waiting for a node with --cluster.ca-dir to issue it".to_owned()),
            false => self.valid().err(),
        };
        let failure = self.failure.lock().clone();
        failure.or_else(invalid).map(|why| format!("node certificate: {why}"))
    }

    /// The peers to ask for a certificate. Static peers say nothing of themselves to a node without one.
    pub async fn issuers(&self, gossip: &Gossip) -> Vec<SocketAddr> {
        let view = gossip.view();
        let issuers =
            view.members.values().filter(|m| m.is_alive() && m.record.protection.issues_certificates);
        let known = Vec::from_iter(issuers.map(|m| m.record.rpc));
        if known.is_empty() {
            crate::advertised_addresses::lookup(self.static_peers.clone().into_iter()).await
        } else {
            known
        }
    }

    /// Lets a starting node with a join token ask these peers.
    ///
    /// # Errors
    /// It is refused, and has no valid certificate from earlier.
    pub async fn enrol(&self, peers: &[SocketAddr]) -> Result<(), String> {
        let Source::Peer(token) = &self.source else { return Ok(()) };
        self.update_from_peers(token, peers).await.or_else(|why| self.valid().map(drop).map_err(|_| why))
    }

    /// Follows the CA until the runtime ends.
    pub async fn keep_current(self: Arc<Self>, gossip: Arc<Gossip>) {
        loop {
            let updated = match &self.source {
                Source::Users => return,
                Source::OwnAuthority(ca) => self.update_from_directory(ca),
                Source::Peer(token) => self.update_from_peers(token, &self.issuers(&gossip).await).await,
            };
            *self.failure.lock() = updated.err();
            tokio::time::sleep(ASK_EVERY).await;
        }
    }
}

/// A certificate that names a node counts only for that node.
pub fn check_name(certificate: &Certificate, name: &NodeName) -> Result<(), String> {
    match certificate.node().filter(|named| named != name) {
        Some(NodeName { cluster, zone, node }) => Err(format!(
            "the certificate is for --cluster.name={cluster} --zone={zone} --node.name={node}. Use these flags, or issue another one"
        )),
        None => Ok(()),
    }
}

/// Why a certificate is not accepted.
pub fn explain(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(fault) = error else { return error.to_string() };
    match fault {
        CertificateError::Revoked => "the certificate is revoked".to_owned(),
        CertificateError::Expired => "the certificate has expired".to_owned(),
        CertificateError::NotValidYet => "the certificate is not valid yet".to_owned(),
        CertificateError::UnknownIssuer => {
            "the CA of the certificate is not trusted, or has expired".to_owned()
        }
        other => format!("the certificate is not valid for client authentication: {other}"),
    }
}
