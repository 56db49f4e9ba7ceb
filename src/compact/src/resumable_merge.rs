//! Merges whose output is uploaded while it is written, and that another node can resume.
//!
//! Full segments go to a sink. After each, between two series, the sink also gets a checkpoint: the position of the
//! merge and the new part of the index. With these and the same sources, any node can resume after the last full
//! segment. Owns the content of a checkpoint, not where it is stored. A merge with several outputs has no checkpoints
//! and starts again.

use std::fs::File;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use koios_block::{BlockError, MergeBlockWriter, SegmentSink, WriterCheckpoint};
use koios_model::BlockId;
use serde::{Deserialize, Serialize};

use crate::error::CompactError;
use crate::series_iterator::SeriesIterator;

/// Size at which a segment of a resumable merge is full. With one more series it stays below Prometheus' 512 MiB.
pub const SEGMENT_BYTES: u64 = 448 << 20;

/// Where a merge was between two series.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MergePosition {
    writer: WriterCheckpoint,
    /// Numbers of the next series of each source, in the order in which they are merged; none behind the last.
    next: Vec<Option<u32>>,
}

impl MergePosition {
    /// Names of the segments that the output has (`chunks/000001`), with their sizes.
    pub fn segments(&self) -> impl Iterator<Item = (&str, u64)> {
        self.writer.segments()
    }

    /// The state of the output's writer.
    pub(crate) fn writer(&self) -> &WriterCheckpoint {
        &self.writer
    }

    /// The next series of each source.
    pub(crate) fn next(&self) -> &[Option<u32>] {
        &self.next
    }
}

/// Stores the segments and checkpoints of a merge.
pub trait MergeCheckpointSink: SegmentSink {
    /// Saves a checkpoint of the merge into block `id`, after all its segments. `range` of the file `index` is what was
    /// added since the last one.
    ///
    /// # Errors
    /// When it cannot be stored; the merge then ends.
    fn save(&self, id: BlockId, at: MergePosition, index: File, range: Range<u64>) -> std::io::Result<()>;
}

/// Where an output is sent while it is written.
#[derive(Clone, Debug)]
pub struct StreamedOutput {
    /// Receives segments and checkpoints.
    pub to: Arc<dyn MergeCheckpointSink>,
    /// Bytes of a segment after which it is full, unless a series needs more.
    pub segment_bytes: u64,
    /// Position of an earlier attempt, and the files with its index, in order. `to` already has its segments.
    pub from: Option<(MergePosition, Vec<PathBuf>)>,
}

impl StreamedOutput {
    /// Saves a checkpoint if a segment is full.
    pub(crate) fn save_if_segment_full(
        &self,
        id: BlockId,
        writer: &mut MergeBlockWriter,
        series: &SeriesIterator<'_>,
    ) -> Result<(), CompactError> {
        if writer.segment_bytes() < self.segment_bytes {
            return Ok(());
        }
        let (writer, index, range) = writer.checkpoint()?;
        let at = MergePosition { writer, next: series.positions() };
        let kept = self.to.save(id, at, index, range);
        kept.map_err(|source| BlockError::Io { what: "upload", path: id.to_string().into(), source }.into())
    }
}
