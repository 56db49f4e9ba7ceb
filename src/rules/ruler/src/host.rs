//! Connects rule groups to the storage, the Alertmanagers and the metrics of this node.

use std::sync::Arc;

use koios_notifier::{Alert, Notifier};
use koios_rules::alert_state::Notification;
use koios_rules::group_task::RuleHost;
use koios_rules::status::GroupStatus;
use koios_rules::{Rule, RuleBackend, RuleGroup};
use koios_tenant::names::{BLOCK_LABEL, split_name};

use crate::metrics::RuleMetrics;
use crate::query::RuleStorage;

/// Stands for the expression in `--alert.query-template`.
pub const EXPRESSION: &str = "{{.Expr}}";

/// The node as its rule groups see it.
pub struct NodeRuleHost {
    pub storage: RuleStorage,
    pub notifier: Arc<Notifier>,
    /// The link in alerts, with `EXPRESSION` in it.
    pub generator_url: String,
    pub metrics: RuleMetrics,
    pub gossip: Arc<koios_cluster::Gossip>,
    pub clock: Arc<dyn koios_model::Clock>,
}

impl RuleHost for NodeRuleHost {
    fn backend(&self, group: &RuleGroup) -> Box<dyn RuleBackend> {
        Box::new(self.storage.for_group(group))
    }

    fn notify(&self, group: &RuleGroup, rule: &Rule, alerts: Vec<Notification>) {
        let escaped: String = url::form_urlencoded::byte_serialize(rule.query.as_bytes()).collect();
        let link = self.generator_url.replace(EXPRESSION, &escaped);
        let (tenant, _) = split_name(&group.file);
        let alert = |Notification { labels, annotations, starts_at_ms, ends_at_ms }| Alert {
            // Alertmanagers are shared: this keeps equal alerts of tenants apart, and lets routes choose.
            labels: tenant
                .map(|tenant| koios_tenant::names::with_tenant(&labels, BLOCK_LABEL, tenant))
                .unwrap_or(labels),
            annotations,
            starts_at_ms,
            ends_at_ms,
            generator_url: link.clone(),
        };
        self.notifier.send(alerts.into_iter().map(alert).collect());
    }

    fn observe(&self, status: &GroupStatus) {
        self.metrics.observe(status);
    }

    fn is_clock_usable(&self) -> bool {
        self.gossip.health().clock.is_usable(&*self.clock)
    }
}
