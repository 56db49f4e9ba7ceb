//! The Prometheus of this sidecar as a data source: series, label values and metadata, with its external
//! labels.
//!
//! External labels override labels of the same name. Matchers on them are evaluated here and removed from the
//! request, because the Prometheus does not store them (the same rules as in Thanos' sidecar). If the labels
//! have changed, samples that are also in the bucket get those that they have there (`label_history`), and
//! there is one request for each label set. Rules, targets and exemplars get the current external labels. The
//! limits are those of the node's queries.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::try_join_all;
use koios_chunk::{SeriesChunks, encode_xor};
use koios_http_client::api::encode;
use koios_model::{Clock, Labels, MatchType, Matcher, Reloadable, ReplicaSlot, SampleColumns, stale_nan};
use koios_query::coordinator::endpoint_resources::{
    put_external_labels, selector_text, without_external_matchers,
};
use koios_query::thanos::rule_groups::pick_groups;
use koios_remote_api::read::ReadQuery;
use koios_remote_api::read::client::ReadResponseLimits;
use koios_store::served_block::{match_external_labels, override_external_labels};
use koios_store::storeapi::api_resources::{ApiResource, ApiResourceRequest, ApiResourceSource};
use koios_store::storeapi::client::EndpointInfo;
use koios_store::storeapi::{ClusterSource, SeriesRequest, SidecarSource, TsdbInfo, WithWarnings};
use serde_json::{Map, Value, json};
use tonic::Status;

use super::FirstSampleTime;
use super::label_history::LabelSpan;
use super::prometheus_client::PrometheusClient;
use super::prometheus_watcher::{PrometheusState, PrometheusWatcher};
use super::uploaded_blocks::UploadedBlocks;

/// Samples are requested up to this time in the future, milliseconds.
const FUTURE_MS: i64 = 366 * 86_400_000;

/// Serves the data of the Prometheus. Requests go straight to the Prometheus, through no mailbox.
pub struct PrometheusSource {
    pub(crate) prometheus: Arc<PrometheusClient>,
    pub(crate) watcher: Arc<PrometheusWatcher>,
    pub(crate) uploaded: Arc<UploadedBlocks>,
    /// External labels of the cluster. Results of queries do not show equal ones.
    pub(crate) cluster_labels: Reloadable<Labels>,
    /// Labels of replicas. Results do not show them.
    pub(crate) replica_labels: Vec<String>,
    pub(crate) since: FirstSampleTime,
    pub(crate) limits: ReadResponseLimits,
    pub(crate) clock: Arc<dyn Clock>,
}

/// A request as sent to the Prometheus.
struct PrometheusRequest {
    external: Labels,
    matchers: Vec<Matcher>,
    mint: i64,
    maxt: i64,
}

impl PrometheusRequest {
    /// The parameters of the APIs for series and labels.
    fn params(&self) -> [(&'static str, String); 3] {
        [
            ("match[]", selector_text(&self.matchers)),
            ("start", seconds(self.mint)),
            ("end", seconds(self.maxt)),
        ]
    }
}

/// The path of the values of a label, whose name may have any character. Without a name, that of all names.
fn label_path(name: &str) -> String {
    if name.is_empty() {
        "/api/v1/labels".to_owned()
    } else {
        format!("/api/v1/label/{}/values", encode(name))
    }
}

/// Formats milliseconds as seconds for a request parameter.
fn seconds(ms: i64) -> String {
    format!("{}.{:03}", ms / 1000, ms % 1000)
}

/// Adds a matcher if necessary, because the API rejects selectors that match everything.
fn at_least_one(mut matchers: Vec<Matcher>) -> Vec<Matcher> {
    if !matchers.iter().any(|m| !m.matches("")) {
        matchers.push(Matcher::new(MatchType::NotEqual, "__name__", "").expect("BUG: no regexp to be wrong"));
    }
    matchers
}

fn strings(v: &Value) -> Vec<String> {
    v.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

impl PrometheusSource {
    /// The external labels that results of queries show.
    fn visible(&self, labels: &Labels) -> Labels {
        let cluster = self.cluster_labels.get();
        Labels::from_pairs(
            labels.without(&self.replica_labels).iter().filter(|(n, v)| cluster.get(n) != Some(v)),
        )
    }

    /// Time of the oldest sample that is served, milliseconds.
    fn oldest(&self, state: &PrometheusState) -> i64 {
        self.since.at(self.clock.now_ms()).max(state.oldest.unwrap_or(0))
    }

    fn external(&self) -> Result<Labels, Status> {
        let state = self.watcher.state();
        state.external.ok_or_else(|| Status::unavailable(state.unavailable.unwrap_or_default()))
    }

    /// One request for each label set. None if the request does not match this Prometheus.
    fn to_prometheus(&self, request: &SeriesRequest) -> Result<Vec<PrometheusRequest>, Status> {
        let history = self.uploaded.history(&self.external()?);
        let now = self.clock.now_ms();
        let mint = request.mint.max(self.since.at(now)).max(0);
        let maxt = request.maxt.min(now.saturating_add(FUTURE_MS));
        let for_span = |span: LabelSpan| {
            let LabelSpan { labels: external, mint, maxt } = span;
            let matchers = at_least_one(match_external_labels(&external, &request.matchers)?.into_owned());
            Some(PrometheusRequest { external, matchers, mint, maxt })
        };
        Ok(history.spans(mint, maxt).into_iter().filter_map(for_span).collect())
    }

    /// Series without external labels.
    async fn read_series(
        &self,
        inner: &PrometheusRequest,
        labels_only: bool,
    ) -> Result<WithWarnings<SeriesChunks>, String> {
        if labels_only {
            return self.label_sets(inner).await;
        }
        let PrometheusRequest { mint, maxt, .. } = *inner;
        let query = ReadQuery { mint, maxt, matchers: inner.matchers.clone(), ..ReadQuery::default() };
        let mut found = self.prometheus.read(&query, self.limits).await?;
        // Remote read adds the labels that the Prometheus has now. Earlier labels may lack some of them.
        let added = self.watcher.state().external.unwrap_or_default();
        if added != inner.external {
            for s in &mut found {
                s.labels = Labels::from_pairs(s.labels.iter().filter(|(n, v)| added.get(n) != Some(v)));
            }
        }
        Ok(WithWarnings { found, warnings: Vec::new() })
    }

    async fn label_sets(&self, inner: &PrometheusRequest) -> Result<WithWarnings<SeriesChunks>, String> {
        let (data, warnings) = self.prometheus.get("/api/v1/series", &inner.params()).await?;
        let sets = data.as_array().into_iter().flatten().filter_map(Value::as_object);
        let labels = |set: &Map<String, Value>| {
            Labels::from_pairs(set.iter().filter_map(|(n, v)| Some((n.as_str(), v.as_str()?))))
        };
        let one = |set| SeriesChunks { labels: labels(set), slot: ReplicaSlot::FOREIGN, chunks: Vec::new() };
        let found: Vec<SeriesChunks> = sets.map(one).collect();
        if found.len() as u64 > self.limits.series {
            Err(format!("the response has more than {} series", self.limits.series))
        } else {
            Ok(WithWarnings { found, warnings })
        }
    }

    async fn label_values(
        &self,
        inner: &PrometheusRequest,
        name: &str,
    ) -> Result<WithWarnings<String>, String> {
        let external = inner.external.get(name);
        // An external label has its one value wherever there are series.
        let path = label_path(if external.is_some() { "" } else { name });
        let (data, warnings) = self.prometheus.get(&path, &inner.params()).await?;
        let mut found = strings(&data);
        match external {
            Some(value) if !found.is_empty() => found = vec![value.to_owned()],
            None if name.is_empty() && !found.is_empty() => {
                found.extend(inner.external.iter().map(|(n, _)| n.to_owned()));
            }
            _ => {}
        }
        Ok(WithWarnings { found, warnings })
    }

    async fn api_resource(
        &self,
        request: ApiResourceRequest,
        external: &Labels,
    ) -> Result<(Value, Vec<String>), String> {
        let prometheus = &self.prometheus;
        Ok(match request {
            ApiResourceRequest::Rules(r) => {
                let (data, warnings) = prometheus.get("/api/v1/rules", &[]).await?;
                let mut groups = data["groups"].clone();
                put_external_labels(ApiResource::Rules, &mut groups, external);
                let groups: Option<_> =
                    serde_json::from_value(groups).map_err(|e| format!("/api/v1/rules: {e}"))?;
                (json!(pick_groups(groups.unwrap_or_default(), &r)?), warnings)
            }
            ApiResourceRequest::Targets(r) => {
                let state = ["any", "active", "dropped"].get(r.state as usize).copied().unwrap_or("any");
                let (data, warnings) =
                    prometheus.get("/api/v1/targets", &[("state", state.to_owned())]).await?;
                let mut targets =
                    json!({ "active": data["activeTargets"], "dropped": data["droppedTargets"] });
                put_external_labels(ApiResource::Targets, &mut targets, external);
                (koios_store::storeapi::mask_targets(targets), warnings)
            }
            ApiResourceRequest::Metadata(r) => {
                let limit = if r.limit < 0 { String::new() } else { r.limit.to_string() };
                let mut params = vec![("metric", r.metric), ("limit", limit)];
                params.retain(|(_, value)| !value.is_empty());
                prometheus.get("/api/v1/metadata", &params).await?
            }
            ApiResourceRequest::Exemplars(r) => {
                let Some(query) = without_external_matchers(&r.query, external).map_err(|e| e.to_string())?
                else {
                    return Ok((json!([]), Vec::new()));
                };
                let (start, end) = (r.start.max(0), r.end.min(self.clock.now_ms().saturating_add(FUTURE_MS)));
                let params = [("query", query), ("start", seconds(start)), ("end", seconds(end.max(start)))];
                let (mut data, warnings) = prometheus.get("/api/v1/query_exemplars", &params).await?;
                put_external_labels(ApiResource::Exemplars, &mut data, external);
                (data, warnings)
            }
            ApiResourceRequest::Status(r) => {
                let limit = if r.limit > 0 { r.limit } else { 10 };
                let (data, warnings) =
                    prometheus.get("/api/v1/status/tsdb", &[("limit", limit.to_string())]).await?;
                (json!({ external.to_string(): data }), warnings)
            }
        })
    }
}

/// Ends series that continue in `next` under other labels. Otherwise instant selectors would find them under both
/// until the lookback is over.
fn end_series(series: &mut [SeriesChunks], next: &[SeriesChunks], external: &Labels) {
    let first = |s: &SeriesChunks| s.chunks.iter().map(|c| c.min_time).min();
    let named = |s: &SeriesChunks| override_external_labels(external, s.labels.clone());
    let starts: HashMap<Labels, i64> = next.iter().filter_map(|s| Some((named(s), first(s)?))).collect();
    for s in series {
        if let Some(start) = starts.get(&named(s)) {
            let mut marker = SampleColumns::default();
            marker.push(*start, stale_nan());
            s.chunks.extend(encode_xor(&marker, 1));
        }
    }
}

/// Joins the results for all label sets.
fn join<T>(results: Vec<WithWarnings<T>>) -> WithWarnings<T> {
    let mut all = WithWarnings { found: Vec::new(), warnings: Vec::new() };
    for one in results {
        all.found.extend(one.found);
        all.warnings.extend(one.warnings);
    }
    all
}

#[async_trait]
impl ClusterSource for PrometheusSource {
    async fn series(&self, request: SeriesRequest) -> Result<WithWarnings<SeriesChunks>, Status> {
        let requests = self.to_prometheus(&request)?;
        let all = requests.iter().map(|inner| self.read_series(inner, request.labels_only));
        let mut responses = try_join_all(all).await.map_err(Status::unavailable)?;
        for (i, pair) in requests.windows(2).enumerate() {
            if self.visible(&pair[0].external) != self.visible(&pair[1].external) {
                let (before, after) = responses.split_at_mut(i + 1);
                end_series(&mut before[i].found, &after[0].found, &pair[1].external);
            }
        }
        for (inner, response) in requests.iter().zip(&mut responses) {
            response.found.iter_mut().for_each(|s| {
                s.labels = override_external_labels(&inner.external, std::mem::take(&mut s.labels))
            });
        }
        Ok(join(responses))
    }

    async fn label_values(&self, request: SeriesRequest, name: &str) -> Result<WithWarnings<String>, Status> {
        let requests = self.to_prometheus(&request)?;
        let all = requests.iter().map(|inner| PrometheusSource::label_values(self, inner, name));
        let mut values = try_join_all(all).await.map(join).map_err(Status::unavailable)?;
        values.found.sort_unstable();
        values.found.dedup();
        Ok(values)
    }

    fn tsdb_infos(&self) -> Vec<TsdbInfo> {
        let state = self.watcher.state();
        let mint = self.oldest(&state);
        let sets = state.external.map(|now| self.uploaded.history(&now).label_sets());
        sets.into_iter().flatten().map(|labels| TsdbInfo { labels, mint, maxt: i64::MAX }).collect()
    }
}

#[async_trait]
impl ApiResourceSource for PrometheusSource {
    async fn fetch(
        &self,
        request: ApiResourceRequest,
        _: Vec<String>,
    ) -> Result<WithWarnings<Value>, Status> {
        let external = self.external()?;
        let (resource, warnings) =
            self.api_resource(request, &external).await.map_err(Status::unavailable)?;
        Ok(WithWarnings { found: vec![resource], warnings })
    }

    fn available(&self) -> Vec<ApiResource> {
        ApiResource::ALL.into()
    }
}

#[async_trait]
impl SidecarSource for PrometheusSource {
    async fn info(&self) -> Result<EndpointInfo, Status> {
        self.watcher.wait_first_check().await;
        let state = self.watcher.state();
        let (Some(external), None) = (state.external.clone(), &state.unavailable) else {
            return Err(Status::unavailable(state.unavailable.unwrap_or_default()));
        };
        Ok(EndpointInfo {
            site: None,
            kind: "sidecar".to_owned(),
            label_sets: self.uploaded.history(&external).label_sets(),
            mint: self.oldest(&state),
            maxt: i64::MAX,
            has_store: true,
            slot_label: None,
            offers: self.available(),
            continuous_since: state.started,
            group: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_that_continues_under_other_labels_ends_there() {
        let series = |name: &str, times: &[i64]| {
            let mut samples = SampleColumns::default();
            times.iter().for_each(|t| samples.push(*t, 1.0));
            let labels = Labels::from_pairs([("__name__", name)]);
            SeriesChunks { labels, slot: ReplicaSlot::FOREIGN, chunks: encode_xor(&samples, 120) }
        };
        let mut before = [series("gone", &[1, 2]), series("stays", &[1, 2])];
        end_series(&mut before, &[series("stays", &[5, 6]), series("starts", &[5])], &Labels::empty());
        let times = |s: &SeriesChunks| s.chunks.iter().map(|c| (c.min_time, c.max_time)).collect::<Vec<_>>();
        assert_eq!((times(&before[0]), times(&before[1])), (vec![(1, 2)], vec![(1, 2), (5, 5)]));
    }

    #[test]
    fn a_query_for_exemplars_loses_external_labels() {
        let external = Labels::from_pairs([("cluster", "eu")]);
        let sent = |q| without_external_matchers(q, &external).unwrap();
        assert_eq!(
            sent("rate(a_bucket{cluster=\"eu\", le=~\"1|2\"}[5m])").as_deref(),
            Some("{le=~\"1|2\",__name__=\"a_bucket\"}")
        );
        assert_eq!(sent("a{cluster=\"us\"} + b").as_deref(), Some("{__name__=\"b\"}"));
        assert_eq!(sent("{cluster=\"eu\"}").as_deref(), Some("{__name__!=\"\"}"));
        assert_eq!(sent("a{cluster!=\"eu\"}"), None);
        assert!(without_external_matchers("(", &external).is_err());
        assert_eq!(seconds(1_234), "1.234");
    }

    #[test]
    fn a_label_name_cannot_change_the_path() {
        assert_eq!(label_path("http.route"), "/api/v1/label/http.route/values");
        assert_eq!(label_path("../a?b#c"), "/api/v1/label/..%2Fa%3Fb%23c/values");
    }
}
