//! `/api/v1/cluster/forget` removes a dead node that never comes back. `/api/v1/cluster/forget_loss` acknowledges what a running
//! node has lost.

use actix_web::{HttpResponse, web};
use koios_model::ErrorCode;
use serde_json::json;

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers POST and PUT with what happens now. Needs the same flag as `/-/drain`.
///
/// # Errors
/// `bad_data` if there is no such node, or it is alive.
pub async fn node(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let name = name_of(&state, &params)?;
    let node = state.node.clone();
    Ok(respond(&state.run_on_network(async move { node.forget(&name) }).await?))
}

/// The same for a loss.
///
/// # Errors
/// `bad_data` if that node has lost nothing, or not all nodes answer.
pub async fn loss(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let name = name_of(&state, &params)?;
    let node = state.node.clone();
    Ok(respond(&state.run_on_network(async move { node.acknowledge_loss(&name).await }).await?))
}

fn name_of(state: &ApiState, params: &Params) -> Result<String, ApiError> {
    if !state.lifecycle {
        let message = "this needs the lifecycle API; start the node with --web.enable-lifecycle".to_owned();
        return Err(ApiError { code: ErrorCode::Unavailable, message });
    }
    let name = params.first("name").filter(|name| !name.is_empty()).map(str::to_owned);
    name.ok_or_else(|| {
        ApiError::bad_data("the parameter name is missing: give the name of the node".to_owned())
    })
}

fn respond(line: &str) -> HttpResponse {
    success(&json!({ "lines": [line] }).to_string(), ResponseNotes::default())
}
