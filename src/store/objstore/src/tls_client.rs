//! Connects to a store with the TLS settings that `object_store` lacks: a self-signed certificate as `ca_file`, a client
//! certificate, and `server_name`. `koios_http_client` has them.

use async_trait::async_trait;
use koios_config::{HttpClientConfig, TlsConfig};
use koios_model::SystemClock;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};

use crate::config::HttpConfig;
use crate::open_store::REQUEST_TIMEOUT;
use crate::small_request::RequestError;
use crate::temporary_credentials::trusting_config;
use crate::upload_timeouts::UploadTimeouts;

/// A client with `options`, which were made from `http`.
pub(crate) fn connect(http: &HttpConfig, options: &ClientOptions) -> object_store::Result<HttpClient> {
    let patient = HttpConfig { answer_timeout: REQUEST_TIMEOUT, ..http.clone() };
    Ok(HttpClient::new(UploadTimeouts {
        usual: with_tls(http, options)?,
        uploads: with_tls(&patient, &options.clone().with_read_timeout(REQUEST_TIMEOUT))?,
        answer_timeout: http.answer_timeout,
    }))
}

fn with_tls(http: &HttpConfig, options: &ClientOptions) -> object_store::Result<HttpClient> {
    if http.ca_file.is_none() && http.tls.cert.is_none() && http.tls.server_name.is_none() {
        return ReqwestConnector::default().connect(options);
    }
    let failed = |source| object_store::Error::Generic { store: "HTTP client", source };
    Ok(HttpClient::new(TlsClient::new(http.clone(), options).map_err(failed)?))
}

struct TlsClient(koios_http_client::HttpClient);

impl TlsClient {
    fn new(http: HttpConfig, options: &ClientOptions) -> Result<Self, RequestError> {
        let mut config = HttpClientConfig { enable_http2: false, ..trusting_config(&http)? };
        config.tls = TlsConfig { ca: config.tls.ca, ..http.tls.clone() };
        koios_http_client::HttpClient::check(&config)?;
        let idle =
            options.get_config_value(&ClientConfigKey::PoolMaxIdlePerHost).and_then(|n| n.parse().ok());
        let is_plain =
            options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
        Ok(Self(koios_http_client::HttpClient::new(config, SystemClock::shared()).with_settings(
            move |builder| {
                builder
                    .https_only(!is_plain)
                    .user_agent("koios")
                    .connect_timeout(http.connect_timeout)
                    .timeout(REQUEST_TIMEOUT.max(http.answer_timeout))
                    .read_timeout(http.answer_timeout)
                    .pool_idle_timeout(http.idle_timeout)
                    .pool_max_idle_per_host(idle.unwrap_or(http.idle_per_host))
            },
        )))
    }

    /// Returns the client for a request, and gives the request the URL and the header `Host` that `server_name` needs.
    async fn prepare(&self, request: &mut HttpRequest) -> Result<reqwest::Client, RequestError> {
        let (client, sent) =
            self.0.request(request.method().clone(), &request.uri().to_string()).await?.build_split();
        let sent = sent?;
        *request.uri_mut() = sent.url().as_str().parse()?;
        request.headers_mut().extend(sent.headers().clone());
        Ok(client)
    }
}

impl std::fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsClient")
    }
}

#[async_trait]
impl HttpService for TlsClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let client =
            self.prepare(&mut request).await.map_err(|e| HttpError::new_boxed(HttpErrorKind::Unknown, e))?;
        client.call(request).await
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::path::Path;
    use std::time::Duration;

    use koios_testing::certs;
    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};
    use rustls::server::WebPkiClientVerifier;
    use rustls::{ServerConfig, ServerConnection, StreamOwned};

    use super::*;
    use crate::open_store::plain_client;

    /// Serves HTTPS with the certificate `own` until one request is answered. Returns the URL. If there is an
    /// `own-ca`, clients need a certificate from it.
    fn serve_once(dir: &Path) -> String {
        let chain = vec![CertificateDer::from_pem_file(dir.join("own.pem")).unwrap()];
        let key = PrivateKeyDer::from_pem_file(dir.join("own.key")).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::from_pem_file(dir.join("own-ca.pem")));
        let provider = std::sync::Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone())
            .build()
            .unwrap_or_else(|_| WebPkiClientVerifier::no_client_auth());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(clients)
            .with_single_cert(chain, key)
            .unwrap();
        let (config, listener) = (std::sync::Arc::new(config), TcpListener::bind("127.0.0.1:0").unwrap());
        let url = format!("https://{}/", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for socket in listener.incoming() {
                let mut stream =
                    StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), socket.unwrap());
                if stream.read(&mut [0; 4096]).is_ok_and(|n| n > 0) {
                    return stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
                }
            }
        });
        url
    }

    #[tokio::test]
    async fn a_self_signed_certificate_is_accepted_if_it_is_the_ca_file() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["own", "other"] {
            certs::issue(dir.path(), name, certs::authority_params("store", &["127.0.0.1"]), None);
        }
        let url = serve_once(dir.path());
        let login_url = serve_once(dir.path());
        let mut accepted = Vec::new();
        for name in ["other.pem", "own.pem"] {
            let (answer_timeout, ca_file) = (Duration::from_secs(10), Some(dir.path().join(name)));
            let config = HttpConfig {
                answer_timeout,
                ca_file,
                connect_timeout: answer_timeout,
                ..HttpConfig::default()
            };
            let request = http::Request::get(&url).body(String::new().into()).unwrap();
            accepted.push(plain_client(&config).unwrap().execute(request).await.is_ok());
            let login = crate::temporary_credentials::login_client(&config, true).unwrap();
            let request = login.request(reqwest::Method::GET, &login_url).await.unwrap();
            accepted.push(request.timeout(answer_timeout).send().await.is_ok());
        }
        assert_eq!(accepted, [false, false, true, true]);
    }

    #[tokio::test]
    async fn the_client_certificate_and_the_server_name_are_used() {
        let dir = tempfile::tempdir().unwrap();
        let ca = certs::issue(dir.path(), "own-ca", certs::authority_params("ca", &[]), None);
        certs::issue(dir.path(), "own", certs::params("store", &["localhost"]), Some(&ca));
        let (url, at) = (serve_once(dir.path()), dir.path().display());
        let (name, own) =
            ("server_name: localhost", format!("cert_file: {at}/own.pem, key_file: {at}/own.key"));
        for (keys, works) in [(name, false), (&own, false), (&format!("{name}, {own}"), true)] {
            let http = format!("http_config: {{tls_config: {{ca_file: {at}/own-ca.pem, {keys}}}}}");
            let yaml = format!("type: GCS\nconfig: {{bucket: b, {http}}}");
            let config = crate::BucketConfig::parse(&yaml, dir.path(), &|_| None).unwrap();
            let request = http::Request::get(&url).body(String::new().into()).unwrap();
            let sent = plain_client(config.provider.http().unwrap()).unwrap().execute(request).await;
            assert_eq!(sent.is_ok(), works, "{keys}: {sent:?}");
        }
    }
}
