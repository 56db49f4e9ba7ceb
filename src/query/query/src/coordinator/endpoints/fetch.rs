//! Sends the requests to endpoints, gives their series the labels that results show, and reports what is missing.

use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use koios_chunk::replicas::{FIVE_MINUTES, HOUR};
use koios_chunk::{Aggregate, SeriesChunks};
use koios_cluster::ClusterView;
use koios_model::{Labels, ReplicaSlot};
use koios_store::CatalogueView;
use koios_store::endpoints::site::Producer;
use koios_store::endpoints::{Endpoint, EndpointSet};
use koios_store::storeapi::client::{EndpointClient, EndpointInfo, ResponseLimits};
use koios_store::storeapi::{SeriesRequest, WithWarnings};
use koios_tenant::names::{BLOCK_LABEL, STORED_LABEL};

use super::{Absence, EndpointRequest, EndpointRequests, hide_message, names_tenants, timeout_for};
use crate::coordinator::endpoint_copies::EndpointCopies;
use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::select::Coordinator;
use crate::request::fragment::{FragmentResponse, SeriesForm};
use crate::request::missing_range::{MissingRange, Remedy};
use crate::request::query_trace::SourceCost;
use crate::request::select_params::SelectParams;
use crate::samples::site_share::{has_labels, matchers_for};

/// Requests of one select to one endpoint at a time.
const SETS_IN_FLIGHT: usize = 8;
/// Thanos downsamples blocks of 40 hours and more, so younger samples are still raw. Milliseconds.
const RAW_AGE_MIN_MS: i64 = 40 * HOUR;

impl EndpointRequest {
    /// Sends the request once for each of `only`, because matchers cannot say "or".
    async fn send<T, F: Future<Output = Result<WithWarnings<T>, tonic::Status>>>(
        &self,
        endpoints: &EndpointSet,
        timeout: Duration,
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
        // A call may be repeated, with the same time limit.
        let until = tokio::time::sleep(timeout).deadline();
        let late = |_| tonic::Status::deadline_exceeded(format!("no answer within {timeout:.1?}"));
        while let Some(response) =
            tokio::time::timeout_at(until, responses.next()).await.map_err(late)?.transpose()?
        {
            all.found.extend(response.found);
            all.warnings.extend(response.warnings);
        }
        Ok(all)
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

/// `producers` are those of a site. Another endpoint may lack the series of all its label sets.
fn missing_range(
    range: (i64, i64),
    endpoint: &Endpoint,
    producers: &[Producer],
    reason: String,
) -> MissingRange {
    let label_sets = match (producers, &endpoint.info) {
        ([], Some(info)) => info.label_sets.clone(),
        _ => producers.iter().map(|p| p.labels.clone()).collect(),
    };
    let ((from, until), holders) = (range, vec![endpoint.display_name()]);
    MissingRange {
        from,
        until,
        holders,
        reason,
        remedy: Remedy::CheckEndpoint,
        label_sets,
        outdated_at: None,
        ends_at_start: true,
    }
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
        ranges
            .into_iter()
            .map(move |r| missing_range(r, endpoint, producers, format!("does not respond: {why}")))
    });
    missing.collect()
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
    pub(in crate::coordinator) async fn endpoint_series(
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
            a.send(&self.endpoints, cost.timeout, move |client, request| {
                a.series(client, request, wanted, cost)
            })
        }));
        let (mut answers, mut answering, mut gaps) = (Vec::new(), Vec::new(), Vec::new());
        for (response, a) in join_all(calls).await.into_iter().zip(&requests) {
            let Some(mut series) = collect_result(response, a, &mut gaps, &mut absent) else {
                continue;
            };
            answering.push(a.info.clone());
            let is_thanos = a.info.slot_label.is_none() && a.endpoint.client.remote_source().is_none();
            if a.endpoint.sidecar.is_some() || is_thanos {
                series.iter_mut().for_each(|s| s.slot = ReplicaSlot::LIVE);
            }
            a.mark_stored_replica_labels(&mut series);
            if !a.home.is_empty() {
                series
                    .iter_mut()
                    .for_each(|s| s.labels = s.labels.filtered(|name| a.home.get(name).is_none()));
            }
            a.partly.hide(&mut series);
            if select.reader.tenants.is_some() && names_tenants(&a.endpoint) {
                for s in series.iter_mut().filter(|s| s.labels.get(BLOCK_LABEL).is_some()) {
                    s.labels = s.labels.with(STORED_LABEL, s.labels.value(BLOCK_LABEL));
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
    pub(in crate::coordinator) async fn endpoint_values(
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
        let calls =
            Vec::from_iter(requests.iter().map(|a| a.send(&self.endpoints, timeout_for(select), call)));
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
    match (response, endpoint.client.remote_source()) {
        (Ok(response), _) => {
            let gap = |warning| missing_range(range, endpoint, producers, format!("warns: {warning}"));
            let remedy = Remedy::FollowWarning;
            gaps.extend(response.warnings.into_iter().map(|w| MissingRange { remedy, ..gap(w) }));
            Some(response.found)
        }
        (Err(e), Some(source)) => {
            let gap = missing_range(range, endpoint, &[], format!("cannot be read: {}", e.message()));
            gaps.extend(gap.within(i64::MIN, source.last_needed_ms()));
            None
        }
        (Err(e), None) => {
            absent.push(Absence {
                endpoint: endpoint.clone(),
                why: e.message().to_owned(),
                producers: producers.clone(),
            });
            None
        }
    }
}
