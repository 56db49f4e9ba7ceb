//! `/-/safe-to-stop` says whether this node may stop. `/-/drain` starts an orderly shutdown.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use koios_status::safe_to_stop;

use crate::api_state::{ApiState, Readiness, Refusal};
use crate::codec::response::plain_text;

/// `/-/safe-to-stop`: 200 if, without this node, query results are complete and remote write has its quorum,
/// and if no other node is about to stop. This node then has the permission to stop. Otherwise 409 with the
/// reasons, or 503 during startup. `restart=true` means that the node will restart with its disk, so it does
/// not copy its blocks to other nodes.
pub async fn safe_to_stop(state: web::Data<ApiState>, request: HttpRequest) -> HttpResponse {
    let returns = request.query_string().split('&').any(|p| p == "restart=true");
    let (status, body) = match state.readiness() {
        Readiness::Stopping => (StatusCode::OK, "yes: this node is already stopping\n".to_owned()),
        Readiness::Starting => (
            StatusCode::SERVICE_UNAVAILABLE,
            "unknown: this node is still starting. Try again when it is ready\n".to_owned(),
        ),
        Readiness::Ready => check_safe_to_stop(&state, returns).await,
    };
    plain_text(status, body)
}

async fn check_safe_to_stop(state: &web::Data<ApiState>, returns: bool) -> (StatusCode, String) {
    let reasons = if returns { safe_to_stop::reasons_to_return } else { safe_to_stop::blocking_reasons };
    let mut found = koios_status::with_status_input(&state.querier, state.clock.now_ms(), reasons);
    found.extend(state.node.deletions().unreplicated_kept().filter(|_| !returns));
    if !found.is_empty() {
        return (StatusCode::CONFLICT, found.iter().map(|r| format!("no: {r}\n")).collect());
    }
    let node = state.node.clone();
    let permission = state.on_network(async move { node.may_stop(returns).await }).await;
    let describe = |refusal: &Refusal| {
        koios_status::with_status_input(&state.querier, state.clock.now_ms(), |status| match refusal {
            Refusal::Held(by) => safe_to_stop::held(status.view, by),
            Refusal::AllStop => "all other nodes are stopping, so no node would remain".to_owned(),
            Refusal::Unknown => "too few nodes respond to agree on it. Try again, or see /cluster".to_owned(),
        })
    };
    match permission {
        Ok(Ok(())) => {
            let yes = koios_status::with_status_input(&state.querier, state.clock.now_ms(), |status| {
                safe_to_stop::safe_text(status.view)
            });
            (StatusCode::OK, format!("{yes}\n"))
        }
        Ok(Err(refusal)) => (StatusCode::CONFLICT, format!("no: {}\n", describe(&refusal))),
        Err(_) => (StatusCode::CONFLICT, format!("no: {}\n", describe(&Refusal::Unknown))),
    }
}

/// `/-/quit`: Prometheus' name for `/-/drain`, with its texts.
pub async fn quit(state: web::Data<ApiState>) -> HttpResponse {
    if !state.lifecycle {
        return plain_text(StatusCode::FORBIDDEN, "Lifecycle API is not enabled.");
    }
    state.node.drain();
    plain_text(StatusCode::OK, "Requesting termination... Goodbye!")
}

/// `/-/drain`: starts an orderly shutdown, as SIGTERM does.
pub async fn drain(state: web::Data<ApiState>) -> HttpResponse {
    if !state.lifecycle {
        return plain_text(
            StatusCode::FORBIDDEN,
            "Lifecycle API is not enabled; start the node with --web.enable-lifecycle.",
        );
    }
    state.node.drain();
    plain_text(
        StatusCode::ACCEPTED,
        "draining: hands over its targets, uploads the head or copies it to other nodes, then exits\n",
    )
}
