//! `prometheus_http_*`: requests by route, with the labels and buckets of Prometheus.
//!
//! A request is recorded when its response has been sent. Paths without a route are not recorded, so clients cannot
//! create series.

use std::pin::Pin;
use std::task::{Context, Poll};

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::middleware::Next;
use actix_web::{Error, web};
use koios_telemetry::{CounterVec, Histogram, HistogramVec, Registry};

use crate::api_state::ApiState;

/// Counts, durations and response sizes of requests.
pub struct RequestMetrics {
    requests: CounterVec,
    seconds: HistogramVec,
    bytes: HistogramVec,
    /// The seconds of all queries and of all writes, for `/cluster`.
    pub latencies: [Histogram; 2],
}

impl RequestMetrics {
    /// Adds the metrics to a registry.
    pub fn register(registry: &Registry) -> Self {
        Self {
            requests: registry.counter_vec(
                "prometheus_http_requests_total",
                "Answered HTTP requests.",
                &["code", "handler"],
            ),
            seconds: registry.histogram_vec(
                "prometheus_http_request_duration_seconds",
                "Time until the response was sent.",
                &["handler"],
                &[0.1, 0.2, 0.4, 1.0, 3.0, 8.0, 20.0, 60.0, 120.0],
            ),
            bytes: registry.histogram_vec(
                "prometheus_http_response_size_bytes",
                "Size of response bodies as sent.",
                &["handler"],
                &[1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9],
            ),
            latencies: std::array::from_fn(|_| Histogram::new([].into())),
        }
    }
}

struct MeasuredBody {
    body: BoxBody,
    state: web::Data<ApiState>,
    handler: String,
    status: StatusCode,
    start_ns: u64,
    bytes: usize,
}

impl MessageBody for MeasuredBody {
    type Error = Box<dyn std::error::Error>;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<web::Bytes, Self::Error>>> {
        Pin::new(&mut self.body).poll_next(cx).map_ok(|part| {
            self.bytes += part.len();
            part
        })
    }
}

impl Drop for MeasuredBody {
    fn drop(&mut self) {
        let (metrics, handler) = (&self.state.request_metrics, self.handler.as_str());
        metrics.requests.with(&[self.status.as_str(), handler]).inc();
        let ns = self.state.clock.mono_ns().saturating_sub(self.start_ns);
        metrics.seconds.with(&[handler]).observe(ns as f64 / 1e9);
        metrics.bytes.with(&[handler]).observe(self.bytes as f64);
        let [queries, writes] = &metrics.latencies;
        match handler.rsplit_once("/v1/") {
            Some((_, "query" | "query_range")) => queries.observe(ns as f64 / 1e9),
            Some((_, "write" | "push" | "receive" | "otlp" | "metrics")) => writes.observe(ns as f64 / 1e9),
            _ => {}
        }
    }
}

/// Middleware around all routes.
///
/// # Errors
/// Those of the handler.
pub async fn measure(
    state: web::Data<ApiState>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let start_ns = state.clock.mono_ns();
    let response = next.call(request).await?.map_into_boxed_body();
    let Some(pattern) = response.request().match_pattern() else { return Ok(response) };
    let (handler, status) = (pattern.replace("{name}", ":name"), response.status());
    Ok(response.map_body(|_, body| MeasuredBody { body, state, handler, status, start_ns, bytes: 0 }.boxed()))
}
