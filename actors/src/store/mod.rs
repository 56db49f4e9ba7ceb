//! Knows what the bucket holds, and loads the blocks that this node serves.
//!
//! | actor | messages from others | its own messages |
//! |---|---|---|
//! | `CatalogueActor` | `Refresh`, `FollowPeer`, `WithdrawBlocks`, `SetArchiveCoverage` | `RefreshDue` |
//! | `BlockLoader` | | `RoundDue`, `ViewChanged`, `LoadFinished`, `OwnerResponded` |
//!
//! Supervised loops share the listing with peers (`listing_rounds`), refresh `endpoints` and `scrub` the blocks. Queries
//! read the published `CatalogueView` and the `BlockPool` without a message.

pub mod block_loader;
pub mod catalogue;
pub mod endpoints;
pub mod listing_rounds;
pub mod scrub;
#[cfg(test)]
mod tests;

pub use block_loader::{BlockLoader, BlockLoaderSetup};
pub use catalogue::{CatalogueActor, CatalogueSetup};
pub use scrub::ScrubSetup;
