//! `/api/v1/query_exemplars`: exemplars of the series that an expression selects, from all nodes and external
//! endpoints.
//!
//! The replica slots of a target have the same exemplars. The response contains each of them once. If a node
//! does not report, a warning names it.
//!
//! A peer sends only the series in which it differs from this node. Exemplars stay text unless copies must be merged.

use std::collections::BTreeSet;

use actix_web::{HttpResponse, web};
use futures::future::{OptionFuture, join};
use koios_model::{Labels, LabelsBuilder, cooperative};
use koios_peer_calls::Binary;
use koios_peer_calls::api_calls::{
    self, Exemplars, ExemplarsHeader, ReportedExemplar, SeriesExemplars, sort_exemplars,
};
use koios_proto::thanos::ExemplarsRequest;
use koios_store::storeapi::api_resources::ApiResourceRequest;
use koios_tenant::TenantScope;

use super::admin_tsdb::selector_texts;
use crate::api_resources::{ClusterApiResources, read_reports};
use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, json_response, success_body};
use crate::tenants::compute;

/// The labels of a series, and its sorted exemplars as a JSON list.
type EncodedSeries = (Labels, String);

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
    let (series, warnings) = state.run_on_network(series).await?;
    compute(move || success_body(&series, ResponseNotes::of(warnings))).await.map(json_response)
}

/// The request that each node gets.
pub(crate) fn request(
    expr: &koios_promql::Expr,
    start: i64,
    end: i64,
    tenants: Option<&TenantScope>,
) -> api_calls::ExemplarsRequest {
    let selectors = selector_texts(&expr.selectors(), tenants);
    api_calls::ExemplarsRequest { selectors, start, end, known_digests: BTreeSet::new() }
}

impl ClusterApiResources {
    /// The exemplars of all nodes, if there is a request for them, and of external endpoints as JSON, and warnings.
    pub(crate) async fn exemplars(
        &self,
        of_nodes: Option<api_calls::ExemplarsRequest>,
        of_endpoints: &ApiResourceRequest,
        via: &[String],
    ) -> Result<(String, Vec<String>), ApiError> {
        let own = OptionFuture::from(of_nodes.map(|request| self.exemplars_of_nodes(request)));
        let (own, outside) =
            join(own, self.endpoint_reports::<Vec<SeriesExemplars>>(of_endpoints, via)).await;
        let ((own, warnings), resources) = (own.unwrap_or_default(), self.clone());
        let found = compute(move || {
            let mut all = encode(outside.found.into_iter().flatten())?;
            all.extend(
                own.into_iter().filter_map(|(labels, text)| Some((resources.shown_labels(labels)?, text))),
            );
            merge(all)
        });
        let found = found.await?.map_err(|e| ApiError::internal(&format!("invalid exemplars: {e}")))?;
        Ok((found, [warnings, outside.warnings].concat()))
    }

    async fn exemplars_of_nodes(
        &self,
        mut request: api_calls::ExemplarsRequest,
    ) -> (Vec<EncodedSeries>, Vec<String>) {
        let own = self.own_report::<Exemplars>(&request).await;
        let (own, warnings) = read_reports::<Exemplars, _>(own, read_report).await;
        let (mut all, digests) = own.into_iter().next().unwrap_or_default().1;
        request.known_digests = digests;
        let others = self.peer_reports::<Exemplars>(&request).await;
        let (others, of_others) = read_reports::<Exemplars, _>(others, read_report).await;
        all.extend(others.into_iter().flat_map(|(_, (series, _))| series));
        (all, [warnings, of_others].concat())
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

/// The series in the response of a node, and their digests.
fn read_report(Binary(body): Binary) -> serde_json::Result<(Vec<EncodedSeries>, BTreeSet<u64>)> {
    let mut lines = std::str::from_utf8(&body).map_err(serde::de::Error::custom)?.lines();
    let header: ExemplarsHeader = serde_json::from_str(lines.next().unwrap_or_default())?;
    let series = header.series.into_iter().zip(lines);
    Ok(series.map(|((labels, digest), line)| ((labels, line.to_owned()), digest)).unzip())
}

fn encode(all: impl IntoIterator<Item = SeriesExemplars>) -> serde_json::Result<Vec<EncodedSeries>> {
    all.into_iter().map(|series| Ok((series.series_labels, sorted_text(series.exemplars)?))).collect()
}

fn sorted_text(mut exemplars: Vec<ReportedExemplar>) -> serde_json::Result<String> {
    cooperative::yield_now();
    sort_exemplars(&mut exemplars);
    serde_json::to_string(&exemplars)
}

/// `data` of the response: sorted series and exemplars, each once.
fn merge(mut all: Vec<EncodedSeries>) -> serde_json::Result<String> {
    all.sort();
    all.dedup();
    let mut data = String::from("[");
    for copies in all.chunk_by(|a, b| a.0 == b.0) {
        cooperative::yield_now();
        let labels = serde_json::to_string(&copies[0].0)?;
        data.extend([if data == "[" { "" } else { "," }, r#"{"seriesLabels":"#, &labels, r#","exemplars":"#]);
        if copies.len() == 1 {
            data.push_str(&copies[0].1);
        } else {
            let mut exemplars = Vec::new();
            for (_, text) in copies {
                exemplars.append(&mut serde_json::from_str(text)?);
            }
            data.push_str(&sorted_text(exemplars)?);
        }
        data.push('}');
    }
    Ok(data + "]")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{Binary, read_report};

    /// Merges lists of series, which nodes have sent as lines.
    fn merge(reports: &[Value]) -> Value {
        let read = |report: &Value| {
            let all = report.as_array().unwrap();
            let header =
                json!({"series": Value::from_iter(all.iter().map(|s| json!([s["seriesLabels"], 7])))});
            let lines = String::from_iter(all.iter().map(|s| format!("\n{}", s["exemplars"])));
            read_report(Binary(format!("{header}{lines}").into())).unwrap().0
        };
        serde_json::from_str(&super::merge(reports.iter().flat_map(read).collect()).unwrap()).unwrap()
    }

    #[test]
    fn the_series_of_all_nodes_are_sorted_and_merged() {
        let [x, y] = ["x\n", "y"].map(|id| json!({"labels": {"id": id}, "value": "1", "timestamp": 1.5}));
        let series = |a: &str, all: Value| json!({"seriesLabels": {"a": a}, "exemplars": all});
        let reports =
            [json!([series("2", json!([x])), series("1", json!([y]))]), json!([series("1", json!([x]))])];
        assert_eq!(merge(&reports), json!([series("1", json!([x, y])), series("2", json!([x]))]));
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
