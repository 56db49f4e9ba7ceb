//! The file of `--web.config.file`, in the format of Prometheus' exporter toolkit.
//!
//! Opens none of the files that it names. The TLS server checks names of cipher suites and curves.

use crate::error::ConfigErrors;
use crate::http_client::{MinTlsVersion, SecretSource, VERSIONS};
use crate::reader::document::read_document;
use crate::reader::section_reader::{Section, one_of};
use crate::secrets::secret::Secret;

/// Settings of the HTTP server.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WebConfig {
    /// `None` for plain HTTP.
    pub tls: Option<ServerTlsConfig>,
    /// Whether HTTP/2 is offered over TLS.
    pub http2: bool,
    /// Headers of every response.
    pub headers: Vec<(String, String)>,
    /// Names of users, and the bcrypt hashes of their passwords.
    pub users: Vec<(String, Secret)>,
    /// One limit for all clients.
    pub rate_limit: Option<RateLimit>,
    /// Settings that are valid but have no effect.
    pub warnings: Vec<String>,
}

/// A token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimit {
    /// Time in which one more request is allowed, nanoseconds.
    pub interval_ns: u64,
    /// Requests that are allowed at once.
    pub burst: u64,
}

/// TLS settings of a server.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServerTlsConfig {
    /// Certificate chain, PEM.
    pub cert: Option<SecretSource>,
    /// Its private key, PEM.
    pub key: Option<SecretSource>,
    /// CAs of clients, PEM. `None` for those of the system.
    pub client_ca: Option<SecretSource>,
    /// `None` if clients are not asked for a certificate.
    pub client_auth: Option<ClientAuth>,
    /// If set, a client needs a certificate with one of these subject alternative names.
    pub client_allowed_sans: Option<Vec<String>>,
    /// TLS 1.2 by default.
    pub min_version: Option<MinTlsVersion>,
    /// TLS 1.3 by default.
    pub max_version: Option<MinTlsVersion>,
    /// Suites of TLS 1.2 by their names in Go. Empty for all.
    pub cipher_suites: Vec<String>,
    /// Key exchange groups by their names in Go. Empty for all.
    pub curves: Vec<String>,
}

/// What a server demands of the certificates of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientAuth {
    /// A client without a certificate is refused.
    pub is_required: bool,
    /// A certificate must be valid and come from a trusted CA.
    pub is_verified: bool,
}

const CLIENT_AUTH: &[(&str, Option<ClientAuth>)] = &[
    ("NoClientCert", None),
    ("RequestClientCert", Some(ClientAuth { is_required: false, is_verified: false })),
    ("RequireAnyClientCert", Some(ClientAuth { is_required: true, is_verified: false })),
    ("RequireClientCert", Some(ClientAuth { is_required: true, is_verified: false })),
    ("VerifyClientCertIfGiven", Some(ClientAuth { is_required: false, is_verified: true })),
    ("RequireAndVerifyClientCert", Some(ClientAuth { is_required: true, is_verified: true })),
];

/// The headers that may be set, with their values. No values stand for any.
const HEADERS: &[(&str, &[(&str, ())])] = &[
    ("Content-Security-Policy", &[]),
    ("Strict-Transport-Security", &[]),
    ("X-Content-Type-Options", &[("nosniff", ())]),
    ("X-Frame-Options", &[("deny", ()), ("sameorigin", ())]),
    ("X-XSS-Protection", &[]),
];

impl WebConfig {
    /// Reads the text of the file `name`.
    ///
    /// # Errors
    /// All mistakes, in file order.
    pub fn parse(text: &str, name: &str) -> Result<Self, ConfigErrors> {
        read_document(text, name, |s| {
            let mut config = Self { http2: true, users: users(s), ..Self::default() };
            config.tls = s.nested("tls_server_config", |s| tls(s, &mut config.warnings)).flatten();
            config.rate_limit = s.nested("rate_limit", rate_limit).flatten();
            s.nested("http_server_config", |http| {
                (config.http2, config.headers) = (http.boolean_or("http2", true), headers(http));
            });
            config
        })
    }

    /// Whether clients must prove who they are.
    pub fn requires_login(&self) -> bool {
        !self.users.is_empty() || self.tls.as_ref().is_some_and(ServerTlsConfig::verifies_all_clients)
    }
}

impl ServerTlsConfig {
    /// Whether every client needs a certificate of a trusted CA.
    pub fn verifies_all_clients(&self) -> bool {
        self.client_auth
            .is_some_and(|a| a.is_verified && (a.is_required || self.client_allowed_sans.is_some()))
    }
}

/// If both fields are set, the file counts.
fn pem(s: &mut Section<'_>, inline: &'static str, file: &'static str) -> Option<SecretSource> {
    let text = s.secret(inline).map(SecretSource::Inline);
    let path = s.path(file).map(|path| std::path::Path::new(&*s.ctx.file).with_file_name("").join(path));
    path.map(SecretSource::File).or(text)
}

fn tls(s: &mut Section<'_>, warnings: &mut Vec<String>) -> Option<ServerTlsConfig> {
    let client_auth = s.one_of("client_auth_type", CLIENT_AUTH);
    let config = ServerTlsConfig {
        cert: pem(s, "cert", "cert_file"),
        key: pem(s, "key", "key_file"),
        client_ca: pem(s, "client_ca", "client_ca_file"),
        client_auth: client_auth.flatten(),
        client_allowed_sans: s.field("client_allowed_sans").map(|_| s.strings("client_allowed_sans")),
        min_version: s.one_of("min_version", VERSIONS),
        max_version: s.one_of("max_version", VERSIONS),
        cipher_suites: s.strings("cipher_suites"),
        curves: s.strings("curve_preferences"),
    };
    // Go has ignored it since version 1.17.
    s.boolean("prefer_server_cipher_suites");
    let restricts_clients = config.client_ca.is_some() || config.client_allowed_sans.is_some();
    let is_on = config.cert.is_some() || config.key.is_some() || restricts_clients || client_auth.is_some();
    for (name, value) in [("cert_file", &config.cert), ("key_file", &config.key)] {
        if is_on && value.is_none() {
            s.missing(name, "TLS needs a certificate and its key: name both PEM files");
        }
    }
    let verify = "set `client_auth_type: RequireAndVerifyClientCert`";
    if restricts_clients && config.client_auth.is_none() {
        s.ctx.error(1330, s.span, "clients are restricted, but not asked for a certificate", verify);
    } else if restricts_clients && config.client_auth.is_some_and(|auth| !auth.is_verified) {
        warnings.push(format!("certificates of clients are not verified, so anyone can make one: {verify}"));
    } else if !is_on && config != ServerTlsConfig::default() {
        warnings.push("TLS is off, because `tls_server_config` has no `cert_file` and `key_file`".to_owned());
    }
    is_on.then_some(config)
}

fn users(s: &mut Section<'_>) -> Vec<(String, Secret)> {
    let mut users = Vec::new();
    for (name, hash) in s.pairs("basic_auth_users") {
        s.ctx.mark_secret(hash.span);
        let is_bcrypt = matches!(hash.text.trim().split('$').collect::<Vec<_>>()[..],
            ["", "2a" | "2b" | "2x" | "2y", cost, rest] if rest.len() == 53 && matches!(cost.parse::<u8>(), Ok(4..=31)));
        if !is_bcrypt {
            let cause = format!("the password of {:?} is not a bcrypt hash", name.text);
            s.ctx.error(1331, hash.span, cause, "write what `htpasswd -nBC 10 USER` prints after the colon");
        }
        users.push((name.text, Secret::new(hash.text.trim())));
    }
    users
}

fn headers(s: &mut Section<'_>) -> Vec<(String, String)> {
    let mut headers = Vec::new();
    for (name, value) in s.pairs("headers") {
        if let Some(values) = one_of(s.ctx, "headers", &name, HEADERS).filter(|values| !values.is_empty()) {
            one_of(s.ctx, &name.text, &value, values);
        }
        // Long policies are written on several lines.
        headers.push((name.text, value.text.trim().replace(char::is_control, " ")));
    }
    headers
}

fn rate_limit(s: &mut Section<'_>) -> Option<RateLimit> {
    let interval_ns = s.parsed("interval", 1201, |text| {
        nanoseconds(text)
            .ok_or_else(|| (format!("{text:?} is not a duration"), "write e.g. `10ms`".to_owned()))
    });
    let burst = s.integer("burst").unwrap_or(0);
    Some(RateLimit { interval_ns: interval_ns.filter(|ns| *ns > 0)?, burst })
}

/// A duration of Go. Unlike those of Prometheus it may have fractions, and be shorter than a millisecond.
fn nanoseconds(mut text: &str) -> Option<u64> {
    const UNITS: [(&str, f64); 7] =
        [("ns", 1.0), ("us", 1e3), ("µs", 1e3), ("ms", 1e6), ("s", 1e9), ("m", 6e10), ("h", 3.6e12)];
    if let Ok(ns) = text.parse() {
        return Some(ns);
    }
    let mut sum = 0.0;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let (unit, ns) = UNITS.iter().find(|(unit, _)| rest.starts_with(unit))?;
        sum += number.parse::<f64>().ok()? * ns;
        text = &rest[unit.len()..];
    }
    Some(sum as u64)
}
