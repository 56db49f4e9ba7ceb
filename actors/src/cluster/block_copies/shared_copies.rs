//! Puts copies of blocks into a shared bucket, where every node on that bucket reads them.

use std::path::Path;

use koios_block::BlockMeta;

use super::CopyError;
use crate::compaction::shared_bucket::publish::{BlockOrigin, PublishOutcome, publish};
use crate::store::NodeStorage;
use crate::upload::former_buckets::for_shared_bucket;

/// Uploads the block in `dir` as data of this cluster. Queries see it after the next refresh of the catalogue.
///
/// # Errors
/// The error of the disk or the object store. It is safe to repeat the call.
pub(super) async fn upload_copy(storage: &NodeStorage, dir: &Path) -> Result<(), CopyError> {
    let meta = for_shared_bucket(&BlockMeta::read(dir)?, storage, true);
    match publish(&storage.bucket, dir, &meta, &BlockOrigin::of_node(&storage.node)).await?.0 {
        PublishOutcome::Published => Ok(()),
        PublishOutcome::IdTaken => {
            Err(CopyError::Refused(format!("the upload of block {} was aborted from outside", meta.ulid)))
        }
    }
}
