//! What lets a query leave out a node: a promise that the node keeps before it acknowledges a write.
//!
//! A node that has nothing for a query says so with a lease. Before it acknowledges a write that breaks the promise, it
//! revokes the lease, or waits until that has run out. `granted` and `held` are the two sides, and pure. `exchange` sends
//! their messages. `old_samples` keeps the promise that the time range in gossip makes. See
//! `docs/internals/decisions/routing.md`.

mod exchange;
mod granted;
mod held;
mod old_samples;

use koios_cluster::ClusterView;

pub use exchange::Leases;
pub use granted::{GrantedLeases, Holder, Promise, Revocation};
pub use held::{HeldLeases, Lease, LeaseTime, can_be_leased, names_label};

/// How long a lease lasts, nanoseconds. A holder that cannot be reached delays a write by at most this.
pub const TERM_NS: u64 = 2_000_000_000;
/// In a smaller cluster every node has every pushed series.
const NODES_MIN: usize = 4;

/// Whether a cluster is large enough for leases.
pub fn are_used(view: &ClusterView) -> bool {
    view.members.len() >= NODES_MIN
}

#[cfg(test)]
mod tests;
