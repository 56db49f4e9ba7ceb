//! The spans that have ended and wait for the collector.
//!
//! Bound: `SPANS_MAX` spans, and those of one request to the collector. Spans stay while the collector is away; when the queue
//! is full, new ones are dropped and counted.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use koios_config::TracingConfig;
use koios_runtime::until_tick;
use koios_telemetry::MetricWriter;
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Span, SpanData, SpanProcessor};
use parking_lot::{Mutex, RwLock};

use crate::collector::{Collector, SendError};

const SPANS_MAX: usize = 8192;
/// Most spans in one request. Collectors take 4 MiB.
const BATCH_MAX: usize = 512;
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// See the module documentation.
#[derive(Default)]
pub(crate) struct SpanQueue {
    /// `None` while no traces are sent.
    pub collector: RwLock<Option<Arc<Collector>>>,
    spans: Mutex<VecDeque<SpanData>>,
    /// The attributes of this process.
    resource: OnceLock<Vec<KeyValue>>,
    sent: AtomicU64,
    dropped: AtomicU64,
}

impl SpanQueue {
    pub fn configure(&self, config: Option<TracingConfig>) {
        let mut collector = self.collector.write();
        if collector.as_ref().map(|collector| &collector.config) != config.as_ref() {
            *collector = config.map(|config| Arc::new(Collector::new(config)));
        }
    }

    pub fn describe(&self, node: &str, version: &str) {
        let attributes =
            [("service.name", "koios"), ("service.instance.id", node), ("service.version", version)];
        let _ = self.resource.set(attributes.map(|(key, value)| KeyValue::new(key, value.to_owned())).into());
    }

    pub fn export_metrics(&self, metrics: &mut MetricWriter) {
        for (outcome, count) in [("sent", &self.sent), ("dropped", &self.dropped)] {
            let help = "Total number of spans of traces by result: sent to the collector, or dropped.";
            metrics.counter(
                "koios_trace_spans_total",
                help,
                &[("outcome", outcome)],
                count.load(Ordering::Relaxed) as f64,
            );
        }
    }

    /// Sends spans for ever. A failure is logged when it begins.
    pub async fn run(self: Arc<Self>) {
        let mut is_failing = false;
        loop {
            tokio::time::sleep(if is_failing { RETRY_PAUSE } else { until_tick(INTERVAL) }).await;
            let sent = self.send_all().await;
            if !matches!(sent, Ok(0)) {
                is_failing = sent.is_err();
                koios_telemetry::log_state!(
                    sent.err(),
                    "cannot send traces. Check `endpoint`, `client_type` and `insecure` of `tracing`"
                );
            }
        }
    }

    pub async fn flush(&self) {
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.send_all()).await;
    }

    /// Sends until the queue is empty. Returns the number of spans.
    async fn send_all(&self) -> Result<usize, SendError> {
        let mut sent = 0;
        loop {
            let batch = Vec::from_iter(std::iter::from_fn(|| self.spans.lock().pop_front()).take(BATCH_MAX));
            let (count, collector) = (batch.len(), self.collector.read().clone());
            let Some(collector) = collector.filter(|_| count > 0) else { return Ok(sent) };
            match collector.send(batch.clone(), self.resource.get().map_or(&[], Vec::as_slice)).await {
                Ok(()) => self.sent.fetch_add(count as u64, Ordering::Relaxed),
                Err(error @ SendError::Unavailable(_)) => {
                    batch.into_iter().rev().for_each(|span| self.spans.lock().push_front(span));
                    return Err(error);
                }
                Err(error) => {
                    self.dropped.fetch_add(count as u64, Ordering::Relaxed);
                    return Err(error);
                }
            };
            sent += count;
        }
    }
}

/// Gives the queue the spans of the SDK.
pub(crate) struct QueueProcessor(pub Arc<SpanQueue>);

impl std::fmt::Debug for QueueProcessor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("QueueProcessor")
    }
}

impl SpanProcessor for QueueProcessor {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        let mut spans = self.0.spans.lock();
        if spans.len() < SPANS_MAX {
            spans.push_back(span);
        } else {
            self.0.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}
