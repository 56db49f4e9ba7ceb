//! Management endpoints: `/-/healthy`, `/-/ready`, `/-/reload`, `/metrics`.

use actix_web::http::header::ContentType;
use actix_web::{HttpRequest, HttpResponse, web};

use crate::api_state::{ApiState, Readiness};
use crate::tenants::{self, visible};

/// `/-/healthy`: always 200.
pub async fn healthy() -> HttpResponse {
    HttpResponse::Ok().content_type(ContentType::plaintext()).body("Koios is Healthy.\n")
}

/// `/-/ready`: 200, or 503 with the reason.
pub async fn ready(state: web::Data<ApiState>) -> HttpResponse {
    match (state.readiness(), state.node.not_ready_reason()) {
        (readiness, Some(why)) => service_unavailable(readiness, &format!("Service Unavailable: {why}\n")),
        (Readiness::Ready, None) => {
            HttpResponse::Ok().content_type(ContentType::plaintext()).body("Koios is Ready.\n")
        }
        (other, None) => not_ready(other),
    }
}

/// The response of all endpoints that need a ready node.
pub fn not_ready(readiness: Readiness) -> HttpResponse {
    service_unavailable(readiness, "Service Unavailable")
}

fn service_unavailable(readiness: Readiness, body: &str) -> HttpResponse {
    let stopping = readiness == Readiness::Stopping;
    HttpResponse::ServiceUnavailable()
        .content_type(ContentType::plaintext())
        .insert_header(("X-Prometheus-Stopping", if stopping { "true" } else { "false" }))
        .body(body.to_owned())
}

/// `/-/reload`: reloads the configuration.
pub async fn reload(state: web::Data<ApiState>) -> HttpResponse {
    if !state.lifecycle {
        return HttpResponse::Forbidden()
            .content_type(ContentType::plaintext())
            .body("Lifecycle API is not enabled.");
    }
    match state.node.reload().await {
        Ok(()) => HttpResponse::Ok().finish(),
        Err(why) => HttpResponse::InternalServerError()
            .content_type(ContentType::plaintext())
            .body(format!("failed to reload config: {why}\n")),
    }
}

/// The response to a lifecycle request with a method other than POST or PUT.
pub async fn only_post() -> HttpResponse {
    HttpResponse::MethodNotAllowed()
        .content_type(ContentType::plaintext())
        .body("Only POST or PUT requests allowed")
}

/// `/metrics`: the metrics of this node. The default tenant has all scraped data; the others get only their own.
pub async fn metrics(state: web::Data<ApiState>, request: HttpRequest) -> HttpResponse {
    let all = state.node.metrics();
    let own = tenants::scope(&request)
        .filter(|scope| !scope.is_default())
        .map(|scope| visible::metrics(&scope, &all));
    HttpResponse::Ok().content_type("text/plain; version=0.0.4; charset=utf-8").body(own.unwrap_or(all))
}
