//! `/api/v1/scrape_pools`: the names of all scrape jobs.

use std::collections::BTreeSet;

use actix_web::{HttpResponse, web};
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers GET. A client with selectors gets the jobs of the targets that it sees.
///
/// # Errors
/// Those of `/api/v1/targets`.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let (names, warnings): (BTreeSet<String>, _) = if params.visible().is_some() {
        let (data, warnings) = super::targets::fetch(&state, &params).await?;
        let targets = data["activeTargets"].as_array().into_iter().flatten();
        (targets.filter_map(|target| target["scrapePool"].as_str()).map(str::to_owned).collect(), warnings)
    } else {
        let targets: Value = serde_json::from_str(&state.node.targets()).unwrap_or_default();
        let jobs = targets["droppedCounts"].as_object().into_iter().flatten();
        (jobs.map(|(name, _)| name.clone()).collect(), Vec::new())
    };
    Ok(success(&json!({ "scrapePools": names }).to_string(), ResponseNotes::of(warnings)))
}
