//! Connects to stores whose certificate Thanos accepts with a `ca_file` and `object_store` does not, such as the
//! self-signed one of a MinIO.
//!
//! The usual client trusts the system's authorities and the file. A second one trusts only the file, by the rules of
//! `koios_tls`. A request whose certificate one of them refuses goes to the other, which is then tried first.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use async_trait::async_trait;
use koios_tls::ClientTls;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};

use crate::config::HttpConfig;
use crate::open_store::{CONNECT_TIMEOUT, REQUEST_TIMEOUT};

/// A client with `options`, which were made from `http`.
pub(crate) fn connect(http: &HttpConfig, options: &ClientOptions) -> object_store::Result<HttpClient> {
    let usual = ReqwestConnector::default().connect(options)?;
    let Some(file) = http.ca_file.as_ref().filter(|_| !http.skip_verify) else { return Ok(usual) };
    let ca = std::fs::read(file).unwrap_or_default();
    // The usual client has checked the file. One without certificates adds nothing.
    let Ok(tls) = (ClientTls { ca: &ca, identity: None, tls12: true, tls13: true, http2: false }).config()
    else {
        return Ok(usual);
    };
    let idle = options.get_config_value(&ClientConfigKey::PoolMaxIdlePerHost).and_then(|n| n.parse().ok());
    let by_file = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .https_only(!http.insecure)
        .no_gzip()
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT.max(http.answer_timeout))
        .read_timeout(http.answer_timeout)
        .pool_idle_timeout(http.idle_timeout)
        .pool_max_idle_per_host(idle.unwrap_or(http.idle_per_host))
        .build()
        .map_err(|e| object_store::Error::Generic { store: "HTTP client", source: e.into() })?;
    Ok(HttpClient::new(CaFileClient { clients: [usual, HttpClient::new(by_file)], first: 0.into() }))
}

#[derive(Debug)]
struct CaFileClient {
    clients: [HttpClient; 2],
    first: AtomicUsize,
}

#[async_trait]
impl HttpService for CaFileClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let first = self.first.load(Relaxed);
        match self.clients[first].execute(request.clone()).await {
            // The error of rustls is inside several I/O errors, which hide it from `source`.
            Err(e) if format!("{e:?}").contains("InvalidCertificate") => self.clients[1 - first]
                .execute(request)
                .await
                .inspect(|_| self.first.store(1 - first, Relaxed)),
            result => result,
        }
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
    use rustls::{ServerConfig, ServerConnection, StreamOwned};

    use super::*;
    use crate::open_store::plain_client;

    /// Serves HTTPS with the certificate `own` until one request is answered. Returns the URL.
    fn serve_once(dir: &Path) -> String {
        let chain = vec![CertificateDer::from_pem_file(dir.join("own.pem")).unwrap()];
        let key = PrivateKeyDer::from_pem_file(dir.join("own.key")).unwrap();
        let config = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).unwrap();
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
            let config = HttpConfig { answer_timeout, ca_file, ..HttpConfig::default() };
            let request = http::Request::get(&url).body(String::new().into()).unwrap();
            accepted.push(plain_client(&config).unwrap().execute(request).await.is_ok());
            let login = crate::temporary_credentials::login_client(&config, true).unwrap();
            let request = login.request(reqwest::Method::GET, &login_url).await.unwrap();
            accepted.push(request.timeout(answer_timeout).send().await.is_ok());
        }
        assert_eq!(accepted, [false, false, true, true]);
    }
}
