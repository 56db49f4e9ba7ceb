//! Options of a query beyond Prometheus': Thanos' parameters.
//!
//! Owns the resolution of samples, whether replicas are merged, and which nodes and series are left out. The texts of
//! the parameters are parsed by the HTTP crate. Invariant: the default options give the result of a plain Prometheus.

use std::sync::Arc;

use koios_cluster::{ClusterView, Member};
use koios_model::{Labels, Matcher};
use koios_tenant::TenantScope;

use koios_store::SeriesShard;

use crate::request::taken_shares::TakenShares;

/// The label by which `QueryOptions::stores` selects nodes: their gRPC address.
pub const ADDRESS_LABEL: &str = "__address__";

/// Which endpoints a request concerns.
#[derive(Clone, Debug, Default)]
pub struct EndpointOptions {
    /// Only endpoints whose address matches any of these; empty for all.
    pub stores: Arc<[Vec<Matcher>]>,
    /// Koios clusters that forwarded the request.
    pub via: Vec<String>,
    /// Leaves out the servers of `remote_read:`. Requests for samples from other servers set it: remote read cannot
    /// say where a request has been, so two servers that read each other would pass it back and forth.
    pub skips_remote_read: bool,
    /// Leaves out all endpoints.
    pub skips_all: bool,
    /// Leaves out the configured endpoints. The sidecars of the cluster's nodes stay.
    pub skips_sites: bool,
    /// External labels of the cluster that its own series show and match, as in `coordinator::sites::own_site`.
    pub site_labels: Labels,
    /// What sites evaluate.
    pub taken: TakenShares,
    /// Sites that have failed in this query and are not asked again: the identity of each, and its error.
    pub lost: Vec<(String, String)>,
}

/// The coarsest resolution that a query may read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MaxResolution {
    /// As configured: raw data, or `Auto`.
    #[default]
    Configured,
    /// A fifth of the step; raw data for instant queries.
    Auto,
    /// Milliseconds between samples; 0 means raw data.
    Fixed(i64),
}

impl MaxResolution {
    /// In milliseconds, for a query of this step.
    pub fn millis(self, auto: bool, step_ms: i64) -> i64 {
        match self {
            Self::Fixed(ms) => ms,
            Self::Configured if !auto => 0,
            Self::Configured | Self::Auto => step_ms / 5,
        }
    }
}

/// The options of one query.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueryOptions {
    /// The coarsest resolution to read.
    pub resolution: MaxResolution,
    /// Replica labels that replace the configured ones.
    pub replica_labels: Option<Vec<String>>,
    /// Replicas are not merged.
    pub keep_replicas: bool,
    /// Only nodes that match any of these; empty for all.
    pub stores: Vec<Vec<Matcher>>,
    /// Only one shard of the series.
    pub shard: Option<SeriesShard>,
    /// Some of these were given by the request, so annotations have Thanos' form, without positions.
    pub named: bool,
    /// The cluster's own series show and match its external labels, as for clients outside the cluster.
    pub has_external_labels: bool,
    /// Koios clusters that forwarded the request.
    pub via: Vec<String>,
    /// As `EndpointOptions::skips_remote_read`.
    pub skips_remote_read: bool,
    /// As `EndpointOptions::skips_sites`.
    pub skips_sites: bool,
    /// As `EndpointOptions::site_labels`. The querier sets them.
    pub site_labels: Labels,
    /// Metric names are removed only at the end, so that a function can take the series of many metrics.
    pub delays_name_removal: bool,
    /// Whose data is read. `None` is the default tenant on a node with tenants, and all data on others.
    pub tenants: Option<TenantScope>,
}

impl QueryOptions {
    /// The options for endpoints beside the cluster.
    pub(crate) fn endpoint_options(&self) -> EndpointOptions {
        EndpointOptions {
            stores: self.stores.as_slice().into(),
            via: self.via.clone(),
            skips_remote_read: self.skips_remote_read,
            skips_sites: self.skips_sites,
            site_labels: self.site_labels.clone(),
            ..EndpointOptions::default()
        }
    }

    /// The view without nodes that are left out, and whether this node is one of them. This node stays in the view;
    /// only its own data is left out.
    pub(crate) fn filter_view(&self, view: Arc<ClusterView>) -> (Arc<ClusterView>, bool) {
        if self.stores.is_empty() {
            return (view, false);
        }
        let wanted = |m: &Member| {
            let address = m.record.rpc.to_string();
            let value = |name: &str| if name == ADDRESS_LABEL { address.as_str() } else { "" };
            self.stores.iter().any(|all| all.iter().all(|one| one.matches(value(&one.name))))
        };
        let exclude_local = !view.local_member().is_some_and(|m| wanted(m));
        let mut narrow = (*view).clone();
        narrow.members.retain(|name, m| *name == view.me || wanted(m));
        (Arc::new(narrow), exclude_local)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{member, view};
    use koios_model::MatchType;

    #[test]
    fn auto_is_a_fifth_of_the_step() {
        assert_eq!(MaxResolution::Configured.millis(false, 3_600_000), 0);
        assert_eq!(MaxResolution::Configured.millis(true, 3_600_000), 720_000);
        assert_eq!(MaxResolution::Auto.millis(false, 0), 0, "one moment has no step");
        assert_eq!(MaxResolution::Fixed(7).millis(true, 3_600_000), 7);
    }

    #[test]
    fn stores_are_told_by_their_address() {
        let mut other = member("b", "B");
        other.record.rpc = ([10, 0, 0, 1], 7).into();
        let all = Arc::new(view("a", vec![member("a", "B"), other]));
        let of = |pattern: &str| {
            let stores = vec![vec![Matcher::new(MatchType::Regex, ADDRESS_LABEL, pattern).unwrap()]];
            let (narrow, exclude_local) =
                QueryOptions { stores, ..QueryOptions::default() }.filter_view(all.clone());
            (narrow.members.keys().cloned().collect::<Vec<_>>(), exclude_local)
        };
        assert_eq!(of("10\\..*"), (vec!["a".to_owned(), "b".to_owned()], true));
        assert_eq!(of("127\\..*"), (vec!["a".to_owned()], false));
        assert!(Arc::ptr_eq(&QueryOptions::default().filter_view(all.clone()).0, &all));
    }
}
