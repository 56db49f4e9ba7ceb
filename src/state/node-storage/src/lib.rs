//! What all work on the stored samples of a node shares.
//!
//! `BlockStorage` has the bucket and its blocks, and `NodeStorage` adds the head. Actors are reached through
//! `CatalogueRequests` and `HeadShards`.

pub mod block_ids;
pub mod block_storage;
pub mod bucket_mirror;
pub mod catalogue_handle;
pub mod error;
pub mod head_parts;
pub mod listing_role;
pub mod metrics;
pub mod node_storage;
pub mod objects;
pub mod recently_cut;
pub mod removed_blocks;
pub mod shared_listing;
pub mod wal_blocks;
pub mod warmup_state;

pub use block_storage::BlockStorage;
pub use catalogue_handle::{CatalogueHandle, CatalogueRequests};
pub use error::{DataError, StorageError};
pub use listing_role::ListingRole;
pub use node_storage::{HeadShards, NodeStorage};
pub use warmup_state::WarmupState;
