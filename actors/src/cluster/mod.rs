//! Reports the state of this node to the cluster, and removes nodes that never come back.

pub mod block_copies;
pub mod membership;
pub mod node_removal;

pub use block_copies::{CopyPlacement, CopyReceiver, CopyStats, SecondCopies};

pub use membership::{Membership, MembershipSetup, SetState};
pub use node_removal::NodeRemoval;
