//! `/api/v1/cluster/queries` and `/api/v1/cluster/query_stats`: running and past queries of all nodes.

use actix_web::{HttpResponse, web};
use koios_frontend::StopOutcome;
use koios_model::ErrorCode;
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Entries of each list of the statistics without `limit`.
const LIMIT: usize = 50;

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
/// `not_found` if it does not run, `forbidden` for that of a rule without the admin API.
pub async fn stop(state: web::Data<ApiState>, id: web::Path<String>) -> Result<HttpResponse, ApiError> {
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
