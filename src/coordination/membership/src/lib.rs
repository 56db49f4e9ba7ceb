//! This node as a member of the cluster: `join` and `static_peers` make it known, `publisher` gossips what it holds, and
//! `node_removal` takes dead nodes out. `peer_books` learns of those that it has never seen. `write_side` follows
//! whether it may confirm writes.
//! Gossip and the member list are in the cluster crate.

pub mod join;
pub mod lost_data;
pub mod node_removal;
mod peer_books;
pub mod publisher;
pub mod static_peers;
pub mod write_side;

pub use node_removal::NodeRemoval;
pub use publisher::MembershipSetup;
pub use static_peers::StaticPeers;
