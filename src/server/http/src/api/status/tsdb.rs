//! `/api/v1/status/tsdb`: statistics of this node's head. A node with an empty head shows those of its endpoints
//! together, as a Thanos Querier does. A client with selectors gets those of the recent series that it sees.

use std::collections::BTreeMap;

use actix_web::{HttpResponse, web};
use koios_model::{Labels, METRIC_NAME};
use koios_peer_calls::Body;
use koios_peer_calls::api_calls::{Tsdb, TsdbRequest};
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
/// `bad_data` for a limit outside 1 to 10,000, `unavailable` while a shard is not open.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let limit = match params.first("limit") {
        None => ENTRIES,
        Some(text) => match text.parse::<usize>() {
            Ok(n) if (1..=ENTRIES_MAX).contains(&n) => n,
            _ => return Err(invalid("limit", &format!("limit must be a number from 1 to {ENTRIES_MAX}"))),
        },
    };
    if params.visible().is_some() {
        let resources = state.api_resources().for_request(&params);
        let work = async move {
            let request = resources.recent_series();
            let (series, gaps) = resources.querier.series(&request, usize::MAX).await?;
            let count = move || (of_series(&series, (request.mint, request.maxt), limit), gaps);
            resources.querier.run_on_pool(count).await
        };
        let (data, gaps) = state.run_on_network(work).await?;
        return Ok(success(&data.to_string(), ResponseNotes::default().with_missing_ranges(&gaps)));
    }
    let own = state.calls.call::<Tsdb>(&TsdbRequest { limit }).await;
    let own = own.map_err(|e| ApiError::unavailable(e.to_string()))?;
    let own = own.into_bytes().map_err(|e| ApiError::internal(&e.to_string()))?;
    let is_empty =
        || serde_json::from_slice::<Value>(&own).is_ok_and(|head| head["headStats"]["numSeries"] == 0);
    if state.querier.coordinator().endpoints.is_empty() || !is_empty() {
        return Ok(success(&String::from_utf8_lossy(&own), ResponseNotes::default()));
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

/// The entries with the highest totals.
fn highest<T: Into<Value>>(totals: impl IntoIterator<Item = (T, u64)>, limit: usize) -> Value {
    let mut totals = Vec::from_iter(totals);
    totals.sort_by_key(|(_, total)| std::cmp::Reverse(*total));
    totals
        .into_iter()
        .take(limit)
        .map(|(name, value)| json!({ "name": name.into(), "value": value }))
        .collect()
}

/// The statistics of a head that has these series. Their chunks are not read.
fn of_series(series: &[Labels], (mint, maxt): (i64, i64), limit: usize) -> Value {
    let mut pairs: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    series.iter().flatten().for_each(|pair| *pairs.entry(pair).or_default() += 1);
    let (mut values, mut bytes) = (BTreeMap::new(), BTreeMap::new());
    for (&(name, value), count) in &pairs {
        *values.entry(name).or_insert(0) += 1;
        *bytes.entry(name).or_insert(0) += count * (name.len() + value.len()) as u64;
    }
    let metrics =
        pairs.iter().filter(|(pair, _)| pair.0 == METRIC_NAME).map(|(pair, count)| (pair.1, *count));
    let named = pairs.iter().map(|((name, value), count)| (format!("{name}={value}"), *count));
    json!({
        "headStats": {
            "numSeries": series.len(), "numLabelPairs": pairs.len(), "chunkCount": 0, "minTime": mint, "maxTime": maxt,
        },
        "seriesCountByMetricName": highest(metrics, limit),
        "labelValueCountByLabelName": highest(values, limit),
        "memoryInBytesByLabelName": highest(bytes, limit),
        "seriesCountByLabelValuePair": highest(named, limit),
    })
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
        highest(totals, limit)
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
