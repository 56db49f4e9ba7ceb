//! What this cluster tells those that have it as a site, and what it shows of its own sites.

use std::sync::Arc;

use koios_cluster::NodeRole;
use koios_model::Clock;
use koios_query::Querier;
use koios_store::endpoints::failover::{SITE_MEMBERS_MAX, SITE_NODES_MAX};
use koios_store::endpoints::{Endpoint, EndpointSet};
use koios_store::storeapi::info::DescribeSite;
use serde::Serialize;

/// One site, as this node sees it.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteStatus {
    /// Its external labels, or else its address.
    pub name: String,
    /// The address that was configured.
    pub endpoint: String,
    /// The address that is asked: that one, or another node of the site.
    pub node: String,
    /// What it says of itself, or `unreachable`, or `reachable` if it does not say.
    pub health: String,
    /// Why it is unreachable.
    pub error: Option<String>,
    /// Duration of the last check that it answered.
    pub round_trip_ms: f64,
    /// The oldest time that it may have, Unix milliseconds.
    pub from: Option<i64>,
    /// The newest; `None` while samples still arrive.
    pub until: Option<i64>,
    /// Size of its answers since this node has started.
    pub received_bytes: u64,
    /// Its own cluster page.
    pub url: Option<String>,
}

impl SiteStatus {
    /// By name. Of several endpoints of one cluster, one that answers is shown with the traffic of all.
    pub fn all(endpoints: &EndpointSet) -> Vec<Self> {
        let view = endpoints.view();
        let mut all = Vec::from_iter(view.values().filter_map(|e| Some((&e.site()?.cluster, Self::of(e)?))));
        all.sort_by_key(|(cluster, site)| (site.name.clone(), *cluster, site.error.is_some()));
        let first = |same: &[(&String, Self)]| Self {
            received_bytes: same.iter().map(|(_, site)| site.received_bytes).sum(),
            ..same[0].1.clone()
        };
        all.chunk_by(|a, b| a.0 == b.0).map(first).collect()
    }

    fn of(endpoint: &Endpoint) -> Option<Self> {
        let site = endpoint.site()?;
        let health = match &*site.health {
            _ if endpoint.error.is_some() => "unreachable",
            health @ ("healthy" | "degraded" | "broken") => health,
            _ => "reachable",
        };
        Some(Self {
            name: endpoint.short_name(),
            endpoint: endpoint.client.address().to_owned(),
            node: endpoint.client.node().to_owned(),
            health: health.to_owned(),
            error: endpoint.error.clone(),
            round_trip_ms: endpoint.round_trip.as_secs_f64() * 1e3,
            from: site.producers.iter().map(|p| p.mint).filter(|t| *t > i64::MIN).min(),
            until: site.producers.iter().map(|p| p.maxt).max().filter(|t| *t < i64::MAX),
            received_bytes: endpoint.client.received_bytes(),
            url: (!site.url.is_empty()).then(|| format!("{}/cluster", site.url)),
        })
    }
}

/// Describes this cluster, whose pages are at `url`. A client with access by label gets chunks only.
pub fn describe(querier: Arc<Querier>, clock: Arc<dyn Clock>, url: String) -> DescribeSite {
    Box::new(move |access: Option<&koios_tenant::TenantAccess>| {
        if access.is_some_and(|access| access.scope.selectors().is_some()) {
            return None;
        }
        let mut site = querier.describe_site(access.map(|access| &access.scope))?;
        if access.is_none_or(|access| access.is_operator) {
            crate::with_status_input(&querier, clock.now_ms(), |status| {
                let mut ready = status.view.ready_members(NodeRole::Query);
                // Other zones first, because the node that answers may be lost with its own.
                ready.sort_by_key(|m| {
                    status.view.local_member().is_some_and(|me| me.record.zone == m.record.zone)
                });
                site.nodes = ready.iter().take(SITE_NODES_MAX).map(|m| m.record.rpc.to_string()).collect();
                let members = status.view.members.values().take(SITE_MEMBERS_MAX);
                site.members = members.map(|m| m.record.rpc.to_string()).collect();
                (site.url, site.health) =
                    (url.clone(), crate::health::health(status).level.as_str().to_owned());
            });
        }
        Some(site)
    })
}
