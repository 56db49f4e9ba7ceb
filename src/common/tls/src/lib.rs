//! TLS settings of clients, servers and nodes, which accept the certificates that Prometheus and Thanos accept, and the
//! certificate authority of a cluster.
//!
//! Reads no files but the CAs of the system, and opens no connections. `verifier` has the rules for servers, `client_verifier` those for clients
//! and nodes. They are tested with real handshakes in the scrape crate and in the cluster tests.

mod authority;
mod certificate;
mod client_verifier;
mod error;
mod node;
mod p521;
mod server;
mod verifier;

use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, crypto};

pub use authority::{Authority, generate_key, random_token};
pub use certificate::{Certificate, NodeName};
pub use error::{ClientTlsError, TlsError};
pub use node::{NODE_PROTOCOL, NodeTls, Revocations, SECRET_PROTOCOL};
pub use server::{KeyedChain, ServerTls};
use verifier::CaFileVerifier;

/// What a client trusts and offers.
#[derive(Clone, Copy)]
pub struct ClientTls<'a> {
    /// The only trusted certificates, PEM. `None` for those of the system.
    pub ca: Option<&'a [u8]>,
    /// Accept any certificate of a server.
    pub skips_verification: bool,
    /// Certificate chain and key of the client, PEM.
    pub identity: Option<&'a [u8]>,
    /// Offer TLS 1.2.
    pub tls12: bool,
    /// Offer TLS 1.3.
    pub tls13: bool,
    /// Offer HTTP/2.
    pub http2: bool,
}

impl ClientTls<'_> {
    /// The configuration for a client of HTTP or gRPC.
    ///
    /// # Errors
    /// The part that cannot be used, and why.
    pub fn config(self) -> Result<ClientConfig, ClientTlsError> {
        let provider = Arc::new(crypto::aws_lc_rs::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let verifier = match self.ca {
            _ if self.skips_verification => Ok(CaFileVerifier::of_anything(algorithms)),
            Some(pem) => certificates(pem).and_then(|trusted| CaFileVerifier::new(trusted, algorithms)),
            None => CaFileVerifier::new(rustls_native_certs::load_native_certs().certs, algorithms),
        };
        let verifier = verifier.map_err(|why| ClientTlsError::new("CA", why))?;
        let versions: Vec<_> =
            [self.tls13.then_some(&TLS13), self.tls12.then_some(&TLS12)].into_iter().flatten().collect();
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(|_| ClientTlsError::new("TLS versions", "`min_version` is greater than `max_version`"))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match self.identity {
            None => builder.with_no_client_auth(),
            Some(pem) => {
                // Unlike the check of rustls, this one takes X.509 version 1.
                let pem = String::from_utf8_lossy(pem);
                PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| {
                    ClientTlsError::new("client key", "no private key in PEM form without a password")
                })?;
                let own = KeyedChain::parse(&pem, &pem)
                    .map_err(|why| ClientTlsError::new("client certificate", why))?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own.signer)))
            }
        };
        config.alpn_protocols =
            self.http2.then(|| b"h2".to_vec()).into_iter().chain([b"http/1.1".to_vec()]).collect();
        Ok(config)
    }
}

/// All certificates of a PEM file.
///
/// # Errors
/// If it is not valid PEM.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    Ok(CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>()?)
}
