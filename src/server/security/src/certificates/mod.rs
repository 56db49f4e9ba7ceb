//! The certificate by which a node is known to its peers.
//!
//! It is always read from a directory (`files`). Either users fill that, with `koios certs` or their own CA,
//! or the node does: with the key of the CA, or by asking a peer that has it (`enrolment`).

mod enrolment;
pub mod files;
pub(crate) mod frames;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_auth::file_value::FileValue;
use koios_cluster::{Gossip, KeyRing};
use koios_model::Clock;
use koios_runtime::Tasks;
use koios_tls::{Certificate, NodeName, NodeTls};
use parking_lot::Mutex;
use rustls::CertificateError;

use crate::SecurityError;

/// Time between two requests to the CA, and so the time that a revocation takes.
const UPDATE_INTERVAL: Duration = Duration::from_secs(3);

/// Who fills the directory.
pub(crate) enum Source {
    /// Users do.
    Users,
    /// The node does, with this directory of the CA.
    OwnAuthority(PathBuf),
    /// The node requests the files from a peer, with this file of the join token.
    Peer(PathBuf),
}

/// The certificate of this node, with the CAs that it trusts and the revocations.
pub(crate) struct NodeCertificates {
    /// What the certificate must name.
    pub name: NodeName,
    /// The content of the directory.
    pub files: FileValue<NodeTls, SecurityError>,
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
    /// Reads `dir`, and fills it first if the node has the CA.
    ///
    /// # Errors
    /// Why the node has no valid certificate and will not get one.
    pub fn open(
        name: NodeName,
        dir: PathBuf,
        source: Source,
        static_peers: Vec<String>,
        ring: Arc<KeyRing>,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Self>, SecurityError> {
        let (watched, expected) = (dir.clone(), name.clone());
        let this = Self {
            files: FileValue::new(move |reader| {
                let tls = files::read_node(&watched, reader)?;
                check_name(&tls.certificate, &expected).map(|()| tls)
            }),
            name,
            dir,
            source,
            static_peers,
            updating: tokio::sync::Mutex::default(),
            failure: Mutex::default(),
            ring,
            clock,
        };
        let (flag, usable) = match &this.source {
            Source::Users => ("--cluster.tls-dir", this.valid().map(drop)),
            Source::OwnAuthority(ca) => ("--cluster.ca-dir", this.update_from_directory(ca)),
            Source::Peer(token) => ("--cluster.join-token-file", files::read_tokens(token).map(drop)),
        };
        usable.map(|()| Arc::new(this)).map_err(|e| SecurityError::in_setting(flag, e))
    }

    fn now_s(&self) -> i64 {
        self.clock.now_ms() / 1000
    }

    /// The certificate in the directory, if a peer with the same CAs accepts it.
    fn valid(&self) -> Result<Certificate, SecurityError> {
        let tls = self.files.current().map_err(SecurityError::unusable)?;
        tls.verify(&tls.chain, self.now_s()).map_err(SecurityError::InvalidCertificate)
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
        let invalid = || {
            if self.is_waiting() {
                Some("waiting for a node with --cluster.ca-dir to issue it".to_owned())
            } else {
                self.valid().err().map(String::from)
            }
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
        if !known.is_empty() {
            return known;
        }
        koios_cluster::join::advertised_addresses::lookup(self.static_peers.clone().into_iter()).await
    }

    /// Lets a starting node with a join token ask these peers.
    ///
    /// # Errors
    /// It is refused, and has no valid certificate from earlier.
    pub async fn enrol(&self, peers: &[SocketAddr]) -> Result<(), SecurityError> {
        let Source::Peer(token) = &self.source else { return Ok(()) };
        self.update_from_peers(token, peers).await.or_else(|why| self.valid().map(drop).map_err(|_| why))
    }

    /// Starts to follow the CA: its certificates, its revocations, and the renewal of this node's certificate.
    pub fn start_renewal(self: &Arc<Self>, tasks: &Tasks, gossip: Arc<Gossip>) {
        let state = (self.clone(), gossip);
        tasks.supervise("certificate-renewal", state, |(certificates, gossip)| certificates.renew(gossip));
    }

    async fn renew(self: Arc<Self>, gossip: Arc<Gossip>) {
        loop {
            let updated = match &self.source {
                Source::Users => return,
                Source::OwnAuthority(ca) => self.update_from_directory(ca),
                Source::Peer(token) => self.update_from_peers(token, &self.issuers(&gossip).await).await,
            };
            *self.failure.lock() = updated.err().map(String::from);
            tokio::time::sleep(UPDATE_INTERVAL).await;
        }
    }
}

/// A certificate that names a node counts only for that node.
pub(crate) fn check_name(certificate: &Certificate, name: &NodeName) -> Result<(), SecurityError> {
    let other = certificate.node().filter(|named| named != name);
    other.map_or(Ok(()), |other| Err(SecurityError::OtherName(other)))
}

/// Why a certificate is not accepted.
pub(crate) fn explain(error: &rustls::Error) -> String {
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
