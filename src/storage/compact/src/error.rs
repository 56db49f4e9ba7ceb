//! Errors of compaction. They name the block that caused them.

use koios_block::BlockError;
use koios_model::BlockId;

/// Errors of the compact crate.
#[derive(Debug, thiserror::Error)]
pub enum CompactError {
    /// A source cannot be read; the others are not at fault.
    #[error("block {id}: {source}")]
    Source {
        /// The source block.
        id: BlockId,
        /// What is wrong with it.
        source: BlockError,
    },
    /// The output cannot be written.
    #[error(transparent)]
    Output(#[from] BlockError),
    /// The blocks must not be merged: their labels or resolutions differ.
    #[error("blocks cannot be merged: {0}")]
    Unlike(String),
    /// The caller asked to stop.
    #[error("stopped before the end")]
    Stopped,
}

impl CompactError {
    /// For `map_err`: names the block that an error is about.
    pub fn source_error(id: BlockId) -> impl Fn(BlockError) -> Self {
        move |source| Self::Source { id, source }
    }

    /// The source that is at fault, if it is one.
    pub fn culprit(&self) -> Option<BlockId> {
        match self {
            Self::Source { id, .. } => Some(*id),
            _ => None,
        }
    }
}
