//! HTTP clients for `http_config`: credentials, TLS, proxy, redirects, additional headers.
//!
//! Owns creating clients and requests from a configuration, for scraping and for all other code that uses the same
//! fields. Certificate files are checked before each use, and the client is created again when they have changed.
//! Secret files are read at each use. Invariant: secrets appear only in headers marked as sensitive, never in messages.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use koios_config::{
    HttpClientConfig, MaskedUrl, MinTlsVersion, OAuth2, ProxyConfig, SecretSource, TlsConfig,
};
use koios_model::{Clock, TextError, decode_text};
use koios_runtime::disk::blocking;
use koios_tls::ClientTls;
use parking_lot::Mutex;
use reqwest::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, HeaderValue};
use reqwest::{Client, ClientBuilder, NoProxy, Proxy, RequestBuilder, Response, Url, redirect, retry, tls};

use crate::credentials::CredentialCache;
use crate::host_lookup::HostLookup;
use crate::loopback_relay::LoopbackRelay;
pub use crate::transport_error::reason;
use crate::transport_error::{is_closed_connection, is_not_begun};
use crate::{oauth2, server_name};

/// Maximum size of a secret or certificate file, in bytes.
const FILE_MAX: u64 = 1 << 20;
/// Maximum number of redirects, as in Go's client.
const REDIRECTS_MAX: usize = 10;
/// Time limit to connect; the caller's deadline is usually shorter.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of idle connections per host, as in Prometheus. The one used last is taken first, so those that only a
/// burst has needed expire.
const IDLE_PER_HOST: usize = 1000;
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Time without a frame until a ping, and for its answer, as in the client of Kubernetes.
const PING_AFTER: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// With `server_name`, each host has a client. So many are kept, while they have been used within this time.
const CLIENTS_MAX: usize = 4096;
const CLIENT_IDLE_NS: u64 = 300_000_000_000;
/// A token is renewed this long before it expires.
const TOKEN_MARGIN: Duration = Duration::from_secs(10);

/// Why a client or a request cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// A configured file cannot be used.
    #[error("unable to read {what} file {}: {why}", path.display())]
    File {
        /// What the file contains.
        what: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Reason.
        why: String,
    },
    /// A certificate or key is invalid.
    #[error("unable to use the {what}: {why}")]
    Tls {
        /// Which of them.
        what: &'static str,
        /// Reason.
        why: String,
    },
    /// Another error in the configuration.
    #[error("bad http configuration: {0}")]
    Config(String),
    /// No OAuth 2.0 token could be obtained.
    #[error("oauth2: cannot fetch token from {url}: {why}")]
    Token {
        /// URL of the token endpoint.
        url: String,
        /// Reason.
        why: String,
    },
}

/// Modification time and size of each file with a certificate or key.
type Stamp = Vec<Option<(SystemTime, u64)>>;

/// What requests must have in common to share a client.
#[derive(PartialEq, Eq, Hash)]
struct ClientKey {
    /// See `RedirectRules`.
    keeps_method: bool,
    /// Host and port to connect to, if the URL has `server_name` in their place.
    address: Option<String>,
    /// The network interface of a link-local address.
    interface: Option<String>,
    /// Otherwise each request opens a connection.
    reuses_connections: bool,
}

/// An HTTP client with its configuration. Share it, because it pools connections.
pub struct HttpClient {
    config: HttpClientConfig,
    clock: Arc<dyn Clock>,
    /// Each with the state of the files that it was created from, and when it was last used.
    built: Mutex<HashMap<ClientKey, (Client, Stamp, u64)>>,
    lookup: Arc<HostLookup>,
    /// Value of `Authorization` from a token endpoint.
    token: CredentialCache<String>,
    /// All connections go to this socket, whatever the host of the URL.
    unix_socket: Option<PathBuf>,
    /// Takes the requests to loopback addresses.
    relay: Option<Arc<LoopbackRelay>>,
    /// HTTP/2 is used without asking the server, also without TLS.
    is_only_http2: bool,
    /// Settings beyond those of the configuration.
    settings: Box<dyn Fn(ClientBuilder) -> ClientBuilder + Send + Sync>,
}

impl HttpClient {
    /// A client that reads files and connects at its first request.
    pub fn new(config: HttpClientConfig, clock: Arc<dyn Clock>) -> Self {
        let token = CredentialCache::keeping(clock.clone(), |lifetime| lifetime.saturating_sub(TOKEN_MARGIN));
        Self {
            config,
            clock,
            built: Mutex::default(),
            lookup: Arc::default(),
            token,
            unix_socket: None,
            relay: None,
            is_only_http2: false,
            settings: Box::new(|b| b),
        }
    }

    /// A client for gRPC, which speaks only HTTP/2.
    #[must_use]
    pub fn only_http2(self) -> Self {
        Self { is_only_http2: true, ..self }.with_settings(ClientBuilder::http2_prior_knowledge)
    }

    /// Changes the settings of the connections, after those of the configuration.
    #[must_use]
    pub fn with_settings(
        self,
        change: impl Fn(ClientBuilder) -> ClientBuilder + Send + Sync + 'static,
    ) -> Self {
        Self { settings: Box::new(change), ..self }
    }

    /// With a relay, the client is for a configuration that came from another node.
    #[must_use]
    pub fn with_relay(self, relay: Option<Arc<LoopbackRelay>>) -> Self {
        Self { relay, ..self }
    }

    /// A client with the same configuration that connects to a Unix socket.
    pub fn through_socket(&self, path: &Path) -> Self {
        Self { unix_socket: Some(path.to_owned()), ..Self::new(self.config.clone(), self.clock.clone()) }
    }

    /// Reads the certificates and keys, without a request.
    ///
    /// # Errors
    /// The first one that cannot be used.
    pub fn check(config: &HttpClientConfig) -> Result<(), HttpError> {
        if let Some(oauth) = &config.oauth2 {
            oauth.jwt.as_ref().map(oauth2::signing_key).transpose()?;
            builder(&oauth.tls, &oauth.proxy, config).map(drop)?;
        }
        builder(&config.tls, &config.proxy, config).map(drop)
    }

    /// A request with credentials and headers.
    ///
    /// # Errors
    /// Invalid files, certificates or tokens; see `HttpError`.
    pub async fn request(&self, method: reqwest::Method, url: &str) -> Result<RequestBuilder, HttpError> {
        let invalid = |e| HttpError::Config(format!("{:?}: {e}", MaskedUrl::new(url).to_string()));
        let (plain, interface) = koios_config::split_interface(url);
        let mut parsed = Url::parse(&plain).map_err(invalid)?;
        // A fragment is never sent. It stays with the request, so a repetition finds the same client.
        parsed.set_fragment(interface);
        let differs = |name: &&str| parsed.scheme() == "https" && parsed.host_str() != Some(name);
        let Some(name) = self.config.tls.server_name.as_deref().filter(differs) else {
            let client = self.client(&method, &parsed, None, true)?;
            return self.authorize(client.request(method, parsed)).await;
        };
        // TLS verifies the host of the URL, so that becomes `server_name`, and the header `Host` keeps the real one.
        let host = parsed[url::Position::BeforeHost..url::Position::AfterPort].to_owned();
        if !name.parse().is_ok_and(|ip| parsed.set_ip_host(ip).is_ok()) {
            parsed
                .set_host(Some(name))
                .map_err(|e| HttpError::Config(format!("server_name {name:?}: {e}")))?;
        }
        let client = self.client(&method, &parsed, Some(&host), true)?;
        self.authorize(client.request(method, parsed).header(HOST, host)).await
    }

    /// Sends a request of this client. If the server closes the connection before the response begins, a GET is repeated
    /// once on a new connection, because all other idle ones may be dead too.
    ///
    /// # Errors
    /// There is no response.
    pub async fn send(&self, request: RequestBuilder) -> reqwest::Result<Response> {
        self.send_here(request, false).await
    }

    /// Like `send`, for a request with any method that does no harm if it arrives twice.
    ///
    /// # Errors
    /// There is no response.
    pub async fn send_repeatable(&self, request: RequestBuilder) -> reqwest::Result<Response> {
        let (client, request) = request.build_split();
        let request = request?;
        if let Some(relay) = &self.relay
            && let Some(response) = relay.send(&request, self.real_host(&request)).await
        {
            return Ok(response);
        }
        self.send_here(RequestBuilder::from_parts(client, request), true).await
    }

    /// The host of a request whose URL has `server_name` in its place.
    fn real_host<'a>(&self, request: &'a reqwest::Request) -> Option<&'a str> {
        // Only the header that `request` has made. Configured ones are marked as sensitive.
        let host = request.headers().get(HOST).filter(|host| !host.is_sensitive());
        self.config.tls.server_name.as_ref().and(host)?.to_str().ok()
    }

    pub(crate) async fn send_here(
        &self,
        request: RequestBuilder,
        is_repeatable: bool,
    ) -> reqwest::Result<Response> {
        let (client, request) = request.build_split();
        let request = request?;
        let copy = if is_repeatable || request.method().is_safe() { request.try_clone() } else { None };
        let (error, copy) = match (client.execute(request).await, copy) {
            (Err(error), Some(copy)) if is_closed_connection(&error) => (error, copy),
            (result, _) => return result,
        };
        let real_host = self.real_host(&copy);
        // If a certificate file has become unusable, the next request reports that.
        let client = self.client(copy.method(), copy.url(), real_host, false).map_err(|_| error)?;
        client.execute(copy).await
    }

    /// With `real_host`, the URL has `server_name` in its place.
    fn client(
        &self,
        method: &reqwest::Method,
        url: &Url,
        real_host: Option<&str>,
        reuses_connections: bool,
    ) -> Result<Client, HttpError> {
        let with_port =
            |host: &str| if url.port().is_some() { host.to_owned() } else { format!("{host}:443") };
        let address = real_host.filter(|_| self.unix_socket.is_none()).map(with_port);
        let interface = url.fragment().map(str::to_owned);
        let key = ClientKey { keeps_method: !method.is_safe(), address, interface, reuses_connections };
        let (stamp, now_ns) = (stamp(&self.config.tls), self.clock.mono_ns());
        if let Some((client, _, used_ns)) = self.built.lock().get_mut(&key).filter(|built| built.1 == stamp) {
            *used_ns = now_ns;
            return Ok(client.clone());
        }
        // HTTP/2 would send the server name as the authority.
        let enable_http2 = if key.address.is_some() { self.is_only_http2 } else { self.config.enable_http2 };
        let config = HttpClientConfig { enable_http2, ..self.config.clone() };
        let redirects = RedirectRules { keeps_method: key.keeps_method, ..RedirectRules::of(&config) };
        let b = builder(&config.tls, &config.proxy, &config)?.dns_resolver(self.lookup.clone());
        let mut b = (self.settings)(b.redirect(redirects.policy()));
        if !reuses_connections {
            b = b.pool_max_idle_per_host(0);
        }
        if let Some(interface) = &key.interface {
            b = b.interface(interface);
        }
        if let Some(path) = &self.unix_socket {
            b = b.unix_socket(path.as_path());
        }
        if let (Some(address), Some(name)) = (&key.address, url.host()) {
            b = server_name::connect_to(b, name, address, &config, redirects, self.lookup.clone())?;
        }
        let (client, mut built) = (finish(b)?, self.built.lock());
        built.retain(|other, (_, _, used_ns)| *other != key && now_ns < *used_ns + CLIENT_IDLE_NS);
        if built.len() < CLIENTS_MAX {
            built.insert(key, (client.clone(), stamp, now_ns));
        }
        Ok(client)
    }

    fn authorize(&self, mut request: RequestBuilder) -> BoxFuture<'_, Result<RequestBuilder, HttpError>> {
        Box::pin(async move {
            let c = &self.config;
            if let Some(basic) = &c.basic_auth {
                let user = basic
                    .username
                    .as_ref()
                    .map(|s| read_secret(s, "username"))
                    .transpose()?
                    .unwrap_or_default();
                let password = basic.password.as_ref().map(|s| read_secret(s, "password")).transpose()?;
                request = request.basic_auth(user, password);
            }
            if let Some(auth) = &c.authorization {
                let credentials =
                    auth.credentials.as_ref().map(|s| read_secret(s, "credentials")).transpose()?;
                let value = format!("{} {}", auth.kind, credentials.unwrap_or_default());
                request = request.header(AUTHORIZATION, sensitive(&value)?);
            }
            if let Some(oauth) = &c.oauth2 {
                let token = self.token.get_or(self.fetch_token(oauth)).await?;
                request = request.header(AUTHORIZATION, sensitive(&token)?);
            }
            for header in &c.headers {
                let name =
                    HeaderName::try_from(&header.name).map_err(|e| HttpError::Config(e.to_string()))?;
                for value in &header.values {
                    request = request.header(name.clone(), sensitive(&read_secret(value, "header")?)?);
                }
            }
            Ok(request)
        })
    }

    async fn fetch_token(&self, oauth: &OAuth2) -> Result<(String, u64), HttpError> {
        let client = finish(builder(&oauth.tls, &oauth.proxy, &self.config)?)?;
        oauth2::fetch_token(&client, oauth, self.clock.now_ms()).await
    }
}

/// Repeats any request that the server has not begun.
fn retries() -> retry::Builder {
    struct AnyHost;
    impl PartialEq<&str> for AnyHost {
        fn eq(&self, _: &&str) -> bool {
            true
        }
    }
    retry::for_host(AnyHost).no_budget().max_retries_per_request(2).classify_fn(|attempt| {
        if attempt.error().is_some_and(is_not_begun) { attempt.retryable() } else { attempt.success() }
    })
}

fn sensitive(text: &str) -> Result<HeaderValue, HttpError> {
    let bad = |_| HttpError::Config("a header value holds a character that HTTP does not allow".into());
    let mut value = HeaderValue::from_str(text).map_err(bad)?;
    value.set_sensitive(true);
    Ok(value)
}

/// The text of a secret. `what` names it in the error.
///
/// # Errors
/// Its file cannot be read.
pub fn read_secret(source: &SecretSource, what: &'static str) -> Result<String, HttpError> {
    match source {
        SecretSource::Inline(secret) => Ok(secret.reveal().to_owned()),
        SecretSource::File(path) => {
            let not_text = |e: TextError| HttpError::File { what, path: path.clone(), why: e.to_string() };
            Ok(decode_text(read_file(path, what)?).map_err(not_text)?.trim().to_owned())
        }
    }
}

fn read_file(path: &Path, what: &'static str) -> Result<Vec<u8>, HttpError> {
    let fail = |why: String| HttpError::File { what, path: path.to_owned(), why };
    let size = blocking(|| fs::metadata(path)).map_err(|e| fail(e.to_string()))?.len();
    if size > FILE_MAX {
        return Err(fail(format!("{size} bytes, more than {FILE_MAX}")));
    }
    blocking(|| fs::read(path)).map_err(|e| fail(e.to_string()))
}

fn read_pem(source: &SecretSource, what: &'static str) -> Result<Vec<u8>, HttpError> {
    match source {
        SecretSource::Inline(secret) => Ok(secret.reveal().as_bytes().to_vec()),
        SecretSource::File(path) => read_file(path, what),
    }
}

fn stamp(tls: &TlsConfig) -> Stamp {
    let of_file = |source: &SecretSource| {
        let SecretSource::File(path) = source else { return None };
        blocking(|| fs::metadata(path)).and_then(|file| Ok((file.modified()?, file.len()))).ok()
    };
    [&tls.ca, &tls.cert, &tls.key].into_iter().flatten().map(of_file).collect()
}

pub(crate) fn finish(builder: ClientBuilder) -> Result<Client, HttpError> {
    builder.build().map_err(|e| HttpError::Config(reason(&e)))
}

/// Closes connections of HTTP/2 that no longer answer, as behind a proxy that has lost its server. The timeout of a request
/// ends only its stream, so all later requests would take the same connection.
pub fn with_pings(builder: ClientBuilder) -> ClientBuilder {
    builder.http2_keep_alive_interval(PING_AFTER).http2_keep_alive_timeout(PING_TIMEOUT)
}

pub(crate) fn builder(
    tls: &TlsConfig,
    proxy: &ProxyConfig,
    c: &HttpClientConfig,
) -> Result<ClientBuilder, HttpError> {
    let mut b = with_pings(Client::builder())
        // `read_body` decompresses bodies, because it limits their size.
        .no_gzip()
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_max_idle_per_host(IDLE_PER_HOST)
        .pool_idle_timeout(IDLE_TIMEOUT)
        .tls_backend_rustls();
    b = b.redirect(RedirectRules::of(c).policy()).retry(retries());
    if !c.enable_http2 {
        b = b.http1_only();
    }
    b = add_proxy(b, proxy)?;
    let identity = match (&tls.cert, &tls.key) {
        (Some(cert), Some(key)) => Some([read_pem(cert, "certificate")?, read_pem(key, "key")?].join(&b'\n')),
        _ => None,
    };
    let ca = tls.ca.as_ref().map(|ca| read_pem(ca, "CA")).transpose()?;
    if identity.is_some() || (ca.is_some() && !tls.insecure_skip_verify) {
        let client = ClientTls {
            ca: ca.as_deref(),
            skips_verification: tls.insecure_skip_verify,
            identity: identity.as_deref(),
            tls12: tls.min_version != Some(MinTlsVersion::Tls13),
            tls13: tls.max_version.is_none_or(|v| v == MinTlsVersion::Tls13),
            http2: c.enable_http2,
        };
        let config =
            client.config().map_err(|e| HttpError::Tls { what: e.what, why: e.source.to_string() })?;
        return Ok(b.tls_backend_preconfigured(config));
    }
    b = b.tls_danger_accept_invalid_certs(tls.insecure_skip_verify);
    if let Some(version) = tls.min_version {
        b = b.tls_version_min(tls_version(version));
    }
    if let Some(version) = tls.max_version {
        b = b.tls_version_max(tls_version(version));
    }
    Ok(b)
}

/// Which redirects are followed.
#[derive(Clone, Copy)]
pub(crate) struct RedirectRules {
    pub follows: bool,
    /// Only 307 and 308 are followed. The others would turn a POST into a GET without a body, whose success says nothing
    /// about the data. The caller gets their status.
    pub keeps_method: bool,
    /// The key of the configuration that forbids other hosts.
    pub same_host_because: Option<&'static str>,
}

impl RedirectRules {
    /// The client itself drops `Authorization` on the way to another host, but it does not know of secrets in additional
    /// headers.
    fn of(c: &HttpClientConfig) -> Self {
        let same_host_because = (!c.headers.is_empty()).then_some("http_headers");
        Self { follows: c.follow_redirects, keeps_method: true, same_host_because }
    }

    pub fn policy(self) -> redirect::Policy {
        redirect::Policy::custom(move |attempt| {
            let (first, next) = (attempt.previous().first(), attempt.url());
            let is_same = first.is_some_and(|f| f.host_str() == next.host_str() && f.port() == next.port());
            if !self.follows || self.keeps_method && !matches!(attempt.status().as_u16(), 307 | 308) {
                attempt.stop()
            } else if let Some(key) = self.same_host_because.filter(|_| !is_same) {
                attempt.error(format!("a redirect to another host is not followed with {key} set"))
            } else if attempt.previous().len() > REDIRECTS_MAX {
                attempt.error("too many redirects")
            } else {
                attempt.follow()
            }
        })
    }
}

/// Converts the TLS version. 1.0 and 1.1 are not supported and mean 1.2.
fn tls_version(version: MinTlsVersion) -> tls::Version {
    if version == MinTlsVersion::Tls13 { tls::Version::TLS_1_3 } else { tls::Version::TLS_1_2 }
}

fn add_proxy(b: ClientBuilder, proxy: &ProxyConfig) -> Result<ClientBuilder, HttpError> {
    let Some(url) = &proxy.url else {
        return Ok(if proxy.from_environment { b } else { b.no_proxy() });
    };
    // Go leaves host names to a SOCKS proxy with either scheme.
    let url = url.reveal().replacen("socks5://", "socks5h://", 1);
    let mut p = Proxy::all(url).map_err(|e| HttpError::Config(format!("proxy_url: {}", reason(&e))))?;
    p = p.no_proxy(proxy.no_proxy.as_deref().and_then(NoProxy::from_string));
    let mut headers = HeaderMap::new();
    for (name, values) in &proxy.connect_headers {
        let name = HeaderName::try_from(name).map_err(|e| HttpError::Config(e.to_string()))?;
        for value in values {
            headers.append(name.clone(), sensitive(value.reveal())?);
        }
    }
    if !headers.is_empty() {
        p = p.headers(headers);
    }
    Ok(b.proxy(p))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_url_is_shown_without_its_password() {
        let client = HttpClient::new(HttpClientConfig::default(), koios_model::ManualClock::at(0));
        let request = client.request(reqwest::Method::GET, "http://u:hunter2@127.0.0.1:99999/");
        let why = futures::FutureExt::now_or_never(request).unwrap().unwrap_err().to_string();
        assert!(why.ends_with("\"http://u:<secret>@127.0.0.1:99999/\": invalid port number"), "{why}");
    }

    #[tokio::test]
    async fn a_repeatable_post_gets_a_new_connection_if_the_idle_one_is_closed() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        // It answers one request on each connection, and closes it when the next one arrives.
        let server = async {
            while let Ok((mut stream, _)) = listener.accept().await {
                assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
                let _ = stream.read(&mut [0; 1024]).await;
            }
        };
        let http = HttpClient::new(HttpClientConfig::default(), koios_model::ManualClock::at(0));
        let requests = async {
            for _ in 0..3 {
                let request = http.request(reqwest::Method::POST, &url).await.unwrap();
                assert_eq!(http.send_repeatable(request).await.unwrap().status(), 204);
                // Lets the connection return to the pool.
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! { () = server => panic!("the server has ended"), () = requests => {} }
    }

    #[tokio::test]
    async fn a_post_follows_only_the_redirects_that_keep_its_body() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        // The path is the status.
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = Vec::with_capacity(1024);
                stream.read_buf(&mut head).await.unwrap();
                let status = &std::str::from_utf8(&head).unwrap().split('/').nth(1).unwrap()[..3];
                let response = format!("HTTP/1.1 {status} X\r\nlocation: /200\r\nconnection: close\r\n\r\n");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let http = HttpClient::new(HttpClientConfig::default(), koios_model::ManualClock::at(0));
        for (status, of_post) in [(301, 301), (302, 302), (303, 303), (307, 200), (308, 200)] {
            for (method, wanted) in [(reqwest::Method::GET, 200), (reqwest::Method::POST, of_post)] {
                let request = http.request(method, &format!("{url}/{status}")).await.unwrap();
                assert_eq!(request.send().await.unwrap().status().as_u16(), wanted);
            }
        }
    }

    #[tokio::test]
    async fn with_a_server_name_the_host_header_has_the_real_host_and_no_password() {
        let mut config = HttpClientConfig::default();
        config.tls.server_name = Some("name.test".into());
        let client = HttpClient::new(config, koios_model::ManualClock::at(0));
        let request = client.request(reqwest::Method::GET, "https://u:hunter2@127.0.0.1:1/a").await;
        let request = request.unwrap().build().unwrap();
        assert_eq!(request.url().as_str(), "https://name.test:1/a");
        assert_eq!(request.headers()[HOST], "127.0.0.1:1");
    }
}
