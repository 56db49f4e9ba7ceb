//! Cluster membership, ownership, and how nodes find each other.
//!
//! * `gossip`: the chitchat wrapper with its encrypted transport, and every gossip key.
//! * `join`: the identity of node and cluster, joining, and the handshake that tells a node exactly why it cannot join.
//! * `protections`: the logins, policy and tenants that a node must have because its cluster has had them.
//! * `view`: the members as this node sees them, with their changes and problems.
//! * `document`: what state must offer that all nodes merge.
//! * `ownership`: weighted rendezvous hashing, and which nodes hold the copies of pushed series.
//!
//! Holds no samples: a wrong view may only cost latency. No actor, no HTTP.
//!
//! Invariants: a published `ClusterView` never changes; a node writes its own gossip state again every round; a node
//! gossips at most 16 keys and 2 KB; no frame on the network exceeds 1,200 bytes.

pub mod document;
pub mod error;
pub mod gossip;
pub mod join;
pub mod ownership;
mod protections;
pub mod state_file;
pub mod state_writer;
#[cfg(test)]
mod testing;
pub mod view;

pub use error::{ClusterError, JoinProblem, ParseError};
pub use gossip::gossip_keys::{HeadSummary, NodeRecord, NodeState, TimeRange};
pub use gossip::key_ring::KeyRing;
pub use gossip::protection::Protection;
pub use gossip::roles::{NodeRole, NodeRoles};
pub use gossip::{DuplicateNode, Gossip, GossipHealth, GossipOptions};
pub use join::cluster_id::{ClusterId, Membership, MembershipFile};
pub use ownership::ownership_freeze::OwnershipFreeze;
pub use ownership::replica_placement::ReplicaPlacement;
pub use ownership::{owners, ranked};
pub use protections::{Protections, RequiredProtections};
pub use view::cluster_view::{ClusterView, Liveness, Member, pause_factor};
pub use view::configuration::{ConfigurationRecord, ConfigurationSource};
pub use view::events::EventLog;
pub use view::notice::{ConfigurationIssue, NodeProblems, Notice, Problem};
pub use view::reachability::{HealthReport, Reachability};
pub use view::removed_nodes::{CopyRecord, RemovedNode};
