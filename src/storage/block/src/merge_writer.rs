//! Writes the blocks of a merge, in memory that does not grow with their size.
//!
//! A merge knows all symbols before it starts, and labels are given as symbol numbers. Chunks are added one by one,
//! copied from their segments or newly encoded, and then assigned to their series. Several blocks can share the
//! symbols, so that a merge can continue in the next block when one is full. Everything is read back (`readback`).

use std::path::Path;

use koios_chunk::Chunk;
use koios_model::BlockId;

use crate::error::BlockError;
use crate::index::{ChunkRef, INDEX_FILE, MergeIndexWriter};
use crate::readback::read_index;
use crate::segment::RawChunk;
use crate::segment_sink::StreamedOutput;
use crate::writer::{UnfinishedBlock, UnpublishedBlock};

/// Writes a block of a merge. Labels are given as symbol numbers.
pub struct MergeBlockWriter {
    draft: UnfinishedBlock,
    index: MergeIndexWriter,
    streamed: Option<StreamedOutput>,
}

impl MergeBlockWriter {
    /// Starts block `id` below `parent`, which must exist. `symbols` are all label names and values of the series, in
    /// strictly ascending order. They are numbered in this order, and 0 is the empty string, which is added if it
    /// is missing. Full segments are passed to `streamed`.
    ///
    /// # Errors
    /// `BlockError::Io`, `Write` when the symbols are not in order, and errors from `symbols`.
    pub fn create<'a>(
        parent: &Path,
        id: BlockId,
        symbols: impl Iterator<Item = Result<&'a str, BlockError>>,
        streamed: Option<&StreamedOutput>,
    ) -> Result<Self, BlockError> {
        let draft = UnfinishedBlock::create_verified(parent, id, streamed)?;
        let index = MergeIndexWriter::create_part(draft.dir(), symbols)?;
        Ok(Self { draft, index, streamed: streamed.cloned() })
    }

    /// Starts another block with the same symbols.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn new_with_same_symbols(&self, parent: &Path, id: BlockId) -> Result<Self, BlockError> {
        let draft = UnfinishedBlock::create_verified(parent, id, self.streamed.as_ref())?;
        let index = self.index.new_with_same_symbols(draft.dir())?;
        Ok(Self { draft, index, streamed: self.streamed.clone() })
    }

    /// Adds a chunk to the current series. Chunks must be in time order and must not overlap.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn add(&mut self, chunk: &Chunk) -> Result<(), BlockError> {
        self.draft.add(chunk)
    }

    /// Like `add`, for a chunk of another block, which is copied with its checksum. `at` has its times.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn copy(&mut self, at: &ChunkRef, frame: &RawChunk<'_>) -> Result<(), BlockError> {
        self.draft.copy(at, frame)
    }

    /// Finishes a series, which gets the chunks added since the previous one. `labels` are the symbol numbers of
    /// names and values, sorted by name.
    ///
    /// # Errors
    /// `BlockError::Write` when series or chunks are not in order, `Io`.
    pub fn end_series(&mut self, labels: &[(u32, u32)]) -> Result<(), BlockError> {
        self.index.add_series(labels, &self.draft.refs)?;
        self.draft.end_series();
        Ok(())
    }

    /// Whether further series belong in another block, because the index has about `index_bytes_max` or nears a limit of the format.
    /// Never with `u64::MAX`.
    pub fn is_full(&self, index_bytes_max: u64) -> bool {
        self.index.is_full(index_bytes_max)
    }

    /// Whether there are no series yet.
    pub fn is_empty(&self) -> bool {
        self.index.series_max == 0
    }

    /// Completes all files except `meta.json`, which may depend on later blocks, and reads them back.
    ///
    /// # Errors
    /// `BlockError::Io`, `Write`, `Damaged` when the bytes read differ from those written. The temporary directory
    /// is then removed.
    pub fn close(self) -> Result<UnpublishedBlock, BlockError> {
        let (index_bytes, series_max) = self.index.finish_with_used_symbols()?;
        let found = read_index(&self.draft.dir().join(INDEX_FILE))?;
        self.draft.close(index_bytes, Some((series_max, found)))
    }
}
