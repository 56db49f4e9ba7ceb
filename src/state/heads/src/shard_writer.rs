//! The shards of a node, as scrapes and remote write use them.

use koios_model::metadata::MetricMetadata;

use crate::error::IngestError;
use crate::shard_routing::{
    ExemplarWrite, ExemplarWriteResult, RoutedWrites, ShardAffinity, ShardCount, WriteResult,
};

/// Writes batches to the shards of this node.
#[async_trait::async_trait]
pub trait ShardWriter: Send + Sync {
    /// For `RoutedWrites::new`.
    fn shard_count(&self) -> ShardCount;

    /// Whether the shards store start timestamps. If not, writers can save the work for them.
    fn stores_start_timestamps(&self) -> bool;

    /// Writes a batch. On success every sample that is not in `rejected` is as durable as the sync mode of
    /// the WAL promises.
    ///
    /// # Errors
    /// When a shard could not store or sync its part. Other shards may have stored theirs; it is safe to send
    /// the batch again.
    async fn append(&self, routed: RoutedWrites) -> Result<WriteResult, IngestError>;

    /// Writes exemplars of existing series. They are written to the WAL, but the call does not wait for a
    /// sync.
    ///
    /// # Errors
    /// When a shard could not store its part. It is safe to send all of them again.
    async fn write_exemplars(
        &self,
        writes: Vec<ExemplarWrite>,
        affinity: ShardAffinity,
    ) -> Result<ExemplarWriteResult, IngestError>;

    /// Stores metric metadata; each metric family belongs to one shard. Returns how many families changed.
    ///
    /// # Errors
    /// When a shard could not store its part. It is safe to send all of it again.
    async fn write_metadata(&self, metadata: Vec<(String, MetricMetadata)>) -> Result<usize, IngestError>;
}
