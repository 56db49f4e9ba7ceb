//! The certificate authority of a cluster. Random keys are ECDSA P-256, texts are PEM, times are seconds since the epoch.

use std::ops::Range;
use std::time::Duration;

use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SignatureAlgorithm,
};

use crate::TlsError;
use crate::certificate::{Certificate, NODE_SCHEME, NodeName};

/// A certificate begins this much earlier than asked for, because clocks differ.
const CLOCK_SKEW_S: i64 = 600;
/// Length of an uncompressed point of P-256, bytes.
const PUBLIC_KEY_BYTES: usize = 65;
/// From 1970 to the end of 9999, which stands for no expiry (RFC 5280, 4.1.2.5).
pub(crate) const ALWAYS: Range<i64> = 0..253_402_300_799;

/// A new private key and its public key.
///
/// # Errors
/// If the system has no random numbers.
pub fn generate_key() -> Result<(String, Vec<u8>), TlsError> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    Ok((key.serialize_pem(), key.der_bytes().to_vec()))
}

/// 256 random bits, hexadecimal.
///
/// # Errors
/// If the system has no random numbers.
pub fn random_token() -> Result<String, TlsError> {
    let (mut bytes, random) = ([0; 32], rustls::crypto::aws_lc_rs::default_provider().secure_random);
    random.fill(&mut bytes).map_err(|_| "the operating system provides no random numbers")?;
    Ok(bytes.iter().map(|b| format!("{b:02x}")).collect())
}

/// A CA with its key.
pub struct Authority {
    /// The cluster that it was made for.
    pub cluster: String,
    /// Its own certificate.
    pub certificate: Certificate,
    /// The same as PEM.
    pub pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// The certificate and the key of a new CA.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn create(cluster: &str, validity: Range<i64>) -> Result<(String, String), TlsError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        // The random part tells the CAs of one cluster apart during a rotation.
        Ok((self_signed(&key, &random_token()?[..8], cluster, validity)?, key.serialize_pem()))
    }

    /// The CA whose Ed25519 key is made from `seed`, and so is the same on all nodes that have that.
    pub(crate) fn from_seed(cluster: &str, seed: &[u8; 32]) -> Result<Self, TlsError> {
        let key = Ed25519KeyPair::from_seed_unchecked(seed).ok().and_then(|key| key.to_pkcs8v1().ok());
        let key = KeyPair::try_from(key.ok_or("no key can be made from the cluster secret")?.as_ref())?;
        Self::open(&self_signed(&key, "secret", cluster, ALWAYS)?, &key.serialize_pem())
    }

    /// The CA of `bundle` that has this key.
    ///
    /// # Errors
    /// If there is none, or `create` did not make it.
    pub fn open(bundle: &str, key: &str) -> Result<Self, TlsError> {
        let key = KeyPair::from_pem(key).map_err(|_| "the key of the CA is no PRIVATE KEY in PEM format")?;
        let all = crate::certificates(bundle.as_bytes())?.into_iter();
        let (certificate, der) = all
            .filter_map(|der| Some((Certificate::parse(&der)?, der)))
            .find(|(ca, _)| ca.public_key == key.subject_public_key_info())
            .ok_or("the key of the CA belongs to none of its certificates")?;
        let ["Koios", "CA", _, cluster] = certificate.common_name.split(' ').collect::<Vec<_>>()[..] else {
            return Err(
                "`koios certs init` did not make this CA. Issue certificates with its own tools".into()
            );
        };
        let pem = pem::encode(&pem::Pem::new("CERTIFICATE", der.to_vec())).replace('\r', "");
        let issuer = Issuer::new(parameters(&certificate.common_name, 0..0), key);
        Ok(Self { cluster: cluster.to_owned(), pem, issuer, certificate })
    }

    /// A certificate for a public key of `generate_key`. `hosts` are DNS names and addresses for other clients.
    ///
    /// # Errors
    /// If the key or a name is invalid, or the CA has expired.
    pub fn issue(
        &self,
        name: &NodeName,
        hosts: &[String],
        key: &[u8],
        validity: Range<i64>,
    ) -> Result<String, TlsError> {
        if key.len() != PUBLIC_KEY_BYTES {
            return Err("the public key is not one of P-256".into());
        }
        if validity.start > self.certificate.not_after {
            return Err("the CA has expired. Replace it with `koios certs rotate --authority`".into());
        }
        let sign = || {
            let mut params = parameters(&name.node, validity);
            let uri = format!("{NODE_SCHEME}{}/{}/{}", name.cluster, name.zone, name.node);
            params.subject_alt_names = CertificateParams::new(hosts)?.subject_alt_names;
            params.subject_alt_names.push(SanType::URI(uri.try_into()?));
            (params.is_ca, params.use_authority_key_identifier_extension) = (IsCa::ExplicitNoCa, true);
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            params.extended_key_usages =
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            params.signed_by(&PublicKey(key), &self.issuer)
        };
        Ok(sign()?.pem())
    }
}

fn self_signed(key: &KeyPair, id: &str, cluster: &str, validity: Range<i64>) -> Result<String, TlsError> {
    let mut params = parameters(&format!("Koios CA {id} {cluster}"), validity);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params.self_signed(key)?.pem())
}

fn parameters(common_name: &str, validity: Range<i64>) -> CertificateParams {
    let at = |seconds: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds.max(0) as u64);
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = (at(validity.start - CLOCK_SKEW_S), at(validity.end));
    params
}

struct PublicKey<'a>(&'a [u8]);

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

#[cfg(test)]
mod tests {
    use rustls::CertificateError::{Expired, NotValidYet, Revoked, UnknownIssuer};

    use super::*;
    use crate::{KeyedChain, NodeTls, Revocations};

    const DAY: i64 = 86_400;

    fn authority(days: i64) -> Authority {
        let (certificate, key) = Authority::create("prod", 0..days * DAY).unwrap();
        Authority::open(&certificate, &key).unwrap()
    }

    fn node(ca: &Authority, node: &str, revoked: &str) -> NodeTls {
        let name = NodeName { cluster: ca.cluster.clone(), zone: "a".into(), node: node.into() };
        let (key, public) = generate_key().unwrap();
        let pem = ca.issue(&name, &["h.example".into(), "::1".into()], &public, DAY..100 * DAY).unwrap();
        let own = KeyedChain::parse(&pem, &key).unwrap();
        NodeTls::new(own, &ca.pem, "", Revocations::parse(revoked).unwrap()).unwrap()
    }

    #[test]
    fn a_certificate_counts_while_it_and_its_ca_are_valid_and_it_is_not_revoked() {
        let ca = authority(90);
        let (good, named, numbered) = (node(&ca, "n1", ""), node(&ca, "n2", ""), node(&ca, "n3", ""));
        let list = format!("node n2 # stolen\r\n\nserial 00:{}", numbered.certificate.serial.to_lowercase());
        let (callee, foreign) = (node(&ca, "n0", &list), node(&authority(90), "n1", ""));
        let read = callee.verify(&good.chain, 2 * DAY).unwrap();
        assert_eq!(read.names, ["h.example", "::1", "koios://prod/a/n1"]);
        assert!(!read.expires_soon(69 * DAY) && read.expires_soon(71 * DAY));
        for (caller, day, want) in [
            (&good, 0, NotValidYet),
            (&good, 95, UnknownIssuer),
            (&good, 101, Expired),
            (&named, 2, Revoked),
            (&numbered, 2, Revoked),
            (&foreign, 2, UnknownIssuer),
        ] {
            assert_eq!(callee.verify(&caller.chain, day * DAY), Err(want.into()));
        }
        assert!(Revocations::parse("node a\nn2").unwrap_err().to_string().starts_with("line 2"));
    }

    #[test]
    fn a_damaged_certificate_is_refused() {
        let node = node(&authority(90), "n0", "");
        for at in 0..node.chain[0].len() {
            let mut der = node.chain[0].to_vec();
            assert_eq!(Certificate::parse(&der[..at]), None);
            der[at] ^= 1 << (at % 8);
            assert!(node.verify(&[der.into()], 2 * DAY).is_err(), "byte {at}");
        }
    }
}
