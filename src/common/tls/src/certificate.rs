//! The fields of an X.509 certificate (RFC 5280, 4.1) that webpki does not show. Verifies nothing.

use std::net::IpAddr;

use x509_parser::asn1_rs::ToDer;
use x509_parser::extensions::GeneralName;
use x509_parser::x509::{X509Name, X509Version};

/// The object identifier, DER.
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
    /// Of the subject.
    pub organizational_units: Vec<String>,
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
        let ([], parsed) = x509_parser::parse_x509_certificate(der).ok()? else { return None };
        let names =
            parsed.subject_alternative_name().ok()?.into_iter().flat_map(|all| &all.value.general_names);
        let units = parsed.subject().iter_organizational_unit().filter_map(|unit| unit.as_str().ok());
        let algorithm = &parsed.signature_algorithm;
        let parameters = algorithm.parameters.as_ref().map_or(Ok(Vec::new()), ToDer::to_der_vec);
        Some(Self {
            serial: parsed.raw_serial().iter().skip_while(|b| **b == 0).map(|b| format!("{b:02X}")).collect(),
            common_name: common_name(parsed.subject()),
            organizational_units: units.map(str::to_owned).collect(),
            names: names.filter_map(general_name).collect(),
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            issuer: common_name(parsed.issuer()),
            is_version_1: parsed.version() == X509Version::V1,
            is_ca: parsed.is_ca(),
            public_key: parsed.public_key().raw.to_vec(),
            signed_part: parsed.tbs_certificate.as_ref().to_vec(),
            signature_algorithm: [algorithm.algorithm.to_der_vec().ok()?, parameters.ok()?].concat(),
            signature: parsed.signature_value.data.to_vec(),
        })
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

fn common_name(name: &X509Name<'_>) -> String {
    name.iter_common_name().last().and_then(|part| part.as_str().ok()).unwrap_or_default().to_owned()
}

fn general_name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::RFC822Name(text) | GeneralName::DNSName(text) | GeneralName::URI(text) => {
            Some((*text).to_owned())
        }
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            Some(address.ok()?.to_canonical().to_string())
        }
        _ => None,
    }
}
