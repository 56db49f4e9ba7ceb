//! How many more series the memory holds.
//!
//! Each new series is charged more than it takes, and each measurement corrects that. Of what the process itself uses, the
//! least of the last `MEASUREMENTS` counts, plus what was charged since: a query that takes all memory for some seconds
//! costs no series. A lower limit counts at once.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// What a new series is charged beside its labels, bytes. One with a label value of its own takes about 750, with the
/// caches of scraping and remote write.
pub(crate) const SERIES_BYTES: u64 = 1000;
/// What is kept free for each series, bytes: for its open chunk to grow, and for writing it to a block.
pub const HEADROOM_BYTES: u64 = 250;
const MEASUREMENTS: usize = 30;

#[derive(Debug)]
pub(super) struct SeriesRoom {
    /// Bytes charged so far, and up to where they may grow.
    charged: AtomicU64,
    budget: AtomicU64,
    /// For each measurement, the used bytes less the charged ones.
    measured: Mutex<VecDeque<i128>>,
    /// Series that were taken since there is no room.
    overdraft: AtomicU64,
}

impl Default for SeriesRoom {
    fn default() -> Self {
        let (charged, measured, overdraft) = Default::default();
        Self { charged, budget: AtomicU64::new(u64::MAX), measured, overdraft }
    }
}

impl SeriesRoom {
    pub fn measure(&self, available: u64, used: u64) {
        let mut measured = self.measured.lock();
        if measured.len() == MEASUREMENTS {
            measured.pop_front();
        }
        measured.push_back(i128::from(used) - i128::from(self.charged.load(Relaxed)));
        let budget = i128::from(available) + i128::from(used) - measured.iter().min().unwrap_or(&0);
        self.budget.store(u64::try_from(budget).unwrap_or(u64::MAX), Relaxed);
    }

    pub fn charge(&self, bytes: u64) {
        self.charged.fetch_add(bytes, Relaxed);
    }

    /// The room beside `taken` series.
    pub fn series(&self, taken: u64) -> u64 {
        let free = self.budget.load(Relaxed).saturating_sub(self.charged.load(Relaxed));
        let room = free.saturating_sub(taken * HEADROOM_BYTES) / SERIES_BYTES;
        if room > 0 && self.overdraft.load(Relaxed) > 0 {
            self.overdraft.store(0, Relaxed);
        }
        room
    }

    /// Counts a series for which there is no room, if it is among the first `max` of them.
    pub fn overdraw(&self, max: u64) -> bool {
        self.overdraft.try_update(Relaxed, Relaxed, |n| (n < max).then_some(n + 1)).is_ok()
    }
}
