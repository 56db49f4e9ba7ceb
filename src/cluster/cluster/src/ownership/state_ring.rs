//! Which receivers hold state that all of them must agree on, such as the elected sender of an HA pair. Pure.
//!
//! The holders follow gossip, and not the connections of the node that asks. So two nodes that have lost each other ask
//! the same holders, and their majorities overlap.

use std::sync::Arc;

use super::owners;
use super::replica_placement::{FACTOR_MAX, quorum, replication_factor, write_ring};
use crate::view::cluster_view::{ClusterView, Member};

/// The possible holders in one view.
pub struct StateRing {
    /// The ready receivers, or the only one.
    pub nodes: Vec<Arc<Member>>,
    /// Number of receivers that should be there.
    size: usize,
    /// Number of those that are alive.
    alive: usize,
}

impl StateRing {
    /// The ring at the wall time `now_ms`.
    pub fn of(view: &ClusterView, now_ms: i64) -> Self {
        let mut nodes = write_ring(view, now_ms);
        let (size, alive) = (nodes.len(), nodes.iter().filter(|node| node.is_alive()).count());
        nodes.retain(|node| size == 1 || node.is_ready());
        Self { nodes, size, alive }
    }

    /// The nodes that hold the state with this key.
    pub fn holders(&self, key: u64) -> Vec<Arc<Member>> {
        if self.nodes.len() <= FACTOR_MAX { self.nodes.clone() } else { owners(&self.nodes, key, FACTOR_MAX) }
    }

    /// Whether so many holders are enough to go on. Half of a cluster is, because the other half may be dead.
    pub fn is_quorum(&self, holders: usize) -> bool {
        2 * self.alive >= self.size && holders >= quorum(replication_factor(self.size))
    }

    /// Whether no other nodes can have a quorum without one of so many holders.
    pub fn is_majority(&self, holders: usize) -> bool {
        2 * self.alive > self.size && 2 * holders > replication_factor(self.size)
    }
}
