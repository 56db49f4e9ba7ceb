//! `/api/v1/status/tsdb`: statistics of this node's head. A node with an empty head shows those of its endpoints
//! together, as a Thanos Querier does.

use std::collections::BTreeMap;

use actix_web::{HttpResponse, web};
use koios_proto::thanos::TsdbStatisticsRequest;
use koios_store::storeapi::api_resources::ApiResourceRequest;
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};

const ENTRIES: usize = 10;
const ENTRIES_MAX: usize = 10_000;

/// Answers GET.
///
/// # Errors
/// `bad_data` for a limit outside 1 to 10,000.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let limit = match params.first("limit") {
        None => ENTRIES,
        Some(text) => match text.parse::<usize>() {
            Ok(n) if (1..=ENTRIES_MAX).contains(&n) => n,
            _ => return Err(invalid("limit", &format!("limit must be a number from 1 to {ENTRIES_MAX}"))),
        },
    };
    let own = state.node.tsdb_status(limit);
    let is_empty =
        || serde_json::from_str::<Value>(&own).is_ok_and(|head| head["headStats"]["numSeries"] == 0);
    if state.querier.coordinator().endpoints.is_empty() || !is_empty() {
        return Ok(success(&own, ResponseNotes::default()));
    }
    let resources = state.api_resources().for_request(&params);
    let resource =
        ApiResourceRequest::Status(TsdbStatisticsRequest { limit: limit as i32, ..Default::default() });
    let reported =
        state.on_network(async move { resources.endpoint_resources(&resource, &[]).await }).await?;
    let heads =
        Vec::from_iter(reported.found.iter().filter_map(Value::as_object).flat_map(|heads| heads.values()));
    Ok(success(&add_up(&heads, limit).to_string(), ResponseNotes::of(reported.warnings)))
}

/// The statistics of several heads as those of one. The values of a label may be the same in all, so the most count.
fn add_up(heads: &[&Value], limit: usize) -> Value {
    let stat = |name: &'static str| heads.iter().filter_map(move |head| head["headStats"][name].as_i64());
    let top = |list: &str, add: fn(u64, u64) -> u64| -> Value {
        let mut totals: BTreeMap<&str, u64> = BTreeMap::new();
        for entry in heads.iter().filter_map(|head| head[list].as_array()).flatten() {
            let total = totals.entry(entry["name"].as_str().unwrap_or_default()).or_default();
            *total = add(*total, entry["value"].as_u64().unwrap_or(0));
        }
        let mut totals = Vec::from_iter(totals);
        totals.sort_by_key(|(_, total)| std::cmp::Reverse(*total));
        totals.into_iter().take(limit).map(|(name, value)| json!({ "name": name, "value": value })).collect()
    };
    let sum = |name| stat(name).fold(0, i64::saturating_add);
    json!({
        "headStats": {
            "numSeries": sum("numSeries"), "numLabelPairs": sum("numLabelPairs"), "chunkCount": sum("chunkCount"),
            "minTime": stat("minTime").min().unwrap_or(i64::MAX), "maxTime": stat("maxTime").max().unwrap_or(i64::MIN),
        },
        "seriesCountByMetricName": top("seriesCountByMetricName", u64::saturating_add),
        "labelValueCountByLabelName": top("labelValueCountByLabelName", u64::max),
        "memoryInBytesByLabelName": top("memoryInBytesByLabelName", u64::saturating_add),
        "seriesCountByLabelValuePair": top("seriesCountByLabelValuePair", u64::saturating_add),
    })
}
