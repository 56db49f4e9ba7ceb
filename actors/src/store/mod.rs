//! Knows what the bucket holds, and loads the blocks that this node serves.

pub mod block_loader;
pub mod bucket_memory;
pub mod bucket_mirror;
pub mod catalogue;
pub mod endpoints;
mod error;
pub mod metrics;
pub mod node_bucket;

pub use block_loader::{BlockLoader, BlockLoaderSetup, WarmupState};
pub use catalogue::{CatalogueActor, CatalogueHandle, Refresh, RefreshError, WithdrawBlocks};
pub use error::StorageError;
pub use node_bucket::{NodeBucket, NodeBucketSetup};
