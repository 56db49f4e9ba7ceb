//! The write path: from batches to durable samples.
//!
//! Scraped samples take the path `Scraper → ShardRouter → ShardActor → GroupCommitter`. Remote write enters
//! at `Distributor`, which sends each series to the nodes that keep a copy. On each of these nodes
//! `LocalReplicaWriter` decodes the copy, and `LocalPush` hands it to the `ShardRouter`.
//! Queries read `HeadViews` and use none of these.

pub mod distributor;
pub mod group_commit;
pub mod ha_routing;
pub mod ha_tracker;
pub mod head_reports;
mod large_append;
pub mod local_push;
pub mod metric_limits;
pub mod partition_guard;
pub mod receiver_metrics;
mod replica_writer;
pub mod scrape;
mod send_permits;
pub mod shard;
pub mod shard_router;
pub mod snapshots;
pub mod stored_series;
pub mod tenant_series;
pub mod write_relabel;

pub use distributor::{Distributor, DistributorSetup, ReplicaClient};
pub use group_commit::GroupCommitter;
pub use local_push::LocalPush;
pub use replica_writer::LocalReplicaWriter;
pub use shard::{
    Append, AppendExemplars, AppendMetadata, Checkpoint, DeleteSamples, GetWalSyncer, RefuseBefore,
    SetHeadLimits, ShardActor, SyncWal, Truncate,
};
pub use shard_router::{
    ExemplarWrite, ExemplarWriteResult, SampleWrite, SeriesId, ShardAffinity, ShardRouter, WriteKey,
    WriteResult,
};
