//! Errors of the write path.

use koios_runtime::AskError;
use koios_tsdb::TsdbError;

use crate::append_epochs::SlowAppend;

/// Why a write was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IngestError {
    /// A shard is overloaded or restarting.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// The storage returned an error. The samples are not stored, or it is unknown whether they are durable.
    #[error("{0}")]
    Storage(String),
    /// Waiting for the running appends took too long.
    #[error(transparent)]
    SlowAppend(#[from] SlowAppend),
    /// A block is being written for the time of some samples.
    #[error("{}", TsdbError::Cutting)]
    Cutting,
    /// The node is shutting down and accepts no writes.
    #[error("this node is shutting down and accepts no writes. Send them to another node")]
    Draining,
}

impl From<TsdbError> for IngestError {
    fn from(e: TsdbError) -> Self {
        match e {
            TsdbError::Cutting => Self::Cutting,
            other => Self::Storage(other.to_string()),
        }
    }
}
