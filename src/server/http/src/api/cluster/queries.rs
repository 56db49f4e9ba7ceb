//! `/api/v1/cluster/queries` and `/api/v1/cluster/query_stats`: running and past queries of all nodes.

use std::sync::Arc;
use std::time::Duration;

use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use koios_auth::Principal;
use koios_frontend::StopOutcome;
use koios_model::ErrorCode;
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::audit::AuditNote;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Entries of each list of the statistics without `limit`.
const LIMIT: usize = 50;
/// Longest time for which a stop waits for the text of its query, which only the audit trail needs.
const TEXT_TIMEOUT: Duration = Duration::from_secs(1);

fn respond((data, warnings): (Value, Vec<String>)) -> HttpResponse {
    success(&data.to_string(), ResponseNotes::of(warnings))
}

/// Answers GET with the queries that wait or run.
///
/// # Errors
/// `internal` if the task panicked.
pub async fn list(state: web::Data<ApiState>) -> Result<HttpResponse, ApiError> {
    let frontend = state.frontend.clone();
    state.on_network(async move { frontend.running_queries().await }).await.map(respond)
}

/// Answers GET with what expressions, panels and rules have cost.
///
/// # Errors
/// `bad_data` for an invalid `limit`.
pub async fn statistics(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let (frontend, limit) =
        (state.frontend.clone(), Some(params.limit()?).filter(|n| *n > 0).unwrap_or(LIMIT));
    state.on_network(async move { frontend.query_statistics(limit).await }).await.map(respond)
}

/// Answers DELETE by stopping a query.
///
/// # Errors
/// `not_found` if it does not run, `forbidden` without the admin API for that of a rule, and for a stranger.
pub async fn stop(
    state: web::Data<ApiState>,
    id: web::Path<String>,
    note: AuditNote,
    request: HttpRequest,
) -> Result<HttpResponse, ApiError> {
    let has_login =
        request.extensions().get::<Arc<Principal>>().is_some_and(|client| !client.name.is_empty());
    let is_local = request.peer_addr().is_some_and(|address| address.ip().to_canonical().is_loopback());
    if !(state.admin || has_login || is_local) {
        let message = "to stop a query, log in, or ask a node with --web.enable-admin-api".to_owned();
        return Err(ApiError { code: ErrorCode::Denied, message });
    }
    let frontend = state.frontend.clone();
    let running = state.on_network(async move { frontend.running_queries().await.0 });
    if let Ok(Ok(running)) = tokio::time::timeout(TEXT_TIMEOUT, running).await {
        let query = running["queries"].as_array().into_iter().flatten().find(|query| query["id"] == *id);
        query.and_then(|query| query["query"].as_str()).into_iter().for_each(|text| note.add(text));
    }
    let (frontend, wanted, admin) = (state.frontend.clone(), id.clone(), state.admin);
    let stopping = async move { frontend.stop_query(wanted, admin).await };
    let (code, message) = match state.on_network(stopping).await? {
        (StopOutcome::Stopped, _) => return Ok(respond((json!({ "id": *id }), Vec::new()))),
        (StopOutcome::IsRule, _) => (
            ErrorCode::Denied,
            "this query belongs to a rule. To stop it, ask a node with --web.enable-admin-api".to_owned(),
        ),
        (StopOutcome::NotFound, mut notes) => {
            notes.insert(
                0,
                format!("no query {:?} is running; /api/v1/cluster/queries lists those that are", *id),
            );
            (ErrorCode::NotFound, notes.join("; "))
        }
    };
    Err(ApiError { code, message })
}
