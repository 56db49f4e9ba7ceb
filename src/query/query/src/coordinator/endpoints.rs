//! Endpoints beside the cluster, as part of a query.
//!
//! Owns which endpoints a query asks, the requests to them, and what a failure means: the endpoint is
//! missing for times that have no copy elsewhere (`endpoint_copies`). Their series are merged with the cluster's
//! own, and lose the external labels that they share with the cluster's own data, as the cluster's blocks do.
//! The servers of `remote_read:` are endpoints too, for series only.
//! Gossip and fragments do not concern them: an endpoint is asked for all its data,
//! and a site for what `sites::producers` gives to it. Limits: the query's bytes, series and timeout.

mod fetch;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use koios_block::meta::REPLICA_LABEL;
use koios_chunk::SeriesChunks;
use koios_cluster::ClusterView;
use koios_model::{Labels, Matcher};
use koios_promql::SelectHints;
use koios_proto::prometheus::ReadHints;
use koios_store::endpoints::site::Producer;
use koios_store::endpoints::{Endpoint, EndpointSet};
use koios_store::storeapi::SeriesRequest;
use koios_store::storeapi::client::EndpointInfo;
use koios_store::{CatalogueView, ExternalLabelMode};
use koios_tenant::names::{BLOCK_LABEL, STORED_LABEL, renamed, selects_tenant};

use crate::coordinator::endpoint_copies::EndpointCopies;
use crate::coordinator::partly_shared_labels::PartlySharedLabels;
use crate::coordinator::select::Coordinator;
use crate::coordinator::sites::producers::{Asker, Offer, assign};
use crate::request::query_options::ADDRESS_LABEL;
use crate::request::select_params::SelectParams;
use crate::samples::replica_labels::marked;
use crate::samples::site_share::has_labels;

/// Maximum number of clusters that forward a request.
const VIA_MAX: usize = 8;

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
    /// Keeps the producers that `--selector.relabel-config` selects. Returns whether the request concerns any.
    fn select_label_sets(&mut self, endpoints: &EndpointSet) -> bool {
        let (sets, all) =
            (&mut self.info.label_sets, self.endpoint.info.as_ref().map_or(0, |info| info.label_sets.len()));
        sets.retain(|set| self.endpoint.sidecar.is_some() || endpoints.selects(set));
        if sets.len() < all {
            // A Koios of another cluster need not match the label of its slots.
            let slot = self.info.slot_label.map(|_| REPLICA_LABEL);
            self.only = sets.iter().map(|set| set.without(slot.as_slice())).collect();
        }
        (all == 0 || !sets.is_empty()) && self.info.may_match(&self.request)
    }

    /// Marks the series with a label `replica` that belong to no producer with such an external label.
    fn mark_stored_replica_labels(&self, series: &mut [SeriesChunks]) {
        let sets: Vec<&Labels> = match &self.info.site {
            // A site does not know the external labels in the buckets of its other nodes.
            Some(site) if site.producers.iter().any(|p| p.hops > 0 && p.labels.is_empty()) => return,
            Some(site) => site.producers.iter().map(|p| &p.labels).chain([&site.labels]).collect(),
            None => self.info.label_sets.iter().collect(),
        };
        // Without the value, so that a replica counts before its endpoint has announced it.
        let pairs = sets.into_iter().filter(|set| set.get(REPLICA_LABEL).is_some());
        let pairs = BTreeSet::from_iter(pairs.map(|set| set.without(&[REPLICA_LABEL, BLOCK_LABEL])));
        for one in series.iter_mut().filter(|one| one.labels.get(REPLICA_LABEL).is_some()) {
            if !pairs.iter().any(|pair| has_labels(&one.labels, pair)) {
                one.slot = marked(one.slot);
            }
        }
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

/// The request in the terms of an endpoint, with `EndpointRequest::home` and `partly`. `None` if nothing there can match.
fn translate(
    endpoint: &Endpoint,
    request: &SeriesRequest,
    own: &Labels,
    select: &SelectParams,
) -> Option<(SeriesRequest, Labels, PartlySharedLabels)> {
    let home = match (&endpoint.info, select.label_mode) {
        (Some(info), ExternalLabelMode::WithoutClusterLabels) => shared_external_labels(own, info),
        _ => Labels::empty(),
    };
    let mut request = without_shared_matchers(request, &home)?;
    if !translate_tenants(endpoint, &mut request.matchers) {
        return None;
    }
    let partly = match (&endpoint.info, select.label_mode) {
        (Some(info), ExternalLabelMode::WithoutClusterLabels) if endpoint.sidecar.is_some() => {
            PartlySharedLabels::new(own, &info.label_sets, &mut request.matchers)
        }
        _ => PartlySharedLabels::default(),
    };
    Some((request, home, partly))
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
        let site_labels = select.site_labels();
        let hidden = &own.filtered(|name| site_labels.get(name).is_none());
        let request = SeriesRequest {
            mint: select.mint,
            maxt: select.maxt,
            matchers: select.matchers.clone(),
            max_resolution_ms: select.max_resolution_ms,
            labels_only,
            via,
            ..SeriesRequest::default()
        };
        let wanted = |address: &str| is_chosen(&select.outside.stores, address);
        for (_, endpoint) in
            endpoints.view().iter().filter(|(a, e)| wanted(a) && !e.is_among(&select.outside.via))
        {
            if select.outside.skips_sites && endpoint.sidecar.is_none() {
                continue;
            }
            let Some((request, home, partly)) = translate(endpoint, &request, hidden, select) else {
                continue;
            };
            let is_its = |cluster: &String| endpoint.site().is_some_and(|site| site.cluster == *cluster);
            let lost = select.outside.lost.iter().find(|(cluster, _)| is_its(cluster));
            let error = endpoint.error.clone().or(lost.map(|(_, why)| why.clone()));
            let endpoint = endpoint.clone();
            let Some(info) = endpoint.info.clone() else {
                found.absent.extend(error.map(|why| Absence { endpoint, why, producers: Vec::new() }));
                continue;
            };
            let (producers, only) = Default::default();
            let mut one = EndpointRequest { endpoint, info, request, home, partly, producers, only };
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
                own: self.local_querier.block_pool.own_blocks(),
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

/// Whether `storeMatch[]` of a request, which may be empty, chooses an address.
fn is_chosen(stores: &[Vec<Matcher>], address: &str) -> bool {
    let value = |name: &str| if name == ADDRESS_LABEL { address } else { "" };
    stores.is_empty() || stores.iter().any(|all| all.iter().all(|m| m.matches(value(&m.name))))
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
    let answering: Vec<EndpointInfo> =
        view.values().filter(|e| e.error.is_none()).filter_map(|e| e.info.clone()).collect();
    let copies = EndpointCopies { answering: &answering, replica_labels, catalogue };
    let absent = view.values().filter(|e| e.error.is_some()).map(|e| AbsentEndpoint {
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
    select.deadline.time_left().mul_f64(0.9)
}

/// The messages of endpoints may quote any labels, so a client with access by label gets none.
pub(super) fn hide_message(select: &SelectParams, message: &mut String) {
    if select.selectors.is_some() {
        "has not answered in full".clone_into(message);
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
            site: None,
            slot_label: None,
            offers: Vec::new(),
            continuous_since: None,
            group: None,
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
