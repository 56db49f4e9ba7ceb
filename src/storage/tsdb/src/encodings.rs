//! Which of the optional chunk encodings a head writes, and whether it stores start timestamps.
//!
//! All are off by default, because older readers fail on them. The settings apply to new samples only: what the WAL
//! or a chunk has is always read and kept.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::types::HeadValue;

/// The encodings of a node's shards.
#[derive(Clone, Debug, Default)]
pub struct HeadEncodings {
    /// Whether start timestamps are stored (`st-storage`). A float that has one goes into an XOR2 chunk.
    pub start_timestamps: bool,
    /// Whether histograms get the encodings 5 and 6 (`histograms-st-encoding`). If not, they lose start timestamps.
    pub histograms_st: bool,
    /// Whether a start timestamp becomes a sample of zero (`created-timestamp-zero-ingestion`).
    pub start_zeros: bool,
    /// Shared by all clones, because a reload may change it.
    xor2: Arc<AtomicBool>,
}

impl HeadEncodings {
    /// Whether samples should come with their start timestamps.
    pub fn reads_starts(&self) -> bool {
        self.start_timestamps || self.start_zeros
    }

    /// Sets whether all new float chunks are XOR2, here and in all clones.
    pub fn set_xor2(&self, on: bool) {
        self.xor2.store(on, Relaxed);
    }

    /// Whether all new float chunks are XOR2.
    pub fn xor2(&self) -> bool {
        self.xor2.load(Relaxed)
    }

    /// The float or histogram, and the start timestamp that is stored with it, 0 for none.
    #[inline]
    pub(crate) fn stored<'a>(&self, v: &'a HeadValue) -> (&'a HeadValue, i64) {
        let HeadValue::WithStart(both) = v else { return (v, 0) };
        let kept = self.start_timestamps && (self.histograms_st || matches!(both.0, HeadValue::Float(_)));
        (&both.0, if kept { both.1 } else { 0 })
    }
}
