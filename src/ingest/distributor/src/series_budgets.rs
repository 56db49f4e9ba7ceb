//! The budgets of series as they apply to this node. The limits for each metric are written as budgets too.

use std::sync::Arc;

use koios_cluster::ClusterView;
use koios_config::Config;
use koios_heads::HeadViews;
use koios_model::{Labels, Matcher, Reloadable};
use koios_query::HeadReader;
use koios_tenant::{Resource, STORED_LABEL, Tenancy, with_external_labels};
use koios_tsdb::{SeriesBudget, SeriesBudgets};
use tokio::sync::watch;

use crate::tenant_series::share_of_node;

/// The budgets of a configuration. Those of selectors are for the whole cluster.
pub fn of_config(config: &Config) -> Arc<[SeriesBudget]> {
    let storage = &config.koios.storage;
    // A file with an invalid selector is not loaded.
    let of_selectors = storage.series_budgets.iter().filter_map(|entry| {
        Some(SeriesBudget {
            selector: Some(entry.selector.clone()),
            tenant: entry.tenant.clone().unwrap_or_default(),
            matchers: vec![koios_promql::parse_any_selector(&entry.selector).ok()?],
            max: entry.series,
        })
    });
    let of_node = Some(storage.max_series_per_metric).filter(|max| *max > 0);
    of_selectors.chain(of_node.map(|max| of_each_metric(Vec::new(), max))).collect()
}

fn of_each_metric(matchers: Vec<Matcher>, max: u64) -> SeriesBudget {
    SeriesBudget { selector: None, tenant: String::new(), matchers: vec![matchers], max }
}

/// The sources of the budgets.
pub struct NodeBudgets {
    /// From `of_config`.
    pub configured: Reloadable<Arc<[SeriesBudget]>>,
    /// The external labels, which selectors see.
    pub external: Reloadable<Labels>,
    /// `None` without tenants.
    pub tenancy: Option<Arc<Tenancy>>,
    /// For the number of nodes that share a budget.
    pub views: watch::Receiver<Arc<ClusterView>>,
    /// The series.
    pub heads: Arc<HeadViews>,
}

impl SeriesBudgets for NodeBudgets {
    fn configured(&self) -> Vec<SeriesBudget> {
        let (view, external) = (self.views.borrow().clone(), self.external.get());
        let on_node = |budget: &SeriesBudget| {
            if budget.selector.is_none() {
                return budget.clone();
            }
            let tenant = Some(budget.tenant.as_str()).filter(|name| !name.is_empty());
            let scope = self.tenancy.as_ref().zip(tenant).map(|(tenancy, name)| tenancy.scope(Some(name)));
            let mut matchers = budget.matchers.concat();
            // Without tenants, no series has that of the budget.
            let mark = scope.as_ref().map(|scope| scope.mark().unwrap_or_default()).or(tenant);
            matchers.extend(mark.map(|mark| Matcher::equal(STORED_LABEL, mark)));
            let max = share_of_node(budget.max, scope.as_ref(), &view);
            SeriesBudget { matchers: with_external_labels(&matchers, &external), max, ..budget.clone() }
        };
        self.configured.get().iter().map(on_node).collect()
    }

    fn of_tenant(&self, tenant: &str) -> Option<SeriesBudget> {
        let scope = self.tenancy.as_ref()?.scope(Some(tenant).filter(|name| !name.is_empty()));
        let max =
            share_of_node(scope.limit(Resource::MetricSeries)?.value, Some(&scope), &self.views.borrow());
        Some(of_each_metric(vec![Matcher::equal(STORED_LABEL, tenant)], max))
    }

    fn count(&self, matchers: &[Matcher]) -> u64 {
        self.heads.matching(matchers) as u64
    }
}
