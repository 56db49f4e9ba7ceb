//! Series that the engine reads one by one from their block, instead of getting a list of all of them.
//!
//! When the whole response comes from one block of this node, nothing has to be merged, and the list of series is a
//! list of numbers. Owns that case; everything else is `merge`. Invariant: the engine reads the same series in the
//! same order as from a list. Damage is found only while the engine reads; the querier then selects again with lists,
//! and the leaf reports what is missing.

use koios_block::{BlockError, SeriesCursor};
use koios_chunk::SeriesChunks;
use koios_model::{Labels, SampleColumns};
use koios_promql::{EvalError, SeriesReader, SeriesSet};
use koios_store::served_block::SharedBlock;

use crate::samples::merge::MergedSeries;

/// Some series of one block; some of them may have no samples.
#[derive(Clone, Debug)]
pub struct LazyBlockSeries {
    block: SharedBlock,
    /// Numbers of the series, in label order.
    numbers: Vec<u32>,
    /// Requested time range, inclusive.
    range: (i64, i64),
}

impl LazyBlockSeries {
    /// Number of the series, and their share of the block's bytes. Counting these would read the index once more.
    pub(crate) fn approximate_size(&self) -> (u64, u64) {
        let (block, series) = (self.block.block(), self.numbers.len() as u64);
        let meta = block.meta();
        let read = self.range.1.min(meta.max_time).saturating_sub(self.range.0.max(meta.min_time));
        let share = read as f64 / meta.max_time.saturating_sub(meta.min_time).max(1) as f64;
        (series, (block.bytes() as f64 * share * series as f64 / meta.stats.num_series.max(1) as f64) as u64)
    }

    /// The series with these numbers, as far as their chunks overlap the inclusive range. The block must not add
    /// labels to them.
    pub fn new(block: SharedBlock, numbers: Vec<u32>, range: (i64, i64)) -> Self {
        Self { block, numbers, range }
    }

    /// Whether a series of the block may have one of these labels.
    pub(crate) fn may_have_label(&self, names: &[String]) -> bool {
        names.iter().any(|name| self.block.block().index().has_label(name))
    }

    /// Reads all series into a list.
    ///
    /// # Errors
    /// When the block is damaged.
    pub fn into_list(self) -> Result<Vec<SeriesChunks>, BlockError> {
        let block = self.block.block();
        let mut cursor = block.cursor(None);
        let mut list = Vec::new();
        for &number in &self.numbers {
            cursor.seek(number, self.range.0, self.range.1)?;
            let chunks = cursor.chunks()?;
            if !chunks.is_empty() {
                list.push(SeriesChunks { labels: cursor.labels()?, slot: block.slot(), chunks });
            }
        }
        Ok(list)
    }
}

impl SeriesSet for LazyBlockSeries {
    fn len(&self) -> usize {
        self.numbers.len()
    }

    fn is_sorted(&self) -> bool {
        true
    }

    fn reader<'a>(&'a self, labels: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a> {
        Box::new(LazySeriesReader { picked: self, cursor: self.block.block().cursor(labels) })
    }
}

struct LazySeriesReader<'a> {
    picked: &'a LazyBlockSeries,
    cursor: SeriesCursor<'a>,
}

impl SeriesReader for LazySeriesReader<'_> {
    fn labels(&mut self, at: usize) -> Result<Labels, EvalError> {
        let (mint, maxt) = self.picked.range;
        let labels = self.cursor.seek(self.picked.numbers[at], mint, maxt);
        labels.and_then(|()| self.cursor.labels()).map_err(EvalError::unreadable)
    }

    fn read(
        &mut self,
        at: usize,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<Labels, EvalError> {
        self.cursor.seek(self.picked.numbers[at], mint, maxt).map_err(EvalError::unreadable)?;
        if !self.cursor.has_chunks() {
            return Ok(Labels::empty());
        }
        let labels = self.cursor.labels().map_err(EvalError::unreadable)?;
        if !self.cursor.read(mint, maxt, out).map_err(EvalError::unreadable)? {
            let (slot, chunks) =
                (self.picked.block.block().slot(), self.cursor.chunks().map_err(EvalError::unreadable)?);
            let mut series = MergedSeries::from(SeriesChunks { labels: labels.clone(), slot, chunks });
            series.sort_chunks();
            series.read_deduplicated(mint, maxt, out).map_err(EvalError::unreadable)?;
        }
        Ok(labels)
    }
}
