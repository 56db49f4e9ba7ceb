//! Downsampling: windows of five minutes and of an hour, each with count, sum, min, max and counter.
//!
//! The chunk layout is that of Thanos (`docs/internals/formats/chunk.md`). A chunk has a batch of about 140 windows, and the
//! timestamp of a window is its end. The counter keeps the first and last raw value of the batch, which reveals resets
//! between chunks. Downsampled chunks are never split when they are downsampled further, because raw values are known
//! only at their ends. Histograms have count, sum and counter; integer buckets become floats, and custom bounds are
//! reduced to those that a batch shares. NaN and staleness markers are ignored. Memory: the samples of one series.

use koios_chunk::replicas::{CounterTotals, window_end};
use koios_chunk::{Aggregate, Chunk, ChunkError, Encoding, XorEncoder};
use koios_model::{SampleColumns, is_stale};

use crate::downsample_histograms;

pub use koios_chunk::replicas::{FIVE_MINUTES, HOUR};

/// Assumed interval of raw samples for choosing the number of chunks, milliseconds.
const RAW_RESOLUTION: i64 = 60_000;
/// Windows of a chunk on average.
const WINDOWS_MAX: i64 = 140;

/// The resolution that `to` is made of: 0 for raw samples.
pub fn source_resolution(to: i64) -> i64 {
    if to > FIVE_MINUTES { FIVE_MINUTES } else { 0 }
}

/// Downsamples one series at a time, and reuses its buffers.
#[derive(Default)]
pub(crate) struct Downsampler {
    all: SampleColumns,
    kept: SampleColumns,
    building: AggregateChunkBuilder,
}

impl Downsampler {
    /// Downsamples the chunks of one series, which are in time order without overlap, to resolution `to`. They have the
    /// next finer resolution. Raw chunks among downsampled ones, which old versions of Thanos wrote, are accepted.
    ///
    /// # Errors
    /// `ChunkError` of a chunk that does not decode.
    pub(crate) fn downsample(&mut self, chunks: &[Chunk], to: i64) -> Result<Vec<Chunk>, ChunkError> {
        let mut out = Vec::new();
        if source_resolution(to) == 0 {
            self.downsample_raw(chunks, to, &mut out)?;
            return Ok(out);
        }
        let mut coarse: Vec<Chunk> = Vec::with_capacity(chunks.len());
        for run in chunks.chunk_by(|a, b| is_coarse(a) == is_coarse(b)) {
            if is_coarse(&run[0]) {
                coarse.extend_from_slice(run);
            } else {
                self.downsample_raw(run, source_resolution(to), &mut coarse)?;
            }
        }
        let Some((first, last)) = coarse.first().zip(coarse.last()) else { return Ok(out) };
        let samples: usize = coarse.iter().map(|c| c.sample_count().unwrap_or(0)).sum();
        let wanted = chunk_count(first.min_time, last.max_time, source_resolution(to), to, samples);
        let mut rest = &coarse[..];
        let batch = (coarse.len() / wanted).max(1);
        while !rest.is_empty() {
            // Histograms and floats never share an output chunk.
            let kind = histogram_counter(&rest[0])?;
            let mut len = 1;
            while len < batch.min(rest.len()) && histogram_counter(&rest[len])? == kind {
                len += 1;
            }
            let (part, later) = rest.split_at(len);
            rest = later;
            if kind {
                downsample_histograms::downsample_further(part, to, &mut out)?
            } else {
                out.extend(self.downsample_further(part, to)?)
            }
        }
        Ok(out)
    }

    fn downsample_raw(&mut self, chunks: &[Chunk], to: i64, out: &mut Vec<Chunk>) -> Result<(), ChunkError> {
        let of_floats = |c: &Chunk| c.encoding.holds_floats();
        let Self { all, kept, building } = self;
        for run in chunks.chunk_by(|a, b| of_floats(a) == of_floats(b)) {
            all.clear();
            for chunk in run.iter().filter(|c| c.sample_count() != Some(0)) {
                chunk.read(i64::MIN, i64::MAX, all)?;
            }
            if !of_floats(&run[0]) {
                downsample_histograms::downsample_raw(all, to, out);
                continue;
            }
            // No early exit, so that the loop is vectorized.
            if all.values.iter().fold(false, |any, v| any | is_stale(*v)) {
                (all.times, all.values) = all.iter().filter(|s| !is_stale(s.v)).map(|s| (s.t, s.v)).unzip();
            }
            for batch in batches(&all.times, to) {
                let (times, values) = (&all.times[batch.clone()], &all.values[batch]);
                if !values.iter().fold(false, |any, v| any | v.is_nan()) {
                    out.push(building.of_batch(times, values, to));
                    continue;
                }
                // They count for where a batch ends, as in Thanos, and for nothing else.
                let numbers = || times.iter().zip(values).filter(|(_, v)| !v.is_nan());
                kept.clear();
                numbers().for_each(|(t, v)| kept.push(*t, *v));
                if !kept.is_empty() {
                    out.push(building.of_batch(&kept.times, &kept.values, to));
                }
            }
        }
        Ok(())
    }

    /// One chunk out of several finer ones.
    fn downsample_further(&mut self, chunks: &[Chunk], to: i64) -> Result<Option<Chunk>, ChunkError> {
        let Self { all, building: b, .. } = self;
        b.clear();
        for which in [Aggregate::Count, Aggregate::Sum, Aggregate::Min, Aggregate::Max] {
            all.clear();
            read_aggregate(chunks, which, all)?;
            windows(&all.times, &all.values, to, |t, w| {
                let value = match which {
                    Aggregate::Min => w.min,
                    Aggregate::Max => w.max,
                    _ => w.sum,
                };
                b.push(which, t, value);
            });
            b.cover(which);
        }
        let totals = CounterTotals::of(&Vec::from_iter(chunks))?;
        let (counter, last_raw) = (&totals.samples, totals.last_float().unwrap_or_default());
        if let (Some(&t), Some(&v)) = (counter.times.first(), counter.values.first()) {
            let end =
                windows(&counter.times, &counter.values, to, |t, w| b.push(Aggregate::Counter, t, w.counter));
            b.cover(Aggregate::Counter);
            b.frame_counter((t, v), (end.unwrap_or(t), last_raw));
        }
        Ok(b.finish())
    }
}

/// Appends the windows of one aggregate of downsampled chunks to `out`.
pub(crate) fn read_aggregate(
    chunks: &[Chunk],
    which: Aggregate,
    out: &mut SampleColumns,
) -> Result<(), ChunkError> {
    chunks
        .iter()
        .try_for_each(|c| c.aggregate(which)?.map_or(Ok(()), |part| part.read(i64::MIN, i64::MAX, out)))
}

fn is_coarse(chunk: &Chunk) -> bool {
    chunk.encoding == Encoding::Aggregate
}

fn histogram_counter(chunk: &Chunk) -> Result<bool, ChunkError> {
    Ok(chunk.aggregate(Aggregate::Counter)?.is_some_and(|c| c.encoding != Encoding::Xor))
}

/// Number of output chunks for samples at resolution `from` that are downsampled to `to`.
pub(crate) fn chunk_count(mint: i64, maxt: i64, from: i64, to: i64, samples: usize) -> usize {
    let span = maxt.saturating_sub(mint);
    let possible = span as f64 / from as f64;
    let fullness = if possible > 0.0 { (samples as f64 / possible).min(1.0) } else { 1.0 };
    let windows = ((span / to) as f64 * fullness) as i64 + 1;
    // The least n with windows / n <= WINDOWS_MAX, divided as whole numbers.
    (windows / (WINDOWS_MAX + 1) + 1) as usize
}

/// The batches that raw samples at `times` are cut into: no window is in two.
pub(crate) fn batches(times: &[i64], to: i64) -> Vec<std::ops::Range<usize>> {
    let Some((first, last)) = times.first().zip(times.last()) else { return Vec::new() };
    let size = times.len() / chunk_count(*first, *last, RAW_RESOLUTION, to, times.len()) + 1;
    let (mut out, mut at) = (Vec::new(), 0);
    while at < times.len() {
        let mut end = (at + size).min(times.len());
        let window = window_end(times[end - 1], to);
        end += times[end..].iter().take_while(|t| **t <= window).count();
        out.push(at..end);
        at = end;
    }
    out
}

/// The aggregates of a window.
struct Window {
    count: usize,
    sum: f64,
    min: f64,
    max: f64,
    /// Value of the counter, corrected for resets since the start of the batch.
    counter: f64,
}

/// Calls `each` with the end of every window of a batch and what is in it; the time of the last one.
fn windows(times: &[i64], values: &[f64], to: i64, mut each: impl FnMut(i64, &Window)) -> Option<i64> {
    let last = *times.last()?;
    // So that the first value is the counter whatever its sign: adding a negative zero changes no number.
    let (mut counter, mut before) = (-0.0, 0.0);
    let (mut end, mut rest) = (None, (times, values));
    while let Some(&first) = rest.0.first() {
        // Not beyond the batch: the next one may begin in the same window.
        let e = window_end(first, to).min(last);
        let count = rest.0.iter().skip(1).take_while(|t| **t <= e).count() + 1;
        let (inside, later) = rest.1.split_at(count);
        let (mut sum, mut min, mut max) = (0.0, f64::INFINITY, f64::NEG_INFINITY);
        for &v in inside {
            sum += v;
            // Comparisons instead of `f64::min`: what was not comparable was left out before, or is no less anyway.
            min = if v < min { v } else { min };
            max = if v > max { v } else { max };
            counter += v - if v < before { 0.0 } else { before };
            before = v;
        }
        each(e, &Window { count, sum, min, max, counter });
        (end, rest) = (Some(e), (&rest.0[count..], later));
    }
    end
}

/// Builds a downsampled chunk, one aggregate at a time.
#[derive(Default)]
struct AggregateChunkBuilder {
    columns: [SampleColumns; 5],
    bounds: Option<(i64, i64)>,
    encoder: XorEncoder,
}

impl AggregateChunkBuilder {
    fn clear(&mut self) {
        self.columns.iter_mut().for_each(SampleColumns::clear);
        self.bounds = None;
    }

    fn push(&mut self, which: Aggregate, t: i64, v: f64) {
        let column = &mut self.columns[which as usize];
        column.times.push(t);
        column.values.push(v);
    }

    /// The chunk reaches from the first to the last window of an aggregate, at least.
    fn cover(&mut self, which: Aggregate) {
        let times = &self.columns[which as usize].times;
        if let (Some(&first), Some(&last)) = (times.first(), times.last()) {
            self.bounds = Some(self.bounds.map_or((first, last), |(a, b)| (a.min(first), b.max(last))));
        }
    }

    /// Puts the first and the last raw value around the counter's windows.
    fn frame_counter(&mut self, first: (i64, f64), last: (i64, f64)) {
        let column = &mut self.columns[Aggregate::Counter as usize];
        column.times.insert(0, first.0);
        column.values.insert(0, first.1);
        self.push(Aggregate::Counter, last.0, last.1);
    }

    fn finish(&mut self) -> Option<Chunk> {
        Some(Chunk::of_columns(self.bounds?, &self.columns, &mut self.encoder))
    }

    fn of_batch(&mut self, times: &[i64], values: &[f64], to: i64) -> Chunk {
        self.clear();
        let end = windows(times, values, to, |t, w| {
            self.push(Aggregate::Count, t, w.count as f64);
            self.push(Aggregate::Sum, t, w.sum);
            self.push(Aggregate::Min, t, w.min);
            self.push(Aggregate::Max, t, w.max);
            self.push(Aggregate::Counter, t, w.counter);
        });
        self.cover(Aggregate::Count);
        let (Some(end), Some(last)) = (end, values.last()) else { unreachable!("BUG: a batch has a sample") };
        self.frame_counter((times[0], values[0]), (end, *last));
        let Some(chunk) = self.finish() else { unreachable!("BUG: a batch has a window") };
        chunk
    }
}

#[cfg(test)]
mod tests;
