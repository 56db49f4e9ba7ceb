//! The one way by which a finished block comes into a bucket: from a peer, a former bucket, a Prometheus or a tool.
//!
//! `import_block` keeps this order. It checks the source, so that no damaged block takes the place of a sound one. It
//! gives the block its labels, in memory. It transfers the files. Last, it makes the block visible in one step: by
//! renaming a directory, or by writing `meta.json`. The source is never changed, and after any failure or crash the
//! call can be repeated. Bounds: `CHECKS_AT_ONCE` blocks are read at a time; between object stores one file is on disk.

pub mod backup_list;
mod labelling;
pub mod publish;
mod source;
#[cfg(test)]
mod tests;

use std::path::Path;

use koios_block::{BlockEntry, BlockError, BlockMeta, link_block_as};
use koios_compact::coordination::decision::BlockDecision;
use koios_model::{BlockId, Labels};
use koios_objstore::block_transfer::META;
use koios_objstore::{Bucket, ObjstoreError};
use koios_runtime::disk::blocking;

pub use self::labelling::{Labelling, cluster_labels};
use self::publish::{BlockOrigin, PublishOutcome, commit_block, read_decision, write_meta};
pub use self::source::{BlockSource, Check};
use crate::error::StoreError;

/// Number of ids tried. A block keeps its own unless an upload under it was treated as abandoned.
const ATTEMPTS: u32 = 8;

/// Where a block goes.
#[derive(Clone, Copy)]
pub enum ImportTarget<'a> {
    /// A directory that only this process changes. Files are linked where that is possible.
    Directory(&'a Path),
    /// A bucket that nodes clean up, for the node of this name. A decision key protects the upload.
    Shared(&'a Bucket, &'a str),
    /// A bucket that is written as the programs of Thanos do: without a decision key, and always under the same id.
    Plain(&'a Bucket),
}

/// Why a block was not imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The check of the source has failed.
    #[error(transparent)]
    Unreadable(BlockError),
    /// A disk or an object store has failed.
    #[error(transparent)]
    Transfer(#[from] StoreError),
}

impl From<ObjstoreError> for ImportError {
    fn from(error: ObjstoreError) -> Self {
        Self::Transfer(error.into())
    }
}

/// Brings a block into `target`, unless it is there. Returns its id there.
///
/// # Errors
/// `ImportError`. The block is then not visible in the target.
pub async fn import_block(
    source: BlockSource<'_>,
    labelling: Labelling<'_>,
    target: ImportTarget<'_>,
) -> Result<BlockId, ImportError> {
    let original = source.read_meta().await?;
    let id = original.ulid;
    if target.has_block(id).await? {
        return Ok(id);
    }
    let files = source.open(&original, matches!(target, ImportTarget::Directory(_))).await?;
    let mut meta = original.clone();
    labelling.apply(&mut meta, &files.sizes, !matches!(target, ImportTarget::Directory(_)));
    match target {
        ImportTarget::Directory(root) => {
            let (block, root) = (BlockEntry { id, path: files.dir.clone() }, root.to_owned());
            let link = move || link_block_as(&block, &root, (meta != original).then_some(&meta));
            on_thread(id, link).await?.map_err(StoreError::Block)?;
            Ok(id)
        }
        ImportTarget::Plain(bucket) => {
            files.upload(bucket, id).await?;
            write_meta(bucket, id, &meta.to_json()).await?;
            Ok(id)
        }
        ImportTarget::Shared(bucket, node) => Ok(upload_and_commit(&files, meta, bucket, node).await?),
    }
}

impl ImportTarget<'_> {
    /// Whether the target has a block with this id.
    ///
    /// # Errors
    /// Those of the object store.
    pub async fn has_block(&self, id: BlockId) -> Result<bool, ObjstoreError> {
        match self {
            Self::Directory(root) => Ok(blocking(|| root.join(id.to_string()).join(META).exists())),
            Self::Shared(bucket, _) | Self::Plain(bucket) => {
                Ok(bucket.find(&format!("{id}/{META}")).await?.is_some())
            }
        }
    }
}

async fn upload_and_commit(
    files: &source::SourceFiles<'_>,
    mut meta: BlockMeta,
    bucket: &Bucket,
    node: &str,
) -> Result<BlockId, StoreError> {
    let first = meta.ulid;
    for attempt in 0..ATTEMPTS {
        if attempt > 0 {
            // The same on every node that copies this block.
            let hash =
                |name| u128::from(Labels::from_pairs([(name, format!("{first}\n{attempt}"))]).hash64());
            meta.ulid = BlockId::from_parts(
                first.timestamp_ms(),
                hash("moved".to_owned()) << 64 | hash("again".to_owned()),
            );
        }
        let id = meta.ulid;
        if let Some(BlockDecision::Abort { .. }) = read_decision(bucket, id).await? {
            continue;
        }
        files.upload(bucket, id).await?;
        let json = match commit_block(bucket, &meta, &BlockOrigin::of_node(node)).await? {
            PublishOutcome::Published => meta.to_json(),
            // Another node copies the same block, or this one did with other labels.
            PublishOutcome::IdTaken => match read_decision(bucket, id).await? {
                Some(BlockDecision::Commit { meta, .. }) => meta.into_bytes(),
                _ => continue,
            },
        };
        return write_meta(bucket, id, &json).await.map(|()| id);
    }
    let detail = format!(
        "{ATTEMPTS} uploads were aborted from outside. Check which program deletes objects in the bucket"
    );
    Err(StoreError::Upload { id: first, detail })
}

/// Runs work on files on a thread that may block.
async fn on_thread<T: Send + 'static>(
    id: BlockId,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StoreError> {
    tokio::task::spawn_blocking(work).await.map_err(|e| StoreError::Upload { id, detail: e.to_string() })
}
