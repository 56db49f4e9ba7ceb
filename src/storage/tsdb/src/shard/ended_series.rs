//! Removes series that have ended from the head before their block range is complete.
//!
//! The caller lists them, writes them to blocks, and has the shard remove them when these are served. The WAL records it
//! as a deletion. Invariant: a series that has got a sample since it was listed stays.

use super::Shard;
use crate::error::TsdbError;
use crate::head::HeadView;
use crate::head::series::PAGE;
use crate::wal::record::Truncation;
use crate::wal::tombstones::Tombstone;

/// A series has ended this long after its last sample, milliseconds: the default lookback.
const IDLE_MS: i64 = 300_000;
/// The same if that is a staleness marker. A target that has failed one scrape keeps its series.
const STALE_MS: i64 = 30_000;
/// References in one record of the WAL.
const RECORD_SERIES: usize = 100_000;

/// The series of a shard that have ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedSeries {
    /// The reference of each, ascending, and the batch that appended to it last.
    series: Vec<(u64, u64)>,
    /// The first and the last time of their samples.
    pub times: (i64, i64),
}

impl EndedSeries {
    /// Lists those that have ended at `now_ms`.
    pub fn of(view: &HeadView, now_ms: i64) -> Self {
        let (pages, reader) = (view.index.read().pages.clone(), view.isolation.read());
        let mut ended = Self { series: Vec::new(), times: (i64::MAX, i64::MIN) };
        for page in pages {
            koios_model::cooperative::yield_now();
            for state in (0..PAGE).map(|cell| page.cell(cell).lock()) {
                let Some((first, (last, value))) = state.first_time().zip(state.last()) else { continue };
                let idle_ms = if value.is_stale() { STALE_MS } else { IDLE_MS };
                if last < now_ms - idle_ms && reader.sees.contains(state.last_batch()) {
                    ended.series.push((state.id, state.last_batch()));
                    ended.times = (ended.times.0.min(first), ended.times.1.max(last));
                }
            }
        }
        ended.series.sort_unstable();
        ended
    }

    /// Their number.
    pub fn count(&self) -> u64 {
        self.series.len() as u64
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.series.binary_search_by_key(&id, |(id, _)| *id).is_ok()
    }
}

impl Shard {
    /// Starts to remove series that blocks serve. Call `truncate_step` until it is finished.
    ///
    /// # Errors
    /// `TsdbError::Unavailable`, `Poisoned`: nothing was changed.
    pub fn begin_removal(&mut self, ended: &EndedSeries) -> Result<(), TsdbError> {
        self.finish_gc()?;
        let is_unchanged = |(id, batch): &&(u64, u64)| {
            self.table.cell_of(*id).is_some_and(|cell| self.table.series(cell).last_batch() == *batch)
        };
        let ids = Vec::from_iter(ended.series.iter().filter(is_unchanged).map(|(id, _)| *id));
        let (mint, maxt) = ended.times;
        let stones = Vec::from_iter(ids.chunks(RECORD_SERIES).map(|ids| Tombstone::new(mint, maxt, ids)));
        self.write_tombstones(&stones, ended.times)?;
        self.begin_gc(Truncation { before: i64::MIN, accept_from: self.min_valid });
        Ok(())
    }
}
