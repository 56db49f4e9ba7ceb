//! Requests and results of the HTTP API for rules.

use std::collections::BTreeSet;

use koios_model::Labels;
use koios_tenant::names::split_name;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::rule::{Rule, RuleGroup};
use crate::status::RuleStatus;

/// The groups and rules that are reported. An empty set of names means all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RuleSelection {
    /// The marks of their tenants, with `None` for groups without a mark. `None` for all.
    pub tenants: Option<Vec<Option<String>>>,
    /// Names of files, with or without that mark.
    pub files: BTreeSet<String>,
    /// Names of groups.
    pub groups: BTreeSet<String>,
    /// Names of rules.
    pub rules: BTreeSet<String>,
    /// Only alerting rules, or only recording ones.
    pub is_alerting: Option<bool>,
    /// Only rules with pending or firing alerts.
    pub needs_alerts: bool,
}

fn is_named(names: &BTreeSet<String>, name: &str) -> bool {
    names.is_empty() || names.contains(name)
}

impl RuleSelection {
    /// Whether a group is reported. That does not depend on its rules, in which two nodes may differ while it moves.
    pub fn has_group(&self, group: &RuleGroup) -> bool {
        let (mark, file) = split_name(&group.file);
        self.tenants.as_ref().is_none_or(|all| all.iter().any(|wanted| wanted.as_deref() == mark))
            && is_named(&self.groups, &group.name)
            && (is_named(&self.files, file) || self.files.contains(&group.file))
    }

    /// Whether a rule of such a group is reported.
    pub fn has_rule(&self, rule: &Rule, status: &RuleStatus) -> bool {
        !(self.needs_alerts && status.alerts.is_empty())
            && self.is_alerting.is_none_or(|wanted| wanted == rule.alert)
            && is_named(&self.rules, &rule.name)
    }
}

/// What is reported of each group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupDetail {
    /// File, name, owner and number of missed evaluations.
    Owner,
    /// All that `/api/v1/rules` has, except the alerts.
    Rules,
    /// The same with the alerts.
    Alerts,
}

/// The rule groups of all nodes.
#[derive(Debug, Default)]
pub struct ClusterRules<Group> {
    /// Each group once, in no order.
    pub groups: Vec<Group>,
    /// Node and error of each file that could not be loaded.
    pub load_errors: Vec<Value>,
    /// Nodes that did not report.
    pub warnings: Vec<String>,
    /// The labels that alerts get when they leave the cluster.
    pub external_labels: Labels,
}

/// A past range for which recording rules are evaluated.
#[derive(Debug)]
pub struct BackfillRequest {
    /// The name of the rules.
    pub name: String,
    /// Start, inclusive, milliseconds.
    pub start_ms: i64,
    /// End, exclusive.
    pub end_ms: i64,
    /// Only count the samples.
    pub dry_run: bool,
}
