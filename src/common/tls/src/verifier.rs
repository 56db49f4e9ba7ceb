//! Verifies the certificate of a server against a CA file.
//!
//! webpki checks dates, key usage, chain and name. Go accepts two things more, and so does this verifier:
//! - a certificate that is itself in the file needs no issuer;
//! - the certificate of a server may say `CA:TRUE`, as all those do that `openssl req -x509` makes.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor as verify_chain, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm,
    UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::TlsError;
use crate::certificate::BASIC_CONSTRAINTS;

#[derive(Debug)]
pub(crate) struct CaFileVerifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
    accepts_anything: bool,
}

impl CaFileVerifier {
    pub(crate) fn new(
        trusted: Vec<CertificateDer<'static>>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        match roots.add_parsable_certificates(trusted.iter().cloned()) {
            (0, _) => Err("no certificate in it".into()),
            _ => Ok(Self { trusted, roots, algorithms, accepts_anything: false }),
        }
    }

    /// For `insecure_skip_verify`.
    pub(crate) fn of_anything(algorithms: WebPkiSupportedAlgorithms) -> Self {
        Self { trusted: Vec::new(), roots: RootCertStore::empty(), algorithms, accepts_anything: true }
    }
}

impl ServerCertVerifier for CaFileVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.accepts_anything {
            return Ok(ServerCertVerified::assertion());
        }
        let is_trusted = self.trusted.iter().any(|t| t[..] == leaf[..]);
        let verify = |cert: &CertificateDer<'_>, algorithms: &[&dyn SignatureVerificationAlgorithm]| {
            let cert = ParsedCertificate::try_from(cert)?;
            if !is_trusted {
                return verify_chain(&cert, &self.roots, intermediates, now, algorithms);
            }
            // webpki looks for an issuer only after dates and key usage have passed.
            match verify_chain(&cert, &RootCertStore::empty(), &[], now, algorithms) {
                Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => Ok(()),
                other => other,
            }
        };
        verify_despite_ca_flag(leaf, self.algorithms.all, verify)?;
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.accepts_anything {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls12_signature(message, cert, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.accepts_anything {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls13_signature(message, cert, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Runs `verify`, and accepts a certificate whose only fault is `CA:TRUE`.
pub(crate) fn verify_despite_ca_flag(
    leaf: &CertificateDer<'_>,
    all: &[&dyn SignatureVerificationAlgorithm],
    verify: impl Fn(&CertificateDer<'_>, &[&dyn SignatureVerificationAlgorithm]) -> Result<(), Error>,
) -> Result<(), Error> {
    match verify(leaf, all) {
        // webpki has no option to skip this one check. It gets a copy that says `CA:FALSE`, so that it makes all
        // other checks, and the issuer's signature is verified over the original.
        Err(e) if is_ca_as_server(&e) => {
            let copy = without_ca_flag(leaf).ok_or(e)?;
            let wrapped: Vec<_> =
                all.iter().map(|&inner| OverOriginal { inner, copy: &copy, original: leaf }).collect();
            let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
                wrapped.iter().map(|a| a as _).collect();
            verify(&copy, &algorithms)
        }
        other => other,
    }
}

fn is_ca_as_server(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return false };
    matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
}

/// A copy with one changed byte. If the pattern is found in another field first, the real flag stays, and webpki
/// refuses the copy too.
fn without_ca_flag(der: &[u8]) -> Option<CertificateDer<'static>> {
    let flag = (0..der.len()).find_map(|at| {
        let rest = der[at..].strip_prefix(BASIC_CONSTRAINTS)?;
        // The optional BOOLEAN `critical`, then OCTET STRING { SEQUENCE { BOOLEAN true ... } }.
        let value = if let [0x01, 0x01, _, value @ ..] = rest { value } else { rest };
        let [0x04, _, 0x30, _, 0x01, 0x01, 0xff, after @ ..] = value else { return None };
        Some(der.len() - after.len() - 1)
    })?;
    let mut copy = der.to_vec();
    copy[flag] = 0;
    Some(copy.into())
}

/// Verifies a signature over a part of `copy` against the same part of `original`, and all others as they are.
#[derive(Debug)]
struct OverOriginal<'a> {
    inner: &'a dyn SignatureVerificationAlgorithm,
    copy: &'a [u8],
    original: &'a [u8],
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        // The signed part follows the tag and the length of the certificate, which take two to five bytes.
        let start = (2..=5).find(|at| self.copy.get(*at..).is_some_and(|rest| rest.starts_with(message)));
        let message = start.map_or(message, |at| &self.original[at..at + message.len()]);
        self.inner.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}
