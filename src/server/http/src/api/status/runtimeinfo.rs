//! `/api/v1/status/runtimeinfo`. The keys are those of Prometheus. Keys about the Go runtime have an
//! equivalent value, or are 0 or empty.

use actix_web::{HttpResponse, web};
use koios_model::timestamp::rfc3339;
use serde_json::json;

use crate::api_state::ApiState;
use crate::codec::response::{ResponseNotes, success};

/// Answers GET.
pub async fn handle(state: web::Data<ApiState>) -> HttpResponse {
    let (node_info, now) = (&state.node_info, state.node.runtime());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let data = json!({
        "startTime": rfc3339(node_info.start_ms),
        "CWD": node_info.cwd,
        "hostname": node_info.hostname,
        "serverTime": rfc3339(state.clock.now_ms()),
        "reloadConfigSuccess": now.reload_ok,
        "lastConfigTime": rfc3339(now.config_time_ms),
        "corruptionCount": now.corruptions,
        "goroutineCount": 0,
        "GOMAXPROCS": threads,
        "GOMEMLIMIT": 0,
        "GOGC": "",
        "GODEBUG": "",
        "storageRetention": now.retention,
    });
    success(&data.to_string(), ResponseNotes::default())
}
