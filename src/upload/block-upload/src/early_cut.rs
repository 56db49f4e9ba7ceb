//! Makes room in the head by writing the series that have ended to blocks, before their block range is complete.
//!
//! `BlockUploader` does so while memory is short or new series are refused, in the order of its other cuts. Each time makes
//! blocks and a checkpoint, so it is done at once only if that frees much. Bound: one pass over the head in `CHECK_NS`.

use std::sync::Arc;

use koios_tsdb::SeriesLimit;
use parking_lot::Mutex;

const CHECK_NS: u64 = 30_000_000_000;
/// Unless one of `LARGE_SHARE` series has ended, the time between two cuts.
const PAUSE_NS: u64 = 300_000_000_000;
const LARGE_SHARE: u64 = 10;

/// When ended series are cut. Times are monotonic nanoseconds.
#[derive(Default)]
pub struct EarlyCuts {
    limit: Arc<SeriesLimit>,
    next_check_and_cut: Mutex<(u64, u64)>,
}

impl EarlyCuts {
    /// For the head with this limit.
    pub fn new(limit: Arc<SeriesLimit>) -> Self {
        Self { limit, next_check_and_cut: Mutex::default() }
    }

    /// Whether to look for ended series now.
    pub fn is_check_due(&self, now_ns: u64) -> bool {
        let (next_check, _) = &mut *self.next_check_and_cut.lock();
        let is_due = now_ns >= *next_check && (self.limit.is_short() || self.limit.is_refusing());
        if is_due {
            *next_check = now_ns + CHECK_NS;
        }
        is_due
    }

    /// Whether this number of ended series is worth a cut now.
    pub fn is_cut_due(&self, ended: u64, now_ns: u64) -> bool {
        let (_, next_cut) = &mut *self.next_check_and_cut.lock();
        let is_large = ended * LARGE_SHARE >= self.limit.taken();
        let is_due = ended > 0 && (is_large || now_ns >= *next_cut && self.limit.is_refusing());
        if is_due {
            *next_cut = now_ns + PAUSE_NS;
        }
        is_due
    }
}
