//! `/api/v1/status/buildinfo`. All values are strings. With the key `features` Grafana takes the server for Mimir and
//! offers to edit rules, so it is there only with the admin API.

use actix_web::{HttpResponse, web};
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::response::{ResponseNotes, success};

/// The version of Prometheus whose API Koios implements.
pub const API_LEVEL: &str = "3.14.0";

/// Answers GET.
pub async fn handle(state: web::Data<ApiState>) -> HttpResponse {
    success(&build_info(&state).to_string(), ResponseNotes::default())
}

/// Answers `/version`: the same without an envelope.
pub async fn version(state: web::Data<ApiState>) -> HttpResponse {
    HttpResponse::Ok().content_type("application/json").body(build_info(&state).to_string())
}

fn build_info(state: &ApiState) -> Value {
    let f = &state.node_info;
    let mut info = json!({
        "version": API_LEVEL,
        "revision": f.revision,
        "branch": "main",
        "buildUser": "",
        "buildDate": "",
        "goVersion": f.rustc,
        "application": "Koios",
        "applicationVersion": f.version,
        "formatVersion": koios_cluster::gossip::gossip_keys::FORMAT_VERSION.to_string(),
    });
    if state.admin {
        info["features"] = json!({ "ruler_config_api": "true" });
    }
    info
}
