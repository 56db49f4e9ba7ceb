//! Blocks: immutable directories of samples, in exactly the format of Prometheus.
//!
//! Owns `meta.json` (with the `thanos` section), the index (writes version 2, reads 1 to 3), chunk segments,
//! tombstones, and the evaluation of label matchers on sorted postings, which the head also uses. Does not know the
//! head, retention, compaction planning, object storage or clocks.
//!
//! Invariants:
//! - A directory whose name is a ULID is complete, because it is written under a temporary name, synced and then
//!   renamed.
//! - Every read checks bounds and checksums. Damaged or malicious bytes give a `BlockError`, never a panic.
//! - An open block is never written to.
//!
//! `docs/internals/formats/{index,chunk,block}.md` show the formats.

mod block;
mod block_dir;
mod byte_ranges;
mod byte_source;
mod crc;
mod decoder;
mod error;
mod expiry;
mod index;
mod irregular;
mod merge_writer;
mod mmap;
mod needed_ranges;
mod postings;
mod readback;
pub mod revisions;
mod segment;
mod segment_sink;
mod sequential_reader;
mod tombstones;
mod verify;
mod writer;

pub mod meta;

pub use block::{Block, FetchedFile};
pub use block_dir::{
    BlockEntry, CREATION_SUFFIX, link_block, link_block_as, list_blocks, remove_block, remove_leftovers,
    sync_dir,
};
pub use byte_ranges::{ByteRanges, PresentRanges};
pub use byte_source::ByteSource;
pub use crc::crc32c;
pub use error::{BlockError, MetaError};
pub use expiry::{ExpiryRules, SeriesExpiry};
pub use index::{ChunkRef, IndexReader, IndexWriter, MergeIndexWriter, SeriesEntry};
pub use merge_writer::MergeBlockWriter;
pub use meta::{BlockMeta, BlockMetaExtras};
pub use mmap::{FileRegion, map_file};
pub use needed_ranges::{ChunkSelection, FilePart, index_parts};
pub use postings::{DecidingValues, PostingsCache, intersect, subtract, union};
pub use segment::{RawChunk, SegmentReader, SegmentWriter, is_segment};
pub use segment_sink::{SegmentSink, StreamedOutput};
pub use sequential_reader::SequentialReader;
pub use tombstones::{Interval, Tombstones, is_covered};
pub use verify::VerifyReport;
pub use writer::{BlockWriter, UnpublishedBlock};
