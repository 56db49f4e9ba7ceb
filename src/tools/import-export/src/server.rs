//! Requests to the HTTP API of a server, with its credentials and tenant, and what their failures mean.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use koios_config::{HttpClientConfig, MaskedUrl};
use koios_http_client::HttpClient;
use koios_http_client::body::{BodyError, read_body};
use koios_http_client::http_client::reason;
use koios_model::SystemClock;
use koios_runtime::Backoff;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER, USER_AGENT};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;

use crate::{Fault, Reporter, Result, TransferError, one_line};

/// How long a server may be silent.
const SILENCE_MAX: Duration = Duration::from_secs(600);
/// Bytes of an error response that are read.
const ERROR_BYTES_MAX: u64 = 64 << 10;
/// Characters of a server's message that are shown.
const MESSAGE_CHARS_MAX: usize = 600;
/// Number of repetitions after temporary failures. Their pauses last about a minute, enough for a restart.
const RETRIES_MAX: u32 = 9;
const RETRY_AFTER_MAX_S: u64 = 300;
/// Words in the reason for a failed connection that show a wrong setting, which no waiting mends.
const WRONG_SETTINGS: [&str; 5] =
    ["certificate", "TLS version", "TLS ciphers", "HTTPS client", "HTTP version"];

/// A server, and how to log in there.
pub struct ServerAddress {
    /// With its scheme, and with the prefix of `/api/v1` if there is one.
    pub url: String,
    /// Credentials and TLS settings.
    pub config: HttpClientConfig,
    /// The flag that names the file of `config`, for messages.
    pub config_flag: &'static str,
    /// Value of `X-Scope-OrgID`.
    pub tenant: Option<String>,
}

impl ServerAddress {
    /// The URL without its password.
    pub(crate) fn shown(&self) -> String {
        MaskedUrl::new(self.url.trim_end_matches('/')).to_string()
    }
}

/// A client of one server.
pub(crate) struct Server {
    pub address: ServerAddress,
    client: HttpClient,
    /// The pause before the next request, if the server has asked for one.
    retry_after: Cell<Option<Duration>>,
}

/// Parameters as a query string or a form.
pub(crate) fn encode_params(params: &[(&str, String)]) -> String {
    url::form_urlencoded::Serializer::new(String::new()).extend_pairs(params).finish()
}

/// The media type of a response, with its parameters.
pub(crate) fn content_type(response: &Response) -> &str {
    response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

impl Server {
    pub fn new(address: ServerAddress) -> Self {
        let (mut config, is_grpc) = (address.config.clone(), address.url.starts_with("grpc"));
        config.enable_http2 |= is_grpc;
        // An HTTP proxy passes gRPC on only inside TLS.
        config.proxy.from_environment &= !address.url.starts_with("grpc:");
        let client = HttpClient::new(config, SystemClock::shared());
        Self {
            client: if is_grpc { client.only_http2() } else { client },
            address,
            retry_after: Cell::new(None),
        }
    }

    pub fn error(&self, fault: Fault, why: impl ToString) -> TransferError {
        let why = one_line(&why.to_string(), MESSAGE_CHARS_MAX);
        TransferError::Server { url: self.address.shown(), why, fault }
    }

    /// A request for a path below `/api/v1`.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        params: &[(&str, String)],
    ) -> Result<RequestBuilder> {
        let query = if params.is_empty() { String::new() } else { format!("?{}", encode_params(params)) };
        let url = format!("{}/api/v1{path}{query}", self.address.url.trim_end_matches('/'));
        self.request_to(method, &url).await
    }

    /// A request with the credentials and the tenant.
    pub async fn request_to(&self, method: Method, url: &str) -> Result<RequestBuilder> {
        if let Some(pause) = self.retry_after.take() {
            tokio::time::sleep(pause).await;
        }
        let request = self.client.request(method, url).await.map_err(|e| self.error(Fault::Permanent, e))?;
        let request = request.header(USER_AGENT, concat!("Koios/", env!("CARGO_PKG_VERSION")));
        Ok(self
            .address
            .tenant
            .iter()
            .fold(request, |request, tenant| request.header("X-Scope-OrgID", tenant)))
    }

    /// Waits for the server, but not for ever.
    pub async fn wait<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let silent = |_| self.error(Fault::Temporary, format!("no answer for {} s", SILENCE_MAX.as_secs()));
        tokio::time::timeout(SILENCE_MAX, work).await.map_err(silent)
    }

    /// Sends a request. Each status but success is an error.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response> {
        let response = self.wait(self.client.send(request)).await?.map_err(|e| {
            let why = reason(&e);
            let is_permanent = e.is_builder() || WRONG_SETTINGS.iter().any(|words| why.contains(words));
            self.error(if is_permanent { Fault::Permanent } else { Fault::Temporary }, why)
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        self.retry_after.set(seconds.map(|seconds| Duration::from_secs(RETRY_AFTER_MAX_S.min(seconds))));
        let body = self.wait(read_body(response, ERROR_BYTES_MAX)).await?.unwrap_or_default();
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        let text = String::from_utf8_lossy(&body);
        let fault = match status.as_u16() {
            _ if text.contains("-denyQueriesOutsideRetention") => Fault::Expired,
            _ if text.contains("admin APIs disabled") => Fault::Permanent,
            400 | 413 | 422 => Fault::Refused,
            404 | 405 | 501 => Fault::NoRoute,
            408 | 429 | 500.. => Fault::Temporary,
            _ => Fault::Permanent,
        };
        let why = format!("status {}: {}", status.as_u16(), json["error"].as_str().unwrap_or(&text));
        Err(match status.as_u16() {
            401 | 403 => self
                .error(fault, why)
                .advise(&format!("Check the credentials in {}", self.address.config_flag)),
            _ => self.error(fault, why),
        })
    }

    pub async fn get(&self, path: &str, params: &[(&str, String)]) -> Result<Response> {
        self.send(self.request(Method::GET, path, params).await?).await
    }

    /// The next piece of a body.
    pub async fn piece(&self, response: &mut Response) -> Result<Option<Bytes>> {
        self.wait(koios_http_client::body::next_piece(response))
            .await?
            .map_err(|e| self.error(Fault::Temporary, reason(&e)))
    }

    /// A whole body.
    pub async fn body(&self, response: Response) -> Result<Vec<u8>> {
        self.wait(read_body(response, 0)).await?.map_err(|e| match e {
            BodyError::CutOff(_) | BodyError::Gzip(_) => self.error(Fault::Temporary, e),
            _ => self.error(Fault::Refused, "the response is too large"),
        })
    }

    /// A whole body in the JSON of Prometheus' API.
    pub async fn json(&self, response: Response) -> Result<Value> {
        let json = serde_json::from_slice(&self.body(response).await?).ok();
        let why = "the response is not one of the Prometheus API. Check the port and the path of the URL";
        json.filter(|json: &Value| json["status"] == "success").ok_or_else(|| self.error(Fault::NoRoute, why))
    }
}

/// Repeats a step after temporary failures.
pub(crate) async fn retrying<T>(reporter: &dyn Reporter, step: impl AsyncFn() -> Result<T>) -> Result<T> {
    let mut retries = Retries::new();
    loop {
        match step().await {
            Ok(result) => return Ok(result),
            Err(error) => retries.pause(error, reporter).await?,
        }
    }
}

/// The repetitions of one request.
pub(crate) struct Retries {
    backoff: Backoff,
    count: u32,
}

impl Retries {
    pub fn new() -> Self {
        Self { backoff: Backoff::new(Duration::from_millis(500), Duration::from_secs(15)), count: 0 }
    }

    /// Waits if the request should be repeated, and returns its error otherwise.
    pub async fn pause(&mut self, error: TransferError, reporter: &dyn Reporter) -> Result {
        if error.fault() != Fault::Temporary {
            return Err(error);
        }
        if self.count == RETRIES_MAX {
            return Err(error.advise("When that is mended, run the same command again"));
        }
        self.count += 1;
        reporter.note(&error.advise(&format!("Trying again, {} of {RETRIES_MAX}", self.count)).to_string());
        tokio::time::sleep(self.backoff.next_pause()).await;
        Ok(())
    }
}
