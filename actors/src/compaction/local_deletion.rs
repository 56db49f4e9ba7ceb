//! Deletes series from the blocks of the local bucket, and rewrites blocks without the deleted samples.

use std::sync::Arc;

use koios_compact::bucket_plan::CompactionPolicy;
use koios_compact::delete_from_block;
use koios_model::{BlockId, Matcher};

use super::local_bucket::LocalBucket;
use super::local_compactor::DeleteSeries;
use crate::store::StorageError;

impl LocalBucket {
    /// Deletes series in the blocks of the scope. A corrupted block is skipped and named in the error at the end.
    pub(super) async fn delete(self: &Arc<Self>, deletion: DeleteSeries) -> Result<u64, StorageError> {
        let DeleteSeries { sets, mint, maxt, scope } = deletion;
        let _turn = self.lock_for_change().await;
        let view = self.storage.catalogue.refresh().await?;
        let (mut touched, mut refused) = (0, Vec::new());
        for meta in view
            .blocks()
            .values()
            .filter(|m| m.overlaps(mint, maxt) && scope.as_ref().is_none_or(|s| s.contains(m)))
        {
            let id = meta.ulid;
            // Opened again, because the block in the block pool may be older than the last deletion.
            self.storage.block_pool.close_for_reload(id);
            let block = match self.storage.block_pool.get(id).await {
                Ok(block) => block,
                Err(e) => {
                    refused.push(format!("block {id}: {e}"));
                    continue;
                }
            };
            let inner: Vec<Vec<Matcher>> = sets.iter().filter_map(|set| block.split_matchers(set)).collect();
            let done =
                self.storage.pool.run(move || delete_from_block(block.block(), &inner, mint, maxt)).await?;
            self.storage.block_pool.close_for_reload(id);
            match done {
                Ok(n) => touched += n,
                Err(e) => refused.push(e.to_string()),
            }
        }
        if refused.is_empty() { Ok(touched) } else { Err(refused.join("; ").into()) }
    }

    /// Rewrites every block that has deletions. Returns the ids of the replaced blocks.
    pub(super) async fn clean_tombstones(self: &Arc<Self>) -> Result<Vec<BlockId>, StorageError> {
        let _turn = self.lock_for_change().await;
        let policy = CompactionPolicy {
            clean: true,
            merge: false,
            downsample: false,
            retention_ms: [0; 3],
            retention_of: Vec::new(),
            tenant_retention: Default::default(),
            delete_delay_ms: i64::MAX,
            ..self.setup.policy.clone()
        };
        let mut replaced = Vec::new();
        let mut view = self.storage.catalogue.refresh().await?;
        while let Some(step) = self.take_step(&view, &policy, false).await? {
            if step.failed {
                return Err(format!(
                    "could not rewrite {} without the deleted series. The log has the error",
                    Vec::from_iter(step.sources.iter().map(|id| format!("block {id}"))).join(", ")
                )
                .into());
            }
            replaced.extend(step.sources);
            view = self.storage.catalogue.refresh().await?;
        }
        self.remove_retired_files(&view).await?;
        Ok(replaced)
    }
}
