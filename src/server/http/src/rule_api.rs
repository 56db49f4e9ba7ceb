//! What the HTTP API needs from the rules of a node.

pub use koios_peer_calls::rule_reports::GroupReport;
pub use koios_rules::api::{BackfillRequest, ClusterRules, GroupDetail, RuleSelection};
use serde_json::Value;

use crate::codec::response::ApiError;

/// The rules of the cluster. The futures belong on the network runtime.
#[async_trait::async_trait]
pub trait RuleApi: Send + Sync + 'static {
    /// Asks all nodes for their groups.
    async fn groups(&self, wanted: RuleSelection, detail: GroupDetail) -> ClusterRules<GroupReport>;
    /// The groups that were stored by `put`, as lists by namespace.
    fn stored(&self) -> Value;
    /// Whether a group that a node reports was stored by `put`.
    fn is_stored(&self, namespace: &str, group: &str) -> bool;
    /// Stores or replaces a group.
    async fn put(&self, namespace: &str, yaml: &str) -> Result<(), ApiError>;
    /// Deletes one stored group of a namespace, or all. Returns whether there was one.
    async fn delete(&self, namespace: &str, group: Option<&str>) -> Result<bool, ApiError>;
    /// Writes the missing samples, and returns their number and that of their series.
    async fn backfill(&self, request: BackfillRequest) -> Result<Value, ApiError>;
}
