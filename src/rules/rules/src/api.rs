//! Requests and results of the HTTP API for rules.

use koios_model::Labels;
use serde_json::Value;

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
pub struct ClusterRules {
    /// Each group once, in no order.
    pub groups: Vec<Value>,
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
