//! The fields of an X.509 certificate (RFC 5280, 4.1) that webpki does not show. Verifies nothing.

use std::net::IpAddr;

use yasna::models::{GeneralizedTime, UTCTime};

/// Object identifiers, DER.
const COMMON_NAME: &[u8] = &[6, 3, 0x55, 4, 3];
const ALTERNATIVE_NAMES: &[u8] = &[6, 3, 0x55, 0x1d, 0x11];
pub(crate) const BASIC_CONSTRAINTS: &[u8] = &[6, 3, 0x55, 0x1d, 0x13];
const DAY_S: i64 = 86_400;
/// Start of the name by which `koios certs` identifies a node: `koios://CLUSTER/ZONE/NODE`.
pub(crate) const NODE_SCHEME: &str = "koios://";

/// A parsed certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// Hexadecimal, upper case, as `openssl x509 -serial` prints it.
    pub serial: String,
    /// Of the subject; may be empty.
    pub common_name: String,
    /// Subject alternative names: DNS names, mail addresses, IP addresses and URIs.
    pub names: Vec<String>,
    /// Seconds since the epoch.
    pub not_before: i64,
    /// Seconds since the epoch.
    pub not_after: i64,
    /// Common name of its CA.
    pub issuer: String,
    pub(crate) is_version_1: bool,
    pub(crate) is_ca: bool,
    /// `SubjectPublicKeyInfo`, DER.
    pub(crate) public_key: Vec<u8>,
    pub(crate) signed_part: Vec<u8>,
    pub(crate) signature_algorithm: Vec<u8>,
    pub(crate) signature: Vec<u8>,
}

/// A node, as its certificate names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeName {
    /// As `--cluster.name`.
    pub cluster: String,
    /// As `--zone`.
    pub zone: String,
    /// As `--node.name`.
    pub node: String,
}

impl Certificate {
    /// `None` if the bytes are no certificate.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let [signed_part, algorithm, signature] = <[_; 3]>::try_from(elements(der)?).ok()?;
        let fields = elements(&signed_part)?;
        let is_version_1 = !fields.first()?.starts_with(&[0xa0]);
        let [serial, _, issuer, validity, subject, key, optional @ ..] =
            &fields[usize::from(!is_version_1)..]
        else {
            return None;
        };
        let [not_before, not_after] = <[_; 2]>::try_from(elements(validity)?).ok()?;
        let mut certificate = Self {
            serial: content(serial)?.iter().skip_while(|b| **b == 0).map(|b| format!("{b:02X}")).collect(),
            common_name: common_name(subject).unwrap_or_default(),
            not_before: seconds(&not_before)?,
            not_after: seconds(&not_after)?,
            issuer: common_name(issuer).unwrap_or_default(),
            is_version_1,
            public_key: key.clone(),
            signed_part,
            signature_algorithm: content(&algorithm)?,
            signature: content(&signature)?.strip_prefix(&[0])?.to_vec(),
            ..Self::default()
        };
        let Some(extensions) = optional.iter().find(|field| field.starts_with(&[0xa3])) else {
            return Some(certificate);
        };
        for extension in elements(&content(extensions)?)? {
            let parts = elements(&extension)?;
            let value = || elements(&content(parts.last()?)?);
            match parts.first()?.as_slice() {
                ALTERNATIVE_NAMES => {
                    certificate.names = value()?.iter().filter_map(|n| general_name(n)).collect()
                }
                BASIC_CONSTRAINTS => certificate.is_ca = value()?.first().is_some_and(|f| *f == [1, 1, 0xff]),
                _ => {}
            }
        }
        Some(certificate)
    }

    /// Whether the time, in seconds, is between its dates.
    pub fn is_valid_at(&self, now_s: i64) -> bool {
        (self.not_before..=self.not_after).contains(&now_s)
    }

    /// Whether it ends within 30 days. One that another CA issued for at most a day, as SPIFFE does, is renewed by a
    /// program: it counts only in the last sixth of its time.
    pub fn expires_soon(&self, now_s: i64) -> bool {
        let lifetime = self.not_after - self.not_before;
        let is_short_lived = lifetime <= DAY_S + 3600 && self.node().is_none();
        self.not_after - now_s < if is_short_lived { lifetime / 6 } else { 30 * DAY_S }
    }

    /// The node that it names. Certificates of other CAs need not name one.
    pub fn node(&self) -> Option<NodeName> {
        let mut parts = self.names.iter().find_map(|name| name.strip_prefix(NODE_SCHEME))?.split('/');
        let mut next = || parts.next().unwrap_or_default().to_owned();
        Some(NodeName { cluster: next(), zone: next(), node: next() })
    }

    /// The names of its holder. The common name counts only without others, because CAs restrict only those.
    pub fn identities(&self) -> &[String] {
        if self.names.is_empty() { std::slice::from_ref(&self.common_name) } else { &self.names }
    }
}

/// The elements of a SEQUENCE, each with its tag and length.
fn elements(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |sequence| sequence.collect_sequence_of(|element| element.read_der())).ok()
}

/// A value without its tag and length.
fn content(der: &[u8]) -> Option<Vec<u8>> {
    Some(yasna::parse_der(der, |value| value.read_tagged_der()).ok()?.value().to_vec())
}

fn seconds(der: &[u8]) -> Option<i64> {
    Some(match der.first()? {
        0x17 => UTCTime::parse(&content(der)?)?.datetime().unix_timestamp(),
        _ => GeneralizedTime::parse(&content(der)?)?.datetime().unix_timestamp(),
    })
}

fn common_name(name: &[u8]) -> Option<String> {
    elements(name)?.iter().rev().find_map(|set| match &elements(&content(set)?)?[..] {
        [kind, value] if kind == COMMON_NAME => String::from_utf8(content(value)?).ok(),
        _ => None,
    })
}

fn general_name(der: &[u8]) -> Option<String> {
    let value = content(der)?;
    match der.first()? {
        0x81 | 0x82 | 0x86 => String::from_utf8(value).ok(),
        0x87 if value.len() == 4 => Some(IpAddr::from(<[u8; 4]>::try_from(value).ok()?).to_string()),
        0x87 => Some(IpAddr::from(<[u8; 16]>::try_from(value).ok()?).to_canonical().to_string()),
        _ => None,
    }
}
