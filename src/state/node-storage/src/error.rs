//! Errors of the work on blocks and buckets.
//!
//! Bad data is told apart from a failure of this machine or of the store (`StorageError::is_bad_data`). After a failure
//! the work is repeated. Only bad data may be skipped, and it is kept.

use std::path::{Path, PathBuf};

use koios_block::BlockError;
use koios_compact::CompactError;
use koios_heads::IngestError;
use koios_model::atomic_file::AtomicWriteError;
use koios_objstore::ObjstoreError;
use koios_runtime::AskError;
use koios_scheduler::compute_pool::ComputeError;
use koios_store::StoreError;
use koios_store::block_import::ImportError;
use koios_store::disk_room::NoRoom;
use koios_tsdb::TsdbError;

/// Bytes that were read completely and cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataError {
    /// They are not what was written.
    #[error("corrupted: {0}")]
    Corrupted(String),
    /// A later version of Koios may read them.
    #[error("format version {0} is unknown to this version of Koios")]
    UnknownVersion(u8),
}

impl From<serde_json::Error> for DataError {
    fn from(error: serde_json::Error) -> Self {
        Self::Corrupted(error.to_string())
    }
}

/// Why work on a bucket, a block or an archived WAL failed.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// An object or a file was read, and its content cannot be used.
    #[error(transparent)]
    Data(#[from] DataError),
    /// A request to the bucket failed.
    #[error(transparent)]
    Bucket(#[from] ObjstoreError),
    /// A local block cannot be read or written.
    #[error(transparent)]
    Block(#[from] BlockError),
    /// A block of the bucket, or the list of blocks, cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A head or its WAL failed.
    #[error(transparent)]
    Head(#[from] TsdbError),
    /// A shard refused a request.
    #[error(transparent)]
    Shard(#[from] IngestError),
    /// Compaction failed.
    #[error(transparent)]
    Compact(#[from] CompactError),
    /// Another actor did not respond.
    #[error(transparent)]
    Actor(#[from] AskError),
    /// The compute pool is full, or a job on it panicked.
    #[error(transparent)]
    Compute(#[from] ComputeError),
    /// A task panicked or was cancelled.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    /// A record cannot be encoded or decoded.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// A local file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The error of the file system.
        source: std::io::Error,
    },
    /// A local file cannot be replaced.
    #[error(transparent)]
    Write(#[from] AtomicWriteError),
    /// The disk is too full.
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    /// Another error, with the object or step that failed.
    #[error("{context}: {source}")]
    Context {
        /// The object or step, such as `block 01H…`.
        context: String,
        /// What went wrong with it.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// An error of a type that has no variant here.
    #[error(transparent)]
    Other(Box<dyn std::error::Error + Send + Sync>),
    /// The state of the bucket or the node does not allow the work. The text is for the operator.
    #[error("{0}")]
    Failed(String),
}

impl From<ImportError> for StorageError {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::Unreadable(e) => e.into(),
            ImportError::Transfer(e) => e.into(),
        }
    }
}

impl StorageError {
    /// Whether the data is at fault, so that repeating the work does not help.
    pub fn is_bad_data(&self) -> bool {
        match self {
            Self::Data(_) | Self::Store(StoreError::Damaged { .. }) => true,
            Self::Block(e)
            | Self::Store(StoreError::Block(e))
            | Self::Compact(CompactError::Source { source: e, .. }) => e.is_bad_data(),
            Self::Context { source, .. } => {
                source.is::<DataError>()
                    || source.downcast_ref().is_some_and(BlockError::is_bad_data)
                    || source.downcast_ref().is_some_and(Self::is_bad_data)
            }
            _ => false,
        }
    }

    /// Whether the store works, so that other objects may not have this error.
    pub fn is_of_one_object(&self) -> bool {
        self.is_bad_data() || matches!(self, Self::Bucket(e) if e.is_denied())
    }

    /// For `map_err` after an operation on the file `path`.
    pub fn file(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::File { path: path.to_owned(), source }
    }

    /// Keeps an error of any type.
    pub fn other(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Other(source.into())
    }

    /// Puts `context` in front of `source`.
    pub fn context(
        context: impl ToString,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self::Context { context: context.to_string(), source: source.into() }
    }
}

impl From<String> for StorageError {
    fn from(text: String) -> Self {
        Self::Failed(text)
    }
}

impl From<&str> for StorageError {
    fn from(text: &str) -> Self {
        Self::Failed(text.to_owned())
    }
}

/// For callers that only show the error: the terminal, HTTP responses and responses to peers.
impl From<StorageError> for String {
    fn from(error: StorageError) -> Self {
        error.to_string()
    }
}
