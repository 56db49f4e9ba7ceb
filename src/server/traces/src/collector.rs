//! Sends spans to a collector, by OTLP over HTTP or gRPC.
//!
//! Both go through the HTTP client that has all of `tls_config`. A gRPC call is one POST over HTTP/2.

use std::io::Write;
use std::time::Duration;

use flate2::write::GzEncoder;
use http_body_util::{BodyExt, Limited};
use koios_config::TracingConfig;
use koios_http_client::HttpClient;
use koios_http_client::http_client::reason;
use koios_model::SystemClock;
use opentelemetry::KeyValue;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SpanData;
use prost::Message;

const GRPC_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
pub(crate) const HTTP_PATH: &str = "/v1/traces";
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The statuses after which the OTLP specification asks for a retry.
const RETRY_HTTP: [u16; 4] = [429, 502, 503, 504];
const RETRY_GRPC: [&str; 6] = ["1", "4", "10", "11", "14", "15"];

/// Why spans are not sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    /// A retry can help.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Refused(String),
}

impl SendError {
    fn new(why: String, is_temporary: bool) -> Self {
        if is_temporary { Self::Unavailable(why) } else { Self::Refused(why) }
    }
}

pub(crate) struct Collector {
    pub config: TracingConfig,
    client: HttpClient,
}

/// The endpoint is `host:port` in Prometheus and Thanos. A URL, as the SDKs take it, works too.
fn url(config: &TracingConfig) -> String {
    let default_scheme = if config.insecure { "http" } else { "https" };
    let (scheme, rest) = config.endpoint.split_once("://").unwrap_or((default_scheme, &config.endpoint));
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    match path {
        _ if config.grpc => format!("{scheme}://{host}{GRPC_PATH}"),
        "" | "/" => format!("{scheme}://{host}{HTTP_PATH}"),
        _ => format!("{scheme}://{host}{path}"),
    }
}

impl Collector {
    pub fn new(config: TracingConfig) -> Self {
        let client = HttpClient::new(config.http.clone(), SystemClock::shared());
        Self { client: if config.grpc { client.only_http2() } else { client }, config }
    }

    fn body(&self, spans: Vec<SpanData>, process: &[KeyValue]) -> std::io::Result<Vec<u8>> {
        let configured =
            self.config.resource.iter().map(|(key, value)| KeyValue::new(key.clone(), value.clone()));
        let resource =
            Resource::builder_empty().with_attributes(process.to_vec()).with_attributes(configured).build();
        let resource_spans = group_spans_by_resource_and_scope(spans, &(&resource).into());
        let mut body = ExportTraceServiceRequest { resource_spans }.encode_to_vec();
        if self.config.gzip {
            let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(&body)?;
            body = encoder.finish()?;
        }
        if self.config.grpc {
            body = [&[u8::from(self.config.gzip)][..], &(body.len() as u32).to_be_bytes(), &body].concat();
        }
        Ok(body)
    }

    pub async fn send(&self, spans: Vec<SpanData>, process: &[KeyValue]) -> Result<(), SendError> {
        let config = &self.config;
        let body = self.body(spans, process).map_err(|e| SendError::Refused(e.to_string()))?;
        let request = self.client.request(reqwest::Method::POST, &url(config)).await;
        let request = request.map_err(|e| SendError::Unavailable(e.to_string()))?;
        let (request, encoding) = if config.grpc {
            (request.header("content-type", "application/grpc").header("te", "trailers"), "grpc-encoding")
        } else {
            (request.header("content-type", "application/x-protobuf"), "content-encoding")
        };
        let request = if config.gzip { request.header(encoding, "gzip") } else { request };
        let response =
            request.timeout(Duration::from_millis(config.timeout_ms as u64)).body(body).send().await;
        let response = response.map_err(|e| SendError::Unavailable(reason(&e.without_url())))?;
        let (head, body) = http::Response::from(response).into_parts();
        if !head.status.is_success() {
            let why = format!("the collector answers {}", head.status);
            return Err(SendError::new(why, RETRY_HTTP.contains(&head.status.as_u16())));
        }
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let body = body
            .map_err(|e| SendError::Refused(format!("the response of the collector cannot be read: {e}")))?;
        let trailer =
            |name: &str| body.trailers().unwrap_or(&head.headers).get(name).and_then(|v| v.to_str().ok());
        match trailer("grpc-status").unwrap_or("none") {
            status if status == "0" || !config.grpc => Ok(()),
            status => {
                let message = trailer("grpc-message").unwrap_or_default().replace("%20", " ");
                let why = format!("the collector answers with gRPC status {status}: {message}");
                Err(SendError::new(why, RETRY_GRPC.contains(&status)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_as_people_write_them() {
        for (section, want) in [
            ("endpoint: 'a:4317'", format!("https://a:4317{GRPC_PATH}")),
            ("endpoint: 'http://a:4317/'", format!("http://a:4317{GRPC_PATH}")),
            ("endpoint: 'a:4318', client_type: http, insecure: true", "http://a:4318/v1/traces".to_owned()),
            (
                "endpoint: 'https://a/otlp/v1/traces', client_type: http",
                "https://a/otlp/v1/traces".to_owned(),
            ),
        ] {
            assert_eq!(
                url(&koios_config::parse(&format!("tracing: {{{section}}}"), "").unwrap().tracing.unwrap()),
                want
            );
        }
    }
}
