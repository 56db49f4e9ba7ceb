//! Applies series deletions that were recorded while an output block was being written.
//!
//! A deletion changes the blocks that exist. An output that becomes visible meanwhile may not be one of them,
//! although its source blocks were read before the deletion. So the process that publishes an output applies
//! the deletions recorded since then: once before and once after publishing. The need for the second check is
//! recorded too (`_koios/due/<ULID>`). If the process stops before it, the next one that works on the group
//! does the check. The deletion lease (`delete_series`) ensures that only one process changes the tombstones
//! of a block.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use koios_block::{Block, BlockMeta};
use koios_compact::add_deletions;
use koios_model::BlockId;
use koios_objstore::Bucket;
use koios_objstore::block_transfer::fetch_file;

use super::delete_series::{self, SeriesDeletion, acquire_deletion_lease, read_tombstones, write_tombstones};
use super::leases::LeaseManager;
use crate::store::{StorageError, objects};

/// Folder of the records of pending checks.
pub const FOLDER: &str = "_koios/due";

fn key(id: BlockId) -> String {
    format!("{FOLDER}/{id}")
}

/// Names of the recorded deletions.
///
/// # Errors
/// The error of the object store.
pub async fn list_deletions(bucket: &Bucket) -> Result<BTreeSet<String>, StorageError> {
    let listed = bucket.list(delete_series::FOLDER).await?;
    Ok(listed.into_iter().map(|(path, _)| path).collect())
}

/// Applies all recorded deletions except those in `known` to a block whose index is in `dir`. Returns the
/// names of all deletions that are applied now.
///
/// # Errors
/// The error of the object store. The block may then still have deleted samples and must not replace its
/// source blocks.
pub async fn apply_new_deletions(
    leases: &Arc<LeaseManager>,
    dir: &Path,
    meta: &BlockMeta,
    known: &BTreeSet<String>,
) -> Result<BTreeSet<String>, StorageError> {
    let written = list_deletions(&leases.bucket).await?;
    if written.is_subset(known) {
        return Ok(written);
    }
    let guard = acquire_deletion_lease(leases).await?;
    let done = apply(&leases.bucket, dir, meta, known).await;
    guard.release().await;
    done
}

async fn apply(
    bucket: &Bucket,
    dir: &Path,
    meta: &BlockMeta,
    known: &BTreeSet<String>,
) -> Result<BTreeSet<String>, StorageError> {
    let (mut tombstones, written) =
        (read_tombstones(bucket, meta.ulid).await?, list_deletions(bucket).await?);
    for path in written.difference(known) {
        let record = bucket.get(path).await?;
        let deletion: SeriesDeletion =
            serde_json::from_slice(&record).map_err(|e| StorageError::context(path, e))?;
        let (inside, range, dir) = (deletion.inside(meta)?, deletion.range, dir.to_path_buf());
        let work = move || {
            let block = Block::open(&dir)?;
            add_deletions(&block, &mut tombstones, &inside, range)?;
            Ok::<_, StorageError>(tombstones)
        };
        tombstones = tokio::task::spawn_blocking(work).await??;
    }
    write_tombstones(bucket, meta.ulid, &tombstones).await?;
    Ok(written)
}

/// Records that a block, which is about to become visible, needs a check for deletions that are not in
/// `known`.
///
/// # Errors
/// The error of the object store.
pub async fn mark_pending(
    bucket: &Bucket,
    id: BlockId,
    known: &BTreeSet<String>,
) -> Result<(), StorageError> {
    objects::write_json(bucket, &key(id), known).await
}

/// Deletes the record of `mark_pending`.
///
/// # Errors
/// The error of the object store.
pub async fn clear_pending(bucket: &Bucket, id: BlockId) -> Result<(), StorageError> {
    Ok(bucket.delete(&key(id)).await?)
}

/// Blocks that need a check, whichever process published them.
///
/// # Errors
/// The error of the object store.
pub async fn list_pending(bucket: &Bucket) -> Result<Vec<BlockId>, StorageError> {
    let listed = bucket.list(FOLDER).await?;
    Ok(listed.iter().filter_map(|(path, _)| path.rsplit('/').next()?.parse().ok()).collect())
}

/// Does the check of a block, if one is pending. `dir` is a temporary directory for its index. Returns
/// `false` when the index cannot be read.
///
/// # Errors
/// The error of the object store or the file system. It is safe to repeat the call.
pub async fn apply_if_pending(
    leases: &Arc<LeaseManager>,
    dir: &Path,
    meta: &BlockMeta,
) -> Result<bool, StorageError> {
    let (bucket, id) = (&leases.bucket, meta.ulid);
    let Some(known) = objects::read_json(bucket, &key(id)).await? else { return Ok(true) };
    if list_deletions(bucket).await?.is_subset(&known) {
        return Ok(true);
    }
    std::fs::create_dir_all(dir.join("chunks")).map_err(StorageError::file(dir))?;
    fetch_file(bucket, &format!("{id}/index"), &dir.join("index")).await?;
    meta.write(dir)?;
    let done = match Block::open(dir) {
        Ok(_) => apply_new_deletions(leases, dir, meta, &known).await.map(|_| true),
        Err(e) => {
            tracing::error!(
                block = %id,
                err = %e,
                "could not apply a series deletion to a compacted block, so deleted samples may be \
                 visible again"
            );
            Ok(false)
        }
    };
    let _ = std::fs::remove_dir_all(dir);
    done
}
