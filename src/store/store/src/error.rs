//! Errors of reading blocks from the bucket.

use koios_block::BlockError;
use koios_model::{BlockId, ErrorCode, HasErrorCode};
use koios_objstore::ObjstoreError;

/// Errors of the store crate.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The bucket returned an error.
    #[error(transparent)]
    Bucket(#[from] ObjstoreError),
    /// A block is damaged.
    #[error("block {id}: {detail}")]
    Damaged {
        /// Id of the block.
        id: BlockId,
        /// What is wrong with it.
        detail: String,
    },
    /// A block cannot be brought into a bucket.
    #[error("block {id}: {detail}")]
    Upload {
        /// Id of the block.
        id: BlockId,
        /// What is in the way.
        detail: String,
    },
    /// A mark of a block is invalid.
    #[error("not a mark: {0}")]
    Mark(String),
    /// Reading a block failed.
    #[error(transparent)]
    Block(#[from] BlockError),
    /// Nobody waits for the result any more.
    #[error("nobody needs it any more")]
    Abandoned,
}

impl StoreError {
    /// The same error for another caller who waited for the same result.
    pub(crate) fn duplicate(&self) -> Self {
        match self {
            StoreError::Bucket(e) => StoreError::Bucket(e.clone()),
            StoreError::Damaged { id, detail } => StoreError::Damaged { id: *id, detail: detail.clone() },
            StoreError::Upload { id, detail } => StoreError::Upload { id: *id, detail: detail.clone() },
            StoreError::Mark(why) => StoreError::Mark(why.clone()),
            StoreError::Block(e) => StoreError::Block(e.duplicate()),
            StoreError::Abandoned => StoreError::Abandoned,
        }
    }

    /// Whether a local file could not be written, e.g. because the disk is full.
    pub(crate) fn is_local(&self) -> bool {
        matches!(self, StoreError::Bucket(ObjstoreError::Local { .. }))
    }
}

/// Runs work on the files of a block, which may block, on a thread for it.
pub(crate) async fn blocking<T: Send + 'static, E: Into<StoreError> + Send + 'static>(
    id: BlockId,
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, StoreError> {
    joined(id, tokio::task::spawn_blocking(work).await)?.map_err(Into::into)
}

/// The result of a task. A panic counts as damage of the block that it read.
pub(crate) fn joined<T>(id: BlockId, result: Result<T, tokio::task::JoinError>) -> Result<T, StoreError> {
    result.map_err(|e| StoreError::Damaged { id, detail: e.to_string() })
}

impl HasErrorCode for StoreError {
    fn code(&self) -> ErrorCode {
        match self {
            StoreError::Bucket(e) => e.code(),
            StoreError::Damaged { .. }
            | StoreError::Upload { .. }
            | StoreError::Mark(_)
            | StoreError::Abandoned => ErrorCode::Internal,
            StoreError::Block(e) => e.code(),
        }
    }
}
