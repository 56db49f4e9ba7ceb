//! Downsamples native histograms: count, sum and counter of each window.
//!
//! All histograms of a batch are first converted to one layout (the lowest schema, the widest zero bucket, the shared
//! custom bounds), so that each aggregate is one chunk. Sums are gauges. Exponential and custom buckets never share a
//! batch. Thanos does not define the result for custom bounds.

use std::sync::Arc;

use koios_chunk::replicas::{CounterTotals, window_end};
use koios_chunk::{Aggregate, Chunk, ChunkError, Coder, FloatCoder, HistogramAppender, encode_floats};
use koios_model::SampleColumns;
use koios_model::histogram::{CounterReset, FloatHistogram};

use crate::downsample::{batches, read_aggregate};

/// Times and histograms of decoded chunks, without staleness markers.
fn histograms(columns: &SampleColumns) -> (Vec<i64>, Vec<Arc<FloatHistogram>>) {
    let sample = |(i, t): (usize, &i64)| Some((*t, columns.histogram(i).filter(|h| !h.is_stale())?.clone()));
    columns.times.iter().enumerate().filter_map(sample).unzip()
}

/// Chunks of raw histograms.
pub(crate) fn downsample_raw(all: &SampleColumns, to: i64, out: &mut Vec<Chunk>) {
    let ((times, values), mut at) = (histograms(all), 0);
    for run in values.chunk_by(|a, b| a.uses_custom_buckets() == b.uses_custom_buckets()) {
        let times = &times[at..at + run.len()];
        at += run.len();
        for batch in batches(times, to) {
            let (times, values) = (&times[batch.clone()], to_common_layout(&run[batch]));
            let windows = Windows { to, maxt: times[times.len() - 1] };
            let mut totals = vec![values[0].clone()];
            for pair in values.windows(2) {
                let total = totals[totals.len() - 1].grown(&pair[0], &pair[1]);
                totals.push(total.expect("BUG: histograms of one layout do not combine"));
            }
            let counter = windows.counter(times, totals, values.last().cloned());
            out.push(windows.chunk(times.iter().map(|t| (*t, 1.0)), times, values, counter));
        }
    }
}

/// One chunk out of several finer ones; more where the kind of buckets changes.
pub(crate) fn downsample_further(chunks: &[Chunk], to: i64, out: &mut Vec<Chunk>) -> Result<(), ChunkError> {
    let (mut counts, mut sums) = (SampleColumns::default(), SampleColumns::default());
    read_aggregate(chunks, Aggregate::Count, &mut counts)?;
    read_aggregate(chunks, Aggregate::Sum, &mut sums)?;
    let counter = CounterTotals::of(&Vec::from_iter(chunks))?;
    let ((times, sums), (total_times, mut totals)) = (histograms(&sums), histograms(&counter.samples));
    let Some(&maxt) = times.last() else { return Ok(()) };
    let is_custom = sums[0].uses_custom_buckets();
    if sums.iter().chain(&totals).any(|h| h.uses_custom_buckets() != is_custom) && chunks.len() > 1 {
        return chunks.chunks(1).try_for_each(|chunk| downsample_further(chunk, to, out));
    }
    totals.extend(counter.last_histogram());
    let mut totals = to_common_layout(&totals);
    let (windows, last_raw) = (Windows { to, maxt }, totals.split_off(total_times.len()).pop());
    let counter = windows.counter(&total_times, totals, last_raw);
    out.push(windows.chunk(counts.iter().map(|s| (s.t, s.v)), &times, to_common_layout(&sums), counter));
    Ok(())
}

/// The windows of one chunk, with a length of `to`. The last one ends at `maxt`.
struct Windows {
    to: i64,
    maxt: i64,
}

impl Windows {
    /// One value for each window, by its end. `add` takes the later samples of a window into the first.
    fn fold<T>(&self, samples: impl Iterator<Item = (i64, T)>, add: impl Fn(&mut T, T)) -> Vec<(i64, T)> {
        let mut windows: Vec<(i64, T)> = Vec::new();
        for (t, value) in samples {
            let end = window_end(t, self.to).min(self.maxt);
            match windows.last_mut().filter(|(last, _)| *last == end) {
                Some((_, window)) => add(window, value),
                None => windows.push((end, value)),
            }
        }
        windows
    }

    /// The counter aggregate: the first of the totals, and the last one of each window. The last raw value follows at
    /// the last time again, where a chunk can hold it.
    fn counter(
        &self,
        times: &[i64],
        totals: Vec<FloatHistogram>,
        last_raw: Option<FloatHistogram>,
    ) -> Option<Chunk> {
        let mut samples = vec![(*times.first()?, totals.first()?.clone())];
        samples.extend(self.fold(times.iter().copied().zip(totals), |window, total| *window = total));
        let mut a = appended(&samples).or_else(|| appended(&as_gauges(samples)))?;
        if let Some(raw) = last_raw {
            let mut with = a.clone();
            let raw = FloatHistogram { reset_hint: a.last_value().reset_hint, ..raw };
            if with.append(a.last_time(), &raw).is_none() {
                a = with;
            }
        }
        Some(closed(times[0], &a))
    }

    /// The downsampled chunk of these counts, and of these sums at `times`.
    fn chunk(
        &self,
        counts: impl Iterator<Item = (i64, f64)>,
        times: &[i64],
        sums: Vec<FloatHistogram>,
        counter: Option<Chunk>,
    ) -> Chunk {
        let counts = self.fold(counts, |window, count| *window += count);
        let sums = as_gauges(self.fold(times.iter().copied().zip(sums), |window, sum| _ = window.add(&sum)));
        let bounds = (counts.first().map_or(times[0], |(t, _)| *t), self.maxt);
        let sum = appended(&sums).map(|a| closed(sums[0].0, &a));
        Chunk::of_aggregates(bounds, &[encode_floats(counts, usize::MAX).pop(), sum, None, None, counter])
    }
}

fn as_gauges(mut samples: Vec<(i64, FloatHistogram)>) -> Vec<(i64, FloatHistogram)> {
    samples.iter_mut().for_each(|(_, h)| h.reset_hint = CounterReset::Gauge);
    samples
}

/// The same histograms in one layout.
fn to_common_layout(all: &[Arc<FloatHistogram>]) -> Vec<FloatHistogram> {
    let Some(first) = all.first() else { return Vec::new() };
    let mut layout = (**first).clone();
    for h in &all[1..] {
        let _ = layout.add(h);
    }
    let mut zero = FloatHistogram { zero_count: 0.0, count: 0.0, sum: 0.0, ..layout };
    zero.positive.counts.fill(0.0);
    zero.negative.counts.fill(0.0);
    all.iter()
        .map(|h| {
            let mut same = zero.clone();
            let _ = same.add(h);
            same.reset_hint =
                if h.reset_hint == CounterReset::Gauge { h.reset_hint } else { CounterReset::Unknown };
            same
        })
        .collect()
}

/// All samples in one chunk, if they fit one.
fn appended(samples: &[(i64, FloatHistogram)]) -> Option<HistogramAppender<FloatCoder>> {
    let (first, rest) = samples.split_first()?;
    let mut a = HistogramAppender::start(None, first.0, &first.1);
    rest.iter().all(|(t, h)| a.append(*t, h).is_none()).then_some(a)
}

fn closed(min_time: i64, a: &HistogramAppender<FloatCoder>) -> Chunk {
    let data = a.to_bytes().into();
    Chunk { min_time, max_time: a.last_time(), encoding: FloatCoder::ENCODING, data }
}
