//! Counters of what was requested from the bucket to serve blocks, and how much of it was needed.
//!
//! Counters only grow. `touched` counts what queries read, wherever it came from. `fetched` counts what the bucket
//! sent, including gaps between wanted ranges and wrong guesses of lengths.

use std::sync::atomic::{AtomicU64, Ordering};

/// A part of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockPart {
    /// Symbols and the postings offset table.
    Header,
    /// Postings lists.
    Postings,
    /// Index entries of series.
    Series,
    /// Chunks of samples.
    Chunks,
}

impl BlockPart {
    /// All parts.
    pub const ALL: [Self; 4] = [Self::Header, Self::Postings, Self::Series, Self::Chunks];

    /// Name of the part in Thanos' metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Header => "header",
            Self::Postings => "postings",
            Self::Series => "series",
            Self::Chunks => "chunks",
        }
    }
}

/// Counters of one part.
#[derive(Debug, Default)]
pub struct PartStats {
    /// Number of range requests.
    pub requests: AtomicU64,
    /// Bytes received.
    pub fetched_bytes: AtomicU64,
    /// Number of lists, entries or chunks that queries read.
    pub touched: AtomicU64,
    /// Bytes of these.
    pub touched_bytes: AtomicU64,
}

/// Counters of opened and closed blocks.
#[derive(Debug, Default)]
pub struct LoadStats {
    /// Attempts to open a block.
    pub tried: AtomicU64,
    /// Failed attempts.
    pub failed: AtomicU64,
    /// Blocks closed because other nodes serve them, because they are gone from the bucket, or as least recently used
    /// when too many were open.
    pub dropped: AtomicU64,
    /// Attempts to read the list of blocks.
    pub listings: AtomicU64,
    /// Failed ones among them.
    pub listings_failed: AtomicU64,
}

/// Counters of all parts.
#[derive(Debug, Default)]
pub struct FetchStats {
    parts: [PartStats; 4],
    /// Counters of whole blocks.
    pub loads: LoadStats,
}

impl FetchStats {
    /// Counters of one part.
    pub fn part(&self, kind: BlockPart) -> &PartStats {
        &self.parts[kind as usize]
    }

    /// Bytes fetched, and bytes that queries read, in all parts.
    pub fn bytes(&self) -> (u64, u64) {
        let sum =
            |f: fn(&PartStats) -> &AtomicU64| self.parts.iter().map(|c| f(c).load(Ordering::Relaxed)).sum();
        (sum(|c| &c.fetched_bytes), sum(|c| &c.touched_bytes))
    }

    pub(crate) fn fetched(&self, kind: BlockPart, bytes: u64) {
        let counts = self.part(kind);
        counts.requests.fetch_add(1, Ordering::Relaxed);
        counts.fetched_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn touched(&self, kind: BlockPart, items: u64, bytes: u64) {
        let counts = self.part(kind);
        counts.touched.fetch_add(items, Ordering::Relaxed);
        counts.touched_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}
