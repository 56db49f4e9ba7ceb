//! `/api/v1/scrape_pools`: the names of all scrape jobs.

use std::collections::BTreeSet;

use actix_web::{HttpResponse, web};
use serde_json::json;

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers GET. A client with selectors gets the jobs of the targets that it sees.
///
/// # Errors
/// Those of `/api/v1/targets`.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let (names, warnings): (BTreeSet<String>, _) = if params.visible().is_some() {
        let (targets, warnings) = super::targets::active(&state, &params).await?;
        (
            targets.iter().filter_map(|target| target["scrapePool"].as_str()).map(str::to_owned).collect(),
            warnings,
        )
    } else {
        (state.node.scrape_jobs(), Vec::new())
    };
    Ok(success(&json!({ "scrapePools": names }).to_string(), ResponseNotes::of(warnings)))
}
