//! `/api/v1/cluster/forget`: removes a dead node that never comes back. With `lost_data=true`, it acknowledges what a running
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
/// `bad_data` if there is no such node, or nothing to forget.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    if !state.lifecycle {
        let message = "this needs the lifecycle API; start the node with --web.enable-lifecycle".to_owned();
        return Err(ApiError { code: ErrorCode::Unavailable, message });
    }
    let Some(name) = params.first("name").filter(|name| !name.is_empty()) else {
        return Err(ApiError::bad_data(
            "the parameter name is missing: give the name of the node".to_owned(),
        ));
    };
    let (node, name) = (state.node.clone(), name.to_owned());
    let is_lost_data = match params.first("lost_data") {
        None | Some("false") => false,
        Some("true") => true,
        // A guess could remove a node.
        Some(other) => {
            return Err(ApiError::bad_data(format!("lost_data is {other:?}: write true or false")));
        }
    };
    let forget =
        async move { if is_lost_data { node.acknowledge_loss(&name).await } else { node.forget(&name) } };
    let lines = state.run_on_network(forget).await?;
    Ok(success(&json!({ "lines": [lines] }).to_string(), ResponseNotes::default()))
}
