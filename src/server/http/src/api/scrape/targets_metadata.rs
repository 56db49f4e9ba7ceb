//! `/api/v1/targets/metadata`: metadata of metric families per target.

use std::collections::HashSet;

use actix_web::{HttpResponse, web};
use koios_model::METRIC_NAME;
use koios_peer_calls::api_calls::{FamilyMetadata, TargetMetadata, TargetMetadataRequest};

use crate::api::metadata::{FAMILIES_MAX, limit_warning, number};
use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid, with_non_empty_matcher};
use crate::codec::response::{ApiError, large_success};
use crate::tenants::compute;

/// Answers GET.
///
/// # Errors
/// `bad_data` if the selector or the limit is not valid.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let limit = number(&params, "limit", FAMILIES_MAX)?;
    let target = params.first("match_target").and_then(|text| with_non_empty_matcher(text, "instance"));
    if let Some(text) = &target {
        koios_promql::parse_selector(text).map_err(|e| invalid("match_target", &e.to_string()))?;
    }
    let metric = params.first("metric").map(str::to_owned);
    // Hidden entries must not count against the limit.
    let request = TargetMetadataRequest {
        target,
        metric: metric.clone(),
        limit: params.visible().map_or(limit, |_| FAMILIES_MAX),
    };
    let (resources, selectors) = (state.api_resources().for_request(&params), params.visible().cloned());
    let fetched = state.on_network(async move {
        let (reports, mut warnings) =
            resources.reports::<TargetMetadata, _>(&request, |json| json.parse()).await;
        let visible = match selectors {
            Some(selectors) => Some((selectors, resources.visible_metrics(&mut warnings).await)),
            None => None,
        };
        (reports, visible, warnings)
    });
    let (reports, visible, mut warnings) = fetched.await?;
    let longest = reports.iter().map(|(_, lines)| lines.len()).max().unwrap_or(0);
    let lines = reports.into_iter().flat_map(|(_, lines)| lines).filter(move |line| {
        let name = line.metric.as_ref().or(metric.as_ref()).map_or("", String::as_str);
        visible.as_ref().is_none_or(|(selectors, metrics)| {
            metrics.has_family(name, line)
                && selectors
                    .matches_all_with(&line.target.clone().unwrap_or_default().with(METRIC_NAME, name))
        })
    });
    let lines = compute(move || merge(lines.collect(), limit)).await?;
    warnings.extend(limit_warning(longest.max(lines.len()), "`match_target` or `metric`"));
    large_success(move || lines, warnings).await
}

/// Leaves each line once.
fn merge(mut lines: Vec<FamilyMetadata>, limit: usize) -> Vec<FamilyMetadata> {
    let mut seen = HashSet::with_capacity(lines.len());
    let mut is_new = Vec::from_iter(lines.iter().map(|line| seen.insert(line))).into_iter();
    lines.retain(|_| is_new.next() == Some(true));
    // As in Prometheus, the target with which the limit is reached is complete.
    let is_next_target = |at: &usize| *at == 0 || lines[*at].target != lines[*at - 1].target;
    lines.truncate((limit..lines.len()).find(is_next_target).unwrap_or(lines.len()));
    lines
}
