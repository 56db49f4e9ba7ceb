//! Why a node cannot be protected as its settings demand, or is not accepted by its peers.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use koios_auth::file_value::FileError;
use koios_tls::{NodeName, TlsError};

use crate::certificates::explain;
use crate::peers::NO_CERTIFICATE;
use crate::{LOGINS_BYPASSED, SET_SECRET};

type Cause = Box<dyn Error + Send + Sync>;

/// The errors of this crate. The texts are for operators.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// A file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// A key or certificate cannot be read or made.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Another setting or message cannot be used.
    #[error(transparent)]
    Unusable(Cause),
    /// The flag, section of the configuration or path, and what is wrong there.
    #[error("{0}: {1}")]
    At(String, #[source] Cause),
    /// A file cannot be replaced.
    #[error("cannot write {}: {}", .0.display(), .1)]
    Write(PathBuf, #[source] io::Error),
    /// Peers with the same CAs would not accept the certificate of this node.
    #[error("{}. Give this node a new one", explain(.0))]
    InvalidCertificate(#[source] rustls::Error),
    /// The certificate names another node.
    #[error(
        "the certificate is for --cluster.name={} --zone={} --node.name={}. Use these flags, or issue another one",
        .0.cluster, .0.zone, .0.node
    )]
    OtherName(NodeName),
    /// The node with this name gets no certificate.
    #[error("node {0} is revoked. A machine that comes back needs a new name")]
    Revoked(String),
    /// A request for a certificate is signed with none of the join tokens of the CA.
    #[error("the join token is wrong. Copy the file join-token from the directory of the CA")]
    WrongJoinToken,
    /// A peer with the CA has refused to issue a certificate, with this reason.
    #[error("{0} issues no certificate: {1}")]
    NotIssued(SocketAddr, String),
    /// Policies or certificates are set, and no cluster secret.
    #[error(
        "koios.security and certificates of nodes need a cluster secret, because without one anybody can join as a node. {}",
        SET_SECRET
    )]
    PolicyWithoutSecret,
    /// A node with logins is to join a cluster that has no secret.
    #[error("this node has logins, but {}. {}", LOGINS_BYPASSED, SET_SECRET)]
    LoginsWithoutSecret,
    /// A reload would remove the access policy.
    #[error(
        "the file lacks koios.security.access, and that would open the cluster. Put the policy back, or restart the nodes \
         with --cluster.end-protection=policy"
    )]
    PolicyRemoved,
    /// This peer requires a certificate, and the node has none.
    #[error("{} accepts only nodes with a certificate, and {}", .0, NO_CERTIFICATE)]
    CertificateRequired(SocketAddr),
    /// This peer refuses the certificate of the node.
    #[error("{0}: {1}. Give this node a new certificate from the CA of the cluster")]
    CertificateRefused(SocketAddr, #[source] io::Error),
}

impl SecurityError {
    pub(crate) fn unusable(cause: impl Into<Cause>) -> Self {
        Self::Unusable(cause.into())
    }

    pub(crate) fn in_setting(name: &str, cause: impl Into<Cause>) -> Self {
        Self::At(name.to_owned(), cause.into())
    }

    pub(crate) fn in_path(path: &Path, cause: impl Into<Cause>) -> Self {
        Self::At(path.display().to_string(), cause.into())
    }
}

impl From<SecurityError> for String {
    fn from(error: SecurityError) -> Self {
        error.to_string()
    }
}
