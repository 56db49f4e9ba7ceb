//! The receiver of a queue over HTTP: headers, logins, the time limit, and what is read of a response.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use koios_config::{
    AzureAd, AzureCloud, AzureMethod, HttpClientConfig, RemoteWriteConfig, RemoteWriteProtocol,
};
use koios_http_client::aws::Signer;
use koios_http_client::credentials::{CredentialCache, Token};
use koios_http_client::http_client::{read_secret, reason};
use koios_http_client::tokens::TokenClient;
use koios_http_client::{ApiError, HttpClient, azure};
use koios_model::Clock;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{
    AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderValue, RETRY_AFTER, USER_AGENT,
};
use reqwest::{Method, RequestBuilder};

use super::{PostError, Receiver, Response};

/// How much of the body of a response is kept, bytes.
const TEXT_MAX: usize = 1024;
/// The longest pause that a receiver can ask for, seconds.
const RETRY_AFTER_MAX_S: u64 = 3600;
const GOOGLE_SCOPE: &str = "https://www.googleapis.com/auth/monitoring.write";
const WRITTEN: [&str; 3] = [
    "x-prometheus-remote-write-samples-written",
    "x-prometheus-remote-write-histograms-written",
    "x-prometheus-remote-write-exemplars-written",
];

/// Sends the requests of one entry of `remote_write:`.
pub struct HttpReceiver {
    config: RemoteWriteConfig,
    clock: Arc<dyn Clock>,
    http: HttpClient,
    signer: Option<Signer>,
    /// For the token endpoints of Azure and Google.
    login_http: HttpClient,
    token: CredentialCache<String>,
}

/// Gives each connection the addresses of a host from a random one on.
struct RandomAddress;

impl Resolve for RandomAddress {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let mut addresses = Vec::from_iter(tokio::net::lookup_host((name.as_str(), 0)).await?);
            let first = RandomState::new().hash_one(()) as usize % addresses.len().max(1);
            addresses.rotate_left(first);
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

impl HttpReceiver {
    /// Reads files and connects at the first request.
    pub fn new(config: &RemoteWriteConfig, clock: Arc<dyn Clock>) -> Self {
        let (connections, is_random) = (config.queue.max_shards as usize, config.round_robin_dns);
        let http = HttpClient::new(config.http.clone(), clock.clone()).with_settings(move |builder| {
            let builder = builder.pool_max_idle_per_host(connections);
            if is_random { builder.dns_resolver(Arc::new(RandomAddress)) } else { builder }
        });
        let mut login = HttpClientConfig::default();
        login.proxy.from_environment = true;
        Self {
            config: config.clone(),
            http,
            signer: config.sigv4.as_ref().map(|sigv4| Signer::new(sigv4, clock.clone())),
            login_http: HttpClient::new(login, clock.clone()),
            token: CredentialCache::new(clock.clone()),
            clock,
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.config.remote_timeout_ms.unsigned_abs())
    }

    async fn request(&self, body: Bytes, attempt: u32) -> Result<RequestBuilder, ApiError> {
        let (content_type, version) = match self.config.protocol {
            RemoteWriteProtocol::V1 => ("application/x-protobuf", "0.1.0"),
            RemoteWriteProtocol::V2 => {
                ("application/x-protobuf;proto=io.prometheus.write.v2.Request", "2.0.0")
            }
        };
        let mut request = self.http.request(Method::POST, self.config.url.reveal()).await?;
        for (name, value) in &self.config.headers {
            request = request.header(name, value);
        }
        if attempt > 0 {
            request = request.header("retry-attempt", attempt);
        }
        let request = request
            .header(CONTENT_ENCODING, "snappy")
            .header(CONTENT_TYPE, content_type)
            .header(USER_AGENT, concat!("Koios/", env!("CARGO_PKG_VERSION")))
            .header("x-prometheus-remote-write-version", version);
        let (client, request) = request.body(body).build_split();
        let mut request = request?;
        if self.config.azure_ad.is_some() || self.config.google_iam.is_some() {
            let token = self.token.get_or(Box::pin(self.log_in())).await?;
            let mut value = HeaderValue::from_str(&token).map_err(|_| "the token has a control character")?;
            value.set_sensitive(true);
            request.headers_mut().insert(AUTHORIZATION, value);
        }
        if let Some(signer) = &self.signer {
            // The default service of Prometheus: Amazon's managed one.
            signer.sign(&mut request, "aps").await?;
        }
        Ok(RequestBuilder::from_parts(client, request))
    }

    async fn log_in(&self) -> Result<Token, ApiError> {
        let tokens = TokenClient { http: &self.login_http, clock: &self.clock, timeout: self.timeout() };
        if let Some(config) = &self.config.azure_ad {
            return tokens.azure(&azure_login(config)?).await;
        }
        let file = self.config.google_iam.as_ref().and_then(|google| google.credentials_file.as_ref());
        tokens.google(file.map(|path| path.to_string_lossy().into_owned()), GOOGLE_SCOPE).await
    }

    async fn exchange(&self, body: Bytes, attempt: u32) -> Result<Response, PostError> {
        let request = self.request(body, attempt).await.map_err(|e| PostError::Login(e.to_string()))?;
        let mut response =
            self.http.send_repeatable(request).await.map_err(|e| PostError::Transport(reason(&e)))?;
        let (status, mut text) = (response.status().as_u16(), Vec::new());
        while text.len() < TEXT_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            text.extend(chunk.iter().take(TEXT_MAX - text.len()));
        }
        if matches!(status, 401 | 403) {
            self.token.clear();
            self.signer.iter().for_each(Signer::forget_credentials);
        }
        let headers = response.headers();
        let written = WRITTEN.map(|name| header(headers, name)?.parse().ok());
        Ok(Response {
            status,
            text: koios_http_client::body::error_text(&text, response.url()),
            retry_after: header(headers, RETRY_AFTER.as_str())
                .and_then(|text| retry_after(text, self.clock.now_ms())),
            written: written.iter().any(Option::is_some).then(|| written.map(Option::unwrap_or_default)),
        })
    }
}

#[async_trait]
impl Receiver for HttpReceiver {
    async fn post(&self, body: Bytes, attempt: u32) -> Result<Response, PostError> {
        let late =
            |_| PostError::Transport(format!("no answer within the remote_timeout of {:?}", self.timeout()));
        tokio::time::timeout(self.timeout(), self.exchange(body, attempt)).await.map_err(late)?
    }
}

fn azure_login(config: &AzureAd) -> Result<azure::Login, ApiError> {
    let (authority, resource) = match config.cloud {
        AzureCloud::Public => (azure::PUBLIC_AUTHORITY, "https://monitor.azure.com/"),
        AzureCloud::China => (azure::CHINA_AUTHORITY, "https://monitor.azure.cn/"),
        AzureCloud::Government => (azure::GOVERNMENT_AUTHORITY, "https://monitor.azure.us/"),
    };
    let names_application = !config.client_id.is_empty() && !config.tenant_id.is_empty();
    let proof = match &config.method {
        None => {
            return Err("`azuread` needs one of managed_identity, workload_identity, oauth and sdk".into());
        }
        Some(AzureMethod::ManagedIdentity) => azure::Proof::ManagedIdentity,
        Some(AzureMethod::Sdk) => azure::Proof::of_environment(String::new()),
        Some(_) if !names_application => return Err("`azuread` needs client_id and tenant_id".into()),
        Some(AzureMethod::OAuth(None)) => return Err("`azuread` needs client_secret".into()),
        Some(AzureMethod::OAuth(Some(secret))) => azure::Proof::Secret(read_secret(secret, "client secret")?),
        Some(AzureMethod::WorkloadIdentity(file)) => {
            azure::Proof::TokenFile(file.to_string_lossy().into_owned())
        }
    };
    let scope = config.scope.clone().unwrap_or_else(|| format!("{resource}/.default"));
    let login = azure::Login {
        authority,
        resource: scope.trim_end_matches("/.default").to_owned(),
        scope,
        client_id: config.client_id.clone(),
        tenant_id: config.tenant_id.clone(),
        proof,
    };
    Ok(if config.method == Some(AzureMethod::Sdk) { login.with_ids_of_environment() } else { login })
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    Some(headers.get(name)?.to_str().ok()?.trim())
}

/// The pause for a number of seconds or a date (RFC 9110, 10.2.3).
fn retry_after(text: &str, now_ms: i64) -> Option<Duration> {
    let until = || Some(chrono::DateTime::parse_from_rfc2822(text).ok()?.timestamp_millis());
    let pause = text.parse().map(Duration::from_secs).ok();
    let pause = pause.or_else(|| Some(Duration::from_millis(u64::try_from(until()? - now_ms).ok()?)))?;
    Some(pause.min(Duration::from_secs(RETRY_AFTER_MAX_S)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let texts =
            ["7", "Thu, 01 Jan 1970 00:00:09 GMT", "Thu, 01 Jan 1970 00:00:00 GMT", "99999999", "-1", "soon"];
        let seconds = texts.map(|text| retry_after(text, 1_000).map(|pause| pause.as_secs()));
        assert_eq!(seconds, [Some(7), Some(8), None, Some(3600), None, None]);
    }
}
