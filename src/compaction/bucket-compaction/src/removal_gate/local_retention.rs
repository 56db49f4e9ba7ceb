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
    /// Retires the blocks that exceed the retention. Returns their number, and whether the limit of size is exceeded. That
    /// deletes nothing while expired samples `may_be_freed`.
    pub(crate) async fn apply_retention(
        self: &Arc<Self>,
        view: &CatalogueView,
        may_be_freed: bool,
    ) -> Result<(usize, bool), StorageError> {
        let (me, blocks) = (self.clone(), self.staying_blocks(view));
        let choose = move || {
            let sizes = me.sizes(&blocks);
            let bytes = sizes.iter().map(|e| e.bytes).sum();
            me.stats.bytes.store(bytes, Ordering::Relaxed);
            if let bytes_max @ 1.. = me.bytes_max(me.setup.policy.hold.get().limit(me.block_retention()))? {
                me.storage
                    .removed
                    .give_way(|_| bytes_max.saturating_sub(bytes + dir_bytes(&me.storage.head_dir())));
            }
            me.expired(&sizes, me.block_retention())
        };
        let mut gone = self.storage.pool.run(choose).await??;
        let is_too_large = gone.iter().any(|(_, why)| *why == ExpiryReason::Size);
        gone.retain(|(_, why)| !(may_be_freed && *why == ExpiryReason::Size));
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
        let mut retired = Vec::new();
        let mut missed = Vec::new();
        let others_keep_more = self.setup.policy.hold.get().others_keep_more;
        for (block, why) in gone.iter().filter_map(|(id, why)| Some((view.blocks().get(id)?, *why))) {
            self.stats.expired_until_ms.fetch_max(block.max_time, Ordering::Relaxed);
            if why == ExpiryReason::Time {
                self.storage.removed.keep_expired(block).await?;
            }
            let is_missed = why == ExpiryReason::Size && others_keep_more;
            if is_missed { &mut missed } else { &mut retired }.push(block.ulid);
        }
        self.retire(&retired).await?;
        if !missed.is_empty() {
            self.withdraw(&missed).await?;
        }
        Ok((gone.len(), is_too_large))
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
        if limits.time_ms > 0
            && let Some(newest_ms) = blocks.iter().map(|block| block.max_time).max()
        {
            limits.time_ms = hold.extend(limits.time_ms, newest_ms);
        }
        // The WAL counts for the size, but is not deleted.
        let wal_bytes = dir_bytes(&self.storage.head_dir());
        Ok(expired_blocks(blocks, limits.time_ms, self.bytes_max(limits)?, wal_bytes))
    }

    fn bytes_max(&self, limits: Retention) -> Result<u64, StorageError> {
        let disk = if limits.percentage > 0.0 {
            file_system_bytes(&self.root).map_err(StorageError::other)?
        } else {
            0
        };
        Ok(limits.bytes_max(disk))
    }
}
