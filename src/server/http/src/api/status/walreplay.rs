//! `/api/v1/status/walreplay`: progress of the WAL replay. Also available during the replay.

use actix_web::{HttpResponse, web};
use serde_json::json;

use crate::api_state::ApiState;
use crate::codec::response::{ResponseNotes, success};

/// Answers GET.
pub async fn handle(state: web::Data<ApiState>) -> HttpResponse {
    let (min, max, current) = state.node.wal_replay();
    success(&json!({ "min": min, "max": max, "current": current }).to_string(), ResponseNotes::default())
}
