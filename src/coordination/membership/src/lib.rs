//! This node as a member of the cluster: `join` and `static_peers` make it known, `publisher` gossips what it holds, and
//! `node_removal` takes dead nodes out. `peer_books` learns of those that it has never seen.
//! Gossip and the member list are in the cluster crate.

pub mod join;
pub mod lost_data;
pub mod node_removal;
mod peer_books;
pub mod publisher;
pub mod static_peers;

pub use node_removal::NodeRemoval;
pub use publisher::MembershipSetup;
pub use static_peers::StaticPeers;
