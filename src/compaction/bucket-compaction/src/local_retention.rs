//! Retention of the local bucket: deletes whole blocks by age and total size, the oldest first.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_compact::disk_usage::{dir_bytes, file_system_bytes};
use koios_compact::retention::{BlockSize, ExpiryReason, Retention, expired_blocks};
use koios_model::BlockId;
use koios_node_storage::StorageError;
use koios_store::CatalogueView;

use crate::local_bucket::LocalBucket;

impl LocalBucket {
    /// Retires the blocks that exceed the retention. Returns their number.
    pub(crate) async fn apply_retention(
        self: &Arc<Self>,
        view: &CatalogueView,
    ) -> Result<usize, StorageError> {
        let (me, blocks) = (self.clone(), self.staying_blocks(view));
        let choose = move || {
            let sizes = me.sizes(&blocks);
            me.stats.bytes.store(sizes.iter().map(|e| e.bytes).sum(), Ordering::Relaxed);
            me.expired(&sizes, me.block_retention())
        };
        let gone = self.storage.pool.run(choose).await??;
        for (id, why) in &gone {
            let (counter, reason) = match why {
                ExpiryReason::Time => (&self.stats.expired_by_time, "time"),
                ExpiryReason::Size => (&self.stats.expired_by_size, "size"),
            };
            counter.fetch_add(1, Ordering::Relaxed);
            tracing::info!(
                block = %id,
                reason,
                "deleting a block because of the retention"
            );
        }
        for block in view.active_blocks().filter(|block| gone.iter().any(|(id, _)| *id == block.ulid)) {
            self.stats.expired_until_ms.fetch_max(block.max_time, Ordering::Relaxed);
        }
        self.retire(&gone.iter().map(|(id, _)| *id).collect::<Vec<_>>()).await?;
        Ok(gone.len())
    }

    /// A retention by series applies the time itself, to the series that no selector matches.
    fn block_retention(&self) -> Retention {
        let own = self.setup.retention.get();
        if self.setup.policy.series.retention.get().is_empty() {
            own
        } else {
            Retention { time_ms: 0, ..own }
        }
    }

    /// Whether a block that ends at `max_time` is here only as long as another node with a longer retention is. Such a
    /// block is no copy that this other node can rely on.
    pub fn keeps_only_for_others(&self, max_time: i64) -> bool {
        let (own_ms, held_ms) = (self.block_retention().time_ms, self.setup.policy.hold.get().time_ms);
        own_ms > 0 && held_ms > own_ms && self.storage.clock.now_ms().saturating_sub(max_time) >= own_ms
    }

    /// Whether this node's retention would delete a block that it does not have yet. Blocks.
    pub fn would_delete(&self, block: BlockSize) -> Result<bool, StorageError> {
        let by_size = Retention { time_ms: 0, ..self.setup.retention.get() };
        if self.keeps_only_for_others(block.max_time) || by_size == Retention::default() {
            return Ok(self.keeps_only_for_others(block.max_time));
        }
        let mut sizes = self.sizes(&self.staying_blocks(&self.storage.view()));
        sizes.push(block);
        Ok(self.expired(&sizes, by_size)?.iter().any(|(id, _)| *id == block.id))
    }

    /// The blocks that count for the retention, with their ends.
    fn staying_blocks(&self, view: &CatalogueView) -> Vec<(BlockId, i64)> {
        let retired = self.retired_blocks();
        view.active_blocks().filter(|m| !retired.contains(&m.ulid)).map(|m| (m.ulid, m.max_time)).collect()
    }

    fn sizes(&self, blocks: &[(BlockId, i64)]) -> Vec<BlockSize> {
        let bytes = |id: BlockId| dir_bytes(&self.root.join(id.to_string()));
        blocks.iter().map(|&(id, max_time)| BlockSize { id, max_time, bytes: bytes(id) }).collect()
    }

    fn expired(
        &self,
        blocks: &[BlockSize],
        limits: Retention,
    ) -> Result<Vec<(BlockId, ExpiryReason)>, StorageError> {
        let hold = self.setup.policy.hold.get();
        let mut limits = hold.limit(limits);
        if let Some(newest_ms) =
            blocks.iter().map(|block| block.max_time).max().filter(|_| limits.time_ms > 0)
        {
            limits.time_ms = hold.extend(limits.time_ms, newest_ms);
        }
        let disk = if limits.percentage > 0.0 {
            file_system_bytes(&self.root).map_err(StorageError::other)?
        } else {
            0
        };
        // The WAL counts for the size, but is not deleted.
        let wal_bytes = dir_bytes(&self.storage.head_dir());
        Ok(expired_blocks(blocks, limits.time_ms, limits.bytes_max(disk), wal_bytes))
    }
}
