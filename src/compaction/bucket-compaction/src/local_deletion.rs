//! Deletes series from the blocks of the local bucket, and rewrites blocks without the deleted samples.

use std::sync::Arc;

use koios_compact::bucket_plan::CompactionPolicy;
use koios_model::BlockId;
use koios_node_storage::StorageError;

use crate::local_bucket::LocalBucket;
use crate::series_deletion::{SeriesDeletion, delete_in_blocks};

impl LocalBucket {
    /// Deletes series as in a shared bucket. A running merge stops for that.
    pub async fn delete(&self, deletion: &SeriesDeletion) -> Result<u64, StorageError> {
        let (storage, _lock) = (&self.storage, self.lock_for_change().await);
        delete_in_blocks(&storage.bucket, &storage.block_pool, &storage.deletion_dir(), deletion).await
    }

    /// Rewrites every block that has deletions. Returns the ids of the replaced blocks.
    pub async fn clean_tombstones(self: &Arc<Self>) -> Result<Vec<BlockId>, StorageError> {
        let _lock = self.lock_for_change().await;
        let policy = CompactionPolicy {
            clean: true,
            merge: false,
            downsample: false,
            retention_ms: [0; 3],
            retention_of: Vec::new(),
            tenant_retention: Default::default(),
            series: Default::default(),
            delete_delay_ms: i64::MAX,
            ..self.setup.policy.clone()
        };
        let (mut replaced, mut outcome, failures) = (Vec::new(), Ok(()), Default::default());
        let mut view = self.storage.catalogue.refresh().await?;
        while let Some(step) = self.take_step(&view, &policy, &failures, false).await? {
            match step {
                Ok(step) if step.failed => {
                    let blocks =
                        Vec::from_iter(step.sources.iter().map(|id| format!("block {id}"))).join(", ");
                    let why = format!(
                        "could not rewrite {blocks} without the deleted series. The log has the error"
                    );
                    outcome = outcome.and(Err(why.into()));
                }
                step => outcome = outcome.and(step.map(|step| replaced.extend(step.sources))),
            }
            view = self.storage.catalogue.refresh().await?;
        }
        outcome.and(self.remove_retired_files(&view).await).map(|_| replaced)
    }
}
