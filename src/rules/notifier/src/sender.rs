//! The task that empties the queue of one Alertmanager, one request at a time.
//!
//! A request without an answer, or with status 408, 429 or 5xx, is repeated after a growing pause. One with status 400 or 413
//! is repeated in halves, so that an alert is dropped only for its own content. A closed sender
//! goes on until its queue is empty or a request fails. An idle one sends an empty list when `check` asks for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use koios_config::AlertmanagerConfig;
use koios_http_client::HttpClient;
use koios_http_client::aws::Signer;
use koios_http_client::body::read_body;
use koios_http_client::http_client::reason;
use koios_http_client::loopback_relay::LoopbackRelay;
use koios_model::Clock;
use koios_runtime::Backoff;
use parking_lot::Mutex;
use reqwest::header::{CONTENT_TYPE, USER_AGENT};
use reqwest::{Method, RequestBuilder};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::delivery::Undeliverable;
use crate::metrics::DeliveryMetrics;
use crate::queue::{AlertQueue, QUEUE_FULL, QueuedAlert};

const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Time without a request after which `check` has one sent, nanoseconds.
const PROBE_INTERVAL_NS: u64 = 10_000_000_000;
/// Maximum size of a response that is shown in the log, bytes.
const RESPONSE_MAX: u64 = 2048;

/// The HTTP client of a set of Alertmanagers.
pub(crate) struct AlertClient {
    pub http: Arc<HttpClient>,
    signer: Option<Signer>,
    timeout: Duration,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("{0}")]
    Temporary(String),
    #[error("{0}")]
    Rejected(String),
    /// The cause may be the size of the request, or one of its alerts.
    #[error("{0}")]
    Content(String),
}

impl AlertClient {
    pub fn new(
        config: &AlertmanagerConfig,
        clock: &Arc<dyn Clock>,
        relay: Option<Arc<LoopbackRelay>>,
    ) -> Self {
        Self {
            http: HttpClient::new(config.targets.http.clone(), clock.clone()).with_relay(relay).into(),
            signer: config.sigv4.as_ref().map(|sigv4| Signer::new(sigv4, clock.clone())),
            timeout: Duration::from_millis(config.timeout_ms as u64),
        }
    }

    /// Returns the body of the response.
    pub async fn post_in_time(&self, url: &str, body: String) -> Result<String, SendError> {
        self.send_in_time(Method::POST, url, body, RESPONSE_MAX).await
    }

    /// Returns the body of the response, or an empty text if that has more than `bytes_max`.
    pub async fn send_in_time(
        &self,
        method: Method,
        url: &str,
        body: String,
        bytes_max: u64,
    ) -> Result<String, SendError> {
        let sent = tokio::time::timeout(self.timeout, self.send(method, url, body, bytes_max)).await;
        sent.unwrap_or_else(|_| Err(SendError::Temporary(format!("no answer within {:?}", self.timeout))))
    }

    async fn send(
        &self,
        method: Method,
        url: &str,
        body: String,
        bytes_max: u64,
    ) -> Result<String, SendError> {
        let request = self.http.request(method, url).await;
        let request = request
            .map_err(|e| SendError::Temporary(e.to_string()))?
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, concat!("Koios/", env!("CARGO_PKG_VERSION")))
            .body(body);
        let (client, request) = request.build_split();
        let mut request = request.map_err(|e| SendError::Rejected(reason(&e)))?;
        if let Some(signer) = &self.signer {
            // The default service of Prometheus: Amazon's managed one.
            signer.sign(&mut request, "aps").await.map_err(|e| SendError::Temporary(e.to_string()))?;
        }
        let response = self.http.send_repeatable(RequestBuilder::from_parts(client, request)).await;
        let response = response.map_err(|e| SendError::Temporary(reason(&e)))?;
        let status = response.status();
        let text = read_body(response, if status.is_success() { bytes_max } else { RESPONSE_MAX })
            .await
            .unwrap_or_default();
        let why = || format!("HTTP status {status} {}", String::from_utf8_lossy(&text).trim());
        match status.as_u16() {
            200..300 => Ok(String::from_utf8_lossy(&text).into_owned()),
            408 | 429 | 500.. => Err(SendError::Temporary(why())),
            400 | 413 | 422 => Err(SendError::Content(why())),
            _ => Err(SendError::Rejected(why())),
        }
    }
}

/// The end of a request.
pub(crate) struct LastRequest {
    /// Monotonic nanoseconds.
    at_ns: u64,
    error: Option<String>,
}

/// What the notifier shares with the task.
pub(crate) struct AlertSender {
    pub url: String,
    pub queue: Mutex<AlertQueue>,
    pub metrics: Arc<DeliveryMetrics>,
    pub last_request: Mutex<Option<LastRequest>>,
    pub wants_probe: AtomicBool,
    pub pushed: Notify,
    pub closed: CancellationToken,
}

impl AlertSender {
    pub fn push(&self, alerts: &[QueuedAlert]) {
        let dropped = self.queue.lock().push(alerts);
        self.count_dropped(dropped, QUEUE_FULL);
        self.pushed.notify_one();
    }

    /// Fails if the last request has failed, or while firing alerts that were dropped have not been sent again.
    pub fn check(&self, clock: &dyn Clock) -> Result<(), Undeliverable> {
        if let Some(error) = self.last_error(clock.mono_ns()).flatten() {
            return Err(Undeliverable::Failing { url: self.url.clone(), error });
        }
        let error = self.queue.lock().undelivered(clock.now_ms());
        error.map_or(Ok(()), |error| Err(Undeliverable::Dropped { url: self.url.clone(), error }))
    }

    /// The error of the last request; `None` before the first. Has an empty one sent if the last was long ago.
    pub fn last_error(&self, now_ns: u64) -> Option<Option<String>> {
        let last = self.last_request.lock();
        if last.as_ref().is_none_or(|last| now_ns.saturating_sub(last.at_ns) >= PROBE_INTERVAL_NS) {
            self.wants_probe.store(true, Ordering::Release);
            self.pushed.notify_one();
        }
        last.as_ref().map(|last| last.error.clone())
    }

    async fn send(
        &self,
        client: &AlertClient,
        batch: &[QueuedAlert],
        clock: &dyn Clock,
    ) -> Result<(), SendError> {
        let body = format!("[{}]", Vec::from_iter(batch.iter().map(|alert| &*alert.json)).join(","));
        let result = client.post_in_time(&self.url, body).await.map(drop);
        let error = result.as_ref().err().map(SendError::to_string);
        *self.last_request.lock() = Some(LastRequest { at_ns: clock.mono_ns(), error });
        self.wants_probe.store(false, Ordering::Release);
        result
    }

    fn count_dropped(&self, count: usize, err: &str) {
        if count > 0 {
            self.metrics.dropped.inc_by(count as u64);
            self.log_drops(Some(err));
        }
    }

    fn log_drops(&self, why: Option<&str>) {
        koios_telemetry::log_state!(why, "alerts dropped", alertmanager = self.url);
    }

    pub async fn run(self: Arc<Self>, client: Arc<AlertClient>, batch_size: usize, clock: Arc<dyn Clock>) {
        let (mut backoff, mut size) = (Backoff::new(PAUSE_MIN, PAUSE_MAX), batch_size);
        loop {
            // Read before the queue, so that no alert from before the close is missed.
            let was_closed = self.closed.is_cancelled();
            let (batch, expired) = self.queue.lock().take_batch(size, clock.now_ms());
            self.count_dropped(expired, "they expired in the queue");
            if batch.is_empty() {
                if was_closed {
                    return;
                }
                if self.wants_probe.load(Ordering::Acquire) {
                    self.closed.run_until_cancelled(self.send(&client, &[], &*clock)).await;
                } else {
                    self.closed.run_until_cancelled(self.pushed.notified()).await;
                }
                continue;
            }
            let (start_ns, count) = (clock.mono_ns(), batch.len());
            let sent = self.send(&client, &batch, &*clock).await;
            let temporary = sent.as_ref().err().filter(|error| matches!(error, SendError::Temporary(_)));
            koios_telemetry::log_state!(temporary, "cannot send alerts; retrying", alertmanager = self.url);
            let Err(error) = sent else {
                self.metrics.record_latency((clock.mono_ns() - start_ns) as f64 / 1e9);
                self.metrics.sent.inc_by(count as u64);
                backoff.reset();
                size = size.saturating_mul(2).min(batch_size);
                let mut queue = self.queue.lock();
                queue.record_delivered(&batch);
                self.log_drops(queue.undelivered(clock.now_ms()).as_deref());
                continue;
            };
            self.metrics.errors.inc_by(count as u64);
            match error {
                SendError::Content(err) if count > 1 => {
                    size = count / 2;
                    let dropped = self.queue.lock().put_back(batch, clock.now_ms());
                    self.count_dropped(dropped, &err);
                }
                SendError::Rejected(err) | SendError::Content(err) => {
                    batch.iter().for_each(|alert| self.queue.lock().record_dropped(alert, &err));
                    self.count_dropped(count, &err);
                }
                SendError::Temporary(err) if self.closed.is_cancelled() => {
                    return self.count_dropped(count + self.queue.lock().len(), &err);
                }
                SendError::Temporary(err) => {
                    let dropped = self.queue.lock().put_back(batch, clock.now_ms());
                    self.count_dropped(dropped, &err);
                    self.closed.run_until_cancelled(backoff.wait()).await;
                }
            }
        }
    }
}
