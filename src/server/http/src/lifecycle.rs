//! Management endpoints: `/-/healthy`, `/-/ready`, `/-/reload`, `/-/log-level`, `/metrics`.

use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::http::header::ContentType;
use actix_web::{HttpRequest, HttpResponse, web};

use crate::api_state::{ApiState, Readiness};
use crate::codec::params::Params;
use crate::codec::response::plain_text;
use crate::tenants::{self, visible};

/// Less than the time limits of Grafana and nginx.
const START_WAIT: Duration = Duration::from_secs(20);
const START_POLL: Duration = Duration::from_millis(50);

/// `/-/healthy`: always 200.
pub async fn healthy() -> HttpResponse {
    plain_text(StatusCode::OK, "Koios is Healthy.\n")
}

/// `/-/ready`: 200, or 503 with the reason.
pub async fn ready(state: web::Data<ApiState>) -> HttpResponse {
    match (state.readiness(), state.node.not_ready_reason()) {
        (readiness, Some(why)) => service_unavailable(readiness, &format!("Service Unavailable: {why}\n")),
        (Readiness::Ready, None) => plain_text(StatusCode::OK, "Koios is Ready.\n"),
        (other, None) => not_ready(other),
    }
}

/// Holds a query while a node of a cluster starts. A balancer without health checks sends it one as soon as its port is open.
pub(crate) async fn wait_for_start(state: &ApiState) {
    let is_held =
        || state.readiness() == Readiness::Starting && state.querier.view().peers().next().is_some();
    let start = async {
        while is_held() {
            tokio::time::sleep(START_POLL).await;
        }
    };
    let _ = tokio::time::timeout(START_WAIT, start).await;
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
    if !state.lifecycle && !state.reloads {
        return plain_text(StatusCode::FORBIDDEN, "Lifecycle API is not enabled.");
    }
    match state.node.reload().await {
        Ok(()) => HttpResponse::Ok().finish(),
        Err(why) => {
            plain_text(StatusCode::INTERNAL_SERVER_ERROR, format!("failed to reload config: {why}\n"))
        }
    }
}

/// GET `/-/log-level`: the level of this node's log.
pub async fn log_level() -> HttpResponse {
    plain_text(StatusCode::OK, koios_telemetry::log_level() + "\n")
}

/// POST `/-/log-level`: changes it until the next reload of the configuration.
pub async fn set_log_level(state: web::Data<ApiState>, params: Params) -> HttpResponse {
    if !state.lifecycle {
        return plain_text(StatusCode::FORBIDDEN, "Lifecycle API is not enabled.");
    }
    match koios_telemetry::set_log_level(params.first("level").unwrap_or_default()) {
        Ok(()) => log_level().await,
        Err(why) => plain_text(StatusCode::BAD_REQUEST, format!("parameter level: {why}\n")),
    }
}

/// The response to a lifecycle request with a method other than POST or PUT.
pub async fn only_post() -> HttpResponse {
    plain_text(StatusCode::METHOD_NOT_ALLOWED, "Only POST or PUT requests allowed")
}

/// `/metrics`: the metrics of this node. The default tenant has all scraped data; the others get only their own.
pub async fn metrics(state: web::Data<ApiState>, request: HttpRequest) -> HttpResponse {
    let all = state.node.metrics() + &crate::api::costs::CostMetrics::text(&state);
    let own = tenants::scope(&request)
        .filter(|scope| !scope.is_default())
        .map(|scope| visible::metrics(&scope, &all));
    HttpResponse::Ok().content_type("text/plain; version=0.0.4; charset=utf-8").body(own.unwrap_or(all))
}
