//! Deletes series from a shared bucket, under the lease that allows one deletion at a time.

use std::path::Path;
use std::sync::Arc;

use koios_node_storage::StorageError;
use koios_store::BlockPool;

use super::leases::LeaseManager;
use super::released_deletions;
use crate::series_deletion::{SeriesDeletion, delete_in_blocks, with_deletion_lease};

/// Deletes series from a shared bucket, as `delete_in_blocks`. `has_released_nodes`: whether a process of a version up
/// to 0.2.0 may be merging its blocks.
///
/// # Errors
/// As `delete_in_blocks`.
pub async fn delete_series(
    leases: &Arc<LeaseManager>,
    block_pool: &BlockPool,
    dir: &Path,
    deletion: &SeriesDeletion,
    has_released_nodes: bool,
) -> Result<u64, StorageError> {
    let pass = || delete_in_blocks(&leases.bucket, block_pool, dir, deletion);
    let work = async {
        let first = pass().await;
        if !has_released_nodes {
            return first;
        }
        // A merge that begins after this record reads the tombstones. One that ends before it is in the second pass.
        released_deletions::write(leases, deletion).await?;
        let second = pass().await;
        Ok(first? + second?)
    };
    with_deletion_lease(leases, work).await
}
