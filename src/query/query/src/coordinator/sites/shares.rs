//! Divides the series of a query among sites, by their external labels. Pure.
//!
//! A **share** is all series with some external labels, whatever their replica labels. Invariants: no series is in two
//! shares, and the sites of a share together are asked for all its producers.

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_model::Labels;
use koios_promql::{Partitioning, QueryPlan};
use koios_store::endpoints::Endpoint;

use crate::coordinator::endpoints::EndpointRequest;
use crate::request::taken_shares::{TakenShare, TakenShares};
use crate::samples::site_share::has_labels;

/// A site with more producers, such as one that serves a whole bucket of Thanos, sends the chunks of the others.
const SHARES_PER_SITE_MAX: usize = 32;

/// See the module documentation.
#[derive(Clone, Debug)]
pub(in crate::coordinator) struct Share {
    /// As in `SiteShare`.
    pub labels: Labels,
    pub hidden: Labels,
    /// Several are replicas.
    pub sites: Vec<Arc<Endpoint>>,
}

impl Share {
    /// The labels that its series have in results.
    pub fn shown(&self) -> Labels {
        self.labels.filtered(|name| self.hidden.get(name).is_none())
    }

    pub fn has_site(&self, endpoint: &Endpoint) -> bool {
        self.sites.iter().any(|site| site.client.address() == endpoint.client.address())
    }
}

/// Whether no series can have both label sets.
fn contradict(a: &Labels, b: &Labels) -> bool {
    a.iter().any(|(name, value)| b.get(name).is_some_and(|other| other != value))
}

/// The shares of the producers that these requests are for. The series of other producers are fetched as chunks.
pub(super) fn shares_of(requests: &[EndpointRequest], replica_labels: &[String]) -> Vec<Share> {
    let mut all = Vec::from_iter(requests.iter().flat_map(|one| {
        let share = |labels| Share { labels, hidden: one.home.clone(), sites: vec![one.endpoint.clone()] };
        one.producers.iter().map(move |producer| share(producer.labels.without(replica_labels)))
    }));
    // A share without labels takes all others.
    if !all.iter().all(|one| all[0].has_site(&one.sites[0]))
        && !all.iter().all(|one| one.labels == all[0].labels)
    {
        all.retain(|one| !one.shown().is_empty());
    }
    all.sort_by_key(|one| one.labels.len());
    let (mut shares, mut mixed) = (Vec::<Share>::new(), Vec::new());
    for one in all {
        if let Some(share) = shares.iter_mut().find(|share| has_labels(&one.labels, &share.labels)) {
            mixed.extend((share.hidden != one.hidden).then(|| share.labels.clone()));
            if !share.has_site(&one.sites[0]) {
                share.sites.extend(one.sites);
            }
        } else if shares.iter().filter(|share| share.has_site(&one.sites[0])).count() < SHARES_PER_SITE_MAX {
            shares.push(one);
        }
    }
    shares.retain(|share| !mixed.contains(&share.labels));
    // Of sites whose labels have other names, the larger group is taken.
    let shown = Vec::from_iter(shares.iter().map(Share::shown));
    let mut order = Vec::from_iter(0..shares.len());
    order.sort_by_cached_key(|at| shown.iter().filter(|other| !contradict(other, &shown[*at])).count());
    let mut kept = Vec::<usize>::new();
    for at in order {
        if kept.iter().all(|other| contradict(&shown[*other], &shown[at])) {
            kept.push(at);
        }
    }
    kept.into_iter().map(|at| shares[at].clone()).collect()
}

/// What a node on `bucket` need not read beside these shares.
pub(super) fn taken(shares: &[Share], bucket: &str) -> TakenShares {
    let sites = shares
        .iter()
        .flat_map(|share| share.sites.iter().filter_map(move |endpoint| Some((share, endpoint.site()?))));
    TakenShares(
        sites
            .map(|(share, site)| TakenShare {
                labels: share.labels.clone(),
                has_bucket: site.bucket == bucket && !share.shown().is_empty(),
                writer: has_labels(&site.labels, &share.labels).then(|| site.cluster.clone()),
            })
            .collect(),
    )
}

/// The names of all labels of the shares.
pub(super) fn names_of(shares: &[Share]) -> Vec<String> {
    let shown = Vec::from_iter(shares.iter().map(Share::shown));
    BTreeSet::from_iter(shown.iter().flatten().map(|(name, _)| name)).into_iter().map(str::to_owned).collect()
}

/// The partitioning with the largest parts. A join `on (region)` stays at the sites if that label alone tells them apart,
/// and any join does if only one site takes part.
pub(super) fn best_partitioning(plan: &QueryPlan, shares: &[Share]) -> Partitioning {
    let (all, shown) = (names_of(shares), Vec::from_iter(shares.iter().map(Share::shown)));
    let kept =
        |is_kept: &dyn Fn(&String) -> bool| Vec::from_iter(all.iter().filter(|name| is_kept(name)).cloned());
    let differing = kept(&|name| shown.iter().any(|labels| labels.get(name) != shown[0].get(name)));
    let separates = |name: &String| {
        BTreeSet::from_iter(shown.iter().filter_map(|labels| labels.get(name))).len() == shown.len()
    };
    let singles = kept(&separates).into_iter().map(|name| vec![name]);
    let mut choices = Vec::from_iter([all.clone()].into_iter().chain(singles).chain([differing]));
    choices.dedup();
    let found = choices.into_iter().map(|names| plan.partitioning(names));
    // With fewer names, other series are more likely to get in the way. So the first of equal choices is taken.
    found
        .min_by_key(|found| (found.parts.len(), found.names.is_empty(), found.parts.iter().sum::<u32>()))
        .unwrap_or_default()
}
