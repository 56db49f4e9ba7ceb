//! The time of the newest sample that each series had when its shard was opened, also if only a block has that sample.
//!
//! So the series that an earlier process has left without a staleness marker can be found. Bound: one entry for each run of
//! references with one time, until a truncation passes them all.

use koios_model::Matcher;

use super::HeadView;
use super::index::HeadIndex;
use crate::error::TsdbError;
use crate::types::SeriesRef;

/// The first reference and the time of each run. `i64::MIN` stands for a staleness marker, or no sample.
#[derive(Default)]
pub(crate) struct StartTimes(Vec<(u64, i64)>);

impl StartTimes {
    /// The references must ascend.
    pub fn add(&mut self, id: u64, t: i64) {
        if self.0.last().is_none_or(|last| last.1 != t) {
            self.0.push((id, t));
        }
    }

    pub fn truncate(&mut self, before: i64) {
        if self.0.iter().all(|run| run.1 < before) {
            *self = Self::default();
        }
    }

    fn get(&self, id: u64) -> Option<i64> {
        let run = self.0.partition_point(|run| run.0 <= id).checked_sub(1)?;
        Some(self.0[run].1).filter(|t| *t > i64::MIN)
    }
}

impl HeadView {
    /// The series that satisfy all matchers. Those whose newest sample is a value from before the shard was opened come with its time.
    ///
    /// # Errors
    /// Like `select`.
    pub fn idle_since_start(&self, matchers: &[Matcher]) -> Result<Vec<(SeriesRef, Option<i64>)>, TsdbError> {
        loop {
            let mut found = Vec::new();
            let mut visit = |index: &HeadIndex, ordinal: u32| {
                let series = &index.series[ordinal as usize];
                let newest = index.cell(series.cell).and_then(|cell| cell.lock().last_time());
                let at_start = self.start_times.lock().get(series.id);
                found.push((SeriesRef(series.id), at_start.filter(|t| newest <= Some(*t))));
                Ok(())
            };
            if self.for_each_matching(matchers, &mut visit)?.is_ok() {
                return Ok(found);
            }
        }
    }

    /// Whether the shard was opened with series, and may still have some.
    pub fn has_start_times(&self) -> bool {
        self.start_times.lock().0.len() > 1
    }
}
