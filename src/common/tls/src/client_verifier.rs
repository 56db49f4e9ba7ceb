//! Verifies the certificates of clients and of other nodes.
//!
//! Accepts what `verifier` accepts of servers, and certificates of X.509 version 1 that a trusted CA has signed
//! directly: `openssl x509 -req` makes these unless it is given extensions. As in Go, and unlike in webpki, a trusted
//! certificate is an issuer only if it is a CA and has not expired.

use std::sync::Arc;

use koios_config::ClientAuth;
use rustls::CertificateError::{Expired, NotValidYet, UnknownIssuer};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use webpki::{CertRevocationList, EndEntityCert, KeyUsage, RevocationOptionsBuilder, UnknownStatusPolicy};

use crate::certificate::Certificate;
use crate::verifier::verify_despite_ca_flag;

#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) trusted: Vec<(CertificateDer<'static>, Certificate)>,
    pub(crate) allowed_names: Option<Vec<String>>,
    pub(crate) revocation_lists: Vec<CertRevocationList<'static>>,
    pub(crate) revoked: crate::Revocations,
    auth: ClientAuth,
    /// Subjects of the CAs, by which clients choose a certificate.
    hints: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    pub(crate) fn new(trusted: Vec<CertificateDer<'static>>, auth: ClientAuth) -> Self {
        let anchors = trusted.iter().filter_map(|der| webpki::anchor_from_trusted_cert(der).ok());
        let hints = anchors.map(|anchor| DistinguishedName::in_sequence(&anchor.subject)).collect();
        let parsed = trusted.into_iter().filter_map(|der| Certificate::parse(&der).map(|c| (der, c)));
        Self {
            hints,
            trusted: parsed.collect(),
            allowed_names: None,
            revocation_lists: Vec::new(),
            revoked: crate::Revocations::default(),
            auth,
            algorithms: aws_lc_rs::default_provider().signature_verification_algorithms,
        }
    }

    fn verify_chain(
        &self,
        der: &CertificateDer<'_>,
        leaf: &Certificate,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let now_s = now.as_secs() as i64;
        if !leaf.is_valid_at(now_s) {
            return Err(if now_s < leaf.not_before { NotValidYet } else { Expired }.into());
        }
        let is_trusted = self.trusted.iter().any(|(trusted, _)| trusted[..] == der[..]);
        let mut issuers =
            self.trusted.iter().filter(|(_, c)| (c.is_ca || c.is_version_1) && c.is_valid_at(now_s));
        // webpki, which reads the revocation lists, refuses version 1.
        if leaf.is_version_1 && self.revocation_lists.is_empty() {
            let named = self.algorithms.all.iter().copied();
            let named =
                Vec::from_iter(named.filter(|a| a.signature_alg_id()[..] == leaf.signature_algorithm[..]));
            let is_signed = issuers.any(|(_, ca)| has_signed(ca, &named, &leaf.signed_part, &leaf.signature));
            return if is_trusted || is_signed { Ok(()) } else { Err(UnknownIssuer.into()) };
        }
        let anchors =
            Vec::from_iter(issuers.filter_map(|(der, _)| webpki::anchor_from_trusted_cert(der).ok()));
        let lists = Vec::from_iter(&self.revocation_lists);
        let revocation = RevocationOptionsBuilder::new(&lists).ok();
        let revocation =
            revocation.map(|options| options.with_status_policy(UnknownStatusPolicy::Allow).build());
        verify_despite_ca_flag(der, self.algorithms.all, |der, algorithms| {
            let usage = KeyUsage::client_auth();
            let verified = EndEntityCert::try_from(der).and_then(|leaf| {
                leaf.verify_for_usage(algorithms, &anchors, intermediates, now, usage, revocation, None)
                    .map(drop)
            });
            Err(Error::from(match verified {
                Ok(()) => return Ok(()),
                Err(webpki::Error::UnknownIssuer) if is_trusted => return Ok(()),
                Err(webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey) => {
                    UnknownIssuer
                }
                Err(webpki::Error::CertRevoked) => CertificateError::Revoked,
                Err(other) => CertificateError::Other(OtherError(Arc::new(other))),
            }))
        })
    }
}

fn has_signed(
    signer: &Certificate,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(&signer.public_key[..]);
    webpki::RawPublicKeyEntity::try_from(&key)
        .is_ok_and(|key| algorithms.iter().any(|a| key.verify_signature(*a, message, signature).is_ok()))
}

pub(crate) fn parse(der: &[u8]) -> Result<Certificate, Error> {
    Ok(Certificate::parse(der).ok_or(CertificateError::BadEncoding)?)
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.auth.is_required || self.allowed_names.is_some()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let leaf = parse(der)?;
        if self.revoked.has(&leaf) {
            return Err(CertificateError::Revoked.into());
        }
        if self.auth.is_verified {
            self.verify_chain(der, &leaf, intermediates, now)?;
        }
        match &self.allowed_names {
            Some(allowed) if !leaf.names.iter().any(|name| allowed.contains(name)) => {
                Err(CertificateError::NotValidForName.into())
            }
            _ => Ok(ClientCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme) {
            Some((_, algorithms)) if has_signed(&parse(der)?, algorithms, message, signed.signature()) => {
                Ok(HandshakeSignatureValid::assertion())
            }
            _ => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &parse(der)?.public_key.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
