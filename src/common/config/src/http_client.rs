//! HTTP client settings: credentials, TLS, proxy. Scrape jobs, Alertmanagers and remote endpoints have the
//! same fields inline (`http_config` in Prometheus).

pub(crate) mod address;

use std::path::PathBuf;

use crate::error::ConfigErrors;
use crate::oauth2::{OAuth2, oauth2};
use crate::reader::section_reader::{Ctx, Section, secret_list};
use crate::reader::yaml::{YamlEntry, YamlSpan};
use crate::secrets::secret::{MaskedUrl, Secret, mask_url};
use crate::secrets::sent_values::mask_query;

/// A secret that is given inline or as the path of a file. The file is read at each use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// Given inline.
    Inline(Secret),
    /// Path of a file with the secret. White space around the secret is ignored.
    File(PathBuf),
}

impl SecretSource {
    pub(crate) fn path_mut(&mut self) -> Option<&mut PathBuf> {
        if let Self::File(path) = self { Some(path) } else { None }
    }
}

/// User name and password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BasicAuth {
    /// From `username`, or from the file that the configuration names.
    pub username: Option<SecretSource>,
    /// From `password`, or from the file that the configuration names.
    pub password: Option<SecretSource>,
}

/// The `Authorization` header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authorization {
    /// Scheme, usually `Bearer`.
    pub kind: String,
    /// Credentials after the scheme.
    pub credentials: Option<SecretSource>,
}

/// TLS version, for `min_version` and `max_version`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MinTlsVersion {
    /// TLS 1.0; treated as 1.2, the lowest supported version.
    Tls10,
    /// TLS 1.1; treated as 1.2.
    Tls11,
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// TLS settings of a client.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TlsConfig {
    /// CA certificates, PEM.
    pub ca: Option<SecretSource>,
    /// Client certificate, PEM.
    pub cert: Option<SecretSource>,
    /// Key of the client certificate, PEM.
    pub key: Option<SecretSource>,
    /// Server name to verify instead of the host name.
    pub server_name: Option<String>,
    /// Do not verify the certificate of the server.
    pub insecure_skip_verify: bool,
    /// Minimum TLS version.
    pub min_version: Option<MinTlsVersion>,
    /// Maximum TLS version.
    pub max_version: Option<MinTlsVersion>,
}

/// Proxy settings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProxyConfig {
    /// Proxy address.
    pub url: Option<MaskedUrl>,
    /// Hosts that are contacted without the proxy.
    pub no_proxy: Option<String>,
    /// Use `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
    pub from_environment: bool,
    /// Headers of CONNECT requests to the proxy.
    pub connect_headers: Vec<(String, Vec<Secret>)>,
}

/// Whether a URL, or a host with or without a port, means the machine of the caller.
pub fn is_loopback_address(address: &str) -> bool {
    let (scheme, rest) = address.split_once("://").unwrap_or(("", address));
    let authority = rest.split(['/', '?']).next().and_then(|a| a.rsplit('@').next()).unwrap_or(rest);
    let host = authority
        .rsplit_once(':')
        .filter(|(_, port)| !port.ends_with(']'))
        .map_or(authority, |(host, _)| host);
    let last_name = host.trim_end_matches('.').rsplit('.').next().unwrap_or(host);
    let ip = host
        .trim_matches(['[', ']'])
        .split('%')
        .next()
        .unwrap_or(host)
        .parse()
        .map(|ip: std::net::IpAddr| ip.to_canonical());
    scheme == "unix"
        || last_name.eq_ignore_ascii_case("localhost")
        || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

/// A header sent with every request.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpHeader {
    /// A key of `http_headers`.
    pub name: String,
    /// Values in this order: `values`, `secrets`, `files`.
    pub values: Vec<SecretSource>,
}

/// All HTTP client settings.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpClientConfig {
    /// User name and password.
    pub basic_auth: Option<BasicAuth>,
    /// `Authorization` header.
    pub authorization: Option<Authorization>,
    /// OAuth 2.
    pub oauth2: Option<OAuth2>,
    /// The section `tls_config`.
    pub tls: TlsConfig,
    /// `proxy_url` and the keys that belong to it.
    pub proxy: ProxyConfig,
    /// Whether a response with status 3xx leads to another request.
    pub follow_redirects: bool,
    /// Offer HTTP/2.
    pub enable_http2: bool,
    /// Extra headers.
    pub headers: Vec<HttpHeader>,
}

impl Default for HttpClientConfig {
    fn default() -> Self {
        Self {
            basic_auth: None,
            authorization: None,
            oauth2: None,
            tls: TlsConfig::default(),
            proxy: ProxyConfig::default(),
            follow_redirects: true,
            enable_http2: true,
            headers: Vec::new(),
        }
    }
}

impl HttpClientConfig {
    /// Reads the fields from the section `s`.
    pub(crate) fn read(s: &mut Section<'_>) -> Self {
        one_credential(s);
        Self::read_fields(s)
    }

    /// As `read`, but allows several kinds of credentials.
    pub(crate) fn read_fields(s: &mut Section<'_>) -> Self {
        let bearer = source(s, "bearer_token", "bearer_token_file");
        let bearer =
            bearer.map(|credentials| Authorization { kind: "Bearer".into(), credentials: Some(credentials) });
        let basic_auth = s.nested("basic_auth", |s| BasicAuth {
            username: source(s, "username", "username_file"),
            password: source(s, "password", "password_file"),
        });
        let authorization = s.nested("authorization", authorization).or(bearer);
        Self {
            basic_auth,
            authorization,
            oauth2: s.nested("oauth2", oauth2),
            tls: s.nested("tls_config", tls).unwrap_or_default(),
            proxy: proxy(s),
            follow_redirects: s.boolean_or("follow_redirects", true),
            enable_http2: s.boolean_or("enable_http2", true),
            headers: headers(s),
        }
    }
}

/// Reads a file that contains only these fields, e.g. that of `--prometheus.http-client-file`.
///
/// # Errors
/// All mistakes, in file order.
pub fn parse_http_client(text: &str, file_name: &str) -> Result<HttpClientConfig, ConfigErrors> {
    let ctx = Ctx::new(file_name, text);
    let client = Section::open(&ctx, &ctx.parse(), "").read(|s| {
        // Thanos' settings for idle connections and timeouts. They are ignored: Koios has fixed limits.
        s.allow("transport_config");
        HttpClientConfig::read(s)
    });
    ctx.finish().map(|_| client)
}

fn one_credential(s: &Section<'_>) {
    let all = ["basic_auth", "authorization", "oauth2", "bearer_token", "bearer_token_file"];
    for (i, a) in all.iter().enumerate() {
        for b in &all[i + 1..] {
            s.exclusive(a, b);
        }
    }
}

/// Reads a secret that is given in one of two fields.
pub(crate) fn source(s: &mut Section<'_>, inline: &'static str, file: &'static str) -> Option<SecretSource> {
    s.exclusive(inline, file);
    let path = s.path(file).map(SecretSource::File);
    // A user name is not secret, so it is not masked in the shown configuration.
    let text = if inline == "username" { s.non_empty(inline).map(Secret::new) } else { s.secret(inline) };
    text.map(SecretSource::Inline).or(path)
}

fn authorization(s: &mut Section<'_>) -> Authorization {
    let kind = s.text("type");
    if let Some(kind) = kind.as_ref().filter(|k| k.text.eq_ignore_ascii_case("basic")) {
        let cause = "authorization type cannot be \"basic\"";
        s.ctx.error(1308, kind.span, cause, "use `basic_auth:` with `username` and `password` instead");
    }
    let credentials = source(s, "credentials", "credentials_file");
    let kind = kind.map(|k| k.text).filter(|k| !k.is_empty()).unwrap_or("Bearer".into());
    Authorization { kind, credentials }
}

pub(crate) const VERSIONS: &[(&str, MinTlsVersion)] = &[
    ("TLS10", MinTlsVersion::Tls10),
    ("TLS11", MinTlsVersion::Tls11),
    ("TLS12", MinTlsVersion::Tls12),
    ("TLS13", MinTlsVersion::Tls13),
];

/// Reads a `tls_config`.
pub(crate) fn tls(s: &mut Section<'_>) -> TlsConfig {
    let out = TlsConfig {
        ca: source(s, "ca", "ca_file"),
        cert: source(s, "cert", "cert_file"),
        key: source(s, "key", "key_file"),
        server_name: s.non_empty("server_name"),
        insecure_skip_verify: s.flag("insecure_skip_verify"),
        min_version: s.one_of("min_version", VERSIONS),
        max_version: s.one_of("max_version", VERSIONS),
    };
    if out.cert.is_some() != out.key.is_some() {
        let (has, lacks) = if out.cert.is_some() { ("certificate", "key") } else { ("key", "certificate") };
        let fix = format!("add `{}_file:`", if lacks == "key" { "key" } else { "cert" });
        s.ctx.error(1309, s.span, format!("`tls_config` has a {has} but no {lacks}"), fix);
    }
    out
}

pub(crate) fn proxy(s: &mut Section<'_>) -> ProxyConfig {
    let from_environment = s.flag("proxy_from_environment");
    if from_environment {
        s.exclusive("proxy_url", "proxy_from_environment");
    }
    // Each key is the name of a header, each value a list of secrets.
    let headers = s.entries_of("proxy_connect_header").iter();
    let connect_headers = headers.map(|e| (e.key.clone(), secret_list(s.ctx, &e.value))).collect();
    let out = ProxyConfig {
        url: proxy_url(s),
        no_proxy: s.non_empty("no_proxy"),
        from_environment,
        connect_headers,
    };
    if out.no_proxy.is_some() && out.url.is_none() && !s.has("proxy_url") {
        let cause = "`no_proxy` has no effect without `proxy_url`";
        s.ctx.error(1310, s.key_span("no_proxy"), cause, "add `proxy_url`, or remove `no_proxy`");
    }
    out
}

/// Headers that the client sets itself.
const RESERVED: &[&str] = &[
    "authorization",
    "host",
    "content-encoding",
    "content-length",
    "content-type",
    "user-agent",
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "www-authenticate",
    "accept-encoding",
    "x-prometheus-remote-write-version",
    "x-prometheus-remote-read-version",
    "x-prometheus-scrape-timeout-seconds",
];

fn headers(s: &mut Section<'_>) -> Vec<HttpHeader> {
    let entries = s.entries_of("http_headers");
    let header = |YamlEntry { key, key_span, value }: &YamlEntry| {
        check_header(s, key, *key_span);
        let values = Section::open(s.ctx, value, format!("http_headers.{key}")).read(header_values);
        HttpHeader { name: key.clone(), values }
    };
    entries.iter().map(header).collect()
}

fn header_values(s: &mut Section<'_>) -> Vec<SecretSource> {
    let mut inline = Vec::from_iter(s.strings("values").into_iter().map(Secret::new));
    inline.extend(s.field("secrets").into_iter().flat_map(|e| secret_list(s.ctx, &e.value)));
    let files = s.texts("files").into_iter().map(|t| SecretSource::File(s.ctx.resolve(&t)));
    inline.into_iter().map(SecretSource::Inline).chain(files).collect()
}

/// Reports a header that Koios sets itself, or whose name is not valid.
pub(crate) fn check_header(s: &Section<'_>, name: &str, span: YamlSpan) {
    let token = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
    if name.is_empty() || !name.bytes().all(token) {
        let cause = format!("{name:?} is not a valid header name");
        s.ctx.error(1311, span, cause, "use letters, digits and `-`");
    } else if RESERVED.contains(&name.to_ascii_lowercase().as_str()) {
        let cause = format!("the header `{name}` is set by Koios itself");
        s.ctx.error(1311, span, cause, "remove it; for credentials use `authorization:` or `basic_auth:`");
    }
}

fn proxy_url(s: &mut Section<'_>) -> Option<MaskedUrl> {
    // Templates write an empty text for no proxy.
    s.non_empty("proxy_url")?;
    url_with_scheme(s, "proxy_url", &["http", "https", "socks5", "socks5h"])
}

/// An absolute `http` or `https` URL.
pub(crate) fn url(s: &mut Section<'_>, name: &'static str) -> Option<MaskedUrl> {
    url_with_scheme(s, name, &["http", "https"])
}

fn url_with_scheme(s: &mut Section<'_>, name: &'static str, schemes: &[&str]) -> Option<MaskedUrl> {
    let written = s.text(name).filter(|t| mask_url(&t.text).is_some() || t.text.contains('?'));
    if let Some(with_secret) = written {
        s.ctx.mark_url_secret(with_secret.span);
    }
    s.parsed(name, 1208, |text| {
        // Without its scheme, the place of the password in a URL is not known.
        let shown = mask_url(text).unwrap_or_else(|| text.rsplit('@').next().unwrap_or_default().to_owned());
        let shown = mask_query(&shown);
        let rest = text
            .split_once("://")
            .filter(|(scheme, _)| schemes.iter().any(|s| s.eq_ignore_ascii_case(scheme)));
        let host = rest.map(|(_, r)| r.split(['/', '?', '#']).next().unwrap_or(""));
        let fix = || "write an absolute URL, e.g. `https://host:9090/path`".to_owned();
        match host {
            None => Err((format!("\"{shown}\" is not an http or https URL"), fix())),
            Some("") => Err((format!("\"{shown}\" has no host"), fix())),
            // Spaces in the path and the query are encoded when the request is sent.
            Some(host) if host.contains(char::is_whitespace) => {
                Err((format!("\"{shown}\" contains white space"), fix()))
            }
            Some(_) => check_url(text).map(|()| MaskedUrl::new(text)),
        }
    })
}

/// The error is (cause, fix). It does not quote the URL, whose password may be anywhere in it.
pub(crate) fn check_url(text: &str) -> Result<(), (String, String)> {
    let fix = "check host and port, and write special characters of a password as `%2F`, `%23` and `%3F`";
    url::Url::parse(&crate::split_interface(text).0)
        .map(drop)
        .map_err(|e| (format!("this is not a valid URL: {e}"), fix.to_owned()))
}
