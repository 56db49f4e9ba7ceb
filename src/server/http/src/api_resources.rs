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
use koios_peer_calls::api_calls::{Exemplars, Metadata, Tsdb, TsdbRequest};
use koios_peer_calls::{Body, CallError, PeerCall, PeerCalls};
use koios_proto::thanos::RulesRequest;
use koios_query::coordinator::endpoint_resources::{
    ResourceQuery, change_label_sets, put_external_labels, without_external_matchers,
};
use koios_query::{MetadataRequest, MissingRange, Querier, QueryOptions};
use koios_store::storeapi::WithWarnings;
use koios_store::storeapi::api_resources::{ApiResource, ApiResourceRequest};
use koios_tenant::{Selectors, TenantAccess, TenantScope};
use serde_json::{Map, Value};

use crate::api::scrape::targets;
use crate::api::{metadata, query_exemplars};
use crate::api_state::NodeApi;
use crate::codec::params::Params;
use crate::rule_api::GroupDetail;
use crate::tenants::restricted::VisibleMetrics;
use crate::tenants::visible;
use koios_query::thanos::rule_groups::{add_external_labels, each, merged_groups, pick_groups};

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

impl ClusterApiResources {
    /// The same for the tenants of a request.
    pub(crate) fn for_request(self, params: &Params) -> Self {
        Self { access: params.access().cloned().or(self.access), ..self }
    }

    fn tenants(&self) -> Option<&TenantScope> {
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
    /// it. `read` converts each response.
    pub async fn reports<C: PeerCall, T>(
        &self,
        request: &C::Request,
        read: fn(C::Response) -> serde_json::Result<T>,
    ) -> (Vec<(String, T)>, Vec<String>) {
        let own = self.calls.call::<C>(request).await.ok().and_then(|response| read(response).ok());
        let mut reports = Vec::from_iter(own.map(|report| (self.me.clone(), report)));
        let mut warnings = Vec::new();
        let word = C::NAME.replace('_', " ");
        for (name, report) in self.peer_reports::<C>(request).await {
            match report.map_err(|e| e.to_string()).and_then(|body| read(body).map_err(|e| e.to_string())) {
                Ok(value) => reports.push((name, value)),
                Err(why) => warnings.push(format!("no {word} from node {name}: {why}")),
            }
        }
        (reports, warnings)
    }

    /// The response of each other node that can answer, with its name.
    pub(crate) async fn peer_reports<C: PeerCall>(
        &self,
        request: &C::Request,
    ) -> Vec<(String, Result<C::Response, CallError>)> {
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

    /// Gives a report of one of the cluster's nodes the labels that the client sees.
    pub(crate) fn with_visible_labels(&self, resource: ApiResource, mut report: Value) -> Value {
        if self.is_external {
            put_external_labels(
                resource,
                &mut report,
                &self.querier.coordinator().local_querier.block_pool.own_labels(),
            );
        } else if resource == ApiResource::Exemplars {
            let names = self.querier.limits().replica_labels.of_own_series();
            change_label_sets(resource, &mut report, |labels| labels.retain(|name, _| !names.contains(name)));
        }
        report
    }

    /// The reports of all nodes and responses of the external endpoints to `resource`, without names.
    pub async fn fetch_all<C: PeerCall>(
        &self,
        request: &C::Request,
        resource: &ApiResourceRequest,
        via: &[String],
    ) -> WithWarnings<Value> {
        let nodes = self.reports::<C, _>(request, Body::into_value);
        let ((reports, mut warnings), outside) = join(nodes, self.endpoint_resources(resource, via)).await;
        let shown = |(_, report)| match self.tenants() {
            Some(scope) => visible::report(scope, resource, report),
            None => vec![report],
        };
        let own = reports
            .into_iter()
            .flat_map(shown)
            .map(|report| self.with_visible_labels(resource.resource(), report));
        let mut found = Vec::from_iter(own.chain(outside.found));
        if self.selectors().is_some() && resource.resource() == ApiResource::Metadata {
            let metrics = self.visible_metrics(&mut warnings).await;
            found.iter_mut().for_each(|report| metrics.retain_families(report));
        }
        warnings.extend(outside.warnings);
        WithWarnings { found, warnings }
    }

    /// The matching rule groups of all nodes and external endpoints.
    ///
    /// # Errors
    /// A selector that does not parse.
    pub(crate) async fn rule_groups(
        &self,
        resource: &RulesRequest,
        via: &[String],
        detail: GroupDetail,
    ) -> Result<WithWarnings<Value>, String> {
        let (rules, request) = (self.node.rules(), ApiResourceRequest::Rules(resource.clone()));
        // Its alerts may be what makes a rule visible.
        let detail = self.selectors().map_or(detail, |_| GroupDetail::Alerts);
        let (mut own, mut outside) = join(rules.groups(detail), self.endpoint_resources(&request, via)).await;
        if let Some(scope) = self.tenants() {
            visible::retain_groups(scope, &mut own.groups);
        }
        if let Some(selectors) = self.selectors().cloned() {
            let (metrics, mut groups) = (self.visible_metrics(&mut own.warnings).await, own.groups);
            let work = move || {
                metrics.retain_rules(&selectors, &mut groups);
                groups
            };
            own.groups = crate::tenants::compute(work).await.map_err(|e| e.message)?;
        }
        if self.is_external {
            add_external_labels(&mut own.groups, &own.external_labels);
        }
        outside.found.insert(0, Value::Array(own.groups));
        let mut picked =
            pick_groups(merged_groups(outside.found, &self.querier.limits().replica_labels.names), resource)?;
        Ok(WithWarnings {
            found: each(&mut picked).map(Value::take).collect(),
            warnings: [own.warnings, outside.warnings].concat(),
        })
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
    ) -> Result<WithWarnings<Value>, String> {
        let one = |found, warnings| WithWarnings { found: vec![found], warnings };
        Ok(match &resource {
            ApiResourceRequest::Rules(r) => {
                let reported = self.rule_groups(r, &via, GroupDetail::Alerts).await?;
                one(Value::Array(reported.found), reported.warnings)
            }
            ApiResourceRequest::Targets(r) => {
                targets::for_thanos(self, *r, &via).await.map_err(|e| e.message)?
            }
            ApiResourceRequest::Metadata(r) => {
                let limit = usize::try_from(r.limit).unwrap_or(metadata::FAMILIES_MAX);
                let metric = Some(&r.metric).filter(|m| !m.is_empty());
                let request = metadata::request(
                    metric.map(String::as_str),
                    limit,
                    metadata::METADATA_PER_FAMILY_MAX,
                    self.tenants(),
                );
                let reported = self.fetch_all::<Metadata>(&request, &resource, &via).await;
                one(
                    metadata::merge(&reported.found, limit, metadata::METADATA_PER_FAMILY_MAX),
                    reported.warnings,
                )
            }
            ApiResourceRequest::Exemplars(r) => {
                let external = self.querier.coordinator().local_querier.block_pool.own_labels();
                let reported =
                    match without_external_matchers(&r.query, &external).map_err(|e| e.to_string())? {
                        Some(query) => {
                            let expr = koios_promql::parse(&query).map_err(|e| e.to_string())?;
                            let request = query_exemplars::request(&expr, r.start, r.end, self.tenants());
                            self.fetch_all::<Exemplars>(&request, &resource, &via).await
                        }
                        None => self.endpoint_resources(&resource, &via).await,
                    };
                one(query_exemplars::merge(&reported.found), reported.warnings)
            }
            ApiResourceRequest::Status(r) => {
                let limit = if r.limit > 0 { r.limit } else { TOP };
                self.head_sizes(limit, &resource, &via).await
            }
        })
    }
}
