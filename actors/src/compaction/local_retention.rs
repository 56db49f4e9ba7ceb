//! Retention of the local bucket: deletes whole blocks by age and total size, the oldest first.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_compact::disk_usage::{dir_bytes, file_system_bytes};
use koios_compact::retention::{BlockSize, ExpiryReason, expired_blocks};
use koios_model::BlockId;
use koios_store::CatalogueView;

use super::local_bucket::LocalBucket;
use crate::store::StorageError;

impl LocalBucket {
    /// Retires the blocks that exceed the retention. Returns their number.
    pub(super) async fn apply_retention(
        self: &Arc<Self>,
        view: &CatalogueView,
    ) -> Result<usize, StorageError> {
        let retired = self.retired_blocks();
        let staying = view.active_blocks().filter(|m| !retired.contains(&m.ulid));
        let counting: Vec<(BlockId, i64)> = staying.map(|m| (m.ulid, m.max_time)).collect();
        let me = self.clone();
        let gone = self
            .storage
            .pool
            .run(move || {
                let root = &me.root;
                let extent = |&(id, max_time): &(BlockId, i64)| BlockSize {
                    id,
                    max_time,
                    bytes: dir_bytes(&root.join(id.to_string())),
                };
                let extents: Vec<BlockSize> = counting.iter().map(extent).collect();
                me.stats.bytes.store(extents.iter().map(|e| e.bytes).sum(), Ordering::Relaxed);
                let limits = me.setup.retention.get();
                let bytes_max = if limits.percentage > 0.0 {
                    limits.bytes_max(file_system_bytes(root).map_err(StorageError::other)?)
                } else {
                    limits.bytes_max(0)
                };
                // The WAL counts for the size, but is not deleted.
                let wal_bytes = dir_bytes(&me.storage.head_dir());
                Ok::<_, StorageError>(expired_blocks(&extents, limits.time_ms, bytes_max, wal_bytes))
            })
            .await??;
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
        self.retire(&gone.iter().map(|(id, _)| *id).collect::<Vec<_>>()).await?;
        Ok(gone.len())
    }
}
