//! The records of deletions that versions up to 0.2.0 keep in a shared bucket, beside the log of the nodes.
//!
//! `_koios/deletion/<ULID>` has a deletion. Nothing writes one any more.
//! `_koios/due/<ULID>` says that an output of theirs may lack all deletions but those that it lists.
//! Both are honoured until `cleanup` deletes them after 7 days.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_model::BlockId;
use koios_node_storage::{StorageError, objects};
use koios_objstore::Bucket;

use super::leases::LeaseManager;
use crate::series_deletion::{SeriesDeletion, delete_by_index, with_deletion_lease};

/// Folder of the deletions.
pub(super) const FOLDER: &str = "_koios/deletion";
/// Folder of the outputs that need a check.
pub(super) const DUE_FOLDER: &str = "_koios/due";

fn id_in(path: &str) -> Option<BlockId> {
    path.rsplit('/').next()?.parse().ok()
}

/// The recorded deletions, without those whose paths are `known`.
pub async fn read(bucket: &Bucket, known: &BTreeSet<String>) -> Result<Vec<SeriesDeletion>, StorageError> {
    let mut all = Vec::new();
    for (path, _) in bucket.list(FOLDER).await?.into_iter().filter(|(path, _)| !known.contains(path)) {
        let Some(mut deletion) = objects::read_json::<SeriesDeletion>(bucket, &path).await? else { continue };
        deletion.requested_ms =
            deletion.requested_ms.or_else(|| id_in(&path)?.timestamp_ms().try_into().ok());
        all.push(deletion);
    }
    Ok(all)
}

/// The outputs that need a check.
pub(super) async fn list_due(bucket: &Bucket) -> Result<Vec<BlockId>, StorageError> {
    Ok(bucket.list(DUE_FOLDER).await?.iter().filter_map(|(path, _)| id_in(path)).collect())
}

/// Applies to an output the deletions that it may lack, and deletes the record of that. `dir` is a temporary directory.
/// Returns `false` when its index cannot be read.
pub(super) async fn apply_due(
    leases: &Arc<LeaseManager>,
    dir: &Path,
    meta: &BlockMeta,
) -> Result<bool, StorageError> {
    let (bucket, key) = (&leases.bucket, format!("{DUE_FOLDER}/{}", meta.ulid));
    let Some(known) = objects::read_json(bucket, &key).await? else { return Ok(true) };
    let missed = read(bucket, &known).await?;
    if !missed.is_empty() {
        match with_deletion_lease(leases, delete_by_index(bucket, dir, meta, missed)).await {
            Err(why) if why.is_bad_data() => {
                tracing::error!(
                    block = %meta.ulid,
                    err = %why,
                    "could not apply a series deletion to a compacted block, so deleted samples may be visible again"
                );
                return Ok(false);
            }
            applied => applied?,
        };
    }
    bucket.delete(&key).await?;
    Ok(true)
}
