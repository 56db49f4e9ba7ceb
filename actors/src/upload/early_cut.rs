//! Makes room in the head by writing the series that have ended to blocks, before their block range is complete.
//!
//! `BlockUploader` does so while memory is short or new series are refused, in the order of its other cuts. Each time makes
//! blocks and a checkpoint, so it is done at once only if that frees much. Bound: one pass over the head in `CHECK_NS`.

use std::sync::Arc;

use koios_tsdb::{CutSeries, EndedSeries, SeriesLimit};
use parking_lot::Mutex;

use super::block_uploader::{BlockUploaderSetup, CutReport};
use super::head_parts::HeadPart;
use crate::ingest::Truncate;
use crate::store::StorageError;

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

    fn is_check_due(&self, now_ns: u64) -> bool {
        let (next_check, _) = &mut *self.next_check_and_cut.lock();
        let is_due = now_ns >= *next_check && (self.limit.is_short() || self.limit.is_refusing());
        if is_due {
            *next_check = now_ns + CHECK_NS;
        }
        is_due
    }

    fn is_cut_due(&self, ended: u64, now_ns: u64) -> bool {
        let (_, next_cut) = &mut *self.next_check_and_cut.lock();
        let is_large = ended * LARGE_SHARE >= self.limit.taken();
        let is_due = ended > 0 && (is_large || now_ns >= *next_cut && self.limit.is_refusing());
        if is_due {
            *next_cut = now_ns + PAUSE_NS;
        }
        is_due
    }
}

impl BlockUploaderSetup {
    /// The caller holds `cutting`.
    pub(super) async fn cut_ended_series(&self, report: &mut CutReport) -> Result<(), StorageError> {
        let (storage, clock) = (&self.storage, &self.storage.clock);
        if !self.early_cuts.is_check_due(clock.mono_ns()) || storage.bucket.check_writable().is_err() {
            return Ok(());
        }
        let (views, now_ms) = (storage.heads.all().map_err(StorageError::other)?, clock.now_ms());
        let listed = views.clone();
        let list = move || listed.iter().map(|view| EndedSeries::of(view, now_ms)).collect();
        let ended: Arc<[EndedSeries]> = storage.pool.run(list).await?;
        let series = ended.iter().map(EndedSeries::count).sum();
        if !self.early_cuts.is_cut_due(series, clock.mono_ns()) {
            return Ok(());
        }
        let (first, last) =
            ended.iter().fold((i64::MAX, i64::MIN), |(a, b), e| (a.min(e.times.0), b.max(e.times.1)));
        let (mut made, mut start) = (Vec::new(), first);
        while start <= last {
            let end = ((start.div_euclid(storage.block_range_ms) + 1) * storage.block_range_ms).min(last + 1);
            for part in HeadPart::all(&views) {
                let wanted = CutSeries { ended: Some(ended.clone()), ..part.series() };
                made.extend(self.cut_part(&views, &part, wanted, (start, end)).await?);
            }
            start = end;
        }
        self.truncate(made, (first, last + 1), report, &|shard| Truncate::Ended(ended.clone(), shard))
            .await?;
        tracing::info!(series, "series that have ended were written to blocks, to make room for new ones");
        Ok(())
    }
}
