//! `/api/v1/query_exemplars`: exemplars of the series that an expression selects, from all nodes and external
//! endpoints.
//!
//! The replica slots of a target have the same exemplars. The response contains each of them once. If a node
//! does not report, a warning names it.

use std::cmp::Ordering;

use actix_web::{HttpResponse, web};
use futures::future::{OptionFuture, join};
use koios_model::format::parse_go_float;
use koios_model::{Labels, LabelsBuilder, cooperative};
use koios_peer_calls::api_calls::{self, Exemplars, ReportedExemplar, SeriesExemplars};
use koios_proto::thanos::ExemplarsRequest;
use koios_store::storeapi::WithWarnings;
use koios_store::storeapi::api_resources::ApiResourceRequest;
use koios_tenant::TenantScope;

use super::admin_tsdb::selector_texts;
use crate::api_resources::ClusterApiResources;
use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, large_success};
use crate::tenants::compute;

/// Answers GET and POST.
///
/// # Errors
/// `bad_data` for an invalid time, an end before the start, or an expression that does not parse.
pub async fn handle(state: web::Data<ApiState>, mut params: Params) -> Result<HttpResponse, ApiError> {
    let start = params.metadata_time("start", super::MIN_TIME_MS)?;
    let end = params.metadata_time("end", super::MAX_TIME_MS)?;
    if end < start {
        return Err(ApiError::bad_data("end timestamp must not be before start timestamp".to_owned()));
    }
    let tenants = params.tenants().cloned();
    let read = move |query: &str| {
        let expr = koios_promql::parse(query).map_err(|e| ApiError::bad_data(e.to_string()))?;
        let of_endpoints =
            ExemplarsRequest { query: query.to_owned(), start, end, ..ExemplarsRequest::default() };
        Ok((request(&expr, start, end, tenants.as_ref()), ApiResourceRequest::Exemplars(of_endpoints)))
    };
    let (of_nodes, of_endpoints) = params.with_query(read).await?;
    if of_nodes.selectors.is_empty() {
        return Ok(HttpResponse::NoContent().finish());
    }
    let resources = state.api_resources().for_request(&params);
    let series = async move { resources.exemplars(Some(of_nodes), &of_endpoints, &[]).await };
    let WithWarnings { found, warnings } = state.run_on_network(series).await?;
    large_success(move || found, warnings).await
}

/// The request that each node gets.
pub(crate) fn request(
    expr: &koios_promql::Expr,
    start: i64,
    end: i64,
    tenants: Option<&TenantScope>,
) -> api_calls::ExemplarsRequest {
    api_calls::ExemplarsRequest { selectors: selector_texts(&expr.selectors(), tenants), start, end }
}

impl ClusterApiResources {
    /// The exemplars of all nodes, if there is a request for them, and of external endpoints.
    pub(crate) async fn exemplars(
        &self,
        of_nodes: Option<api_calls::ExemplarsRequest>,
        of_endpoints: &ApiResourceRequest,
        via: &[String],
    ) -> Result<WithWarnings<SeriesExemplars>, ApiError> {
        let own = OptionFuture::from(
            of_nodes.as_ref().map(|r| self.reports::<Exemplars, _>(r, |json| json.parse())),
        );
        let (own, outside) =
            join(own, self.endpoint_reports::<Vec<SeriesExemplars>>(of_endpoints, via)).await;
        let ((own, warnings), resources) = (own.unwrap_or_default(), self.clone());
        let found = compute(move || {
            let own = own.into_iter().flat_map(|(_, report)| report).filter_map(|series| {
                Some(SeriesExemplars {
                    series_labels: resources.shown_labels(series.series_labels)?,
                    ..series
                })
            });
            merge(own.chain(outside.found.into_iter().flatten()).collect())
        });
        Ok(WithWarnings { found: found.await?, warnings: [warnings, outside.warnings].concat() })
    }

    /// The labels with which the client sees a stored series, if it does.
    fn shown_labels(&self, mut labels: Labels) -> Option<Labels> {
        if let Some(scope) = self.tenants() {
            let is_selected = scope.selectors().is_none_or(|selectors| selectors.matches(&labels));
            labels = scope.visible_labels(&labels, false).filter(|_| is_selected)?;
        }
        Some(if self.is_external {
            let external = self.querier.coordinator().local_querier.block_pool.own_labels();
            LabelsBuilder::from_first([&external, &labels]).build()
        } else {
            labels.without(self.querier.limits().replica_labels.of_own_series())
        })
    }
}

/// By time, value and labels.
fn order(a: &ReportedExemplar, b: &ReportedExemplar) -> Ordering {
    let value = |e: &ReportedExemplar| parse_go_float(&e.value).unwrap_or(f64::NAN);
    let by_value = || if a.value == b.value { Ordering::Equal } else { value(a).total_cmp(&value(b)) };
    a.timestamp.total_cmp(&b.timestamp).then_with(by_value).then_with(|| a.labels.cmp(&b.labels))
}

/// Sorts series and exemplars, and leaves each once. Both come in sorted runs.
fn merge(mut all: Vec<SeriesExemplars>) -> Vec<SeriesExemplars> {
    all.sort_by(|a, b| a.series_labels.cmp(&b.series_labels));
    all.dedup_by(|later, first| {
        let is_same = later.series_labels == first.series_labels;
        if is_same && later.exemplars != first.exemplars {
            first.exemplars.append(&mut later.exemplars);
        }
        is_same
    });
    for series in &mut all {
        cooperative::yield_now();
        series.exemplars.sort_by(order);
        series.exemplars.dedup();
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn merge(reports: &[Value]) -> Value {
        let read = |report: &Value| serde_json::from_value::<Vec<_>>(report.clone()).unwrap();
        json!(super::merge(reports.iter().flat_map(read).collect()))
    }

    #[test]
    fn exemplars_of_one_time_are_sorted_by_their_values_and_none_is_lost() {
        let report = |all: &[(&str, &str)]| {
            let all = all.iter().map(|(v, id)| json!({"labels": {"id": id}, "value": v, "timestamp": 1.5}));
            json!([{"seriesLabels": {"a": "1"}, "exemplars": Value::from_iter(all)}])
        };
        let all = [("9", "b"), ("10", "a"), ("10", "b"), ("NaN", "a")];
        assert_eq!(merge(&[report(&all[2..]), report(&all), report(&all[..2])]), report(&all));
    }

    #[test]
    fn two_slots_bring_an_exemplar_once() {
        let e = |t: f64| json!({"labels": {"trace": "x"}, "value": "1", "timestamp": t});
        let report = |times: &[f64]| json!([{"seriesLabels": {"a": "1"}, "exemplars": times.iter().map(|t| e(*t)).collect::<Vec<_>>()}]);
        let merged = merge(&[report(&[2.0, 3.0]), report(&[1.0, 2.0])]);
        assert_eq!(merged, report(&[1.0, 2.0, 3.0]));
        assert_eq!(merge(&[]), json!([]));
    }
}
