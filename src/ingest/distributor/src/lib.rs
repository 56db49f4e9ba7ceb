//! The path of pushed samples from the receiver to the shards of the nodes that store them.
//!
//! Each step is a `WriteBackend` around the next one. `Distributor` sends each series to the nodes that keep a copy, and
//! on each of these `LocalReplicaWriter` decodes it. `ha_routing` and `ha_tracker` keep one sender of each HA pair.

mod declaration;
pub mod distributor;
pub mod ha_routing;
pub mod ha_tracker;
pub mod partition_guard;
pub mod receiver_metrics;
pub mod replica_client;
pub mod replica_writer;
mod send_permits;
pub mod series_budgets;
pub mod stored_series;
pub mod tenant_series;
pub mod tenant_usage;
pub mod write_relabel;

pub use distributor::{Distributor, DistributorSetup, RuleWriter};
pub use replica_client::ReplicaClient;
pub use replica_writer::LocalReplicaWriter;
