//! Knows what the bucket holds, and loads the blocks that this node serves.
//!
//! | actor | messages from others | its own messages |
//! |---|---|---|
//! | `CatalogueActor` | `Refresh`, `FollowPeer`, `WithdrawBlocks`, `SetArchiveCoverage` | `RefreshDue` |
//! | `BlockLoader` | | `RoundDue`, `ViewChanged`, `LoadFinished`, `OwnerResponded` |
//!
//! Supervised loops open the bucket and keep its identity (`node_bucket`) and the record of the cluster
//! (`installation`), share the listing with peers (`shared_listing`),
//! refresh `endpoints`, `scrub` the blocks, and run each `bucket_mirror`. Queries read the published `CatalogueView` and
//! the `BlockPool` without a message. `NodeStorage` has the handles of head and blocks that the actors of all folders
//! share.

pub mod block_loader;
pub mod bucket_memory;
pub mod bucket_mirror;
pub mod catalogue;
pub mod endpoints;
mod error;
pub mod installation;
pub mod metrics;
pub mod node_bucket;
mod node_storage;
pub(crate) mod objects;
mod scrub;
pub mod shared_listing;

pub use block_loader::{BlockLoader, BlockLoaderSetup, WarmupState};
pub use catalogue::{
    CatalogueActor, CatalogueHandle, CatalogueSetup, Refresh, RefreshError, SetArchiveCoverage,
    WithdrawBlocks,
};
pub use error::{DataError, StorageError};
pub use node_bucket::{NodeBucket, NodeBucketSetup};
pub use node_storage::NodeStorage;
pub use scrub::ScrubSetup;
pub use shared_listing::{ListingRole, SharedListing};
