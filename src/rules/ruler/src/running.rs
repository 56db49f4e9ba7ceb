//! The groups that this node evaluates, as the rule manager publishes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use koios_rules::status::GroupStatus;
use tokio::sync::watch;

/// A group that this node evaluates, or did a moment ago.
#[derive(Clone)]
pub struct RunningGroup {
    /// The state of the group.
    pub status: watch::Receiver<GroupStatus>,
    /// When it was stopped, monotonic nanoseconds.
    pub stopped_ns: Option<u64>,
}

/// By the keys of the groups.
pub type RunningGroups = Arc<ArcSwap<BTreeMap<u64, RunningGroup>>>;
