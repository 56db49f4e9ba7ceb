//! Chunks: compressed runs of consecutive samples of one series, in Prometheus' format.
//!
//! Owns the encodings (XOR and XOR2 floats, native histograms), the `Chunk` type that query replies contain, `SeriesChunks`
//! as the result of selects in head and blocks, and the varints of all storage formats. Also owns how the copies
//! and replicas of a series become one (`replicas`), which storage and queries share. Does not know files or how series
//! are identified.
//!
//! Invariants: an encoding gives the same bytes as Prometheus for the same samples; no input causes a panic, or
//! makes a reader allocate more than a small multiple of its length.
//!
//! Decoding Thanos' encoding 255 as a whole returns `ChunkError::Unsupported`; `Chunk::aggregate` returns its parts.

mod aggregate;
mod bits;
mod chunk;
mod copies;
mod encode_columns;
mod histogram;
mod interned;
mod label_order;
mod open_bits;
pub mod replicas;
mod start_timestamps;
mod time_grid;
mod typed_samples;
mod varbit;
pub mod varint;
mod xor;
mod xor2;
mod xor_decode;
mod xor_float;
mod xor_iter;

pub use aggregate::Aggregate;
pub use chunk::{Chunk, ChunkError, Encoding, SeriesChunks, first_time, read_samples, sample_count};
pub use copies::{CopyContent, SeriesCopy, TARGET_LABELS, Window, key_of, target_of};
pub use encode_columns::{encode, encode_floats, encode_xor};
pub use histogram::{
    Coder, FloatCoder, HistogramAppender, HistogramIter, IntCoder, IntHistogram, REDUCIBLE_SCHEMAS,
    pack_buckets,
};
pub use interned::{InternedList, InternedSeries, SeriesTables};
pub use label_order::LabelOrder;
pub use time_grid::TimeGrid;
pub use typed_samples::{ChunkPacker, StoredSample, StoredValue};
pub use xor::{XorAppender, XorEncoder};
pub use xor_decode::decode_xor;
pub use xor_iter::XorIter;
pub use xor2::{Xor2Appender, Xor2Iter};
