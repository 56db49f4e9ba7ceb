//! `/api/v1/metadata`: metadata of metric families from targets and remote write, of the whole cluster and of
//! external StoreAPI endpoints.

use std::collections::BTreeMap;

use actix_web::{HttpResponse, web};
use koios_peer_calls::api_calls::{Metadata, MetadataRequest};
use koios_proto::thanos::MetricMetadataRequest;
use koios_store::storeapi::api_resources::ApiResourceRequest;
use koios_tenant::TenantScope;
use serde_json::{Map, Value, json};

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, success};

/// Maximum number of metric families in a response if the request has no limit.
pub(crate) const FAMILIES_MAX: usize = 100_000;
/// Maximum number of metadata entries per family if the request has no limit.
pub(crate) const METADATA_PER_FAMILY_MAX: usize = 1000;

/// Answers GET.
///
/// # Errors
/// `bad_data` if a limit is not a number.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let limit = number(&params, "limit", FAMILIES_MAX)?;
    // Unlike `limit`, this one has no effect at 0.
    let per_metric = match number(&params, "limit_per_metric", METADATA_PER_FAMILY_MAX)? {
        0 => METADATA_PER_FAMILY_MAX,
        given => given,
    };
    let metric = params.first("metric");
    let resource = ApiResourceRequest::Metadata(MetricMetadataRequest {
        metric: metric.unwrap_or_default().to_owned(),
        limit: i32::try_from(limit).unwrap_or(-1),
        ..MetricMetadataRequest::default()
    });
    let (reports, notes) = super::api_resource_reports::<Metadata>(
        &state,
        &params,
        request(metric, limit, per_metric, params.tenants()),
        resource,
    )
    .await?;
    Ok(success(&merge(&reports, limit, per_metric).to_string(), notes))
}

/// The request that each node gets.
pub(crate) fn request(
    metric: Option<&str>,
    limit: usize,
    per_metric: usize,
    tenants: Option<&TenantScope>,
) -> MetadataRequest {
    // The marks of the tenants; `None` for the default tenant.
    let marks = tenants.filter(|scope| scope.has_tenants()).map(|scope| {
        let names = scope.names().into_iter().flatten();
        names.map(|name| (name != scope.default_tenant()).then(|| name.to_owned())).collect()
    });
    // Hidden families must not count against the limit.
    let limit = tenants.and_then(TenantScope::selectors).map_or(limit, |_| FAMILIES_MAX);
    MetadataRequest { metric: metric.map(str::to_owned), limit, per_metric, tenants: marks }
}

/// Reads a limit. As in Prometheus, a negative number means no limit; the result is then `none`.
pub(super) fn number(params: &Params, name: &str, none: usize) -> Result<usize, ApiError> {
    let Some(text) = params.first(name) else { return Ok(none) };
    match text.parse::<i64>() {
        Ok(n) => Ok(usize::try_from(n).unwrap_or(none).min(none)),
        Err(_) => Err(ApiError::bad_data(format!("{name} must be a number"))),
    }
}

/// Merges the metadata of several reports. Equal entries appear once.
pub(crate) fn merge(reports: &[Value], limit: usize, per_metric: usize) -> Value {
    let mut all: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
    for (name, entries) in reports.iter().filter_map(Value::as_object).flatten() {
        if !all.contains_key(name.as_str()) && all.len() >= limit {
            continue;
        }
        let have = all.entry(name).or_default();
        for entry in entries.as_array().into_iter().flatten() {
            if have.len() < per_metric && !have.contains(&entry) {
                have.push(entry);
            }
        }
    }
    all.into_iter().map(|(name, entries)| (name.to_owned(), json!(entries))).collect::<Map<_, _>>().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_merged_within_limits() {
        let a = json!({"m": [{"type": "gauge"}], "n": [{"type": "counter"}]});
        let b = json!({"m": [{"type": "gauge"}, {"type": "counter"}]});
        let reports = [a, b];
        assert_eq!(merge(&reports, 9, 9)["m"].as_array().unwrap().len(), 2);
        assert_eq!(merge(&reports, 9, 1)["m"].as_array().unwrap().len(), 1);
        assert_eq!(merge(&reports, 1, 9).as_object().unwrap().len(), 1);
        assert_eq!(merge(&reports, 0, 9), json!({}));
    }
}
