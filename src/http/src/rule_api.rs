//! What the HTTP API needs from the rules of a node.

use koios_model::Labels;
use serde_json::Value;

use crate::codec::response::ApiError;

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

/// The rules of the cluster. The futures belong on the network runtime.
#[async_trait::async_trait]
pub trait RuleApi: Send + Sync + 'static {
    /// Asks all nodes for their groups.
    async fn groups(&self, detail: GroupDetail) -> ClusterRules;
    /// The groups that were stored by `put`, as lists by namespace.
    fn stored(&self) -> Value;
    /// Stores or replaces a group.
    async fn put(&self, namespace: &str, yaml: &str) -> Result<(), ApiError>;
    /// Deletes one stored group of a namespace, or all. Returns whether there was one.
    async fn delete(&self, namespace: &str, group: Option<&str>) -> Result<bool, ApiError>;
    /// Writes the missing samples, and returns their number and that of their series.
    async fn backfill(&self, request: BackfillRequest) -> Result<Value, ApiError>;
}
