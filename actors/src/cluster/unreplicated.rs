//! The time ranges that have too few copies, as the parts of a node share them.

use std::path::Path;
use std::sync::Arc;

use koios_cluster::{Gossip, UnreplicatedTracker};
use parking_lot::Mutex;

/// Clones share the ranges.
#[derive(Clone)]
pub struct UnreplicatedRanges {
    /// Those of which only this node has a copy.
    pub node: Arc<Mutex<UnreplicatedTracker>>,
    /// Those of which only this node's zone has a copy.
    pub zone: Arc<Mutex<UnreplicatedTracker>>,
}

impl UnreplicatedRanges {
    /// Reads the ranges in `dir`. `has_data`: whether an earlier process has stored samples.
    pub fn open(dir: &Path, has_data: bool, now_ms: i64) -> Self {
        Self {
            node: Arc::new(UnreplicatedTracker::open(dir).into()),
            zone: Arc::new(UnreplicatedTracker::open_for_zone(dir, has_data, now_ms).into()),
        }
    }

    /// Publishes the ranges at once. Call it after adding one: if the node fails before the next regular update
    /// (500 ms), peers would not know that data is missing.
    pub fn publish(&self, gossip: &Gossip) {
        let node = self.node.lock().ranges().to_vec();
        let zone = self.zone.lock().ranges().to_vec();
        gossip.update_record(|r| (r.head.unreplicated, r.head.zone_unreplicated) = (node, zone));
    }
}
