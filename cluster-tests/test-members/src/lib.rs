//! Members and views of a cluster for tests.

use koios_cluster::{ClusterView, Liveness, Member, NodeRecord, NodeState};

// The unit tests of `koios_cluster` have their own copy of its types, so they compile this file too.
#[path = "../../../src/cluster/cluster/src/testing.rs"]
mod testing;

pub use testing::{member, view_of};
