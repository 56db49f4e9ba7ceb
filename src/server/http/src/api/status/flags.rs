//! `/api/v1/status/flags`: command-line flags. With `view=changed`, only those that were set.

use actix_web::{HttpResponse, web};
use serde_json::{Map, Value};

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ResponseNotes, success};

/// Answers GET.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> HttpResponse {
    let node = &state.node_info;
    let flags = if params.first("view") == Some("changed") { &node.changed_flags } else { &node.flags };
    let flags: Map<String, Value> = flags.iter().map(|(n, v)| (n.clone(), Value::from(v.as_str()))).collect();
    success(&Value::Object(flags).to_string(), ResponseNotes::default())
}
