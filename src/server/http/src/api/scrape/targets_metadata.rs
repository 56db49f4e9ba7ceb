//! `/api/v1/targets/metadata`: metadata of metric families per target.

use std::collections::{HashMap, HashSet};

use actix_web::{HttpResponse, web};
use koios_model::METRIC_NAME;
use koios_peer_calls::Binary;
use koios_peer_calls::api_calls::{
    FamilyMetadata, TargetFamilies, TargetFamily, TargetMetadata, TargetMetadataRequest,
};

use crate::api::metadata::{FAMILIES_MAX, limit_warning, number};
use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid, with_non_empty_matcher};
use crate::codec::response::{ApiError, ResponseNotes, json_response, success_body};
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
        reads_sets: true,
    };
    let (resources, selectors) = (state.api_resources().for_request(&params), params.visible().cloned());
    let fetched = state.on_network(async move {
        let (reports, mut warnings) = resources.reports::<TargetMetadata, _>(&request, read_report).await;
        let visible = match selectors {
            Some(selectors) => Some((selectors, resources.visible_metrics(&mut warnings).await)),
            None => None,
        };
        (reports, visible, warnings)
    });
    let (reports, visible, mut warnings) = fetched.await?;
    let body = compute(move || {
        let reports = Vec::from_iter(reports.into_iter().map(|(_, report)| report));
        let longest = reports.iter().map(|report| report.entries().count()).max().unwrap_or(0);
        let mut entries = merge(&reports);
        if let Some((selectors, metrics)) = &visible {
            entries.retain(|entry| {
                let name = entry.family.metric.as_ref().or(metric.as_ref()).map_or("", String::as_str);
                metrics.has_family(name, entry.family)
                    && selectors.matches_all_with(&entry.target.with(METRIC_NAME, name))
            });
        }
        // As in Prometheus, the target with which the limit is reached is complete.
        let is_next_target = |at: &usize| *at == 0 || entries[*at].target != entries[*at - 1].target;
        entries.truncate((limit..entries.len()).find(is_next_target).unwrap_or(entries.len()));
        warnings.extend(limit_warning(longest.max(entries.len()), "`match_target` or `metric`"));
        serde_json::to_string(&entries).map(|data| success_body(&data, ResponseNotes::of(warnings)))
    });
    body.await?.map(json_response).map_err(|e| ApiError::internal(&e.to_string()))
}

fn read_report(Binary(body): Binary) -> serde_json::Result<TargetFamilies> {
    serde_json::from_slice(&body)
}

/// The entries of all reports, each once.
fn merge(reports: &[TargetFamilies]) -> Vec<TargetFamily<'_>> {
    // Equal families get one number, so that their texts are not hashed for each target.
    let mut numbers: HashMap<&FamilyMetadata, usize> = HashMap::new();
    let mut seen: HashMap<_, HashSet<usize>> = HashMap::new();
    let mut entries = Vec::new();
    for report in reports {
        let mut number = |family| {
            let next = numbers.len();
            (*numbers.entry(family).or_insert(next), family)
        };
        let sets = Vec::from_iter(report.sets.iter().map(|set| Vec::from_iter(set.iter().map(&mut number))));
        for (target, set) in &report.targets {
            let seen = seen.entry(target).or_default();
            let new = sets.get(*set).into_iter().flatten().filter(|(number, _)| seen.insert(*number));
            entries.extend(new.map(|&(_, family)| TargetFamily { target, family }));
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_family_of_a_target_is_listed_once() {
        let family = |help: &str| json!({"type": "gauge", "help": help, "unit": "", "metric": "m"});
        let entry = |job: &str, help: &str| json!({"type": "gauge", "help": help, "unit": "", "target": {"job": job}, "metric": "m"});
        let sets = json!({"sets": [[family("x")]], "targets": [[{"job": "a"}, 0], [{"job": "b"}, 0]]});
        let other = json!({"sets": [[family("x")], [family("y")]], "targets": [[{"job": "b"}, 0], [{"job": "a"}, 1], [{"job": "c"}, 0]]});
        let reports =
            [&sets, &other, &sets].map(|report| read_report(Binary(report.to_string().into())).unwrap());
        let all = json!([entry("a", "x"), entry("b", "x"), entry("a", "y"), entry("c", "x")]);
        assert_eq!(serde_json::to_string(&merge(&reports)).unwrap(), all.to_string());
    }
}
