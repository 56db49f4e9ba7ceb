//! `/api/v1/metadata`: metadata of metric families from targets and remote write, of the whole cluster and of
//! external StoreAPI endpoints.

use std::collections::BTreeMap;

use actix_web::{HttpResponse, web};
use futures::future::join;
use koios_peer_calls::api_calls::{FamilyMetadata, Metadata, MetadataRequest};
use koios_proto::thanos::MetricMetadataRequest;
use koios_store::storeapi::api_resources::ApiResourceRequest;

use crate::api_resources::ClusterApiResources;
use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, large_success};
use crate::tenants::{compute, visible};

/// Most metric families in a response. For those of targets, the last target is completed.
pub(super) const FAMILIES_MAX: usize = 100_000;
/// Maximum number of metadata entries per family if the request has no limit.
pub(crate) const METADATA_PER_FAMILY_MAX: usize = 1000;

/// The different entries of each family.
pub(crate) type Families = BTreeMap<String, Vec<FamilyMetadata>>;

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
    let request = MetricMetadataRequest {
        metric: params.first("metric").unwrap_or_default().to_owned(),
        limit: i32::try_from(limit).unwrap_or(-1),
        ..MetricMetadataRequest::default()
    };
    let resources = state.api_resources().for_request(&params);
    let (families, warnings) =
        state.run_on_network(async move { resources.metadata(request, per_metric, &[]).await }).await?;
    large_success(move || families, warnings).await
}

impl ClusterApiResources {
    /// The visible families of all nodes and external endpoints, and warnings.
    pub(crate) async fn metadata(
        &self,
        request: MetricMetadataRequest,
        per_metric: usize,
        via: &[String],
    ) -> Result<(Families, Vec<String>), ApiError> {
        let (limit, scope) =
            (usize::try_from(request.limit).unwrap_or(FAMILIES_MAX), self.tenants().cloned());
        let of_nodes = MetadataRequest {
            metric: Some(request.metric.clone()).filter(|name| !name.is_empty()),
            // Hidden families must not count against the limit.
            limit: self.selectors().map_or(limit, |_| FAMILIES_MAX),
            per_metric,
            tenants: scope.as_ref().and_then(visible::marks),
        };
        let own = self.reports::<Metadata, _>(&of_nodes, |json| json.parse());
        let ((own, mut warnings), outside) =
            join(own, self.endpoint_reports::<Families>(&ApiResourceRequest::Metadata(request), via)).await;
        let metrics =
            if self.selectors().is_some() { Some(self.visible_metrics(&mut warnings).await) } else { None };
        let longest = own.iter().map(|(_, report)| report.len()).max().unwrap_or(0);
        let families = compute(move || {
            let own =
                own.into_iter().flat_map(|(_, report)| report).filter_map(|(name, entries)| match &scope {
                    Some(scope) => Some((scope.visible_name(&name)?.to_owned(), entries)),
                    None => Some((name, entries)),
                });
            let all = own.chain(outside.found.into_iter().flatten()).filter(|(name, entries)| {
                metrics.as_ref().is_none_or(|metrics| entries.iter().any(|e| metrics.has_family(name, e)))
            });
            merge(all, limit, per_metric)
        });
        let families = families.await?;
        warnings.extend(limit_warning(longest.max(families.len()), "`metric`"));
        Ok((families, [warnings, outside.warnings].concat()))
    }
}

/// The warning for a response, or for the report of a node, that has this many entries.
pub(super) fn limit_warning(entries: usize, filters: &str) -> Option<String> {
    (entries >= FAMILIES_MAX).then(|| {
        format!("entries may be missing, because a list ends at {FAMILIES_MAX}. Select fewer with {filters}")
    })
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
fn merge(
    reported: impl Iterator<Item = (String, Vec<FamilyMetadata>)>,
    limit: usize,
    per_metric: usize,
) -> Families {
    let mut all = Families::new();
    for (name, entries) in reported {
        if all.len() >= limit && !all.contains_key(&name) {
            continue;
        }
        let have = all.entry(name).or_default();
        for entry in entries {
            if have.len() < per_metric && !have.contains(&entry) {
                have.push(entry);
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn merge(reports: &[Value], limit: usize, per_metric: usize) -> Value {
        let read = |report: &Value| serde_json::from_value::<super::Families>(report.clone()).unwrap();
        json!(super::merge(reports.iter().flat_map(read), limit, per_metric))
    }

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
