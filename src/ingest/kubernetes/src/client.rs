//! GET requests to an API server.
//!
//! Connects with `api_server`, a kubeconfig file or the service account of the pod. Errors contain no secrets.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use http::header::{ACCEPT, HeaderMap, HeaderValue, RETRY_AFTER, USER_AGENT};
use koios_config::{HttpClientConfig, KubernetesConnection, KubernetesRole, KubernetesSd, SecretSource};
use koios_http_client::HttpClient;
use koios_http_client::http_client::reason;
use koios_model::Clock;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::kubeconfig::{self, Endpoint};
use crate::labels::text;
use crate::metrics::WatchMetrics;

pub(crate) const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The API server itself ends a request other than a watch after a minute.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(65);
/// Maximum size of a response other than a watch, and of one with an error, bytes.
const RESPONSE_MAX: usize = 512 << 20;
const ERROR_MAX: usize = 8 << 10;
/// How often a request is repeated when the server asks for a pause, and the longest such pause in seconds.
const REPEATS_MAX: u32 = 5;
const PAUSE_S_MAX: u64 = 10;

pub(crate) type ResponseBody = BoxStream<'static, Result<Bytes, String>>;

/// The API server adds this header to every response. It writes some errors as plain text, as proxies do.
const AUDIT_ID: &str = "audit-id";

/// The status, whether the header `AUDIT_ID` is there, and the body.
type Response = (u16, bool, ResponseBody);

pub(crate) struct RequestError {
    /// `None` unless the API server itself has answered. The status of a proxy says nothing about objects.
    pub status: Option<u64>,
    pub message: String,
}

impl From<String> for RequestError {
    fn from(message: String) -> Self {
        Self { status: None, message }
    }
}

impl RequestError {
    /// From an object of the kind Status.
    pub fn of_status(status: u64, json: &Value) -> Self {
        let fix = if status == 403 { ". Allow it in the RBAC role of the account" } else { "" };
        let message = format!("status {status} {}", text(&json["message"]));
        Self { status: Some(status), message: format!("{}{fix}", message.trim_end()) }
    }
}

/// The connection to one API server.
pub struct ApiClient {
    /// How it connects.
    pub connection: KubernetesConnection,
    pub(crate) metrics: Arc<WatchMetrics>,
    clock: Arc<dyn Clock>,
    current: Mutex<Option<Arc<(Endpoint, HttpClient)>>>,
}

impl ApiClient {
    /// A client that reads files and connects at its first request.
    pub fn new(connection: KubernetesConnection, metrics: Arc<WatchMetrics>, clock: Arc<dyn Clock>) -> Self {
        Self { connection, metrics, clock, current: Mutex::default() }
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Vec<u8>, RequestError> {
        Ok(read_all(self.open(path).await?, RESPONSE_MAX).await?)
    }

    /// The body of a successful response, as it arrives.
    pub(crate) async fn open(&self, path: &str) -> Result<ResponseBody, RequestError> {
        let response = in_time(self.send(path)).await;
        let status = response.as_ref().ok().map(|(status, ..)| *status);
        *self.metrics.requests.lock().entry(status).or_default() += 1;
        if matches!(status, None | Some(401)) {
            // The files may have a new address or new credentials by now.
            self.forget_files().await;
        }
        let (status, has_audit_id, body) = response?;
        if status == 200 {
            return Ok(body);
        }
        let json = serde_json::from_slice(&read_all(body, ERROR_MAX).await.unwrap_or_default());
        let json: Value = json.unwrap_or_default();
        if has_audit_id || json["kind"] == "Status" {
            Err(RequestError::of_status(status.into(), &json))
        } else {
            Err(format!("status {status}, but not from the API server. Check its address and any proxy")
                .into())
        }
    }

    async fn send(&self, path: &str) -> Result<Response, String> {
        let headers =
            [(ACCEPT, "application/json"), (USER_AGENT, concat!("Koios/", env!("CARGO_PKG_VERSION")))];
        let headers =
            HeaderMap::from_iter(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
        let (endpoint, client) = &*self.connect().await?;
        let mut repeats = 0..REPEATS_MAX;
        let response = loop {
            let request = client.request(http::Method::GET, &format!("{}{path}", endpoint.url)).await;
            let request = request.map_err(|e| e.to_string())?.headers(headers.clone());
            let response = client.send(request).await.map_err(|e| reason(&e))?;
            // Only this request is repeated, so that a list keeps its earlier pages.
            let pause_s =
                response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
            match pause_s {
                Some(pause_s) if response.status() == 429 && repeats.next().is_some() => {
                    tokio::time::sleep(Duration::from_secs(PAUSE_S_MAX.min(pause_s))).await;
                }
                _ => break response,
            }
            *self.metrics.requests.lock().entry(Some(429)).or_default() += 1;
        };
        let (status, has_audit_id) = (response.status().as_u16(), response.headers().contains_key(AUDIT_ID));
        Ok((status, has_audit_id, koios_http_client::body::pieces(response).map_err(|e| reason(&e)).boxed()))
    }

    async fn forget_files(&self) {
        self.current.lock().await.take_if(|_| self.connection.api_server.is_none());
    }

    async fn connect(&self) -> Result<Arc<(Endpoint, HttpClient)>, String> {
        // The lock lets only one credential plugin run at a time.
        let (mut current, now_ms) = (self.current.lock().await, self.clock.now_ms());
        if let Some(kept) = current.as_ref().filter(|kept| kept.0.renew_at_ms.is_none_or(|ms| now_ms < ms)) {
            return Ok(kept.clone());
        }
        let KubernetesConnection { api_server, kubeconfig, http, .. } = &self.connection;
        let endpoint = match (api_server, kubeconfig) {
            (Some(url), _) => Endpoint { url: url.reveal().into(), http: http.clone(), renew_at_ms: None },
            (_, Some(path)) => Box::pin(kubeconfig::read(path, now_ms)).await.map_err(|e| format!("{}: {e}", path.display()))?,
            _ => service_account().map_err(|why| {
                format!("Koios does not run in a pod with a service account ({why}). Name an API server or a kubeconfig file")
            })?,
        };
        // A connection for each watch: over HTTP/2 a new watch would use the same dead connection again.
        let http = HttpClientConfig { enable_http2: false, ..endpoint.http.clone() };
        Ok(current.insert(Arc::new((endpoint, HttpClient::new(http, self.clock.clone())))).clone())
    }
}

/// The CA of the Kubernetes that this process runs in, which tells it from others. Empty outside of one.
pub fn own_ca() -> Vec<u8> {
    std::fs::read(format!("{ACCOUNT}/ca.crt")).unwrap_or_default()
}

/// The error says what is missing.
pub(crate) fn service_account() -> Result<Endpoint, String> {
    let variable = |name: &str| std::env::var(name).map_err(|_| format!("{name} is not set"));
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let [ca, token] = ["ca.crt", "token"].map(|name| {
        let path = format!("{ACCOUNT}/{name}");
        std::fs::File::open(&path)
            .map_err(|e| format!("{path}: {e}"))
            .map(|_| SecretSource::File(path.into()))
    });
    Ok(Endpoint::new(&format!("https://{host}:{port}"), Some(ca?), Some(token?)))
}

async fn in_time<T>(work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    timeout(REQUEST_TIMEOUT, work).await.map_err(|_| format!("no answer within {REQUEST_TIMEOUT:?}"))?
}

async fn read_all(mut body: ResponseBody, limit: usize) -> Result<Vec<u8>, String> {
    in_time(async move {
        let mut all = Vec::new();
        while let Some(bytes) = body.try_next().await? {
            if all.len() + bytes.len() > limit {
                return Err(format!("the response has more than {limit} bytes"));
            }
            all.extend_from_slice(&bytes);
        }
        Ok(all)
    })
    .await
}

/// The namespace of the own pod cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("`own_namespace` works only in a pod: {}/namespace: {source}", ACCOUNT)]
pub struct OwnNamespaceError {
    source: std::io::Error,
}

/// The namespaces that an entry reads, each once. An empty name stands for all.
///
/// # Errors
/// It asks for the own namespace, and this is no pod.
pub fn namespaces(config: &KubernetesSd) -> Result<Vec<String>, OwnNamespaceError> {
    let mut names = config.namespaces.clone();
    if config.own_namespace {
        let own = std::fs::read_to_string(format!("{ACCOUNT}/namespace"))
            .map_err(|source| OwnNamespaceError { source })?;
        names.push(own.trim().to_owned());
    }
    names.sort();
    names.dedup();
    Ok(if names.is_empty() || config.role == KubernetesRole::Node { vec![String::new()] } else { names })
}

#[cfg(test)]
mod tests;
