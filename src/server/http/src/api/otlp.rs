//! OTLP metrics, at the paths of Prometheus, Thanos, Mimir and the OTLP specification.

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use koios_otlp::{ExportHeaders, Format, HttpReply, OtlpError};

use crate::api_state::ApiState;

/// Paths below `/api/v1`.
pub const API_PATHS: [&str; 2] = ["/otlp/v1/metrics", "/otlp"];
/// Paths outside it. With the first one, the address of a node is enough as the endpoint of a sender.
pub const OTHER_PATHS: [&str; 2] = ["/v1/metrics", "/otlp/v1/metrics"];

/// Answers POST.
pub async fn handle(state: web::Data<ApiState>, request: HttpRequest, body: web::Payload) -> HttpResponse {
    let text = |name: &str| request.headers().get(name).map_or("", |value| value.to_str().unwrap_or("?"));
    let headers = ExportHeaders {
        format: Format::of(text(header::CONTENT_TYPE.as_str())),
        encoding: text(header::CONTENT_ENCODING.as_str()),
        length: text(header::CONTENT_LENGTH.as_str()).parse().ok(),
        is_grpc: false,
        is_for_mimir: request.path() == OTHER_PATHS[1],
    };
    let outcome = match state.otlp.clone() {
        None => Err(OtlpError::Off),
        Some(receiver) => {
            let export = receiver.collect(headers, crate::tenants::scope(&request), body).await;
            let outcome = state.on_network(receiver.export(export)).await;
            outcome.unwrap_or_else(|panic| Err(OtlpError::retry(panic.message)))
        }
    };
    let reply = HttpReply::new(&outcome, headers.format);
    let mut response =
        HttpResponse::build(StatusCode::from_u16(reply.status).unwrap_or(StatusCode::SERVICE_UNAVAILABLE));
    if let Some(seconds) = reply.retry_after_s {
        response.insert_header((header::RETRY_AFTER, seconds));
    }
    response.content_type(reply.content_type).body(reply.body)
}
