//! Connects rule groups to the storage, the Alertmanagers and the metrics of this node.

use std::sync::Arc;

use koios_actors::rules::RuleMetrics;
use koios_notifier::{Alert, Notifier};
use koios_rules::alert_state::Notification;
use koios_rules::group_task::RuleHost;
use koios_rules::status::GroupStatus;
use koios_rules::{Rule, RuleBackend, RuleGroup};

use super::args::EXPRESSION;
use super::query::RuleStorage;

/// See the module documentation.
pub struct NodeRuleHost {
    pub storage: RuleStorage,
    pub notifier: Arc<Notifier>,
    /// The link in alerts, with `EXPRESSION` in it.
    pub generator_url: String,
    pub metrics: RuleMetrics,
}

impl RuleHost for NodeRuleHost {
    fn backend(&self, group: &RuleGroup) -> Box<dyn RuleBackend> {
        Box::new(self.storage.for_group(group))
    }

    fn notify(&self, rule: &Rule, alerts: Vec<Notification>) {
        let escaped: String = url::form_urlencoded::byte_serialize(rule.query.as_bytes()).collect();
        let link = self.generator_url.replace(EXPRESSION, &escaped);
        let alert = |Notification { labels, annotations, starts_at_ms, ends_at_ms }| Alert {
            labels,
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
}
