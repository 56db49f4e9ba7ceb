//! Errors of a whole shard. A single sample that is refused is a `RejectReason`, not an error.

use std::path::{Path, PathBuf};

use koios_block::BlockError;
use koios_chunk::ChunkError;
use koios_model::NoMemory;
use koios_model::atomic_file::AtomicWriteError;

/// Why a shard could not do an operation.
#[derive(Debug, thiserror::Error)]
pub enum TsdbError {
    /// The WAL cannot be written now (disk full, too many open files). Nothing of the batch was stored; a retry
    /// may work.
    #[error("cannot write to the WAL of shard {shard}: {source}")]
    Unavailable {
        /// Number of the shard.
        shard: u16,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The WAL failed to sync. What the files hold is unknown until `Shard::begin_repair` or a restart.
    #[error(
        "the WAL had a write error and accepts no writes until it is repaired, which happens automatically: {0}"
    )]
    Poisoned(String),
    /// An error of the operating system outside of an append.
    #[error("{what} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// An option is outside of its bounds.
    #[error("bad shard options: {0}")]
    Options(String),
    /// Samples were deleted while a checkpoint was written, so the checkpoint may mix the state before and
    /// after.
    #[error("checkpoint skipped because series were deleted meanwhile; the next one replaces it")]
    Overtaken,
    /// The batch has samples of a time that is being written to a block. Nothing of it was stored.
    #[error("samples of this age are being written to a block. Send them again in some seconds")]
    Cutting,
    /// The shard may have taken samples that the block lacks.
    #[error("shard {0} was opened again while a block was written from it; the next attempt writes another")]
    CutInterrupted(u16),
    /// The batch has more entries than a shard accepts.
    #[error("a batch of {0} samples is larger than {max}; split it", max = crate::options::BATCH_ENTRIES_MAX)]
    BatchTooLarge(usize),
    /// Data of a Prometheus that cannot be imported as it is.
    #[error("{0}")]
    Foreign(String),
    /// The series of the WAL do not fit into the memory. `Shard::open_part` needs less.
    #[error("the WAL is too large to replay: {0}")]
    NoMemory(#[from] NoMemory),
    /// Writing a block failed.
    #[error(transparent)]
    Block(#[from] BlockError),
    /// A chunk of the head does not decode.
    #[error(transparent)]
    Chunk(#[from] ChunkError),
}

impl From<AtomicWriteError> for TsdbError {
    fn from(e: AtomicWriteError) -> Self {
        Self::Io { what: e.step, path: e.step_path, source: e.source }
    }
}

impl TsdbError {
    pub(crate) fn io(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| Self::Io { what, path, source }
    }

    /// Whether the operation lacked only space on the disk.
    pub(crate) fn is_disk_full(&self) -> bool {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::Unavailable { source, .. } | Self::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
    }
}
