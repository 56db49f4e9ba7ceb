//! The installations that share a bucket, and the blocks of each. Pure.
//!
//! An installation is a cluster together with those that it has replaced after the loss of all their disks. External
//! labels tell installations apart, and the identity of the cluster carries one through a change of its labels. Each
//! cluster keeps a `ClusterRecord` in the bucket. `BlockOwners` derives from all records whose data a block has.

mod block_owners;
mod cluster_record;

pub use block_owners::{BlockOwner, BlockOwners, newest_of_clusters, stream_labels, without_slot};
pub use cluster_record::{ClusterRecord, LabelMap, NODES_MAX, Succession, node_key, secret_proof};
