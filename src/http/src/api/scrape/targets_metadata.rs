//! `/api/v1/targets/metadata`: metadata of metric families per target.

use std::collections::BTreeSet;

use actix_web::{HttpResponse, web};
use koios_peer::api_calls::{TargetMetadata, TargetMetadataRequest};
use serde_json::Value;

use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, success};

/// Maximum number of entries in a response.
const LINES_MAX: usize = 100_000;

/// Answers GET.
///
/// # Errors
/// `bad_data` if the selector or the limit is not valid.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let limit = crate::api::metadata::number(&params, "limit", LINES_MAX)?;
    let target = params.first("match_target");
    if let Some(text) = target {
        koios_promql::parse_selector(text).map_err(|e| invalid("match_target", &e.to_string()))?;
    }
    let metric = params.first("metric").map(str::to_owned);
    let request = TargetMetadataRequest { target: target.map(str::to_owned), metric, limit };
    let (reports, notes) = crate::api::reports::<TargetMetadata>(&state, request).await?;
    let mut seen = BTreeSet::new();
    let lines =
        reports.into_iter().filter_map(|r| if let Value::Array(lines) = r { Some(lines) } else { None });
    let lines: Vec<Value> = lines.flatten().filter(|l| seen.insert(l.to_string())).take(limit).collect();
    Ok(success(&Value::Array(lines).to_string(), notes))
}
