//! Whether a node is still loading its blocks, and whether others hold its data.

use std::sync::atomic::AtomicBool;

/// State shared by the block loader and membership.
#[derive(Debug)]
pub struct WarmupState {
    /// This node is still loading blocks, so queries should prefer other nodes.
    pub warming: AtomicBool,
    /// The set of nodes has been unchanged for some time.
    pub settled: AtomicBool,
    /// Nodes that stay in the cluster have all data of this node, so nothing is missing when it stops.
    pub held_by_others: AtomicBool,
}

impl Default for WarmupState {
    /// Loading until the first check, so that a starting node gets no queries too early.
    fn default() -> Self {
        Self {
            warming: AtomicBool::new(true),
            settled: AtomicBool::default(),
            held_by_others: AtomicBool::default(),
        }
    }
}
