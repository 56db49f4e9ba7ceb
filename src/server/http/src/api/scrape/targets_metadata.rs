//! `/api/v1/targets/metadata`: metadata of metric families per target.

use std::collections::BTreeSet;

use actix_web::{HttpResponse, web};
use koios_model::METRIC_NAME;
use koios_peer_calls::api_calls::{TargetMetadata, TargetMetadataRequest};
use serde_json::Value;

use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid, with_non_empty_matcher};
use crate::codec::response::{ApiError, success};
use crate::tenants::restricted::labels_of;

/// A response gets no further target when it has this many entries.
const LINES_MAX: usize = 100_000;

/// Answers GET.
///
/// # Errors
/// `bad_data` if the selector or the limit is not valid.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let limit = crate::api::metadata::number(&params, "limit", LINES_MAX)?;
    let target = params.first("match_target").and_then(|text| with_non_empty_matcher(text, "instance"));
    if let Some(text) = &target {
        koios_promql::parse_selector(text).map_err(|e| invalid("match_target", &e.to_string()))?;
    }
    let metric = params.first("metric").map(str::to_owned);
    // Hidden entries must not count against the limit.
    let request =
        TargetMetadataRequest { target, metric, limit: params.visible().map_or(limit, |_| LINES_MAX) };
    let (reports, mut notes) = crate::api::reports::<TargetMetadata>(&state, request).await?;
    let mut seen = BTreeSet::new();
    let lines =
        reports.into_iter().filter_map(|r| if let Value::Array(lines) = r { Some(lines) } else { None });
    let mut lines: Vec<Value> = lines.flatten().filter(|l| seen.insert(l.to_string())).collect();
    if let Some(selectors) = params.visible() {
        let resources = state.api_resources().for_request(&params);
        let metrics;
        (metrics, notes) = state
            .on_network(async move { (resources.visible_metrics(&mut notes.warnings).await, notes) })
            .await?;
        lines.retain(|line| {
            let name = line["metric"].as_str().or(params.first("metric")).unwrap_or_default();
            metrics.has_family(name, line)
                && selectors.matches_all_with(&labels_of(&line["target"]).with(METRIC_NAME, name))
        });
    }
    // As in Prometheus, the target with which the limit is reached is complete.
    let is_next_target = |at: &usize| *at == 0 || lines[*at]["target"] != lines[*at - 1]["target"];
    let end = (limit..lines.len()).find(is_next_target).unwrap_or(lines.len());
    lines.truncate(end);
    Ok(success(&Value::Array(lines).to_string(), notes))
}
