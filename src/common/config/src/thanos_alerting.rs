//! Alertmanagers as Thanos Ruler takes them: the YAML of `--alertmanagers.config`, and `--alertmanagers.url`. The query
//! APIs of `--query.config` are described by the same fields.
//!
//! Addresses keep their prefix for a DNS lookup, such as `dnssrv+`.

use koios_model::Labels;

use crate::alerting::AlertmanagerConfig;
use crate::error::ConfigErrors;
use crate::http_client::{BasicAuth, HttpClientConfig, SecretSource};
use crate::reader::document::read_document;
use crate::reader::section_reader::{Ctx, Section, items};
use crate::scrape::Scheme;
use crate::secrets::secret::Secret;
use crate::service_discovery::{StaticGroup, file_sd};

/// Reads the YAML. As in Thanos, relative paths start at the working directory.
///
/// # Errors
/// All mistakes, in file order.
pub fn parse_thanos_alertmanagers(text: &str, name: &str) -> Result<Vec<AlertmanagerConfig>, ConfigErrors> {
    read_document(text, name, |s| s.each("alertmanagers", read_set))
}

/// Reads the YAML of `--query.config`: a list of sets of servers.
///
/// # Errors
/// All mistakes, in file order.
pub fn parse_thanos_query_apis(text: &str, name: &str) -> Result<Vec<AlertmanagerConfig>, ConfigErrors> {
    let mut ctx = Ctx::new(name, text);
    ctx.dir.clear();
    let root = ctx.parse();
    let read = |s: &mut Section<'_>| {
        if s.nested("grpc_config", |grpc| !grpc.strings("endpoint_addresses").is_empty()) == Some(true) {
            let fix = "name the HTTP addresses of these servers in `static_configs`";
            s.invalid(1209, "grpc_config", "rules ask query APIs only over HTTP", fix);
        }
        read_set(s)
    };
    let list = items(&ctx, &root, "the query APIs must be a list", "start each entry with `- `");
    let sets =
        list.iter().enumerate().map(|(i, node)| Section::open(&ctx, node, format!("[{i}]")).read(read));
    let sets = sets.collect();
    ctx.finish().map(|_| sets)
}

fn read_set(s: &mut Section<'_>) -> AlertmanagerConfig {
    let mut set = AlertmanagerConfig::read_request(s);
    // Older files say v1. Every Alertmanager since 0.16 takes v2.
    s.one_of("api_version", &[("v1", ()), ("v2", ())]);
    set.targets.http = s.nested("http_config", read_client).unwrap_or_default();
    let addresses = s.texts("static_configs");
    for address in addresses.iter().filter(|address| address.text.contains('/')) {
        let fix = "write `host:port`, and the rest as `scheme` and `path_prefix`";
        s.ctx.error(1209, address.span, "an address has no scheme and no path", fix);
    }
    let targets = addresses.into_iter().map(|address| address.text).collect();
    set.targets.static_configs = vec![StaticGroup { targets, labels: Labels::empty() }];
    let files = s.sections("file_sd_configs").into_iter();
    set.targets.file_sd_configs = files
        .filter(|f| f.raw("files").is_none_or(|list| !list.is_empty()))
        .map(|f| f.read(file_sd))
        .collect();
    set
}

fn read_client(s: &mut Section<'_>) -> HttpClientConfig {
    s.allow("transport_config");
    // Thanos' example has every field, with empty values.
    if s.entries_of("basic_auth").iter().any(|e| !e.value.is_empty()) {
        HttpClientConfig::read(s)
    } else {
        HttpClientConfig { basic_auth: None, ..HttpClientConfig::read_fields(s) }
    }
}

impl AlertmanagerConfig {
    /// Reads `[LOOKUP+]http[s]://[USER:PASSWORD@]HOST[:PORT][/PREFIX]`; `None` for any other text.
    pub fn from_url(url: &str, timeout_ms: i64) -> Option<Self> {
        let (scheme, rest) = url.trim().split_once("://")?;
        let scheme = scheme.to_ascii_lowercase();
        let (lookup, scheme) = scheme.split_at(scheme.find('+').map_or(0, |at| at + 1));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let port =
            host.rsplit_once(':').filter(|_| !host.ends_with(']')).map(|(_, port)| port.parse::<u16>());
        let default_port = match (lookup, port.transpose().ok()?) {
            ("dns+" | "dnsdualstack+", None) => ":9093",
            ("" | "dns+" | "dnsdualstack+" | "dnssrv+" | "dnssrvnoa+", _) => "",
            _ => return None,
        };
        let mut set = Self { path_prefix: path.to_owned(), timeout_ms, ..Self::default() };
        set.targets.scheme = Scheme::CHOICES.iter().find(|(name, _)| *name == scheme)?.1;
        let targets = vec![format!("{lookup}{host}{default_port}")];
        set.targets.static_configs = vec![StaticGroup { targets, labels: Labels::empty() }];
        if !login.is_empty() {
            let (user, password) = login.split_once(':').unwrap_or((login, ""));
            let (username, password) = (Some(unescape(user)?), Some(unescape(password)?));
            set.targets.http.basic_auth = Some(BasicAuth { username, password });
        }
        (!host.is_empty()).then_some(set)
    }
}

/// Decodes `%XX`.
fn unescape(text: &str) -> Option<SecretSource> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    Some(SecretSource::Inline(Secret::new(String::from_utf8(bytes).ok()?)))
}
