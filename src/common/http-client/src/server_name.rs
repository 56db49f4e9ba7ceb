//! Connects to the host of a URL while the TLS handshake has `tls_config.server_name`.
//!
//! reqwest takes both from the URL. So the URL gets the server name, and a client for each real host decides where its
//! connections go. Usually its resolver does that. No resolver is asked for an IP address or behind a proxy: then a `Relay`
//! opens the connection, and reqwest speaks TLS through a Unix socket that only this process may use.

use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use koios_config::{HttpClientConfig, MaskedUrl, ProxyConfig};
use reqwest::dns::{Name, Resolve, Resolving};
use reqwest::header::PROXY_AUTHORIZATION;
use reqwest::{Client, ClientBuilder, Method};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixListener};
use tower::{BoxError, Service, ServiceExt};
use url::Host;

use crate::host_lookup::HostLookup;
use crate::http_client::{HttpError, RedirectRules, builder, finish};

const SOCKS_PORT: u16 = 1080;

/// Makes the connections for the server name `name` go to `address`, which is `host:port`.
pub(crate) fn connect_to(
    client: ClientBuilder,
    name: Host<&str>,
    address: &str,
    config: &HttpClientConfig,
    redirects: RedirectRules,
    lookup: Arc<HostLookup>,
) -> Result<ClientBuilder, HttpError> {
    let target: Uri =
        format!("https://{address}").parse().map_err(|e| HttpError::Config(format!("{address:?}: {e}")))?;
    let route = match (proxy_for(&config.proxy, &target), name) {
        (None, Host::Domain(name)) => {
            let resolver = RealHost { name: name.to_owned(), address: address.to_owned(), lookup };
            return Ok(client.no_proxy().dns_resolver(Arc::new(resolver)));
        }
        (None, _) => Route::Direct(lookup),
        (Some(proxy), _) if proxy.uri().scheme_str().is_some_and(|s| s.starts_with("socks")) => {
            Route::Socks(proxy)
        }
        (Some(proxy), _) => {
            let url = Some(MaskedUrl::new(proxy.uri().to_string()));
            let only = ProxyConfig { url, no_proxy: None, ..config.proxy.clone() };
            let plain =
                HttpClientConfig { enable_http2: false, follow_redirects: false, ..Default::default() };
            Route::Tunnel(finish(builder(&config.tls, &only, &plain)?.dns_resolver(lookup))?, proxy)
        }
    };
    let socket = format!("koios-{:016x}", RandomState::new().hash_one(()));
    // An abstract socket needs no writable directory.
    let socket: PathBuf = if cfg!(target_os = "linux") {
        format!("\0{socket}").into()
    } else {
        std::env::temp_dir().join(socket)
    };
    let client = client.no_proxy().unix_socket(socket.as_path());
    let relay = Relay { route, target, address: address.to_owned(), socket: socket.into() };
    let redirects = RedirectRules { same_host_because: Some("server_name"), ..redirects };
    Ok(client.redirect(redirects.policy()).connector_layer(RelayLayer(Arc::new(relay))))
}

/// The proxy that reqwest would choose for the real host.
fn proxy_for(config: &ProxyConfig, target: &Uri) -> Option<Intercept> {
    let matcher = match &config.url {
        Some(url) => {
            Matcher::builder().all(url.reveal()).no(config.no_proxy.as_deref().unwrap_or("")).build_lossy()
        }
        None => config.from_environment.then(Matcher::from_env)?,
    };
    matcher.intercept(target)
}

/// Resolves the server name to the addresses that the real host has at that time.
struct RealHost {
    name: String,
    address: String,
    lookup: Arc<HostLookup>,
}

impl Resolve for RealHost {
    fn resolve(&self, name: Name) -> Resolving {
        let address =
            if name.as_str() == self.name { self.address.clone() } else { format!("{}:0", name.as_str()) };
        self.lookup.addresses(address)
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

enum Route {
    Direct(Arc<HostLookup>),
    Socks(Intercept),
    /// With the client that sends CONNECT.
    Tunnel(Client, Intercept),
}

struct Relay {
    route: Route,
    target: Uri,
    address: String,
    /// It is locked and bound only until reqwest has connected.
    socket: tokio::sync::Mutex<PathBuf>,
}

impl Relay {
    async fn open(&self) -> Result<Box<dyn Stream>, BoxError> {
        let stream = match &self.route {
            Route::Direct(lookup) => {
                let addresses = Vec::from_iter(lookup.addresses(self.address.clone()).await?);
                TcpStream::connect(&addresses[..]).await?
            }
            Route::Socks(proxy) => {
                let (host, port) =
                    (proxy.uri().host().unwrap_or(""), proxy.uri().port_u16().unwrap_or(SOCKS_PORT));
                let mut socks = SocksV5::new(format!("http://{host}:{port}").parse()?, HttpConnector::new());
                if let Some((user, password)) = proxy.raw_auth() {
                    socks = socks.with_auth(user.to_owned(), password.to_owned());
                }
                socks.call(self.target.clone()).await?.into_inner()
            }
            Route::Tunnel(client, proxy) => {
                let mut request = client.request(Method::CONNECT, format!("http://{}", self.address));
                if let Some(login) = proxy.basic_auth() {
                    request = request.header(PROXY_AUTHORIZATION, login);
                }
                let response = request.send().await?;
                if !response.status().is_success() {
                    return Err(format!("the proxy answers CONNECT with status {}", response.status()).into());
                }
                return Ok(Box::new(response.upgrade().await?));
            }
        };
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }

    /// Opens a connection, and joins it with the one that `connect` makes to the socket, until either side closes.
    async fn serve<T>(
        self: Arc<Self>,
        connect: impl Future<Output = Result<T, BoxError>>,
    ) -> Result<T, BoxError> {
        let mut remote = self.open().await?;
        let path = self.socket.lock().await;
        let _ = std::fs::remove_file(&*path);
        let listener = UnixListener::bind(&*path)?;
        let accept = async move {
            let (mut local, _) = listener.accept().await?;
            drop(listener);
            let _ = std::fs::remove_file(&*path);
            if local.peer_cred()?.pid() != i32::try_from(std::process::id()).ok() {
                return Err(BoxError::from("another process has connected to the socket for server_name"));
            }
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut local, &mut remote).await });
            Ok(())
        };
        Ok(futures::future::try_join(connect, accept).await?.0)
    }
}

#[derive(Clone)]
struct RelayLayer(Arc<Relay>);

impl<R: Send + 'static, T: Send + 'static> tower::Layer<Connector<R, T>> for RelayLayer {
    type Service = Connector<R, T>;

    fn layer(&self, inner: Connector<R, T>) -> Self::Service {
        let relay = self.0.clone();
        Connector::new(tower::service_fn(move |to: R| relay.clone().serve(inner.clone().oneshot(to).boxed())))
    }
}

/// reqwest does not export the types of its destination and its connection.
type Connector<R, T> = tower::util::BoxCloneSyncService<R, T, BoxError>;
