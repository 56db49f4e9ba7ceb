//! Puts copies of blocks into a shared bucket, where every node on that bucket reads them.

use std::path::Path;

use koios_store::block_import::{BlockSource, Check};

use super::CopyError;
use crate::store::{NodeStorage, StorageError};

/// Uploads the block in `dir` as data of this cluster. Queries see it after the next refresh of the catalogue.
///
/// # Errors
/// The error of the disk or the object store. It is safe to repeat the call.
pub(super) async fn upload_copy(storage: &NodeStorage, dir: &Path) -> Result<(), CopyError> {
    Ok(storage
        .import(BlockSource::Directory(dir, Check::Index), None)
        .await
        .map(drop)
        .map_err(StorageError::from)?)
}
