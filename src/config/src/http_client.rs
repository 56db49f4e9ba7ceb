//! HTTP client settings: credentials, TLS, proxy. Scrape jobs, Alertmanagers and remote endpoints have the
//! same fields inline (`http_config` in Prometheus).

use std::path::PathBuf;

use crate::error::ConfigErrors;
use crate::oauth2::{OAuth2, oauth2};
use crate::reader::section_reader::{Ctx, Section};
use crate::reader::yaml;
use crate::reader::yaml::{YamlNode, YamlSpan};
use crate::secrets::secret::{MaskedUrl, Secret, mask_url};

/// A secret that is given inline or as the path of a file. The file is read at each use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// Given inline.
    Inline(Secret),
    /// Path of a file with the secret. White space around the secret is ignored.
    File(PathBuf),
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
        let basic_auth = s.section("basic_auth").map(|mut b| {
            let username = source(&mut b, "username", "username_file");
            let password = source(&mut b, "password", "password_file");
            b.finish();
            BasicAuth { username, password }
        });
        let authorization = s.section("authorization").map(authorization).or(bearer);
        Self {
            basic_auth,
            authorization,
            oauth2: s.section("oauth2").map(oauth2),
            tls: s.section("tls_config").map(tls).unwrap_or_default(),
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
    let no_env = |_: &str| None;
    let ctx = Ctx::new(file_name, text, &no_env);
    let root = yaml::parse(text).unwrap_or_else(|fault| {
        ctx.fault(*fault);
        YamlNode::null(YamlSpan { line: 1, column: 1, len: 1 })
    });
    let client = {
        let mut section = Section::open(&ctx, &root, "");
        // Thanos' settings for idle connections and timeouts. They are ignored: Koios has fixed limits.
        section.allow("transport_config");
        let client = HttpClientConfig::read(&mut section);
        section.finish();
        client
    };
    let (errors, _) = ctx.finish();
    if errors.is_empty() { Ok(client) } else { Err(ConfigErrors(errors)) }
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
    let text = if inline == "username" { s.string(inline).map(Secret::new) } else { s.secret(inline) };
    text.filter(|t| !t.reveal().is_empty()).map(SecretSource::Inline).or(path)
}

fn authorization(mut s: Section<'_>) -> Authorization {
    let kind = s.text("type");
    if let Some(kind) = kind.as_ref().filter(|k| k.text.eq_ignore_ascii_case("basic")) {
        let cause = "authorization type cannot be \"basic\"";
        s.ctx.error(1308, kind.span, cause, "use `basic_auth:` with `username` and `password` instead");
    }
    let credentials = source(&mut s, "credentials", "credentials_file");
    s.finish();
    Authorization {
        kind: kind.map(|k| k.text).filter(|k| !k.is_empty()).unwrap_or("Bearer".into()),
        credentials,
    }
}

pub(crate) const VERSIONS: &[(&str, MinTlsVersion)] = &[
    ("TLS10", MinTlsVersion::Tls10),
    ("TLS11", MinTlsVersion::Tls11),
    ("TLS12", MinTlsVersion::Tls12),
    ("TLS13", MinTlsVersion::Tls13),
];

/// Reads a `tls_config`.
pub(crate) fn tls(mut s: Section<'_>) -> TlsConfig {
    let out = TlsConfig {
        ca: source(&mut s, "ca", "ca_file"),
        cert: source(&mut s, "cert", "cert_file"),
        key: source(&mut s, "key", "key_file"),
        server_name: s.string("server_name").filter(|n| !n.is_empty()),
        insecure_skip_verify: s.boolean("insecure_skip_verify").unwrap_or(false),
        min_version: s.one_of("min_version", VERSIONS),
        max_version: s.one_of("max_version", VERSIONS),
    };
    if out.cert.is_some() != out.key.is_some() {
        let (has, lacks) = if out.cert.is_some() { ("certificate", "key") } else { ("key", "certificate") };
        let fix = format!("add `{}_file:`", if lacks == "key" { "key" } else { "cert" });
        s.ctx.error(1309, s.span, format!("`tls_config` has a {has} but no {lacks}"), fix);
    }
    s.finish();
    out
}

pub(crate) fn proxy(s: &mut Section<'_>) -> ProxyConfig {
    let from_environment = s.boolean("proxy_from_environment").unwrap_or(false);
    if from_environment {
        s.exclusive("proxy_url", "proxy_from_environment");
    }
    let mut connect_headers = Vec::new();
    if let Some(map) = s.section("proxy_connect_header") {
        for (name, _) in map.keys() {
            // Each key is the name of a header, each value a list of secrets.
            let values = map
                .raw(name)
                .map(|n| crate::reader::section_reader::secret_list(map.ctx, n))
                .unwrap_or_default();
            connect_headers.push((name.to_owned(), values));
        }
    }
    let out = ProxyConfig {
        url: proxy_url(s),
        no_proxy: s.string("no_proxy").filter(|n| !n.is_empty()),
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
    let Some(map) = s.section("http_headers") else { return Vec::new() };
    let mut out = Vec::new();
    for (name, span) in map.keys() {
        check_header(&map, name, span);
        let Some(node) = map.raw(name) else { continue };
        let mut h = Section::open(map.ctx, node, format!("http_headers.{name}"));
        let plain = h.texts("values").into_iter().map(|t| SecretSource::Inline(Secret::new(t.text)));
        let mut values: Vec<SecretSource> = plain.collect();
        h.allow("secrets");
        if let Some(node) = h.raw("secrets") {
            values.extend(
                crate::reader::section_reader::secret_list(h.ctx, node).into_iter().map(SecretSource::Inline),
            );
        }
        values.extend(h.texts("files").into_iter().map(|t| SecretSource::File(map.ctx.resolve(&t))));
        h.finish();
        out.push(HttpHeader { name: name.to_owned(), values });
    }
    out
}

/// Reports a header that Koios sets itself, or whose name is not valid.
pub(crate) fn check_header(s: &Section<'_>, name: &str, span: YamlSpan) {
    let token = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
    if name.is_empty() || !name.bytes().all(token) {
        s.ctx.error(
            1311,
            span,
            format!("{name:?} is not a valid header name"),
            "use letters, digits and `-`",
        );
    } else if RESERVED.contains(&name.to_ascii_lowercase().as_str()) {
        let cause = format!("the header `{name}` is set by Koios itself");
        s.ctx.error(1311, span, cause, "remove it; for credentials use `authorization:` or `basic_auth:`");
    }
}

fn proxy_url(s: &mut Section<'_>) -> Option<MaskedUrl> {
    // Templates write an empty text for no proxy.
    s.string("proxy_url").filter(|text| !text.is_empty())?;
    url_with_scheme(s, "proxy_url", &["http", "https", "socks5", "socks5h"])
}

/// An absolute `http` or `https` URL.
pub(crate) fn url(s: &mut Section<'_>, name: &'static str) -> Option<MaskedUrl> {
    url_with_scheme(s, name, &["http", "https"])
}

fn url_with_scheme(s: &mut Section<'_>, name: &'static str, schemes: &[&str]) -> Option<MaskedUrl> {
    let written = s.text(name).filter(|t| mask_url(&t.text).is_some());
    if let Some(with_password) = written {
        s.ctx.mark_url_secret(with_password.span);
    }
    s.parsed(name, 1208, |text| {
        // Without its scheme, the place of the password in a URL is not known.
        let shown = mask_url(text).unwrap_or_else(|| text.rsplit('@').next().unwrap_or_default().to_owned());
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
    url::Url::parse(text).map(drop).map_err(|e| (format!("this is not a valid URL: {e}"), fix.to_owned()))
}
