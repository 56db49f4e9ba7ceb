//! Resumes a merge that was interrupted on another node.
//!
//! While a large output is written, its finished segments are already in the bucket. The checkpoint under
//! `_koios/resume/<ULID>/` says how far the merge was after the last of them
//! (`koios_compact::resumable_merge`). The node that takes over copies both to a new block id, within the
//! object store. The interrupted process may still be running, and two processes must never write to the same
//! block. Before that, the old id gets the commit record "aborted", so it never becomes valid. If a merge
//! cannot be resumed, its objects are deleted and the merge starts again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use koios_compact::coordination::decision::{self, BlockDecision};
use koios_compact::resumable_merge::MergePosition;
use koios_model::BlockId;
use koios_objstore::block_transfer::{copy, delete_block, fetch_file};
use koios_objstore::{Bucket, ObjstoreError};
use serde::{Deserialize, Serialize};

use super::publish::read_decision;
use crate::store::{StorageError, objects};

/// Folder of the checkpoints.
pub const FOLDER: &str = "_koios/resume";
/// Number of concurrent copies.
const COPIES: usize = 4;

/// Path of the last checkpoint of a merge.
pub fn checkpoint_key(id: BlockId) -> String {
    format!("{FOLDER}/{id}/standing")
}

/// Path of the index entries written before checkpoint `n`, counted from 0.
pub fn index_part_key(id: BlockId, n: u32) -> String {
    format!("{FOLDER}/{id}/entries.{n:06}")
}

/// Checkpoint of a merge.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MergeCheckpoint {
    /// Position of the merge.
    pub at: MergePosition,
    /// Number of files with index entries.
    pub entries: u32,
    /// Series deletions recorded before the source blocks were opened.
    pub deletions: BTreeSet<String>,
}

/// The checkpoint of a merge, and the files with its index entries in order.
pub type ResumableMerge = (MergeCheckpoint, Vec<PathBuf>);

/// Writes the commit record "aborted" for block `old`. If there already is a record, returns that.
///
/// # Errors
/// The error of the object store.
pub async fn abort_block(
    bucket: &Bucket,
    old: BlockId,
    new: BlockId,
) -> Result<Option<BlockDecision>, StorageError> {
    let abort = BlockDecision::Abort { by: format!("compaction continues as block {new}") };
    if objects::create(bucket, &decision::key(old), abort.to_json()).await? {
        return Ok(None);
    }
    Ok(read_decision(bucket, old).await?.filter(|d| matches!(d, BlockDecision::Commit { .. })))
}

/// Copies the finished part of the aborted block `old` to block `new`, and its index entries to `dir`.
/// Returns `None` when the merge must start again.
///
/// # Errors
/// The error of the file system or the object store. It is safe to repeat the call.
pub async fn copy_partial_output(
    bucket: &Bucket,
    old: BlockId,
    new: BlockId,
    dir: &Path,
) -> Result<Option<ResumableMerge>, StorageError> {
    let json = objects::read(bucket, &checkpoint_key(old)).await?.unwrap_or_default();
    // There is none, or another version wrote it in a format that this one cannot read.
    let Ok(kept) = serde_json::from_slice::<MergeCheckpoint>(&json) else { return Ok(None) };
    let segments = kept.at.segments().map(|(name, _)| (format!("{old}/{name}"), format!("{new}/{name}")));
    let entries = (0..kept.entries).map(|n| (index_part_key(old, n), index_part_key(new, n)));
    let copies: Vec<_> = segments
        .chain(entries)
        .map(|(from, to)| async move { copy(bucket, &from, &to).await }.boxed())
        .collect();
    match stream::iter(copies).buffer_unordered(COPIES).try_collect::<()>().await {
        Ok(()) => {}
        // The cleanup deleted them.
        Err(ObjstoreError::NotFound(_)) => return delete_partial_output(bucket, new).await.map(|()| None),
        Err(e) => return Err(e.into()),
    }
    let mut files = Vec::with_capacity(kept.entries as usize);
    for n in 0..kept.entries {
        let path = dir.join(format!("entries.{n:06}"));
        fetch_file(bucket, &index_part_key(new, n), &path).await?;
        files.push(path);
    }
    objects::write_json(bucket, &checkpoint_key(new), &kept).await?;
    Ok(Some((kept, files)))
}

/// Deletes the objects of an aborted block and the checkpoint of its merge.
///
/// # Errors
/// The error of the object store.
pub async fn delete_partial_output(bucket: &Bucket, id: BlockId) -> Result<(), StorageError> {
    delete_block(bucket, id).await?;
    delete_checkpoint(bucket, id).await
}

/// Deletes the checkpoint of a merge.
///
/// # Errors
/// The error of the object store.
pub async fn delete_checkpoint(bucket: &Bucket, id: BlockId) -> Result<(), StorageError> {
    // Deletes the checkpoint object first: without it, no process uses the other files.
    bucket.delete(&checkpoint_key(id)).await?;
    for (path, _) in bucket.list(&format!("{FOLDER}/{id}")).await? {
        bucket.delete(&path).await?;
    }
    Ok(())
}
