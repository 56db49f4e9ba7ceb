//! Fetching the bytes of a block while it is read.
//!
//! A `SequentialReader` reads a block from front to back and needs only a small part of it at a time. With a
//! `ByteSource` it fetches bytes before it reads them, and says which ones it will not read again. Owns only this
//! interface.

use std::fmt;
use std::ops::Range;

use crate::error::BlockError;

/// Fetches the bytes of a block that is opened sparsely.
pub trait ByteSource: Send + Sync + fmt::Debug {
    /// Waits until a range of a file is present. `segment` is the number of a segment from 0, or `None` for the
    /// index. Nothing before `done` is read again; it is an offset in the index, or the reference of a chunk.
    ///
    /// Returns the present range, which contains `wanted` unless the file ends earlier.
    ///
    /// # Errors
    /// `BlockError::Io` when the bytes cannot be fetched.
    fn fetch(&self, segment: Option<usize>, wanted: Range<u64>, done: u64) -> Result<Range<u64>, BlockError>;
}
