//! `/api/v1/cluster/compactions`: pending compactions in the shared bucket, the node that holds the lease of
//! each group, and its progress.
//!
//! Each node reads this state from the bucket, so all nodes with the same bucket report the same, as of their
//! last read.

use actix_web::{HttpResponse, web};
use koios_peer_calls::api_calls::Jobs;
use serde_json::json;

use crate::api_state::ApiState;
use crate::codec::response::{ResponseNotes, success};

/// Answers GET, even if the node is not ready.
pub async fn handle(state: web::Data<ApiState>) -> HttpResponse {
    let jobs = state.own_report::<Jobs>().unwrap_or_else(|| json!([]));
    success(
        &json!({ "observer": state.node_info.node, "compactions": jobs }).to_string(),
        ResponseNotes::default(),
    )
}
