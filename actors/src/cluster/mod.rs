//! This node as a member of the cluster: joining, its published state, copies of its blocks, and departure.

pub mod block_copies;
pub mod departure;
pub mod join;
pub mod membership;
pub mod node_removal;
mod static_peers;

pub use membership::{Membership, MembershipSetup, SetState};
pub use node_removal::NodeRemoval;
pub use static_peers::StaticPeers;
