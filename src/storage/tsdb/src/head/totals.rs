//! What a head has created, removed and refused since it was opened, for metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::types::{HeadValue, RejectReason, SampleEntry};

/// Counters that only go up. Pairs are for floats and for histograms.
#[derive(Debug, Default)]
pub struct HeadTotals {
    /// Series created, those of the WAL replay included.
    pub series_created: AtomicU64,
    /// Series removed.
    pub series_removed: AtomicU64,
    /// Chunks begun by samples in order.
    pub chunks_created: AtomicU64,
    /// Chunks removed because blocks have their samples.
    pub chunks_removed: AtomicU64,
    /// Samples appended.
    pub appended: [AtomicU64; 2],
    /// Samples refused because their series has a newer one.
    pub out_of_order: [AtomicU64; 2],
    /// Samples refused because of their age.
    pub too_old: [AtomicU64; 2],
    /// Samples refused because they are too far ahead of the clock.
    pub out_of_bounds: [AtomicU64; 2],
}

impl HeadTotals {
    pub(crate) fn count_rejected(&self, entries: &[SampleEntry], rejected: &[(usize, RejectReason)]) {
        for (at, why) in rejected {
            let pair = match why {
                RejectReason::OutOfOrder => &self.out_of_order,
                RejectReason::TooOld => &self.too_old,
                RejectReason::TooFarInFuture => &self.out_of_bounds,
                _ => continue,
            };
            pair[usize::from(!matches!(entries[*at].v, HeadValue::Float(_)))].fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn count_appended(&self, floats: u64, histograms: u64) {
        self.appended[0].fetch_add(floats, Relaxed);
        self.appended[1].fetch_add(histograms, Relaxed);
    }
}
