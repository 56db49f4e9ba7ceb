//! What a node knows about the members of its cluster, and how that changes.

pub mod cluster_view;
pub mod configuration;
pub mod departure;
pub mod events;
pub mod known_targets;
pub mod notice;
mod other_buckets;
pub mod reachability;
pub mod removed_nodes;
pub mod trouble;
