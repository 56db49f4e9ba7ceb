//! The write path: from batches to durable samples.
//!
//! Scraped samples take the path `Scraper → ShardRouter → ShardActor → GroupCommitter`. Remote write enters
//! at `koios_distributor`, which sends each series to the nodes that keep a copy. On each of these nodes
//! `LocalReplicaWriter` decodes the copy, and `LocalPush` hands it to the `ShardRouter`.
//! Queries read `HeadViews` and use none of these.

pub mod group_commit;
pub mod remote_write;
pub mod scrape;
pub mod shard;
pub mod shard_router;
pub mod snapshots;
#[cfg(test)]
mod tests;

pub use shard::{
    Append, AppendExemplars, AppendMetadata, Checkpoint, DeleteSamples, EndCut, GetWalSyncer, RefuseBefore,
    SetHeadLimits, ShardActor, SyncWal, Truncate,
};
pub use shard_router::ShardRouter;
