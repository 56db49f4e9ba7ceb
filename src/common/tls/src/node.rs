//! Mutual TLS between the nodes of a cluster: TLS 1.3, one certificate for both directions.
//!
//! Host names are not verified, because nodes change their addresses. A certificate counts if a trusted CA issued it
//! and it is not revoked. The caller checks that its holder belongs to the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use koios_config::ClientAuth;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme};

use crate::TlsError;
use crate::authority::{ALWAYS, Authority, generate_key};
use crate::certificate::{Certificate, NodeName};
use crate::client_verifier::{ClientVerifier, parse};
use crate::server::{KeyedChain, forbid_resumption};

/// The name in ALPN by which the gRPC port tells nodes from other clients.
pub const NODE_PROTOCOL: &[u8] = b"koios-node/1";
/// The same for nodes whose certificate is made from the cluster secret.
pub const SECRET_PROTOCOL: &[u8] = b"koios-secret/1";

/// Revoked certificates, as lines `node NAME` and `serial HEX`. Unlike a CRL the list holds for every CA, and for all
/// certificates that a node has ever had.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revocations(BTreeSet<String>);

impl Revocations {
    /// Name of the file with the list.
    pub const FILE: &str = "revoked.txt";

    /// Reads a list. `#` starts a comment.
    ///
    /// # Errors
    /// The first line that has another form.
    pub fn parse(text: &str) -> Result<Self, TlsError> {
        let mut all = BTreeSet::new();
        for (line, number) in text.lines().zip(1..) {
            match line.split('#').next().unwrap_or("").split_whitespace().collect::<Vec<_>>()[..] {
                [] => continue,
                ["node", name] => all.insert(format!("node {name}")),
                ["serial", hex] if hex.chars().all(|c| c.is_ascii_hexdigit() || c == ':') => {
                    all.insert(serial(hex))
                }
                _ => return Err(TlsError::RevocationLine(number)),
            };
        }
        Ok(Self(all))
    }

    /// Whether all certificates of a node are revoked.
    pub fn has_node(&self, name: &str) -> bool {
        self.0.contains(&format!("node {name}"))
    }

    pub(crate) fn has(&self, certificate: &Certificate) -> bool {
        certificate.node().is_some_and(|name| self.has_node(&name.node))
            || self.0.contains(&serial(&certificate.serial))
    }

    /// The list as `parse` reads it, sorted.
    pub fn text(&self) -> String {
        self.0.iter().flat_map(|line| [line.as_str(), "\n"]).collect()
    }
}

fn serial(hex: &str) -> String {
    format!("serial {}", hex.replace(':', "").trim_start_matches('0').to_uppercase())
}

/// What a node presents to its peers, and what it accepts of them.
pub struct NodeTls {
    /// For connections from peers. `verify` must follow the handshake.
    pub server: Arc<ServerConfig>,
    /// For connections to peers. `verify` must follow the handshake.
    pub client: Arc<ClientConfig>,
    /// That of this node.
    pub certificate: Certificate,
    /// The certificate of this node and its intermediates.
    pub chain: Vec<CertificateDer<'static>>,
    verifier: Arc<ClientVerifier>,
    revoked: Revocations,
}

impl NodeTls {
    /// `cas` and `crls` are PEM; there need not be a CRL.
    ///
    /// # Errors
    /// The part that cannot be used.
    pub fn new(own: KeyedChain, cas: &str, crls: &str, revoked: Revocations) -> Result<Self, TlsError> {
        Self::for_protocol(NODE_PROTOCOL, own, cas, crls, revoked)
    }

    /// Trusts the CAs that are made from `seeds`, and has a new certificate from the first. Nothing expires, so a wrong
    /// clock does no harm.
    ///
    /// # Errors
    /// If there is no seed, or the system has no random numbers.
    pub fn from_seeds(name: &NodeName, seeds: &[[u8; 32]]) -> Result<Self, TlsError> {
        let cas = seeds.iter().map(|seed| Authority::from_seed(&name.cluster, seed));
        let cas: Vec<Authority> = cas.collect::<Result<_, _>>()?;
        let (key, public_key) = generate_key()?;
        let issuer = cas.first().ok_or("there is no cluster secret")?;
        let own = KeyedChain::parse(&issuer.issue(name, &[], &public_key, ALWAYS)?, &key)?;
        let trusted = String::from_iter(cas.iter().map(|ca| ca.pem.as_str()));
        Self::for_protocol(SECRET_PROTOCOL, own, &trusted, "", Revocations::default())
    }

    fn for_protocol(
        protocol: &[u8],
        own: KeyedChain,
        cas: &str,
        crls: &str,
        revoked: Revocations,
    ) -> Result<Self, TlsError> {
        let cas = crate::certificates(cas.as_bytes()).unwrap_or_default();
        let mut verifier = ClientVerifier::new(cas, ClientAuth { is_required: true, is_verified: true });
        if verifier.trusted.is_empty() {
            return Err("the CA file has no CERTIFICATE in PEM format".into());
        }
        let lists = CertificateRevocationListDer::pem_slice_iter(crls.as_bytes());
        let lists = lists.map(|der| Some(webpki::OwnedCertRevocationList::from_der(&der.ok()?).ok()?.into()));
        verifier.revocation_lists = lists.collect::<Option<_>>().unwrap_or_default();
        if verifier.revocation_lists.is_empty() && !crls.trim().is_empty() {
            return Err("the CRL file must have lists of version 2 in PEM format".into());
        }
        let (verifier, provider) = (Arc::new(verifier), Arc::new(aws_lc_rs::default_provider()));
        let (chain, resolver) = (own.signer.cert.clone(), Arc::new(SingleCertAndKey::from(own.signer)));
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(resolver.clone());
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(CalleeVerifier(verifier.clone())))
            .with_client_cert_resolver(resolver);
        forbid_resumption(&mut server);
        server.alpn_protocols.push(protocol.to_vec());
        client.alpn_protocols.push(protocol.to_vec());
        let (server, client) = (Arc::new(server), Arc::new(client));
        Ok(Self { server, client, certificate: own.leaf, chain, verifier, revoked })
    }

    /// The certificate of a chain that is acceptable at this time, in seconds.
    ///
    /// # Errors
    /// Why it is not.
    pub fn verify(&self, chain: &[CertificateDer<'_>], now_s: i64) -> Result<Certificate, Error> {
        let (der, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        let leaf = parse(der)?;
        if self.revoked.has(&leaf) {
            return Err(CertificateError::Revoked.into());
        }
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s.max(0) as u64));
        self.verifier.verify_client_cert(der, intermediates, now).map(|_| leaf)
    }

    /// Common names of the trusted CAs.
    pub fn trusted(&self) -> Vec<String> {
        self.verifier.trusted.iter().map(|(_, ca)| ca.common_name.clone()).collect()
    }

    /// The CA of this node's certificate. With intermediates, the trusted CA that lasts longest.
    pub fn authority(&self) -> Option<&Certificate> {
        let trusted = self.verifier.trusted.iter().map(|(_, ca)| ca);
        trusted.max_by_key(|ca| (ca.common_name == self.certificate.issuer, ca.not_after))
    }
}

/// Applies the rules for callers to the node that is called.
#[derive(Debug)]
struct CalleeVerifier(Arc<ClientVerifier>);

impl ServerCertVerifier for CalleeVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.verify_client_cert(leaf, intermediates, now).map(|_| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_trusts_those_whose_first_seed_it_has() {
        let name = NodeName { cluster: "c".into(), zone: "z".into(), node: "n".into() };
        let of = |seeds: &[u8]| NodeTls::from_seeds(&name, &Vec::from_iter(seeds.iter().map(|b| [*b; 32])));
        let trusts = |own, theirs, now_s| of(own).unwrap().verify(&of(theirs).unwrap().chain, now_s).is_ok();
        for now_s in [0, 1_800_000_000, 100_000_000_000] {
            assert!(
                trusts(&[1], &[1], now_s) && trusts(&[1, 2], &[2, 1], now_s) && trusts(&[1], &[1, 2], now_s)
            );
            assert!(!trusts(&[1], &[2], now_s) && !trusts(&[1], &[2, 1], now_s));
        }
        assert!(of(&[]).is_err());
    }
}
