//! Passes the requests of the storage crates on to the shard actors.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_heads::IngestError;
use koios_model::{Labels, ReplicaSlot};
use koios_node_storage::HeadShards;
use koios_tsdb::{HeadDeletion, WalSyncer};

use crate::ingest::{GetWalSyncer, ShardRouter};

#[async_trait]
impl HeadShards for ShardRouter {
    async fn delete(&self, deletion: Arc<HeadDeletion>) -> Result<u64, IngestError> {
        ShardRouter::delete(self, deletion).await
    }

    async fn wal_syncers(&self, timeout: Duration) -> Result<Vec<WalSyncer>, IngestError> {
        let mut all = Vec::new();
        for shard in self.shards() {
            all.push(shard.ask(GetWalSyncer, timeout).await??);
        }
        Ok(all)
    }

    async fn settle(&self, from: i64) -> Result<(), IngestError> {
        ShardRouter::settle(self, from).await
    }

    fn oldest_since_settled(&self) -> i64 {
        ShardRouter::oldest_since_settled(self)
    }

    fn scrape_lag(&self) -> i64 {
        ShardRouter::scrape_lag(self)
    }

    fn shard_of(&self, slot: ReplicaSlot, labels: &Labels) -> usize {
        ShardRouter::shard_of(self, slot, labels)
    }
}
