//! `/api/v1/scrape_pools`: the names of all scrape jobs.

use actix_web::{HttpResponse, web};
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::response::{ResponseNotes, success};

/// Answers GET.
pub async fn handle(state: web::Data<ApiState>) -> HttpResponse {
    let targets: Value = serde_json::from_str(&state.node.targets()).unwrap_or_default();
    let jobs = targets["droppedCounts"].as_object().into_iter().flatten();
    let mut names: Vec<&String> = jobs.map(|(name, _)| name).collect();
    names.sort();
    success(&json!({ "scrapePools": names }).to_string(), ResponseNotes::default())
}
