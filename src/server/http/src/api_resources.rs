//! Rules, targets, metadata, exemplars and head statistics of the whole cluster and of external StoreAPI
//! endpoints.
//!
//! Collects the reports of all nodes and the responses of `koios_query::coordinator::endpoint_resources`, and merges
//! them. The HTTP API and the gRPC services both use this module. Invariant: if a node or an endpoint does
//! not respond, a warning names it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use koios_model::{Clock, METRIC_NAME, MatchType, Matcher};
use koios_peer_calls::api_calls::{Tsdb, TsdbRequest};
use koios_peer_calls::{Body, CallError, CallRefusal, PeerCall, PeerCalls};
use koios_query::coordinator::endpoint_resources::{ResourceQuery, without_external_matchers};
use koios_query::{MetadataRequest, MissingRange, Querier, QueryOptions};
use koios_store::storeapi::WithWarnings;
use koios_store::storeapi::api_resources::ApiResourceRequest;
use koios_tenant::{Selectors, TenantAccess, TenantScope};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::api::scrape::targets;
use crate::api::{metadata, query_exemplars};
use crate::api_state::NodeApi;
use crate::codec::params::Params;
use crate::codec::response::ApiError;
use crate::rule_api::GroupDetail;
use crate::tenants::compute;
use crate::tenants::restricted::VisibleMetrics;

/// Number of entries in each list of head statistics if the request has no limit.
const TOP: i32 = 10;
/// Timeout for a report. `koios_peer_calls::health_calls` detects a silent peer earlier.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// For clients with selectors, the series of this time stand for those in the heads. Milliseconds.
const RECENT_MS: i64 = 7_200_000;

/// Collects data from all nodes and external endpoints.
#[derive(Clone)]
pub struct ClusterApiResources {
    /// Has the external endpoints.
    pub querier: Arc<Querier>,
    /// Has the rules.
    pub node: Arc<dyn NodeApi>,
    /// Makes the reports of this node.
    pub calls: PeerCalls,
    /// Name of this node.
    pub me: String,
    /// Whose rules, metadata and exemplars are shown; `None` if the node has no tenants.
    pub access: Option<TenantAccess>,
    /// Whether the client is outside the cluster: it sees all external labels, as the StoreAPI announces them.
    pub is_external: bool,
    /// The clock of the node.
    pub clock: Arc<dyn Clock>,
}

/// Applies `read` away from the network threads.
async fn convert<B: Send + 'static, T: Send + 'static>(
    body: B,
    read: fn(B) -> serde_json::Result<T>,
) -> Result<T, String> {
    compute(move || read(body)).await.map_err(|e| e.message)?.map_err(|e| e.to_string())
}

/// Each with the name of its node.
type Responses<T> = Vec<(String, Result<T, CallError>)>;

/// The converted responses, and a warning for each node that has failed.
pub(crate) async fn read_reports<C: PeerCall, T: Send + 'static>(
    responses: Responses<C::Response>,
    read: fn(C::Response) -> serde_json::Result<T>,
) -> (Vec<(String, T)>, Vec<String>) {
    let (mut reports, mut warnings) = (Vec::new(), Vec::new());
    let word = C::NAME.replace('_', " ");
    for (name, report) in responses {
        let value = async { convert(report.map_err(|e| e.to_string())?, read).await };
        match value.await {
            Ok(value) => reports.push((name, value)),
            Err(why) => warnings.push(format!("no {word} from node {name}: {why}")),
        }
    }
    (reports, warnings)
}

impl ClusterApiResources {
    /// The same for the tenants of a request.
    pub(crate) fn for_request(self, params: &Params) -> Self {
        Self { access: params.access().cloned().or(self.access), ..self }
    }

    pub(crate) fn tenants(&self) -> Option<&TenantScope> {
        self.access.as_ref().map(|access| &access.scope)
    }

    pub(crate) fn selectors(&self) -> Option<&Selectors> {
        self.tenants()?.selectors()
    }

    /// The request for all recent series that the client sees.
    pub(crate) fn recent_series(&self) -> MetadataRequest {
        let maxt = self.clock.now_ms();
        MetadataRequest {
            selectors: vec![Vec::from_iter(Matcher::new(MatchType::NotEqual, METRIC_NAME, ""))],
            mint: maxt - RECENT_MS,
            maxt,
            partial: Some(true),
            options: QueryOptions {
                tenants: self.tenants().cloned(),
                skips_remote_read: true,
                ..QueryOptions::default()
            },
        }
    }

    /// The names of these series. A warning says if some may be missing.
    pub(crate) async fn visible_metrics(&self, warnings: &mut Vec<String>) -> VisibleMetrics {
        let found = self.querier.label_values(&self.recent_series(), METRIC_NAME).await;
        let (names, gaps) = found.inspect_err(|e| warnings.push(e.to_string())).unwrap_or_default();
        warnings.extend(gaps.iter().map(MissingRange::to_warning));
        VisibleMetrics(names.iter().map(str::to_owned).collect())
    }

    /// Reports of all nodes with the node names, this node first. If a node does not report, a warning names
    /// it. `read` converts each response, away from the network threads.
    pub async fn reports<C: PeerCall, T: Send + 'static>(
        &self,
        request: &C::Request,
        read: fn(C::Response) -> serde_json::Result<T>,
    ) -> (Vec<(String, T)>, Vec<String>) {
        let (mut responses, others) =
            join(self.own_report::<C>(request), self.peer_reports::<C>(request)).await;
        responses.extend(others);
        read_reports::<C, T>(responses, read).await
    }

    /// The response of this node, if it has one.
    pub(crate) async fn own_report<C: PeerCall>(&self, request: &C::Request) -> Responses<C::Response> {
        match self.calls.call::<C>(request).await {
            Err(CallRefusal::NoAnswer) => Vec::new(),
            own => vec![(self.me.clone(), own.map_err(|e| CallError::Refused(e.to_string())))],
        }
    }

    /// The response of each other node that can answer.
    pub(crate) async fn peer_reports<C: PeerCall>(&self, request: &C::Request) -> Responses<C::Response> {
        let view = self.querier.view();
        let others = Vec::from_iter(view.members.values().filter(|m| m.name != view.me && m.can_answer()));
        let peers = &self.querier.coordinator().peers;
        let calls = Vec::from_iter(others.iter().map(|m| peers.call::<C>(m, request, REPORT_TIMEOUT)));
        let responses = join_all(calls).await;
        others.iter().map(|m| m.name.clone()).zip(responses).collect()
    }

    /// Responses of the external endpoints, one entry per endpoint.
    pub async fn endpoint_resources(
        &self,
        resource: &ApiResourceRequest,
        via: &[String],
    ) -> WithWarnings<Value> {
        // Thanos does not keep these apart by tenant.
        if self.access.as_ref().is_some_and(|access| !access.is_operator) {
            return WithWarnings { found: Vec::new(), warnings: Vec::new() };
        }
        let replica_labels = &self.querier.limits().replica_labels;
        let query =
            ResourceQuery { request: resource, via, replica_labels, keeps_replica_labels: self.is_external };
        query.send(&self.querier.coordinator().endpoints).await
    }

    /// `endpoint_resources` in the form in which nodes report. Prometheus may write an empty list as `null`.
    pub(crate) async fn endpoint_reports<T: DeserializeOwned + Send + 'static>(
        &self,
        resource: &ApiResourceRequest,
        via: &[String],
    ) -> WithWarnings<T> {
        let WithWarnings { found: values, mut warnings } = self.endpoint_resources(resource, via).await;
        let mut found = Vec::new();
        for value in values {
            match convert(value, serde_json::from_value::<Option<T>>).await {
                Ok(report) => found.extend(report),
                Err(why) => {
                    warnings.push(format!("no {} from an endpoint: {why}", resource.resource().as_str()))
                }
            }
        }
        WithWarnings { found, warnings }
    }

    async fn head_sizes(
        &self,
        limit: i32,
        resource: &ApiResourceRequest,
        via: &[String],
    ) -> WithWarnings<Value> {
        let request = TsdbRequest { limit: limit.unsigned_abs() as usize };
        let nodes = self.reports::<Tsdb, _>(&request, Body::into_value);
        let ((reports, mut warnings), outside) = join(nodes, self.endpoint_resources(resource, via)).await;
        let own = reports.into_iter().map(|(node, sizes)| (format!("node {node}"), sizes));
        let mut all: Map<String, Value> = own.collect();
        for (name, head) in outside.found.iter().filter_map(Value::as_object).flatten() {
            // Every sidecar of Thanos has the same name for its head.
            let name = if all.contains_key(name) { format!("{name} ({})", all.len()) } else { name.clone() };
            all.insert(name, head.clone());
        }
        warnings.extend(outside.warnings);
        WithWarnings { found: vec![Value::Object(all)], warnings }
    }

    /// Answers one request with one merged entry. `via` contains the clusters that have forwarded the
    /// request.
    ///
    /// # Errors
    /// Why the request is not valid.
    pub(crate) async fn fetch(
        &self,
        resource: ApiResourceRequest,
        via: Vec<String>,
    ) -> Result<WithWarnings<Value>, ApiError> {
        let one = |found, warnings| WithWarnings { found: vec![found], warnings };
        Ok(match &resource {
            ApiResourceRequest::Rules(r) => {
                let groups = self.rule_groups(r, &via, GroupDetail::Alerts, false).await?;
                compute(move || one(json!(groups.found), groups.warnings)).await?
            }
            ApiResourceRequest::Targets(r) => targets::for_thanos(self, *r, &via).await?,
            ApiResourceRequest::Metadata(r) => {
                let (families, warnings) =
                    self.metadata(r.clone(), metadata::METADATA_PER_FAMILY_MAX, &via).await?;
                compute(move || one(json!(families), warnings)).await?
            }
            ApiResourceRequest::Exemplars(r) => {
                let external = self.querier.coordinator().local_querier.block_pool.own_labels();
                let expr = without_external_matchers(&r.query, &external)
                    .and_then(|query| query.as_deref().map(koios_promql::parse).transpose())
                    .map_err(|e| ApiError::bad_data(e.to_string()))?;
                let request =
                    expr.map(|expr| query_exemplars::request(&expr, r.start, r.end, self.tenants()));
                let (series, warnings) = self.exemplars(request, &resource, &via).await?;
                let series = convert(series, |text| serde_json::from_str(&text)).await;
                one(series.map_err(|why| ApiError::internal(&why))?, warnings)
            }
            ApiResourceRequest::Status(r) => {
                let limit = if r.limit > 0 { r.limit } else { TOP };
                self.head_sizes(limit, &resource, &via).await
            }
        })
    }
}
