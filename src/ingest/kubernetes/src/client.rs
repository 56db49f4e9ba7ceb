//! GET requests to an API server.
//!
//! `kube` connects with the service account or a kubeconfig file, and renews tokens. With `api_server` the client of
//! scrape jobs is used, because only it has all fields of `http_config`. Errors contain no secrets.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use http::header::{ACCEPT, HeaderMap, HeaderValue, USER_AGENT};
use http_body_util::BodyExt;
use koios_config::{KubernetesConnection, KubernetesRole, KubernetesSd};
use koios_http_client::HttpClient;
use koios_http_client::http_client::{is_closed_connection, reason};
use koios_model::Clock;
use kube::client::AuthError;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::labels::text;
use crate::metrics::WatchMetrics;

const OWN_NAMESPACE_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";
/// The API server itself ends a request other than a watch after a minute.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(65);
/// Maximum size of a response other than a watch, and of one with an error, bytes.
const RESPONSE_MAX: usize = 512 << 20;
const ERROR_MAX: usize = 8 << 10;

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
    direct: HttpClient,
    kube: Mutex<Option<kube::Client>>,
}

impl ApiClient {
    /// A client that reads files and connects at its first request.
    pub fn new(connection: KubernetesConnection, metrics: Arc<WatchMetrics>, clock: Arc<dyn Clock>) -> Self {
        // A connection for each watch: over HTTP/2 a new watch would use the same dead connection again.
        let http = koios_config::HttpClientConfig { enable_http2: false, ..connection.http.clone() };
        Self { direct: HttpClient::new(http, clock), connection, metrics, kube: Mutex::default() }
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Vec<u8>, RequestError> {
        Ok(read_all(self.open(path).await?, RESPONSE_MAX).await?)
    }

    /// The body of a successful response, as it arrives.
    pub(crate) async fn open(&self, path: &str) -> Result<ResponseBody, RequestError> {
        let mut response = in_time(self.send(path)).await;
        if response.as_ref().is_err_and(|why| is_closed_connection(why)) {
            // A new client has no idle connections.
            *self.kube.lock().await = None;
            response = in_time(self.send(path)).await;
        }
        let status = response.as_ref().ok().map(|(status, ..)| *status);
        *self.metrics.requests.lock().entry(status).or_default() += 1;
        if matches!(status, None | Some(401)) {
            // The files may have a new address or new credentials by now.
            *self.kube.lock().await = None;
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
        if let Some(server) = &self.connection.api_server {
            let request = self.direct.request(http::Method::GET, &format!("{}{path}", server.reveal())).await;
            let request = request.map_err(|e| e.to_string())?;
            let response = request.headers(headers).send().await.map_err(|e| reason(&e))?;
            let (status, has_audit_id) =
                (response.status().as_u16(), response.headers().contains_key(AUDIT_ID));
            return Ok((status, has_audit_id, response.bytes_stream().map_err(|e| reason(&e)).boxed()));
        }
        let mut request =
            http::Request::get(path).body(kube::client::Body::empty()).map_err(|e| e.to_string())?;
        *request.headers_mut() = headers;
        let response = self.kube_client().await?.send(request).await.map_err(describe)?;
        let (status, has_audit_id) = (response.status().as_u16(), response.headers().contains_key(AUDIT_ID));
        Ok((status, has_audit_id, response.into_body().into_data_stream().map_err(describe).boxed()))
    }

    async fn kube_client(&self) -> Result<kube::Client, String> {
        let mut kept = self.kube.lock().await;
        if let Some(client) = &*kept {
            return Ok(client.clone());
        }
        // It reads files and may run a credential plugin.
        let file = self.connection.kubeconfig.clone();
        let client = tokio::task::spawn_blocking(move || connect(file.as_deref())).await;
        Ok(kept.insert(client.map_err(|e| e.to_string())??).clone())
    }
}

fn connect(kubeconfig: Option<&Path>) -> Result<kube::Client, String> {
    let mut config = match kubeconfig {
        Some(path) => crate::kubeconfig::read(path)?,
        None => kube::Config::incluster().map_err(|e| {
            format!("Koios does not run in a pod with a service account ({e}). Name an API server or a kubeconfig file")
        })?,
    };
    // The caller counts failures and repeats requests.
    config.default_retry = false;
    kube::Client::try_from(config).map_err(describe)
}

fn describe(error: kube::Error) -> String {
    let causes = || std::iter::successors(std::error::Error::source(&error), |cause| cause.source());
    // These messages have the output of the plugin, which may be a token.
    if let Some(AuthError::AuthExecRun { .. } | AuthError::AuthExecParse(_)) =
        causes().find_map(|c| c.downcast_ref())
    {
        return "the credential plugin of the kubeconfig file failed; try it with `kubectl`".to_owned();
    }
    match causes().last().map(ToString::to_string) {
        Some(cause) if !error.to_string().contains(&cause) => format!("{error}: {cause}"),
        _ => error.to_string(),
    }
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
#[error("`own_namespace` works only in a pod: {}: {source}", OWN_NAMESPACE_FILE)]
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
        let own =
            std::fs::read_to_string(OWN_NAMESPACE_FILE).map_err(|source| OwnNamespaceError { source })?;
        names.push(own.trim().to_owned());
    }
    names.sort();
    names.dedup();
    Ok(if names.is_empty() || config.role == KubernetesRole::Node { vec![String::new()] } else { names })
}
