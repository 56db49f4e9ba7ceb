//! Native histogram chunks: encodings 2 (integer counts) and 3 (float counts), with custom bounds.
//! Encodings 5 and 6 are the same with start timestamps.
//!
//! `value` has the integer histogram, `layout` the shared data of a chunk's samples, `coder` the number encodings.
//! `appender` writes chunks and `reader` reads them. The head decides on their size and time range.

mod appender;
mod coder;
mod layout;
mod reader;
mod resolution;
mod spans;
mod value;

pub use appender::HistogramAppender;
pub use coder::{Coder, FloatCoder, IntCoder};
pub use reader::HistogramIter;
pub(crate) use reader::{flags_position, read, read_repeating};
pub use resolution::{REDUCIBLE_SCHEMAS, pack_buckets};
pub use value::IntHistogram;

#[cfg(test)]
mod tests;
