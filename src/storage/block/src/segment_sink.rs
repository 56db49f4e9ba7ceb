//! Moves finished segments away while the rest of their block is still being written.
//!
//! A merge may write more than the local disk can hold. A full segment is never changed again, so it can be moved
//! to the block's destination, which frees its disk space. Owns only this interface.

use std::fmt;
use std::fs::File;
use std::sync::Arc;

use koios_model::BlockId;

/// Receives finished segment files.
pub trait SegmentSink: Send + Sync + fmt::Debug {
    /// Receives file `name` (`chunks/000001`) of a block, synced and read back. The file has no name on this
    /// machine any more, and is deleted when its last handle is closed. May wait until there is space for the next
    /// one.
    ///
    /// # Errors
    /// When the file could not be stored. The block is then abandoned.
    fn accept(&self, id: BlockId, name: &str, file: File) -> std::io::Result<()>;
}

/// Where the segments of a block go while it is written.
#[derive(Clone, Debug)]
pub struct StreamedOutput {
    /// Receives the full segments.
    pub to: Arc<dyn SegmentSink>,
    /// Largest size of a segment, bytes. It is never more than Prometheus' 512 MiB.
    pub segment_bytes: u64,
}
