//! Endpoints beside the cluster, as part of a query.
//!
//! Owns which endpoints a query asks, the requests to them, and what a failure means: an endpoint that was healthy
//! lately or is strict is reported as missing for times that have no copy elsewhere (`endpoint_copies`), another one is
//! left out. Their series are merged with the cluster's
//! own, and lose the external labels that they share with the cluster's own data, as the cluster's blocks do.
//! The servers of `remote_read:` are endpoints too, for series only.
//! Gossip and fragments do not concern them: an endpoint is asked for all its data,
//! and a site for what `sites::producers` gives to it. Limits: the query's bytes, series and timeout.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use koios_chunk::replicas::{FIVE_MINUTES, HOUR};
use koios_chunk::{Aggregate, SeriesChunks};
use koios_cluster::ClusterView;
use koios_model::{Labels, Matcher, ReplicaSlot};
use koios_promql::SelectHints;
use koios_proto::prometheus::ReadHints;
use koios_store::endpoints::site::Producer;
use koios_store::endpoints::{Endpoint, EndpointSet};
use koios_store::storeapi::client::{EndpointClient, EndpointInfo, ResponseLimits};
use koios_store::storeapi::{SeriesRequest, WithWarnings};
use koios_store::{CatalogueView, ExternalLabelMode};
use koios_tenant::names::{BLOCK_LABEL, STORED_LABEL, renamed, selects_tenant, with_label};

use crate::coordinator::endpoint_copies::EndpointCopies;
use crate::coordinator::partly_shared_labels::PartlySharedLabels;
use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::select::Coordinator;
use crate::coordinator::sites::producers::{Asker, Offer, assign};
use crate::request::fragment::{FragmentResponse, SeriesForm};
use crate::request::missing_range::{MissingRange, Remedy};
use crate::request::query_options::ADDRESS_LABEL;
use crate::request::query_trace::SourceCost;
use crate::request::select_params::SelectParams;
use crate::samples::site_share::{has_labels, matchers_for};

/// Maximum number of clusters that forward a request.
const VIA_MAX: usize = 8;
/// Requests of one select to one endpoint at a time.
const SETS_IN_FLIGHT: usize = 8;
/// Thanos downsamples blocks of 40 hours and more, so younger samples are still raw. Milliseconds.
const RAW_AGE_MIN_MS: i64 = 40 * HOUR;

/// An endpoint and the request to it.
pub(super) struct EndpointRequest {
    pub endpoint: Arc<Endpoint>,
    pub info: EndpointInfo,
    request: SeriesRequest,
    /// External labels that it shares with the cluster's own data; the result does not show them.
    pub home: Labels,
    /// Those that only some of the label sets of a sidecar share.
    partly: PartlySharedLabels,
    /// Of a site: what it is asked for.
    pub producers: Vec<Producer>,
    /// Only series with one of these label sets are wanted. Empty for all.
    only: Vec<Labels>,
}

impl EndpointRequest {
    /// Sends the request once for each of `only`, because matchers cannot say "or".
    async fn send<T, F: Future<Output = Result<WithWarnings<T>, tonic::Status>>>(
        &self,
        endpoints: &EndpointSet,
        call: impl Fn(EndpointClient, SeriesRequest) -> F,
    ) -> Result<WithWarnings<T>, tonic::Status> {
        let mut sets = std::collections::BTreeSet::from_iter(self.only.iter().cloned());
        sets.retain(|set| self.only.iter().all(|other| other == set || !has_labels(set, other)));
        sets.extend(self.only.is_empty().then(Labels::empty));
        let (mut calls, call) = (Vec::new(), &call);
        for set in sets {
            let mut request = self.request.clone();
            request.matchers.extend(matchers_for(&set));
            calls.push(endpoints.call(&self.endpoint, move |client| call(client, request.clone())));
        }
        let mut all = WithWarnings { found: Vec::new(), warnings: Vec::new() };
        let mut responses = stream::iter(calls).buffered(SETS_IN_FLIGHT);
        while let Some(response) = responses.next().await.transpose()? {
            all.found.extend(response.found);
            all.warnings.extend(response.warnings);
        }
        Ok(all)
    }

    /// Keeps the producers that `--selector.relabel-config` selects. Returns whether the request concerns any.
    fn select_label_sets(&mut self, endpoints: &EndpointSet) -> bool {
        let (sets, all) =
            (&mut self.info.label_sets, self.endpoint.info.as_ref().map_or(0, |info| info.label_sets.len()));
        sets.retain(|set| self.endpoint.sidecar.is_some() || endpoints.selects(set));
        if sets.len() < all {
            // An earlier Koios does not match the label of its slots.
            let slot = self.info.slot_label.map(|_| koios_block::meta::REPLICA_LABEL);
            self.only = sets.iter().map(|set| set.without(slot.as_slice())).collect();
        }
        (all == 0 || !sets.is_empty()) && self.info.may_match(&self.request)
    }

    /// Thanos answers only at the resolution that it is asked for. So the old times before the first sample that it
    /// returns are requested again, at the next coarser one.
    async fn series(
        &self,
        client: EndpointClient,
        request: SeriesRequest,
        wanted: &[Aggregate],
        limits: &ResponseLimits<'_>,
    ) -> Result<WithWarnings<SeriesChunks>, tonic::Status> {
        let info = &self.info;
        let mut response = client.series(info, &request, wanted, limits).await?;
        if request.max_resolution_ms == 0
            || info.slot_label.is_some()
            || !matches!(&*info.kind, "store" | "query")
        {
            return Ok(response);
        }
        for resolution in [FIVE_MINUTES, HOUR].into_iter().filter(|r| *r > request.max_resolution_ms) {
            let first = response.found.iter().flat_map(|s| &s.chunks).map(|chunk| chunk.min_time).min();
            let maxt = first.map_or(request.maxt, |t| t.saturating_sub(1));
            let (mint, newest) = (request.mint.max(info.mint), self.endpoint.checked_ms - RAW_AGE_MIN_MS);
            if maxt.min(newest).saturating_sub(mint) < first.map_or(0, |_| resolution) {
                break;
            }
            let request = SeriesRequest { maxt, max_resolution_ms: resolution, ..request.clone() };
            let more = client.series(info, &request, wanted, limits).await?;
            response.found.extend(more.found);
            response.warnings.extend(more.warnings);
        }
        Ok(response)
    }
}

/// Requests to send, and endpoints that do not respond, with the reason.
#[derive(Default)]
pub(super) struct EndpointRequests {
    pub requests: Vec<EndpointRequest>,
    pub absent: Vec<Absence>,
}

/// An endpoint that does not respond.
pub(super) struct Absence {
    pub endpoint: Arc<Endpoint>,
    why: String,
    /// Of a site: what no other source has.
    pub producers: Vec<Producer>,
}

/// External labels that the cluster and all producers of an endpoint have with the same value.
fn shared_external_labels(own: &Labels, info: &EndpointInfo) -> Labels {
    let common = |n: &str, v: &str| info.label_sets.iter().all(|set| set.get(n) == Some(v));
    Labels::from_sorted(own.iter().filter(|(n, v)| !info.label_sets.is_empty() && common(n, v)))
}

/// Removes matchers on labels that the result does not show; `None` if one of them does not match.
fn without_shared_matchers(request: &SeriesRequest, home: &Labels) -> Option<SeriesRequest> {
    let mut request = request.clone();
    let (hidden, left): (Vec<_>, _) = request.matchers.into_iter().partition(|m| home.get(&m.name).is_some());
    request.matchers = left;
    hidden.iter().all(|m| m.matches("")).then_some(request)
}

/// Whether `tenant_id` names the tenant of the endpoint's series. For a sidecar only an external label does, as in the
/// blocks that it uploads. Without one, and in remote read, all belongs to the default tenant.
fn names_tenants(endpoint: &Endpoint) -> bool {
    let mut sets = endpoint.info.iter().flat_map(|info| &info.label_sets);
    (endpoint.sidecar.is_none() && endpoint.client.remote_source().is_none())
        || sets.any(|set| set.get(BLOCK_LABEL).is_some())
}

/// Says the restriction to tenants in the terms of an endpoint. Returns whether it may have data of them.
fn translate_tenants(endpoint: &Endpoint, matchers: &mut Vec<Matcher>) -> bool {
    let tenants = Vec::from_iter(matchers.extract_if(.., |m| m.name == STORED_LABEL));
    if !names_tenants(endpoint) {
        return selects_tenant(&tenants, "");
    }
    matchers.extend(tenants.iter().map(|m| renamed(m, BLOCK_LABEL)));
    true
}

pub(super) fn missing_range(range: (i64, i64), endpoint: &Endpoint, reason: String) -> MissingRange {
    let ((from, until), holders) = (range, vec![endpoint.display_name()]);
    let is_history = endpoint.client.remote_source().is_some_and(|source| !source.reads_recent());
    let remedy = if is_history { Remedy::CheckHistory } else { Remedy::CheckEndpoint };
    MissingRange { from, until, holders, reason, remedy, is_brief: false }
}

/// The request to a server of `remote_read:`, if the select concerns it.
fn remote_request(
    endpoint: &Arc<Endpoint>,
    mut request: SeriesRequest,
    own: &Labels,
    select: &SelectParams,
) -> Option<EndpointRequest> {
    let SelectHints { func, grouping, by, range_ms, step_ms } = select.hints.clone();
    // An instant query has the step 1 here, and 0 in Prometheus.
    let step_ms = if step_ms > 1 { step_ms } else { 0 };
    request.hints = ReadHints { func, grouping, by, range_ms, step_ms, ..ReadHints::default() };
    if !translate_tenants(endpoint, &mut request.matchers) {
        return None;
    }
    let added = endpoint.client.remote_source()?.narrow(&mut request, own)?;
    let home = if matches!(select.label_mode, ExternalLabelMode::WithoutClusterLabels) {
        added
    } else {
        Labels::empty()
    };
    let (endpoint, info) = (endpoint.clone(), endpoint.info.clone()?);
    let (partly, producers, only) = Default::default();
    Some(EndpointRequest { endpoint, info, request, home, partly, producers, only })
}

/// Time ranges that only absent endpoints may have.
fn missing_ranges(
    absent: &[Absence],
    answering: &[EndpointInfo],
    select: &SelectParams,
    catalogue: &CatalogueView,
) -> Vec<MissingRange> {
    let reader = &select.reader;
    // Where replicas are not merged, each is a series of its own and replaces no other.
    let is_merged = !reader.keep_replicas && !reader.plain;
    let replica_labels = if is_merged { &reader.replica_labels.names[..] } else { &[] };
    let copies = EndpointCopies { answering, replica_labels, catalogue };
    let range = (select.mint, select.maxt);
    let missing = absent.iter().flat_map(|Absence { endpoint, why, producers }| {
        let ranges = match &endpoint.info {
            Some(info) if info.site.is_some() => Vec::from_iter(
                producers
                    .iter()
                    .map(|p| (p.mint.max(range.0), p.maxt.min(range.1)))
                    .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))),
            ),
            Some(info) => copies.uncovered(info, range),
            None => vec![range],
        };
        ranges.into_iter().map(move |r| missing_range(r, endpoint, format!("does not respond: {why}")))
    });
    missing.collect()
}

impl Coordinator {
    /// Whether a select concerns any endpoint beside the cluster.
    pub fn needs_endpoints(&self, view: &ClusterView, select: &SelectParams) -> bool {
        let found = self.matching_endpoints(view, select, true);
        !found.requests.is_empty() || !found.absent.is_empty()
    }

    pub(super) fn matching_endpoints(
        &self,
        view: &ClusterView,
        select: &SelectParams,
        labels_only: bool,
    ) -> EndpointRequests {
        let (endpoints, mut found) = (&*self.endpoints, EndpointRequests::default());
        if select.outside.skips_all || (endpoints.is_empty() && endpoints.remote_reads().is_empty()) {
            return found;
        }
        let Some(via) = forward_path(endpoints, &select.outside.via) else { return found };
        let (own, mut sites) = (&self.local_querier.block_pool.own_labels(), Vec::new());
        let request = SeriesRequest {
            mint: select.mint,
            maxt: select.maxt,
            matchers: select.matchers.clone(),
            max_resolution_ms: select.max_resolution_ms,
            labels_only,
            via,
            ..SeriesRequest::default()
        };
        let wanted = |address: &str| {
            let value = |name: &str| if name == ADDRESS_LABEL { address } else { "" };
            let all = |of: &Vec<Matcher>| of.iter().all(|m| m.matches(value(&m.name)));
            select.outside.stores.is_empty() || select.outside.stores.iter().any(all)
        };
        for (_, endpoint) in endpoints.view().iter().filter(|(a, _)| wanted(a)) {
            let home = match (&endpoint.info, select.label_mode) {
                (Some(info), ExternalLabelMode::WithoutClusterLabels) => shared_external_labels(own, info),
                _ => Labels::empty(),
            };
            let Some(mut request) = without_shared_matchers(&request, &home) else { continue };
            if !translate_tenants(endpoint, &mut request.matchers) {
                continue;
            }
            let partly = match (&endpoint.info, select.label_mode) {
                (Some(info), ExternalLabelMode::WithoutClusterLabels) if endpoint.sidecar.is_some() => {
                    PartlySharedLabels::new(own, &info.label_sets, &mut request.matchers)
                }
                _ => PartlySharedLabels::default(),
            };
            let lost = select
                .outside
                .lost
                .iter()
                .find(|(cluster, _)| endpoint.site().is_some_and(|site| site.cluster == *cluster));
            let (error, endpoint) =
                (endpoint.error.clone().or(lost.map(|(_, why)| why.clone())), endpoint.clone());
            if error.is_some() && !endpoints.must_report_missing(&endpoint) {
                continue;
            }
            let Some(info) = endpoint.info.clone() else {
                found.absent.extend(error.map(|why| Absence { endpoint, why, producers: Vec::new() }));
                continue;
            };
            let mut one = EndpointRequest {
                endpoint,
                info,
                request,
                home,
                partly,
                producers: Vec::new(),
                only: Vec::new(),
            };
            if one.info.site.is_some() {
                sites.push((one, error));
            } else if one.select_label_sets(endpoints) {
                found.add(one, error);
            }
        }
        if !sites.is_empty() {
            let asker = Asker {
                select,
                via: &request.via,
                bucket: view.local_member().map_or("", |me| &me.record.bucket),
                catalogue: &self.local_querier.catalogue.load(),
                selects: &|labels| endpoints.selects(labels),
            };
            found.add_sites(sites, &asker);
        }
        let remotes = endpoints.remote_reads();
        let remotes =
            remotes.iter().filter(|e| !select.outside.skips_remote_read && wanted(e.client.address()));
        found.requests.extend(remotes.filter_map(|e| remote_request(e, request.clone(), own, select)));
        found
    }
}

impl EndpointRequests {
    fn add(&mut self, one: EndpointRequest, error: Option<String>) {
        match error {
            Some(why) => self.absent.push(Absence { endpoint: one.endpoint, why, producers: one.producers }),
            None => self.requests.push(one),
        }
    }

    /// Adds those of the sites that are needed, each for what no other source has.
    fn add_sites(&mut self, sites: Vec<(EndpointRequest, Option<String>)>, asker: &Asker<'_>) {
        let offers = sites.iter().filter_map(|(one, error)| {
            Some(Offer {
                site: one.endpoint.site()?,
                matchers: &one.request.matchers,
                is_lost: error.is_some(),
            })
        });
        let assigned = assign(&Vec::from_iter(offers), asker);
        for ((one, error), part) in
            sites.into_iter().zip(assigned).filter(|(_, part)| !part.producers.is_empty())
        {
            let only = part.producers.iter().filter(|_| part.has_others).map(|p| p.labels.clone()).collect();
            self.add(EndpointRequest { producers: part.producers, only, ..one }, error);
        }
    }
}

/// An endpoint, or the Prometheus of a sidecar, that does not respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbsentEndpoint {
    /// Name for users.
    pub name: String,
    /// Error of the last check.
    pub error: String,
    /// When it last responded, wall-clock milliseconds. `None` if it never did.
    pub last_seen_ms: Option<i64>,
    /// Whether the samples of now are elsewhere too.
    pub is_covered: bool,
}

/// Endpoints that results report as missing, at wall-clock `now_ms`.
pub fn absent_endpoints(
    endpoints: &EndpointSet,
    replica_labels: &[String],
    catalogue: &CatalogueView,
    now_ms: i64,
) -> Vec<AbsentEndpoint> {
    let view = endpoints.view();
    let is_absent = |e: &&Arc<Endpoint>| e.error.is_some() && endpoints.must_report_missing(e);
    let answering: Vec<EndpointInfo> =
        view.values().filter(|e| e.error.is_none()).filter_map(|e| e.info.clone()).collect();
    let copies = EndpointCopies { answering: &answering, replica_labels, catalogue };
    let absent = view.values().filter(is_absent).map(|e| AbsentEndpoint {
        name: e.display_name(),
        error: e.error.clone().unwrap_or_default(),
        last_seen_ms: e.well_ms,
        is_covered: e.site().is_some_and(|site| {
            answering.iter().flat_map(|info| &info.site).any(|other| other.cluster == site.cluster)
        }) || e
            .info
            .as_ref()
            .is_some_and(|info| copies.uncovered(info, (now_ms, now_ms)).is_empty()),
    });
    absent.collect()
}

/// The clusters that forwarded the request, including this one; `None` if it must not be forwarded again.
pub(super) fn forward_path(endpoints: &EndpointSet, via: &[String]) -> Option<Vec<String>> {
    let cluster = (endpoints.cluster)();
    let circle = via.contains(&cluster) || via.len() >= VIA_MAX;
    (!circle).then(|| [via, &[cluster]].concat())
}

/// Shorter than the query's timeout: an endpoint that is late is missing, and the query goes on without it.
pub(crate) fn timeout_for(select: &SelectParams) -> Duration {
    select.timeout.mul_f64(0.9)
}

/// The messages of endpoints may quote any labels, so a client with access by label gets none.
pub(super) fn hide_message(select: &SelectParams, message: &mut String) {
    if select.selectors.is_some() {
        "has not answered in full".clone_into(message);
    }
}

fn aggregates(select: &SelectParams) -> Vec<Aggregate> {
    use Aggregate::{Count, Counter, Max, Min, Sum};
    // The first time of the counter tells the resolution of a chunk.
    let mut needed = select.reader.options.aggregate.needs();
    needed.push(Counter);
    if select.reader.plain { vec![Count, Sum, Min, Max, Counter] } else { needed }
}

impl Coordinator {
    /// Series of endpoints, and what is missing.
    pub(super) async fn endpoint_series(
        &self,
        view: &ClusterView,
        select: &SelectParams,
        form: SeriesForm,
        budget: &FetchBudget,
    ) -> (Vec<FragmentResponse>, Vec<MissingRange>) {
        let EndpointRequests { requests, mut absent } =
            self.matching_endpoints(view, select, form == SeriesForm::Labels);
        let begun_us = self.hedger.now_us();
        let (wanted, take) = (aggregates(select), |bytes: u64| budget.charge(bytes));
        let cost =
            ResponseLimits { timeout: timeout_for(select), series_max: select.series_max, take: &take };
        let (wanted, cost) = (&wanted, &cost);
        let calls = Vec::from_iter(requests.iter().map(|a| {
            a.send(&self.endpoints, move |client, request| a.series(client, request, wanted, cost))
        }));
        let (mut answers, mut answering, mut gaps) = (Vec::new(), Vec::new(), Vec::new());
        for (response, a) in join_all(calls).await.into_iter().zip(&requests) {
            let Some(mut series) = collect_result(response, a, &mut gaps, &mut absent) else {
                continue;
            };
            answering.push(a.info.clone());
            if a.endpoint.sidecar.is_some() {
                series.iter_mut().for_each(|s| s.slot = ReplicaSlot::LIVE);
            }
            if !a.home.is_empty() {
                series
                    .iter_mut()
                    .for_each(|s| s.labels = s.labels.filtered(|name| a.home.get(name).is_none()));
            }
            a.partly.hide(&mut series);
            if select.reader.tenants.is_some() && names_tenants(&a.endpoint) {
                for s in series.iter_mut().filter(|s| s.labels.get(BLOCK_LABEL).is_some()) {
                    s.labels = with_label(&s.labels, STORED_LABEL, s.labels.value(BLOCK_LABEL));
                }
            }
            // Not every server applies all matchers.
            series.retain(|s| select.selectors.as_ref().is_none_or(|visible| visible.matches(&s.labels)));
            let answer =
                FragmentResponse { series: series.into_iter().collect(), ..FragmentResponse::default() };
            let name = if a.info.site.is_some() { &a.endpoint.short_name() } else { &view.me };
            select.trace.add(
                name,
                "endpoints",
                SourceCost::of_response(&answer, self.micros_since(begun_us)),
            );
            answers.push(answer);
        }
        gaps.extend(missing_ranges(&absent, &answering, select, &self.local_querier.catalogue.load()));
        gaps.iter_mut().for_each(|gap| hide_message(select, &mut gap.reason));
        (answers, gaps)
    }

    /// Label names (with an empty `name`) or values of a label from endpoints, and what is missing.
    pub(super) async fn endpoint_values(
        &self,
        view: &ClusterView,
        select: &SelectParams,
        name: &str,
    ) -> (Vec<String>, Vec<MissingRange>) {
        let EndpointRequests { mut requests, mut absent } = self.matching_endpoints(view, select, true);
        requests.retain(|a| a.home.get(name).is_none() && a.endpoint.client.remote_source().is_none());
        let call = |client: EndpointClient, request| async move {
            client.label_values(&request, name, timeout_for(select)).await
        };
        let calls = Vec::from_iter(requests.iter().map(|a| a.send(&self.endpoints, call)));
        let (mut all, mut answering, mut gaps) = (Vec::new(), Vec::new(), Vec::new());
        for (response, a) in join_all(calls).await.into_iter().zip(&requests) {
            let found = collect_result(response, a, &mut gaps, &mut absent);
            let Some(found) = found else { continue };
            answering.push(a.info.clone());
            let shown = |w: &String| a.partly.shows(name, w) && (!name.is_empty() || a.home.get(w).is_none());
            all.extend(found.into_iter().filter(shown));
        }
        gaps.extend(missing_ranges(&absent, &answering, select, &self.local_querier.catalogue.load()));
        (all, gaps)
    }
}

/// Collects results. Warnings become missing ranges; endpoints that fail are absent.
fn collect_result<T>(
    response: Result<WithWarnings<T>, tonic::Status>,
    EndpointRequest { endpoint, request, producers, .. }: &EndpointRequest,
    gaps: &mut Vec<MissingRange>,
    absent: &mut Vec<Absence>,
) -> Option<Vec<T>> {
    let range = (request.mint, request.maxt);
    match response {
        Ok(response) => {
            gaps.extend(
                response.warnings.into_iter().map(|w| missing_range(range, endpoint, format!("warns: {w}"))),
            );
            Some(response.found)
        }
        Err(e) if endpoint.client.remote_source().is_some() => {
            gaps.push(missing_range(range, endpoint, format!("cannot be read: {}", e.message())));
            None
        }
        Err(e) => {
            absent.push(Absence {
                endpoint: endpoint.clone(),
                why: e.message().to_owned(),
                producers: producers.clone(),
            });
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use koios_model::MatchType;

    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        Labels::from_pairs(pairs.iter().copied())
    }

    #[test]
    fn labels_that_everything_at_home_has_are_not_shown() {
        let info = |sets: &[&[(&str, &str)]]| EndpointInfo {
            kind: String::new(),
            label_sets: sets.iter().map(|s| labels(s)).collect(),
            mint: 0,
            maxt: 1,
            has_store: true,
            slot_label: None,
            offers: Vec::new(),
            continuous_since: None,
        };
        let own = labels(&[("cluster", "eu"), ("zone", "1")]);
        let home = shared_external_labels(
            &own,
            &info(&[&[("cluster", "eu"), ("replica", "a")], &[("cluster", "eu"), ("zone", "1")]]),
        );
        assert_eq!(home, labels(&[("cluster", "eu")]));
        assert_eq!(shared_external_labels(&own, &info(&[])), Labels::empty());
        assert_eq!(shared_external_labels(&own, &info(&[&[("cluster", "us")]])), Labels::empty());
        let matchers_left = |kind, value: &str| {
            let matchers = [("cluster", kind, value), ("job", MatchType::Equal, "x")];
            let matchers = matchers.map(|(n, k, v)| Matcher::new(k, n, v).unwrap()).into();
            without_shared_matchers(&SeriesRequest { matchers, ..SeriesRequest::default() }, &home)
                .map(|a| a.matchers.len())
        };
        assert_eq!(matchers_left(MatchType::Equal, "eu"), None, "as with the cluster's own data");
        assert_eq!(
            (matchers_left(MatchType::NotEqual, "eu"), matchers_left(MatchType::Equal, "")),
            (Some(1), Some(1))
        );
    }
}
