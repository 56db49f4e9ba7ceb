//! Puts copies of blocks into a shared bucket, where every node on that bucket reads them.

use std::path::Path;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_objstore::Bucket;
use koios_store::OwnBlocks;

use super::CopyError;
use crate::compaction::shared_bucket::publish::{BlockOrigin, PublishOutcome, publish};
use crate::store::catalogue::CatalogueHandle;
use crate::upload::former_buckets::for_shared_bucket;

/// The shared bucket as the place for copies.
#[derive(Clone)]
pub struct SharedCopies {
    /// The shared bucket.
    pub bucket: Bucket,
    /// Name of this node.
    pub node: String,
    /// The blocks of the bucket.
    pub catalogue: CatalogueHandle,
    /// Has the identity and the labels of this cluster.
    pub own_blocks: OwnBlocks,
    /// Whether all peers on the bucket see the same blocks as this node.
    pub peers_see: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl SharedCopies {
    /// Uploads the block in `dir` as data of this cluster. Queries see it after the next refresh of the catalogue.
    ///
    /// # Errors
    /// The error of the disk or the object store. It is safe to repeat the call.
    pub async fn upload(&self, dir: &Path) -> Result<(), CopyError> {
        let meta = BlockMeta::read(dir)?;
        let cluster = self.own_blocks.cluster().unwrap_or_default();
        let meta = for_shared_bucket(&meta, &self.own_blocks, &cluster, &self.catalogue.view.load());
        let origin = BlockOrigin { by: self.node.clone(), ..BlockOrigin::default() };
        match publish(&self.bucket, dir, &meta, &origin).await.map_err(CopyError::storage)?.0 {
            PublishOutcome::Published => Ok(()),
            PublishOutcome::IdTaken => {
                Err(CopyError::Refused(format!("the upload of block {} was aborted from outside", meta.ulid)))
            }
        }
    }
}
