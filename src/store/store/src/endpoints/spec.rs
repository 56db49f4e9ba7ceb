//! Configuration of endpoints: their addresses, and Thanos' YAML format for them.
//!
//! An address is `host:port`, or a name with a prefix for its lookup (`koios_dns::Address`). Parsing is strict.

use std::path::{Path, PathBuf};

use koios_dns::{Address, DnsLookup};
use serde::Deserialize;

use crate::endpoints::EndpointError;

/// One configured endpoint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EndpointSpec {
    /// `host:port`, or a name with SRV records.
    pub address: String,
    /// How the address is resolved.
    pub lookup: DnsLookup,
    /// Whether its addresses serve the same data.
    pub is_group: bool,
    /// TLS settings; `None` for plain text.
    pub tls: Option<EndpointTls>,
}

/// TLS settings for an endpoint. The files are read again for each check.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EndpointTls {
    /// `Some(false)` for plain text, whatever the defaults say.
    pub enabled: Option<bool>,
    /// Accept any certificate.
    pub insecure_skip_verify: bool,
    /// `1.3` or `TLS13` rules out TLS 1.2.
    pub min_version: Option<String>,
    /// Certificate authorities, PEM; `None` for those of the system.
    pub ca_file: Option<PathBuf>,
    /// Client certificate, PEM.
    pub cert_file: Option<PathBuf>,
    /// Key of the client certificate, PEM.
    pub key_file: Option<PathBuf>,
    /// Expected server name.
    pub server_name: Option<String>,
}

impl EndpointSpec {
    /// Parses an address from a flag or a file.
    ///
    /// # Errors
    /// What is wrong, and the correct form.
    pub fn parse(text: &str) -> Result<Self, EndpointError> {
        let Address { lookup, name: address } = Address::parse(text);
        let needs_port = matches!(lookup, DnsLookup::NoLookup | DnsLookup::Dns);
        let port = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
        if address.is_empty()
            || address.contains('/')
            || (needs_port && port.is_none_or(|(h, _)| h.is_empty()))
        {
            return Err(EndpointError::Syntax(text.to_owned()));
        }
        Ok(Self { address, lookup, is_group: false, tls: None })
    }

    /// Parses the name of a group, which is looked up even without a prefix.
    ///
    /// # Errors
    /// What is wrong, and the correct form.
    pub fn parse_group(text: &str) -> Result<Self, EndpointError> {
        let spec = Self::parse(text)?;
        let lookup = if spec.lookup == DnsLookup::NoLookup { DnsLookup::Dns } else { spec.lookup };
        Ok(Self { lookup, is_group: true, ..spec })
    }

    /// What the resolver takes.
    pub fn dns_address(&self) -> Address {
        Address { lookup: self.lookup, name: self.address.clone() }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    #[serde(default)]
    endpoints: Vec<RawEndpoint>,
    default_client_config: Option<RawClient>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawEndpoint {
    address: String,
    /// Without effect: the absence of each endpoint is reported.
    #[serde(default, rename = "strict")]
    _strict: bool,
    #[serde(default)]
    group: bool,
    /// How Thanos chooses a member of a group. Koios asks all.
    #[serde(rename = "service_config")]
    _service_config: Option<String>,
    client_config: Option<RawClient>,
}

#[derive(Clone, Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct RawClient {
    tls_config: Option<EndpointTls>,
    server_name: Option<String>,
    /// Without effect: responses are compressed as the endpoint chooses.
    #[serde(rename = "compression")]
    _compression: Option<String>,
}

/// Reads `endpoints: [{address, strict, group, client_config}]` and `default_client_config`. Relative file paths start at `base`.
///
/// # Errors
/// The location, the cause and the fix.
pub fn read_yaml(yaml: &str, base: &Path) -> Result<Vec<EndpointSpec>, EndpointError> {
    let raw: RawFile = koios_config::yaml::read(yaml).map_err(EndpointError::Config)?;
    let default = raw.default_client_config.unwrap_or_default();
    let one = |e: RawEndpoint| {
        let parse = if e.group { EndpointSpec::parse_group } else { EndpointSpec::parse };
        let mut spec = parse(&e.address)?;
        let own = e.client_config.unwrap_or_default();
        spec.tls = own.tls_config.or_else(|| default.tls_config.clone()).map(|mut tls| {
            for file in [&mut tls.ca_file, &mut tls.cert_file, &mut tls.key_file] {
                *file = file.take().filter(|f| !f.as_os_str().is_empty()).map(|f| base.join(f));
            }
            tls.server_name = tls.server_name.or(own.server_name).or_else(|| default.server_name.clone());
            tls
        });
        Ok(spec)
    };
    raw.endpoints.into_iter().map(one).collect()
}

#[derive(Deserialize)]
struct RawTargets {
    targets: Vec<String>,
}

/// Reads a file of targets in the format of Prometheus' file service discovery, YAML or JSON.
///
/// # Errors
/// What is wrong.
pub fn read_targets(text: &str) -> Result<Vec<EndpointSpec>, EndpointError> {
    let groups: Vec<RawTargets> = koios_config::yaml::read(text).map_err(EndpointError::Targets)?;
    groups.iter().flat_map(|g| &g.targets).map(|t| EndpointSpec::parse(t)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_say_how_they_are_found() {
        let lookup =
            |text: &str| EndpointSpec::parse(text).map(|s| (s.address, s.lookup)).map_err(|e| e.to_string());
        assert_eq!(lookup("h:1"), Ok(("h:1".into(), DnsLookup::NoLookup)));
        assert_eq!(lookup("dns+h:1"), Ok(("h:1".into(), DnsLookup::Dns)));
        assert_eq!(lookup("dnssrv+_grpc._tcp.x"), Ok(("_grpc._tcp.x".into(), DnsLookup::DnsSrv)));
        assert_eq!(lookup("dnssrvnoa+x").unwrap().1, DnsLookup::DnsSrvNoA);
        for bad in ["", "h", "http://h:1", "dns+h", ":1", "h:99999"] {
            assert!(lookup(bad).unwrap_err().to_string().contains("To fix it:"), "{bad}");
        }
    }

    #[test]
    fn files_are_read_strictly() {
        let yaml = "endpoints:\n- address: a:1\n  strict: true\n- {address: b:2, group: 'true', service_config: '{}', client_config: {tls_config: {ca_file: ca.pem}}}\n";
        let specs = read_yaml(yaml, Path::new("/x")).unwrap();
        assert!(!specs[0].is_group && specs[1].lookup == DnsLookup::Dns);
        assert_eq!(specs[1].tls.as_ref().unwrap().ca_file, Some("/x/ca.pem".into()));
        assert!(
            read_yaml("endpoints: [{addres: x}]", Path::new("/")).unwrap_err().to_string().contains("addres")
        );
        let defaults = "default_client_config: {tls_config: {enabled: true, min_version: '1.3'}, server_name: s, compression: snappy}\n\
            endpoints: [{address: 'a:1'}, {address: 'b:1', client_config: {tls_config: {enabled: false}}}]";
        let tls = Vec::from_iter(
            read_yaml(defaults, Path::new("/")).unwrap().into_iter().map(|spec| spec.tls.unwrap()),
        );
        assert_eq!(
            (tls[0].server_name.as_deref(), tls[0].enabled, tls[1].enabled),
            (Some("s"), Some(true), Some(false))
        );
        let targets = read_targets("- targets: ['a:1', 'b:2']\n").unwrap();
        assert_eq!(targets.len(), 2);
    }
}
