//! Fetches one scrape over the network, with limits for everything.
//!
//! Owns request headers, the deadline, and checks of status and content type. The body is read by `koios_http_client::body`
//! within the job's `body_size_limit`. Invariant: a malicious response only fails its own scrape.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use koios_config::{EscapingScheme, ScrapeConfig, ScrapeProtocol};
use koios_http_client::body::{BodyError, read_into};
use koios_http_client::contact::{Contact, report_contact};
use koios_http_client::http_client::{HttpClient, reason};
use koios_model::{Clock, MemoryUse};
use parking_lot::Mutex;
use reqwest::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE, HeaderName, USER_AGENT};
use reqwest::{Method, Response};

use crate::host_limiter::HostLimiter;
use crate::ingest::ScrapeFailure;
use crate::page::{Page, SPARE_BUFFERS};
use crate::parse::ExpositionFormat;
use crate::schedule::tick_ms;
use crate::target::Target;

/// Maximum number of Unix sockets of a job whose connections are kept.
const SOCKETS_MAX: usize = 1024;
/// A connection whose packets are not acknowledged for a third of the timeout, and at least this long, is replaced.
const SILENCE_MIN: Duration = Duration::from_millis(300);
/// Prometheus' header that tells the target the scrape timeout.
const TIMEOUT_HEADER: HeaderName = HeaderName::from_static("x-prometheus-scrape-timeout-seconds");

/// Result of one fetch.
#[derive(Debug)]
pub struct FetchResult {
    /// The decompressed body with its format, or the error.
    pub body: Result<Page, ScrapeFailure>,
    /// Duration in seconds.
    pub seconds: f64,
}

/// Gets the metrics of a target in the text format without HTTP. `None` if the target is scraped as usual.
pub type DirectFetch =
    Arc<dyn Fn(&Target) -> Option<BoxFuture<'static, Result<Vec<u8>, ScrapeFailure>>> + Send + Sync>;

/// Fetches the metrics of the targets of one job.
pub struct Fetcher {
    http: Arc<HttpClient>,
    /// One client for each Unix socket, because a client shares its connections by host name.
    by_socket: Mutex<HashMap<PathBuf, Arc<HttpClient>>>,
    host_limiter: HostLimiter,
    clock: Arc<dyn Clock>,
    accept: String,
    accept_encoding: &'static str,
    fallback: Option<ScrapeProtocol>,
    body_limit: u64,
    silence_max: Duration,
    direct: Option<DirectFetch>,
}

impl Fetcher {
    /// A fetcher for the targets of `job`.
    pub fn new(job: &ScrapeConfig, clock: Arc<dyn Clock>) -> Self {
        let silence_max = Duration::from_millis(job.scrape_timeout_ms.unsigned_abs() / 3).max(SILENCE_MIN);
        let http = HttpClient::new(job.http.clone(), clock.clone());
        Self {
            http: Arc::new(http.with_settings(move |builder| report_contact(builder, silence_max))),
            silence_max,
            by_socket: Mutex::default(),
            host_limiter: HostLimiter::default(),
            clock,
            accept: accept_header(&job.scrape_protocols, job.escaping_scheme),
            accept_encoding: if job.enable_compression { "gzip" } else { "identity" },
            fallback: job.fallback_scrape_protocol,
            body_limit: job.limits.body_size,
            direct: None,
        }
    }

    /// Tries `direct` before each request.
    #[must_use]
    pub fn with_direct(self, direct: DirectFetch) -> Self {
        Self { direct: Some(direct), ..self }
    }

    /// Scrapes a target once. Timeout and duration begin after the wait for a connection, which is at most a tick.
    pub async fn fetch(&self, target: &Target, timeout_ms: i64) -> FetchResult {
        self.fetch_within(target, timeout_ms, MemoryUse::default(), &Contact::default()).await
    }

    /// Like `fetch`, and charges the page to `memory`. In the end, `contact` is not connected if the cause of a failure may
    /// lie with this node or its network.
    pub async fn fetch_within(
        &self,
        target: &Target,
        timeout_ms: i64,
        memory: MemoryUse,
        contact: &Contact,
    ) -> FetchResult {
        let tick = Duration::from_millis(tick_ms(target.interval_ms) as u64);
        let _permit = self.host_limiter.wait(target.host(), tick).await;
        let start = self.clock.mono_ns();
        let deadline = Duration::from_millis(timeout_ms.max(1) as u64);
        let mut has_responded = false;
        let body =
            tokio::time::timeout(deadline, self.get(target, memory, contact, &mut has_responded)).await;
        let body = body.unwrap_or_else(|_| {
            let cause = format!("Get \"{}\": context deadline exceeded", target.url);
            Err(ScrapeFailure { may_be_of_node: has_responded, ..cause.into() })
        });
        let seconds = self.clock.mono_ns().saturating_sub(start) as f64 / 1e9;
        FetchResult { body, seconds }
    }

    fn client(&self, target: &Target) -> Arc<HttpClient> {
        let Some(path) = &target.unix_socket else { return self.http.clone() };
        let mut clients = self.by_socket.lock();
        if clients.len() >= SOCKETS_MAX && !clients.contains_key(path) {
            clients.clear();
        }
        clients.entry(path.clone()).or_insert_with(|| Arc::new(self.http.through_socket(path))).clone()
    }

    /// Sends the request, and again whenever the network is silent. The caller sets the time limit.
    async fn send(&self, target: &Target, contact: &Contact) -> Result<Response, String> {
        let client = self.client(target);
        let mut is_first = true;
        loop {
            let request =
                client.request(Method::GET, target.url.reveal()).await.map_err(|e| e.to_string())?;
            let request = request
                .header(ACCEPT, &self.accept)
                .header(ACCEPT_ENCODING, self.accept_encoding)
                .header(USER_AGENT, concat!("Koios/", env!("CARGO_PKG_VERSION")))
                .header(TIMEOUT_HEADER, (target.timeout_ms as f64 / 1000.0).to_string());
            // An idle connection counts until one has turned out to be dead.
            contact.set_connected(std::mem::take(&mut is_first));
            let sent_ns = self.clock.mono_ns();
            let response = contact.watch(client.send(request)).await;
            contact.set_connected(response.is_ok());
            let waited = Duration::from_nanos(self.clock.mono_ns().saturating_sub(sent_ns));
            match response {
                Err(e) if e.is_timeout() && waited >= self.silence_max / 2 => {}
                response => return response.map_err(|e| reason(&e)),
            }
        }
    }

    async fn get(
        &self,
        target: &Target,
        memory: MemoryUse,
        contact: &Contact,
        has_responded: &mut bool,
    ) -> Result<Page, ScrapeFailure> {
        if let Some(text) = self.direct.as_ref().and_then(|direct| direct(target)) {
            contact.set_connected(true);
            let bytes = text.await.inspect_err(|_| contact.set_connected(false))?;
            return Ok(Page { bytes, format: ExpositionFormat::Text });
        }
        let response = self.send(target, contact).await;
        let response = response.map_err(|why| format!("Get \"{}\": {why}", target.url))?;
        *has_responded = true;
        if response.status() != reqwest::StatusCode::OK {
            let cause = format!("server returned HTTP status {}", response.status());
            return Err(ScrapeFailure {
                may_be_of_node: matches!(response.status().as_u16(), 401 | 403 | 407),
                ..cause.into()
            });
        }
        let content_type = response.headers().get(CONTENT_TYPE).and_then(|v| v.to_str().ok());
        let format = ExpositionFormat::from_content_type(content_type, self.fallback);
        let bytes = read_into(response, self.body_limit, SPARE_BUFFERS.take(), memory).await;
        contact.set_connected(!matches!(bytes, Err(BodyError::NoMemory(_))));
        let bytes = bytes?;
        // A target that has no metrics yet is up, whatever the content type.
        let format = if bytes.is_empty() { ExpositionFormat::Text } else { format? };
        Ok(Page { bytes, format })
    }
}

impl From<BodyError> for ScrapeFailure {
    fn from(error: BodyError) -> Self {
        Self::of_fetch(error.to_string(), error.is_too_big())
    }
}

/// Value of `Accept`: best format first, with weights decreasing from 0.6 (as in Prometheus).
fn accept_header(protocols: &[ScrapeProtocol], escaping: EscapingScheme) -> String {
    let mut parts = Vec::new();
    let mut weight = 6;
    for protocol in protocols {
        let media = match protocol {
            ScrapeProtocol::PrometheusProto => {
                "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited"
            }
            ScrapeProtocol::PrometheusText004 => "text/plain;version=0.0.4",
            ScrapeProtocol::PrometheusText100 => "text/plain;version=1.0.0",
            ScrapeProtocol::OpenMetrics001 => "application/openmetrics-text;version=0.0.1",
            ScrapeProtocol::OpenMetrics100 => "application/openmetrics-text;version=1.0.0",
        };
        let negotiates =
            matches!(protocol, ScrapeProtocol::PrometheusText100 | ScrapeProtocol::OpenMetrics100);
        let escape = if negotiates { format!(";escaping={}", escaping.as_str()) } else { String::new() };
        parts.push(format!("{media}{escape};q=0.{weight}"));
        weight -= 1;
    }
    parts.push(format!("*/*;q=0.{weight}"));
    parts.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_is_prometheus() {
        assert_eq!(
            accept_header(&ScrapeProtocol::DEFAULT, EscapingScheme::AllowUtf8),
            "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
             application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,\
             text/plain;version=0.0.4;q=0.3,*/*;q=0.2"
        );
    }
}
