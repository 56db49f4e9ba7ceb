//! Gives each gRPC call of a client an id and a span, and continues those of a request on another node.

use hyper::Response;
use hyper::header::HeaderValue;
use koios_telemetry::requests::{Origin, ServedRequest};
use tonic::metadata::MetadataMap;
use tracing::Instrument;

/// `None` for the calls that nodes and probes send all the time for no request.
pub fn begin(path: &str, metadata: &MetadataMap, is_node: bool) -> Option<ServedRequest> {
    let header = |name: &'static str| metadata.get(name).and_then(|value| value.to_str().ok());
    let origin = if is_node || path.starts_with("/grpc.") { Origin::Peer } else { Origin::Client };
    let served = (origin == Origin::Client || ServedRequest::continues(header))
        .then(|| ServedRequest::begin(header, origin))?;
    if served.is_traced() {
        let method = &path[..path.floor_char_boundary(200)];
        let method = method.trim_start_matches('/');
        served.set_name(method.to_owned());
        served.span.record("rpc.method", method);
    }
    Some(served)
}

/// Runs a call in its span, and adds the ids to its response.
pub async fn serve<B, E>(
    served: Option<ServedRequest>,
    call: impl Future<Output = Result<Response<B>, E>>,
) -> Result<Response<B>, E> {
    let span = served.as_ref().map_or_else(tracing::Span::none, |served| served.span.clone());
    let mut response = call.instrument(span).await?;
    let Some(served) = served else { return Ok(response) };
    if response.headers().get("grpc-status").is_some_and(|status| status != "0") {
        served.span.record("otel.status_code", "error");
    }
    for (name, value) in served.headers() {
        if let Ok(value) = HeaderValue::from_str(value) {
            response.headers_mut().insert(name, value);
        }
    }
    Ok(response)
}
