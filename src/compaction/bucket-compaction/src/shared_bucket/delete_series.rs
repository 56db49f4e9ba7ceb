//! Deletes series from a shared bucket, under the lease that allows one deletion at a time.

use std::path::Path;
use std::sync::Arc;

use koios_node_storage::StorageError;
use koios_store::BlockPool;

use super::leases::LeaseManager;
use crate::series_deletion::{SeriesDeletion, delete_in_blocks, with_deletion_lease};

/// Deletes series from a shared bucket, as `delete_in_blocks`.
///
/// # Errors
/// As `delete_in_blocks`.
pub async fn delete_series(
    leases: &Arc<LeaseManager>,
    block_pool: &BlockPool,
    dir: &Path,
    deletion: &SeriesDeletion,
) -> Result<u64, StorageError> {
    with_deletion_lease(leases, delete_in_blocks(&leases.bucket, block_pool, dir, deletion)).await
}
