//! Which sites a query depends on, for the versions of cached results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use koios_cluster::ClusterView;
use koios_store::endpoints::Endpoint;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::coordinator::endpoints::EndpointRequests;
use crate::coordinator::prepared_query::{EvaluationSetup, PreparedQuery};
use crate::coordinator::querier::Querier;
use crate::request::select_params::SelectParams;

/// The sites that a query reads.
#[derive(Clone, Debug, Default)]
pub struct SiteSources {
    /// By their identity.
    sites: BTreeMap<String, Arc<Endpoint>>,
    /// Start, end and token of what each is asked for. They change when a site names other data.
    pub tokens: Vec<(i64, i64, u64)>,
}

impl Querier {
    /// The endpoints of all these selects.
    pub(super) fn endpoints_of(&self, view: &ClusterView, selects: &[SelectParams]) -> EndpointRequests {
        let mut all = EndpointRequests::default();
        for select in selects {
            for part in select.by_selector().as_deref().unwrap_or(std::slice::from_ref(select)) {
                let found = self.coordinator.matching_endpoints(view, part, false);
                all.requests.extend(found.requests);
                all.absent.extend(found.absent);
            }
        }
        all
    }

    /// The selects of a query, as far as they decide which endpoints it asks.
    fn selects_in(&self, query: &PreparedQuery, (mint, maxt): (i64, i64)) -> Vec<SelectParams> {
        let options = &query.request.options;
        let select = |select: &koios_promql::Select| {
            let mut select =
                SelectParams { mint, maxt, matchers: select.matchers.clone(), ..SelectParams::default() };
            select.outside = options.endpoint_options();
            select.reader.replica_labels = self.replica_labels(options);
            self.restricted(select, options.tenants.as_ref())
        };
        query.plan.selects().iter().map(select).collect()
    }

    /// The sites of a query that reads these times. `None` if it needs an endpoint that is away or has no versions.
    pub fn site_sources(
        &self,
        view: &ClusterView,
        query: &PreparedQuery,
        range: (i64, i64),
    ) -> Option<SiteSources> {
        let (found, mut all) =
            (self.endpoints_of(view, &self.selects_in(query, range)), SiteSources::default());
        let mut ranges = BTreeMap::new();
        for one in &found.requests {
            let site = one.endpoint.site().filter(|_| one.producers.iter().all(|p| p.hops == 0))?;
            all.sites.insert(site.cluster.clone(), one.endpoint.clone());
            // Heads and blocks count together, because the border between them moves.
            for p in
                site.producers.iter().filter(|p| one.producers.iter().any(|asked| asked.labels == p.labels))
            {
                let token = xxh3_64_with_seed(
                    site.cluster.as_bytes(),
                    p.labels.hash64() ^ one.home.hash64().rotate_left(1),
                );
                let range = ranges.entry(token).or_insert((p.mint, p.maxt));
                *range = (range.0.min(p.mint), range.1.max(p.maxt));
            }
        }
        for (token, (from, until)) in ranges {
            // The second one is before all steps. It puts the times into the version of the whole range.
            let times = [from.max(range.0), until.min(range.1)].map(i64::to_le_bytes);
            let of_times = xxh3_64_with_seed(times.as_flattened(), token);
            all.tokens.extend([(from, until, token), (i64::MIN, i64::MIN, of_times)]);
        }
        found.absent.is_empty().then_some(all)
    }

    /// For each site its identity and `SiteReply::versions`. Only those are asked that have not sent them with rows.
    pub fn site_versions<'a>(
        &'a self,
        sources: &'a SiteSources,
        setup: &'a EvaluationSetup,
        timeout: Duration,
    ) -> BoxFuture<'a, Vec<(&'a str, Vec<u64>)>> {
        let versions = move |(cluster, site): (&'a String, &'a Arc<Endpoint>)| async move {
            if setup.trace.site_versions(cluster).is_none() {
                // After an error there is no version.
                let _ = self.call_site(site, None, setup, &[], timeout + site.round_trip).await;
            }
            (cluster.as_str(), setup.trace.site_versions(cluster).unwrap_or_default())
        };
        Box::pin(join_all(sources.sites.iter().map(versions)))
    }
}
