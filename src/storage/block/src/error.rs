//! Errors of reading and writing blocks, with the file, the position and the reason.

use std::path::{Path, PathBuf};

use koios_chunk::ChunkError;
use koios_model::atomic_file::AtomicWriteError;
use koios_model::{ErrorCode, HasErrorCode};

/// Why a block cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum BlockError {
    /// An error of the operating system.
    #[error("{what} {}: {source}", path.display())]
    Io {
        /// The operation that failed, e.g. `open`.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// Bytes that are not valid in the format.
    #[error("{file} is damaged at byte {offset}: {what}")]
    Damaged {
        /// `index`, `chunks/000001`, `tombstones`.
        file: String,
        /// Byte offset in the file.
        offset: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// Bytes that were not fetched yet.
    #[error("byte {offset} of {file} is not here")]
    Absent {
        /// `index`, `chunks/000001`.
        file: String,
        /// Byte offset in the file.
        offset: u64,
    },
    /// An unsupported version of the format.
    #[error("{file} version {version} is not supported yet")]
    Version {
        /// Name of the file within the block.
        file: &'static str,
        /// The version in the file.
        version: u8,
    },
    /// `meta.json` is invalid.
    #[error("{}: {detail}", path.display())]
    Meta {
        /// The file.
        path: PathBuf,
        /// What is wrong, with the line if it is known.
        detail: String,
    },
    /// A chunk that does not decode.
    #[error("chunk {reference:#x}: {source}")]
    Chunk {
        /// Segment in the upper 32 bits, byte offset in the lower.
        reference: u64,
        /// The decoder's error.
        source: ChunkError,
    },
    /// A writer was called in a wrong way, or a limit of the format was reached.
    #[error("cannot write the block: {0}")]
    Write(String),
}

/// Why bytes are no valid `meta.json`.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// They are not JSON, or a field is missing or has the wrong type.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The version of the file is unknown.
    #[error("meta.json version {0} is not supported, only 1 is")]
    Version(u64),
    /// The block ends before it begins.
    #[error("minTime {0} is after maxTime {1}")]
    TimeRange(i64, i64),
}

impl From<AtomicWriteError> for BlockError {
    fn from(error: AtomicWriteError) -> Self {
        Self::Io { what: error.step, path: error.step_path, source: error.source }
    }
}

impl BlockError {
    /// For `map_err`. The path is only copied in case of an error.
    pub(crate) fn io(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::Io { what, path: path.to_path_buf(), source }
    }

    /// Whether bytes were read and are wrong. A failure of this machine or of the store, a missing file and an unknown
    /// version say nothing about the data, so they never justify a mark or a deletion.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Meta { .. } | Self::Chunk { .. })
    }

    /// Whether the same bytes would fail again: they are corrupted or of an unknown version.
    pub fn is_bad_data(&self) -> bool {
        self.is_corruption() || matches!(self, Self::Version { .. })
    }

    /// The same error for another caller. Of an error of the operating system, kind and text stay.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        match self {
            Self::Io { what, path, source } => {
                let source = std::io::Error::new(source.kind(), source.to_string());
                Self::Io { what, path: path.clone(), source }
            }
            Self::Damaged { file, offset, what } => {
                Self::Damaged { file: file.clone(), offset: *offset, what }
            }
            Self::Absent { file, offset } => Self::Absent { file: file.clone(), offset: *offset },
            Self::Version { file, version } => Self::Version { file, version: *version },
            Self::Meta { path, detail } => Self::Meta { path: path.clone(), detail: detail.clone() },
            Self::Chunk { reference, source } => {
                Self::Chunk { reference: *reference, source: source.clone() }
            }
            Self::Write(why) => Self::Write(why.clone()),
        }
    }
}

impl HasErrorCode for BlockError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::Io { source, .. } => match source.kind() {
                std::io::ErrorKind::NotFound => ErrorCode::NotFound,
                std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => ErrorCode::Unavailable,
                _ => ErrorCode::Internal,
            },
            Self::Chunk { source, .. } => source.code(),
            Self::Absent { .. } => ErrorCode::Unavailable,
            _ => ErrorCode::Internal,
        }
    }
}
