//! Certificates for tests.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

pub use rcgen;
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair};

const MINUTE: Duration = Duration::from_secs(60);

/// Parameters of a certificate for these host names and addresses, which is valid for two days.
pub fn params(subject: &str, names: &[&str]) -> CertificateParams {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).expect("valid names");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    let now = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().expect("a time after 1970");
    params.not_before = now - MINUTE;
    params.not_after = now + 2 * 24 * 60 * MINUTE;
    params
}

/// As [`params`], but the certificate may sign others.
pub fn authority_params(subject: &str, names: &[&str]) -> CertificateParams {
    let mut params = params(subject, names);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// A certificate that was written to files.
pub struct Issued {
    params: CertificateParams,
    key: KeyPair,
}

/// Writes `<name>.pem` and `<name>.key`, with a new P-256 key. Without an issuer the certificate is self-signed.
pub fn issue(dir: &Path, name: &str, params: CertificateParams, issuer: Option<&Issued>) -> Issued {
    let key = KeyPair::generate().expect("a key");
    let certificate = match issuer {
        Some(issuer) => params.signed_by(&key, &Issuer::from_params(&issuer.params, &issuer.key)),
        None => params.self_signed(&key),
    };
    std::fs::write(dir.join(format!("{name}.pem")), certificate.expect("a certificate").pem())
        .expect("a file");
    std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).expect("a file");
    Issued { params, key }
}

/// Writes a certificate authority `<name>-ca` and a certificate `<name>` for localhost that it has signed.
pub fn authority(dir: &Path, name: &str) {
    let ca_name = format!("{name}-ca");
    let ca = issue(dir, &ca_name, authority_params(&ca_name, &[]), None);
    issue(dir, name, params("localhost", &["localhost", "127.0.0.1"]), Some(&ca));
}
