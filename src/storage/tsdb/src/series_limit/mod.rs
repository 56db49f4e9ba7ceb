//! Which new series the head takes. All shards of a node share the limits, however the series are divided among them.
//!
//! A new series must be within its `budgets`, the memory (`room`, `growth`) and the maximum
//! number of series. `refusals` remembers whose series were not.
//!
//! Invariant: `taken` is the number of series in all shards that share the limit. A replay adds the series
//! that were accepted earlier, even beyond the limit. The report series of scrapes (`up` and others) have
//! some more room than all others, so that a target whose samples are refused still has `up`.

mod budgets;
mod growing_labels;
mod growth;
mod refusals;
mod room;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use koios_model::Labels;
use koios_model::metadata::REPORT_SERIES;

use crate::types::RejectReason;
use budgets::BudgetCounts;
pub use budgets::{SeriesBudget, SeriesBudgets};
use growth::SourceGrowth;
pub use growth::SourceKind;
pub use refusals::RefusedSource;
use refusals::RefusedSources;
pub use room::HEADROOM_BYTES;
pub(crate) use room::SERIES_BYTES;
use room::SeriesRoom;

/// Default maximum for one shard.
const SERIES_MAX: u64 = 10_000_000;
/// Report series that are accepted beyond the limit: those of 2,000 targets.
const REPORT_ROOM: u64 = 16_000;

/// Number of series of several shards, and its limits.
#[derive(Debug)]
pub struct SeriesLimit {
    taken: AtomicU64,
    max: u64,
    room: SeriesRoom,
    growth: SourceGrowth,
    budgets: OnceLock<BudgetCounts>,
    refusals: RefusedSources,
}

impl Default for SeriesLimit {
    fn default() -> Self {
        Self::new(SERIES_MAX)
    }
}

impl SeriesLimit {
    /// A limit of `max` series for all shards that share it. Memory limits nothing before the first `tick`.
    pub fn new(max: u64) -> Self {
        let (taken, room, growth, budgets, refusals) = Default::default();
        Self { taken, max, room, growth, budgets, refusals }
    }

    /// Sets the source of the budgets, which `tick` asks again. Only the first call counts.
    pub fn set_budgets(&self, budgets: Arc<dyn SeriesBudgets>) {
        let _ = self.budgets.set(BudgetCounts::new(budgets));
    }

    /// The budgets of selectors, each with its number of series.
    pub fn budget_usage(&self) -> Vec<(SeriesBudget, u64)> {
        self.budgets.get().map(BudgetCounts::usage).unwrap_or_default()
    }

    /// Takes the bytes of memory that are available now, and those that the process uses. Call it once a second.
    pub fn tick(&self, available: u64, used: u64) {
        self.room.measure(available, used);
        self.growth.tick();
        self.refusals.tick();
        self.budgets.get().into_iter().for_each(BudgetCounts::tick);
    }

    /// Maximum number of series.
    pub fn max(&self) -> u64 {
        self.max
    }

    /// Number of series in all shards.
    pub fn taken(&self) -> u64 {
        self.taken.load(Relaxed)
    }

    /// About how many more series the memory holds.
    pub fn room(&self) -> u64 {
        self.room.series(self.taken())
    }

    /// Most series without a reference that one writer should prepare at a time. After a restart these are known ones.
    pub fn offered_max(&self) -> u64 {
        self.room().saturating_add(self.taken() / 4)
    }

    /// Whether less than a quarter of the series that the memory holds is left.
    pub fn is_short(&self) -> bool {
        self.room() < self.taken() / 3
    }

    /// Whether a new series was refused in the last two minutes.
    pub fn is_refusing(&self) -> bool {
        !self.refusals.is_empty()
    }

    /// Total number of samples that were refused for this reason.
    pub fn refused(&self, why: RejectReason) -> u64 {
        self.refusals.total(why)
    }

    /// Those whose new series were refused in the last two minutes, the one with most samples first.
    pub fn refused_sources(&self) -> Vec<RefusedSource> {
        self.refusals.list(|series| self.budgets.get()?.refusing_selector(series))
    }

    /// Counts samples of new series like `example` that were left out before they came to a shard.
    pub fn count_refused(&self, why: RejectReason, example: &Labels, samples: u64) {
        let grown =
            (why == RejectReason::NoMemory).then(|| self.growth.refuse(example, samples, self.room()));
        self.refusals.add(why, grown.flatten().unwrap_or(SourceKind::MetricOfJob), example, samples);
    }

    /// Counts a new series if there is room for it.
    fn try_add(&self, labels: &Labels) -> Result<(), RejectReason> {
        let is_report = REPORT_SERIES.contains(&labels.metric_name());
        let added = match self.budgets.get() {
            Some(budgets) if !is_report => budgets.try_add(labels, || self.add_to_head(labels, false)),
            budgets => {
                // They are never refused, but they use up the budgets of their selectors.
                budgets.into_iter().for_each(BudgetCounts::note_change);
                self.add_to_head(labels, is_report)
            }
        };
        added.map_err(|(why, source)| {
            self.refusals.add(why, source, labels, 1);
            why
        })
    }

    fn add_to_head(&self, labels: &Labels, is_report: bool) -> Result<(), (RejectReason, SourceKind)> {
        let (extra, room) = (if is_report { REPORT_ROOM } else { 0 }, self.room());
        // A source stays refused while it goes on, also when ended series have made room. It would fill the disk otherwise.
        let is_watched = self.is_short() || self.refusals.is_for_memory();
        if room == 0 {
            if !self.room.overdraw(extra) {
                return Err((RejectReason::NoMemory, SourceKind::MetricOfJob));
            }
        } else if is_watched && !is_report {
            if let Some(source) = self.growth.refuse(labels, 1, room) {
                return Err((RejectReason::NoMemory, source));
            }
            self.growth.add(labels);
        }
        let max = self.max.saturating_add(extra);
        if self.taken.try_update(Relaxed, Relaxed, |n| (n < max).then_some(n + 1)).is_err() {
            return Err((RejectReason::SeriesLimit, SourceKind::MetricOfJob));
        }
        self.room.charge(SERIES_BYTES + labels.heap_bytes() as u64);
        Ok(())
    }

    fn remove(&self, series: u64) {
        self.taken.fetch_sub(series, Relaxed);
        self.budgets.get().into_iter().for_each(BudgetCounts::note_change);
    }
}

/// The series that one shard has counted. They are no longer counted after it is dropped.
#[derive(Debug, Default)]
pub(crate) struct CountedSeries {
    limit: Arc<SeriesLimit>,
    count: u64,
}

impl CountedSeries {
    pub(crate) fn new(limit: Arc<SeriesLimit>) -> Self {
        Self { limit, count: 0 }
    }

    /// Counts a new series if there is room for it.
    pub(crate) fn try_add(&mut self, labels: &Labels) -> Result<(), RejectReason> {
        self.limit.try_add(labels).inspect(|()| self.count += 1)
    }

    /// Counts a series that was accepted before a restart.
    pub(crate) fn add_known(&mut self) {
        self.limit.taken.fetch_add(1, Relaxed);
        self.limit.room.charge(SERIES_BYTES);
        self.limit.budgets.get().into_iter().for_each(BudgetCounts::note_change);
        self.count += 1;
    }

    pub(crate) fn remove_one(&mut self) {
        self.limit.remove(1);
        self.count -= 1;
    }
}

impl Drop for CountedSeries {
    fn drop(&mut self) {
        self.limit.remove(self.count);
    }
}
