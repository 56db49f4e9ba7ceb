//! This node as a member of the cluster: its published state, its configuration, its status,
//! copies of its blocks, and departure.

pub mod block_copies;
pub mod configuration;
pub mod departure;
pub mod membership;
pub mod status;

pub use membership::{Membership, SetState};
