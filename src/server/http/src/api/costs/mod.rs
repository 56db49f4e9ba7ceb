//! `/api/v1/cluster/costs`: what the series with each value of a label cost, now and a week ago.

mod measure;
mod metrics;

use std::collections::BTreeMap;
use std::time::Duration;

use actix_web::{HttpResponse, web};
use koios_query::QueryError;
use serde_json::{Value, json};

use self::measure::{CostRequest, largest};
pub use self::metrics::CostMetrics;
use crate::api_state::ApiState;
use crate::codec::caller::RequestCaller;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};

const WEEK_MS: i64 = 7 * 86_400_000;
/// Values that are listed without `limit`.
const LIMIT: usize = 100;

/// Answers GET.
///
/// # Errors
/// `bad_data` for an invalid parameter, and the errors of queries.
pub async fn handle(
    state: web::Data<ApiState>,
    params: Params,
    RequestCaller(caller): RequestCaller,
) -> Result<HttpResponse, ApiError> {
    let mut selectors = params.selectors().map_err(|why| invalid("match[]", &why))?;
    if selectors.len() > 1 {
        return Err(invalid("match[]", "give at most one selector"));
    }
    let label = params.first("label").filter(|name| !name.is_empty()).unwrap_or("job").to_owned();
    let (time_ms, limit) = (params.time("time", Some(state.clock.now_ms()))?, params.limit()?);
    let (matchers, tenants) = (selectors.pop().unwrap_or_default(), params.tenants().cloned());
    let (request, own) = (CostRequest { by: vec![label.clone()], matchers, tenants, caller }, state.clone());
    let timeout = Duration::from_millis(state.querier.limits().timeout_ms);
    let work = async move {
        let timed = tokio::time::timeout(timeout, report(&own, &request, time_ms, limit)).await;
        timed.unwrap_or_else(|_| Err(QueryError::Timeout.into()))
    };
    let (mut data, warnings) = state.run_on_network(work).await?;
    data["label"] = label.into();
    Ok(success(&data.to_string(), ResponseNotes::of(warnings)))
}

async fn report(
    state: &ApiState,
    request: &CostRequest,
    time_ms: i64,
    limit: usize,
) -> Result<(Value, Vec<String>), ApiError> {
    let mut warnings = Vec::new();
    let now = request.series(state, time_ms, &mut warnings).await?;
    let bytes = request.bytes(state, time_ms, &mut warnings).await;
    let earlier = request.series(state, time_ms.saturating_sub(WEEK_MS), &mut warnings).await;
    let earlier =
        earlier.inspect_err(|why| warnings.push(format!("a week ago is not known: {}", why.message)));
    // Without any series then, there is nothing to compare with.
    let earlier = earlier.unwrap_or_default();
    let has_earlier = !earlier.is_empty();
    let mut all: BTreeMap<_, [f64; 9]> = BTreeMap::new();
    for (at, groups) in [(0, now), (3, bytes), (6, earlier)] {
        for (values, figures) in groups {
            all.entry(values).or_default()[at..at + 3].copy_from_slice(&figures);
        }
    }
    let entry = |value: Option<&String>, figures: [f64; 9]| {
        let [series, new, samples, bytes, week, week_before, old_series, old_new, old_samples] = figures;
        let week_ago = json!({
            "series": old_series as u64, "newSeriesPerHour": old_new as u64, "samplesPerSecond": old_samples,
            "estimatedBytesOfWeek": week_before as u64,
        });
        json!({
            "value": value, "series": series as u64, "newSeriesPerHour": new as u64, "samplesPerSecond": samples,
            "estimatedBytes": bytes as u64, "estimatedBytesOfWeek": week as u64,
            "weekAgo": has_earlier.then_some(week_ago),
        })
    };
    let (named, others) = largest(all, if limit == 0 { LIMIT } else { limit });
    let named = named.iter().map(|(values, figures)| entry(values.first(), *figures));
    warnings.sort();
    warnings.dedup();
    Ok((json!({ "values": Value::from_iter(named.chain(others.map(|sums| entry(None, sums)))) }), warnings))
}
