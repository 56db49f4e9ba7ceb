//! Gives each request an id for its response and its log lines, and the first span of its trace.

use actix_web::Error;
use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::middleware::Next;
use koios_telemetry::requests::{Origin, ServedRequest};
use tracing::Instrument;

/// Middleware around all others.
///
/// # Errors
/// Those of the handler.
pub async fn identify<B: MessageBody + 'static>(
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<B>, Error> {
    let is_probe = request.path().ends_with("/-/healthy") || request.path().ends_with("/-/ready");
    let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    let served = ServedRequest::begin(header, if is_probe { Origin::Peer } else { Origin::Client });
    let mut response = async { next.call(request).await }.instrument(served.span.clone()).await?;
    if served.is_traced() {
        // The route, not the path: that may have anything.
        let (method, route) = (response.request().method().as_str(), response.request().match_pattern());
        served
            .set_name(route.as_ref().map_or_else(|| "HTTP".to_owned(), |route| format!("{method} {route}")));
        served.span.record("http.request.method", method).record("http.route", route);
        served.span.record("http.response.status_code", i64::from(response.status().as_u16()));
        served.span.record("otel.status_code", response.status().is_server_error().then_some("error"));
    }
    for (name, value) in served.headers() {
        if let Ok(value) = HeaderValue::from_str(value) {
            response.headers_mut().insert(HeaderName::from_static(name), value);
        }
    }
    Ok(response)
}
