//! Keeps a chunk that is coarser than the request only where it has samples that the finer copies lack.
//!
//! Nodes with buckets of their own may hold different resolutions of the same samples, and each sends the finest that
//! it has. A window is compared with the finer samples of its whole time, so these must be there also outside the
//! requested range.

use koios_model::SampleColumns;

use super::downsampled::{self, FIVE_MINUTES, HOUR, window_start};
use super::{ReadOptions, Replicas};
use crate::{Aggregate, Chunk, ChunkError};

impl Replicas {
    /// Removes the chunks that are coarser than `resolution_ms` and add nothing within the inclusive `range`.
    ///
    /// # Errors
    /// When a chunk is damaged. Nothing that may be needed is removed then.
    pub fn keep_finest(&mut self, resolution_ms: i64, range: (i64, i64)) -> Result<(), ChunkError> {
        for level in [HOUR, FIVE_MINUTES].into_iter().filter(|level| *level > resolution_ms) {
            if self.filtered(|chunk| Ok(downsampled::resolution(chunk)? == level))?.chunks().next().is_none()
            {
                continue;
            }
            let options = ReadOptions { is_weighted: true, ..ReadOptions::default() };
            let (from, until) = (window_start(range.0, level), downsampled::window_end(range.1, level));
            let mut finer = SampleColumns::default();
            self.filtered(|chunk| Ok(downsampled::resolution(chunk)? < level))?
                .read(false, &options, from, until, &mut finer)?;
            *self = self.filtered(|chunk| {
                Ok(downsampled::resolution(chunk)? != level || adds_samples(chunk, level, &finer, range)?)
            })?;
        }
        Ok(())
    }

    /// The chunks that pass `keep`, without the replicas that have none then.
    fn filtered(&self, keep: impl Fn(&Chunk) -> Result<bool, ChunkError>) -> Result<Self, ChunkError> {
        let mut parts = Vec::new();
        for (replica, chunks) in self.parts() {
            let kept = chunks.iter().filter_map(|c| keep(c).map(|is| is.then(|| c.clone())).transpose());
            let kept = kept.collect::<Result<Vec<_>, _>>()?;
            parts.extend((!kept.is_empty()).then_some((replica, kept)));
        }
        Ok(Self(super::Parts::Several(parts)))
    }
}

/// Whether a window in the range has more samples than `finer` has of its time.
fn adds_samples(
    chunk: &Chunk,
    level: i64,
    finer: &SampleColumns,
    (mint, maxt): (i64, i64),
) -> Result<bool, ChunkError> {
    let (first, counts) =
        (downsampled::first_raw_time(chunk)?, downsampled::column(chunk, Aggregate::Count)?);
    let adds = |(&end, &count): (&i64, &f64)| {
        let start = window_start(end, level).max(first);
        let within = finer.times.partition_point(|t| *t < start)..finer.times.partition_point(|t| *t <= end);
        // What the finer copies lack of the first window is taken to lie before the range, if they begin before it.
        let begins_before = start < mint && finer.times[within.clone()].first().is_some_and(|t| *t <= mint);
        start <= maxt && end >= mint && !begins_before && within.map(|i| finer.weight(i)).sum::<f64>() < count
    };
    Ok(counts.times.iter().zip(&counts.values).any(adds))
}
