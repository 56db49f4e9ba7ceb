//! TLS settings of the HTTP and gRPC servers, from settings with the names that Go has.
//!
//! rustls has no TLS before 1.2, no CBC and no RSA key exchange. These are left out with a warning, which
//! only makes a server stricter. If nothing remains, that is an error.

use std::sync::Arc;

use koios_config::{MinTlsVersion, ServerTlsConfig};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::{self, kx_group};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};

use crate::TlsError;
use crate::certificate::Certificate;
use crate::client_verifier::ClientVerifier;

/// As in Go, they cannot be turned off.
const TLS13_SUITES: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];
const MISSING_SUITES: [&str; 8] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
];
pub(crate) static CURVES: [(&str, &dyn SupportedKxGroup); 5] = [
    ("X25519", kx_group::X25519),
    ("X25519MLKEM768", kx_group::X25519MLKEM768),
    ("CurveP256", kx_group::SECP256R1),
    ("CurveP384", kx_group::SECP384R1),
    ("CurveP521", &crate::p521::P521),
];

/// A certificate chain with its key.
pub struct KeyedChain {
    pub(crate) signer: CertifiedKey,
    pub(crate) leaf: Certificate,
}

impl KeyedChain {
    /// Reads both from PEM.
    ///
    /// # Errors
    /// Which of them cannot be used, and why.
    pub fn parse(chain: &str, key: &str) -> Result<Self, TlsError> {
        let chain = crate::certificates(chain.as_bytes()).unwrap_or_default();
        let leaf =
            chain.first().and_then(|der| Certificate::parse(der)).ok_or("no CERTIFICATE in PEM format")?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|_| "no PRIVATE KEY in PEM format without a password")?;
        let key = aws_lc_rs::sign::any_supported_type(&key)
            .map_err(|_| "the key must be ECDSA, Ed25519, or RSA with at least 2048 bits")?;
        if key.public_key().is_some_and(|public| public[..] != leaf.public_key[..]) {
            return Err("the key belongs to another certificate".into());
        }
        Ok(Self { signer: CertifiedKey::new(chain, key), leaf })
    }
}

/// What a server offers and demands.
pub struct ServerTls {
    /// For new connections.
    pub config: Arc<ServerConfig>,
    /// That of the server.
    pub certificate: Certificate,
    /// Whether the certificate of a client, if it sends one, proves who it is.
    pub verifies_clients: bool,
    /// What was asked for and is not offered.
    pub warnings: Vec<String>,
}

impl ServerTls {
    /// Combines settings with the content of their files. `protocols` are names for ALPN.
    ///
    /// # Errors
    /// Unknown names, and settings with which no client could connect.
    pub fn new(
        settings: &ServerTlsConfig,
        own: KeyedChain,
        client_cas: Vec<CertificateDer<'static>>,
        revoked: crate::Revocations,
        protocols: &[&str],
    ) -> Result<Self, TlsError> {
        let mut missing = Vec::new();
        let provider = provider(settings, &mut missing)?;
        let allowed = settings.min_version.unwrap_or(MinTlsVersion::Tls12) as u8
            ..=settings.max_version.unwrap_or(MinTlsVersion::Tls13) as u8;
        if allowed.contains(&(MinTlsVersion::Tls11 as u8)) {
            missing.push("TLS before 1.2".to_owned());
        }
        let versions = [(MinTlsVersion::Tls13, &TLS13), (MinTlsVersion::Tls12, &TLS12)];
        let versions =
            Vec::from_iter(versions.iter().filter(|v| allowed.contains(&(v.0 as u8))).map(|v| v.1));
        let builder = ServerConfig::builder_with_provider(Arc::new(provider)).with_protocol_versions(&versions).map_err(|_| {
            "no client could connect with these versions, cipher suites and curves. Allow TLS 1.3 with X25519 or CurveP256"
        })?;
        let builder = match settings.client_auth {
            None => builder.with_no_client_auth(),
            Some(auth) => {
                let mut verifier = ClientVerifier::new(client_cas, auth);
                verifier.revoked = revoked;
                verifier.allowed_names.clone_from(&settings.client_allowed_sans);
                builder.with_client_cert_verifier(Arc::new(verifier))
            }
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own.signer)));
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        config.ignore_client_order = true;
        if settings.client_auth.is_some() {
            forbid_resumption(&mut config);
        }
        let warning = |what| format!("{what} is not supported, so it is not offered to clients");
        Ok(Self {
            config: Arc::new(config),
            certificate: own.leaf,
            verifies_clients: settings.client_auth.is_some_and(|auth| auth.is_verified),
            warnings: missing.into_iter().map(warning).collect(),
        })
    }
}

/// A resumed session is not verified again, so it would outlast its certificate.
pub(crate) fn forbid_resumption(config: &mut ServerConfig) {
    (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
}

fn provider(settings: &ServerTlsConfig, missing: &mut Vec<String>) -> Result<CryptoProvider, TlsError> {
    let (all, mut chosen) = (aws_lc_rs::default_provider(), aws_lc_rs::default_provider());
    chosen.cipher_suites.retain(|suite| settings.cipher_suites.is_empty() || suite.tls13().is_some());
    for name in &settings.cipher_suites {
        match all.cipher_suites.iter().find(|suite| suite.suite().as_str() == Some(name.as_str())) {
            Some(suite) => chosen.cipher_suites.push(*suite),
            None if TLS13_SUITES.contains(&name.as_str()) => {}
            None if MISSING_SUITES.contains(&name.as_str()) => missing.push(name.clone()),
            None => return Err(TlsError::UnknownCipher(name.clone())),
        }
    }
    if !settings.curves.is_empty() {
        chosen.kx_groups.clear();
    }
    for name in &settings.curves {
        let unknown = || TlsError::UnknownCurve(name.clone());
        let (_, curve) = CURVES.iter().find(|(known, _)| known == name).ok_or_else(unknown)?;
        chosen.kx_groups.push(*curve);
    }
    Ok(chosen)
}
