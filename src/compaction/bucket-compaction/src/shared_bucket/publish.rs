//! Finishes the publishing of a block that its process has committed (`koios_store::block_import::publish`).

use std::path::Path;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_node_storage::StorageError;
use koios_store::block_import::publish::{list_block_objects, write_meta};

use super::leases::LeaseManager;
use super::released_deletions;

/// Finishes the publishing of a committed block whose process may have stopped: applies the deletions that are
/// recorded as due, and writes `meta.json`. `dir` is a temporary directory for the index. Returns `false` when the
/// block is incomplete, corrupted, or marked for deletion.
///
/// # Errors
/// The error of the file system or the object store. It is safe to repeat the call.
pub async fn complete_publish(
    leases: &Arc<LeaseManager>,
    dir: &Path,
    meta: &BlockMeta,
) -> Result<bool, StorageError> {
    let (bucket, id) = (&leases.bucket, meta.ulid);
    let files = list_block_objects(bucket, id).await?.check_files(Some(meta));
    let is_whole = files.can_write_meta() || files.is_complete();
    if !is_whole || !released_deletions::apply_due(leases, dir, meta).await? {
        return Ok(false);
    }
    write_meta(bucket, id, &meta.to_json()).await?;
    Ok(true)
}
