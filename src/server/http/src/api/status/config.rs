//! `/api/v1/status/config`: the active configuration with masked secrets.

use actix_web::{HttpResponse, web};
use serde_json::json;

use crate::api_state::ApiState;
use crate::codec::response::{ResponseNotes, success};

/// Answers GET.
pub async fn handle(state: web::Data<ApiState>) -> HttpResponse {
    success(&json!({ "yaml": state.node.config_yaml() }).to_string(), ResponseNotes::default())
}
