//! The cluster view: an immutable snapshot of the members, which a query uses for its whole run.
//!
//! Owns the list of members, alive and dead, with their records. It is only the viewpoint of one node (`me`), never the
//! truth, and may decide nothing but which nodes are asked.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use xxhash_rust::xxh64::xxh64;

use crate::NodeRole;
use crate::gossip::gossip_keys::{NodeRecord, NodeState};
use crate::view::known_targets::KnownTargets;
use crate::view::notice::Notice;

/// Result of the failure detector for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// The node is alive.
    Alive,
    /// The node is dead.
    Dead {
        /// Since when this node thinks so, wall-clock milliseconds.
        since: i64,
    },
}

/// One node as seen from this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Unique name of the node.
    pub name: String,
    /// Generation of its process; grows with every start.
    pub generation: u64,
    /// Its gossip address.
    pub gossip: SocketAddr,
    /// Whether it is alive.
    pub liveness: Liveness,
    /// Its last known record.
    pub record: NodeRecord,
}

impl Member {
    /// Identifies the head of this process of the node, in blocks that are copies of it.
    pub fn head_id(&self) -> String {
        format!("{}/{}", self.name, self.generation)
    }

    /// Whether another node reads the same bucket.
    pub fn shares_bucket_with(&self, other: &Self) -> bool {
        other.name != self.name && !self.record.bucket.is_empty() && other.record.bucket == self.record.bucket
    }

    /// Whether another node has the same loopback interface.
    pub fn shares_machine_with(&self, other: &Self) -> bool {
        let (a, b) = (self.record.rpc.ip(), other.record.rpc.ip());
        a == b || (a.is_loopback() && b.is_loopback())
    }

    /// Whether the node is alive.
    pub fn is_alive(&self) -> bool {
        self.liveness == Liveness::Alive
    }

    /// Whether the node is alive and ready.
    pub fn is_ready(&self) -> bool {
        self.is_alive() && self.record.state == NodeState::Ready
    }

    /// Whether the node is alive and can answer queries.
    pub fn can_answer(&self) -> bool {
        self.is_alive() && self.record.state.can_answer()
    }

    /// Whether the node is alive and can answer queries for its local data.
    pub fn serves_own_data(&self) -> bool {
        self.is_alive() && self.record.state.serves_own_data()
    }

    /// Whether the node has stopped after a drain.
    pub fn has_left(&self) -> bool {
        !self.is_alive() && self.record.state == NodeState::Leaving
    }

    /// State as shown to users: the node's own state, `dead`, or `left` after a drain.
    pub fn shown_state(&self) -> &'static str {
        match self.liveness {
            Liveness::Alive => self.record.state.as_str(),
            Liveness::Dead { .. } if self.has_left() => "left",
            Liveness::Dead { .. } => "dead",
        }
    }
}

/// An immutable view of the cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// Number of the view; grows with each view of this process.
    pub seq: u64,
    /// Name of the node that has this view.
    pub me: String,
    /// Cluster name.
    pub cluster: String,
    /// All known nodes by name, including this one.
    pub members: BTreeMap<String, Arc<Member>>,
    /// Targets that the nodes know.
    pub known: Arc<KnownTargets>,
    /// Notices about this node's own place in the cluster.
    pub notices: Vec<Notice>,
    /// Names the living nodes that are left out for their version (`peer_versions`).
    pub too_old: Option<Notice>,
    /// When this node last heard other unreplicated ranges of each member, wall-clock milliseconds.
    pub declared_ms: BTreeMap<String, i64>,
    /// Whether this node confirms writes. It changes between views.
    pub side: Arc<crate::ownership::write_side::WriteSide>,
    /// The result of `ring_hash`.
    pub known_ring_hash: KnownRingHash,
}

/// Computed at its first use, after which the members must not change. A clone of a view computes it again.
#[derive(Debug, Default)]
pub struct KnownRingHash(OnceLock<u64>);

impl Clone for KnownRingHash {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// By how much a node lengthens the pauses of work that grows with the number of `members`, such as building a view.
/// Every change of one node makes all others do such work, and they must keep up when all change at once.
pub fn pause_factor(members: usize) -> u32 {
    1 + (members / 25) as u32
}

impl ClusterView {
    /// Whether the clock of this node is far from those of its peers, or was a moment ago.
    pub fn has_wrong_clock(&self) -> bool {
        self.local_member().is_some_and(|me| me.record.trouble == Some(super::trouble::Trouble::Clock))
    }

    /// The other nodes, also those that are down.
    pub fn peers(&self) -> impl Iterator<Item = &Arc<Member>> + Clone {
        self.members.values().filter(|m| m.name != self.me)
    }

    /// The other nodes that are alive.
    pub fn living_peers(&self) -> impl Iterator<Item = &Arc<Member>> + Clone {
        self.peers().filter(|m| m.is_alive())
    }

    /// Whether more than half of the members are alive, this node among them. One that has left does not count.
    pub fn has_majority(&self) -> bool {
        2 * (self.living_peers().count() + 1) > self.peers().filter(|m| !m.has_left()).count() + 1
    }

    /// Whether the cluster may have data of tenants. Nodes that are down count, because others have copies of theirs.
    pub fn has_tenants(&self) -> bool {
        self.members.values().any(|member| member.record.protection.has_tenants)
    }

    /// This node itself.
    pub fn local_member(&self) -> Option<&Arc<Member>> {
        self.members.get(&self.me)
    }

    /// Ready nodes with the role, in name order.
    pub fn ready_members(&self, role: NodeRole) -> Vec<Arc<Member>> {
        self.members.values().filter(|m| m.is_ready() && m.record.roles.has(role)).cloned().collect()
    }

    /// Hash of (name, generation, zone, weight) of all ready nodes: equal hashes mean equal ownership.
    pub fn ring_hash(&self) -> u64 {
        *self.known_ring_hash.0.get_or_init(|| self.hash_ready_members())
    }

    /// The interval of a loop that looks at every member, given that in a small cluster.
    pub fn paced(&self, interval: Duration) -> Duration {
        interval * pause_factor(self.members.len())
    }

    fn hash_ready_members(&self) -> u64 {
        let mut text = String::new();
        for m in self.members.values().filter(|m| m.is_ready()) {
            let r = &m.record;
            let roles = r.roles.names().join(",");
            let _ = writeln!(text, "{}\n{}\n{}\n{}\n{roles}", m.name, m.generation, r.zone, r.weight);
        }
        xxh64(text.as_bytes(), 0)
    }
}
