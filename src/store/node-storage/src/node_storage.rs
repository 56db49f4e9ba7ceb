//! The head of a node together with its blocks, for the work that needs both.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_heads::{HeadViews, IngestError};
use koios_model::{Labels, ReplicaSlot};
use koios_tsdb::{HeadDeletion, WalSyncer};

use crate::block_storage::BlockStorage;

/// What the work on stored samples requests of the actors that own the shards of the head.
#[async_trait]
pub trait HeadShards: Send + Sync {
    /// Deletes samples in all shards. Returns the number of affected series.
    async fn delete(&self, deletion: Arc<HeadDeletion>) -> Result<u64, IngestError>;
    /// The WAL of each shard.
    async fn wal_syncers(&self, timeout: Duration) -> Result<Vec<WalSyncer>, IngestError>;
    /// Waits until the appends that have begun are in the head.
    async fn settle(&self, from: i64) -> Result<(), IngestError>;
    /// The oldest timestamp of the appends since `settle` that reach its `from`, milliseconds.
    fn oldest_since_settled(&self) -> i64;
    /// By how much samples of a scrape may be older than the scrape, milliseconds.
    fn scrape_lag(&self) -> i64;
    /// Number of the shard for a series.
    fn shard_of(&self, slot: ReplicaSlot, labels: &Labels) -> usize;
}

/// One instance per process. It exists before the shards are open.
pub struct NodeStorage {
    /// The part for all work that does not need the head.
    pub blocks: Arc<BlockStorage>,
    /// Read-only views of all shards.
    pub heads: Arc<HeadViews>,
    /// The shards of the head.
    pub shards: Box<dyn HeadShards>,
}

impl std::ops::Deref for NodeStorage {
    type Target = BlockStorage;

    fn deref(&self) -> &BlockStorage {
        &self.blocks
    }
}
