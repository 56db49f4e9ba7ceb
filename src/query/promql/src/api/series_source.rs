//! The traits by which the engine reads the series of a select, and series in memory.

use std::cmp::Ordering;
use std::sync::Arc;

use koios_model::{Labels, SampleColumns};

use super::EvalError;

/// The series of one select by position. They may be read only when they are needed.
pub trait SeriesSet: Send + Sync {
    /// Number of series.
    fn len(&self) -> usize;

    /// Whether there are no series.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the series are sorted by labels. If not, the engine sorts their positions. Neighbours with the same values
    /// of `Select::counted_by` may be in any order.
    fn is_sorted(&self) -> bool;

    /// The label order of the series at two positions of a sorted set. A set that leaves some series in any order, or that
    /// contains such a set, must implement this.
    fn compare(&self, a: usize, b: usize) -> Ordering {
        a.cmp(&b)
    }

    /// Sorts series as `compare` does, and returns their indexes in `positions`. A set may have a faster way for many.
    fn order(&self, positions: &[usize]) -> Vec<usize> {
        let mut order = Vec::from_iter(0..positions.len());
        order.sort_unstable_by(|a, b| self.compare(positions[*a], positions[*b]));
        order
    }

    /// A reader for one thread. Only the labels in `labels` are needed; `None` means all.
    fn reader<'a>(&'a self, labels: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a>;
}

/// Reads series of a set, in any order.
pub trait SeriesReader {
    /// Labels of the series at a position, at least the needed ones. Complete label sets are unique within the set.
    ///
    /// # Errors
    /// `Source`, with what could not be read. The query then fails.
    fn labels(&mut self, at: usize) -> Result<Labels, EvalError>;

    /// Appends the samples with `mint <= t <= maxt` of the series at a position to `out`, ascending in time,
    /// with staleness markers. Returns the series' labels, or any labels when there are no samples.
    ///
    /// # Errors
    /// Like `labels`.
    fn read(&mut self, at: usize, mint: i64, maxt: i64, out: &mut SampleColumns)
    -> Result<Labels, EvalError>;
}

/// A series in memory.
#[derive(Clone, Debug)]
pub struct MemorySeries {
    /// Labels of the series.
    pub labels: Labels,
    /// Decoded samples in time order.
    pub columns: SampleColumns,
}

/// Series in memory as the input of a select.
#[derive(Clone, Debug, Default)]
pub struct MemorySet {
    /// The series, in any order.
    pub series: Vec<Arc<MemorySeries>>,
    /// Samples after this time are hidden, milliseconds.
    pub until_ms: Option<i64>,
}

impl SeriesSet for MemorySet {
    fn len(&self) -> usize {
        self.series.len()
    }

    fn is_sorted(&self) -> bool {
        self.series.is_sorted_by_key(|s| &s.labels)
    }

    fn reader<'a>(&'a self, _: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a> {
        Box::new(self)
    }
}

impl SeriesReader for &MemorySet {
    fn labels(&mut self, at: usize) -> Result<Labels, EvalError> {
        Ok(self.series[at].labels.clone())
    }

    fn read(
        &mut self,
        at: usize,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<Labels, EvalError> {
        let (columns, maxt) = (&self.series[at].columns, maxt.min(self.until_ms.unwrap_or(maxt)));
        let from = columns.times.partition_point(|t| *t < mint);
        (from..columns.times.partition_point(|t| *t <= maxt)).for_each(|i| out.push_from(columns, i));
        self.labels(at)
    }
}
