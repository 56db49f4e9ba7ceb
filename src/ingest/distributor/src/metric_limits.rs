//! The limits on the series of each metric, as they apply to this node.

use std::sync::Arc;

use koios_cluster::ClusterView;
use koios_heads::HeadViews;
use koios_model::Matcher;
use koios_query::HeadReader;
use koios_tenant::{Resource, Tenancy};
use tokio::sync::watch;

use crate::tenant_series::share_of_node;

/// The sources of the limits.
pub struct NodeMetricLimits {
    /// `koios.storage.max_series_per_metric`.
    pub of_node: u64,
    /// `None` without tenants.
    pub tenancy: Option<Arc<Tenancy>>,
    /// For the number of nodes that share the limit of a tenant.
    pub views: watch::Receiver<Arc<ClusterView>>,
    /// The series.
    pub heads: Arc<HeadViews>,
}

impl koios_tsdb::MetricLimits for NodeMetricLimits {
    fn of_node(&self) -> u64 {
        self.of_node
    }

    fn of_tenant(&self, tenant: &str) -> u64 {
        let Some(tenancy) = &self.tenancy else { return 0 };
        let scope = tenancy.scope(Some(tenant).filter(|name| !name.is_empty()));
        scope
            .limit(Resource::MetricSeries)
            .map_or(0, |limit| share_of_node(limit.value, &scope, &self.views.borrow()))
    }

    fn count(&self, matchers: &[Matcher]) -> u64 {
        self.heads.matching(matchers) as u64
    }
}
