//! Reads downsampled chunks as samples, and finds what a chunk does not store: its resolution and its first raw time.

use std::borrow::Cow;
use std::sync::Arc;

use koios_model::SampleColumns;

use super::counter::Value;
use super::{CounterTotals, ReadOptions};
use crate::{Aggregate, Chunk, ChunkError, Encoding, FloatCoder, HistogramIter, XorIter};

/// The first downsampled resolution, milliseconds.
pub const FIVE_MINUTES: i64 = 300_000;
/// The second downsampled resolution, milliseconds.
pub const HOUR: i64 = 3_600_000;
/// This many windows at the start of a chunk tell its resolution.
const TELLING_WINDOWS: usize = 4;
/// A window is repeated for an instant selector at most this often, milliseconds.
const REPEAT_INTERVAL_MIN: i64 = 10_000;

/// Which value of downsampled chunks is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChunkAggregate {
    /// Sum divided by count.
    #[default]
    Average,
    /// One aggregate. `Counter` is read without resets, also between chunks.
    Single(Aggregate),
}

impl ChunkAggregate {
    /// The stored aggregates from which it is read.
    pub fn needs(self) -> Vec<Aggregate> {
        match self {
            Self::Average | Self::Single(Aggregate::Count | Aggregate::Sum) => {
                vec![Aggregate::Count, Aggregate::Sum]
            }
            Self::Single(one) => vec![Aggregate::Count, one],
        }
    }
}

/// The first millisecond of the window that has `t`.
pub fn window_start(t: i64, resolution: i64) -> i64 {
    t.saturating_sub(t.rem_euclid(resolution))
}

/// The last millisecond of the window that has `t`.
pub fn window_end(t: i64, resolution: i64) -> i64 {
    t.div_euclid(resolution).saturating_mul(resolution).saturating_add(resolution - 1)
}

/// The time of the first raw sample in a chunk. The bounds of a downsampled chunk begin later, at the end of its first
/// window. They are used if the counter aggregate is absent.
pub(super) fn first_raw_time(chunk: &Chunk) -> Result<i64, ChunkError> {
    if chunk.encoding != Encoding::Aggregate {
        return Ok(chunk.min_time);
    }
    let first = match chunk.aggregate(Aggregate::Counter)? {
        Some(counter) if counter.encoding == Encoding::FloatHistogram => {
            let mut samples = HistogramIter::<FloatCoder>::with_encoding(counter.encoding, &counter.data)?;
            samples.next().transpose()?.map(|(t, _)| t)
        }
        Some(counter) if counter.encoding.holds_floats() => {
            crate::first_time(counter.encoding, &counter.data)
        }
        _ => None,
    };
    Ok(first.map_or(chunk.min_time, |t| t.min(chunk.min_time)))
}

/// Milliseconds between the samples of a chunk; 0 for a raw one.
///
/// # Errors
/// When the chunk is damaged.
#[inline]
pub fn resolution(chunk: &Chunk) -> Result<i64, ChunkError> {
    if chunk.encoding == Encoding::Aggregate { window_length(chunk) } else { Ok(0) }
}

/// The greatest `resolution` of the chunks.
pub(super) fn coarsest<'c>(mut chunks: impl Iterator<Item = &'c Chunk>) -> Result<i64, ChunkError> {
    chunks.try_fold(0, |coarsest, chunk| Ok(resolution(chunk)?.max(coarsest)))
}

/// An hour if the windows end with full hours and one of them may be longer than five minutes.
fn window_length(chunk: &Chunk) -> Result<i64, ChunkError> {
    // The last window ends with the last sample, at any time.
    let fits = |t: i64| t == chunk.max_time || t == window_end(t, HOUR);
    if !fits(chunk.min_time) {
        return Ok(FIVE_MINUTES);
    }
    let (mut last, mut all_fit, mut has_long) = (first_raw_time(chunk)?, true, false);
    let mut add = |t: i64| {
        all_fit &= fits(t);
        has_long |= window_end(t, FIVE_MINUTES).abs_diff(last) > FIVE_MINUTES as u64;
        last = t;
    };
    match chunk.aggregate(Aggregate::Count)?.filter(|counts| counts.encoding == Encoding::Xor) {
        Some(counts) => {
            for sample in XorIter::new(&counts.data)?.take(TELLING_WINDOWS) {
                add(sample?.t);
            }
        }
        None => add(chunk.min_time),
    }
    Ok(if all_fit && has_long { HOUR } else { FIVE_MINUTES })
}

/// Reads raw and downsampled chunks that are in time order and do not overlap. The result replaces `out`. Returns
/// whether values depend on earlier chunks, as those of a counter after a reset do.
pub(super) fn read(
    chunks: &[Cow<'_, Chunk>],
    options: &ReadOptions,
    scratch: &mut SampleColumns,
    out: &mut SampleColumns,
) -> Result<bool, ChunkError> {
    out.clear();
    let is_instant = options.lookback_ms > 0;
    let aggregate = match options.aggregate {
        ChunkAggregate::Single(Aggregate::Counter) => {
            let chunks = chunks.iter().map(Cow::as_ref);
            let totals = CounterTotals::with_buffers(chunks, std::mem::take(out), scratch)?;
            *out = totals.samples;
            return Ok(totals.is_adjusted);
        }
        // An instant selector takes one value of the window, whatever is done with it afterwards.
        ChunkAggregate::Single(Aggregate::Count | Aggregate::Sum) if is_instant => ChunkAggregate::Average,
        other => other,
    };
    for chunk in chunks {
        if is_instant && resolution(chunk)? > options.lookback_ms {
            repeat_windows(chunk, aggregate, options.lookback_ms, out)?;
            continue;
        }
        if options.is_weighted && chunk.encoding == Encoding::Aggregate {
            out.weights.resize(out.len(), 1.0);
            scratch.clear();
            append_column(chunk, Aggregate::Count, scratch)?;
            out.weights.extend(&scratch.values);
        }
        decode(chunk, aggregate, scratch, out)?;
    }
    Ok(false)
}

/// Repeats the value of each window within that window, so that an instant selector finds it at any time.
fn repeat_windows(
    chunk: &Chunk,
    aggregate: ChunkAggregate,
    lookback_ms: i64,
    out: &mut SampleColumns,
) -> Result<(), ChunkError> {
    let (resolution, first) = (resolution(chunk)?, first_raw_time(chunk)?);
    let mut windows = SampleColumns::default();
    decode(chunk, aggregate, &mut SampleColumns::default(), &mut windows)?;
    for (i, &end) in windows.times.iter().enumerate() {
        let after_last = out.times.last().map_or(i64::MIN, |t| t.saturating_add(1));
        let from = window_start(end, resolution).max(first).max(after_last);
        let value = Value::at(&windows, i);
        let earlier = (from..end).step_by(lookback_ms.max(REPEAT_INTERVAL_MIN) as usize);
        earlier.chain([end]).for_each(|t| value.push_to(t, out));
    }
    Ok(())
}

/// One aggregate of a downsampled chunk; empty if the chunk lacks it. Not for the counter.
pub(super) fn column(chunk: &Chunk, which: Aggregate) -> Result<SampleColumns, ChunkError> {
    let mut out = SampleColumns::default();
    append_column(chunk, which, &mut out)?;
    Ok(out)
}

fn append_column(chunk: &Chunk, which: Aggregate, out: &mut SampleColumns) -> Result<(), ChunkError> {
    chunk.aggregate(which)?.map_or(Ok(()), |part| part.read(i64::MIN, i64::MAX, out))
}

/// Appends the samples of a raw chunk, or one value for each window of a downsampled one. Not for the counter.
fn decode(
    chunk: &Chunk,
    aggregate: ChunkAggregate,
    scratch: &mut SampleColumns,
    out: &mut SampleColumns,
) -> Result<(), ChunkError> {
    match aggregate {
        _ if chunk.encoding != Encoding::Aggregate => chunk.read(i64::MIN, i64::MAX, out),
        ChunkAggregate::Single(which) => append_column(chunk, which, out),
        ChunkAggregate::Average => append_averages(chunk, scratch, out),
    }
}

fn append_averages(
    chunk: &Chunk,
    counts: &mut SampleColumns,
    out: &mut SampleColumns,
) -> Result<(), ChunkError> {
    let from = out.len();
    counts.clear();
    append_column(chunk, Aggregate::Count, counts)?;
    append_column(chunk, Aggregate::Sum, out)?;
    if counts.times != out.times[from..] {
        let what = "counts and sums of a downsampled chunk have different times";
        return Err(ChunkError::Damaged { sample: 0, what });
    }
    out.values[from..].iter_mut().zip(&counts.values).for_each(|(sum, count)| *sum /= count);
    for (sum, count) in out.histograms.iter_mut().flat_map(|all| &mut all[from..]).zip(&counts.values) {
        sum.iter_mut().for_each(|sum| Arc::make_mut(sum).div(*count));
    }
    Ok(())
}
