//! Runs of decoded samples that are being merged, and how samples are copied from them.

use std::ops::Range;

use koios_model::{ReplicaSlot, SampleColumns};

/// Samples in time order, and how far a merge has come in them.
#[derive(Clone, Debug, Default)]
pub(super) struct Run {
    pub slot: ReplicaSlot,
    pub samples: SampleColumns,
    /// The position of the next sample.
    pub at: usize,
    /// For `follow`: the position after the last sample in range.
    pub end: usize,
}

/// The runs of one series. Their memory is kept for the next one.
#[derive(Debug, Default)]
pub(super) struct Runs {
    runs: Vec<Run>,
    used: usize,
}

impl Runs {
    pub fn clear(&mut self) {
        self.used = 0;
    }

    /// Adds an empty run.
    pub fn add(&mut self, slot: ReplicaSlot) -> &mut SampleColumns {
        if self.used == self.runs.len() {
            self.runs.push(Run::default());
        }
        let run = &mut self.runs[self.used];
        (self.used, run.slot, run.at) = (self.used + 1, slot, 0);
        run.samples.clear();
        &mut run.samples
    }

    pub fn all(&mut self) -> &mut [Run] {
        &mut self.runs[..self.used]
    }
}

/// Whether there are only floats without start timestamps. These are merged many at a time.
pub(super) fn is_plain(samples: &SampleColumns) -> bool {
    samples.histograms.is_none() && samples.starts.is_none()
}

/// Whether a value is NaN, as staleness markers are. It does not stop early, which allows vector instructions.
pub(super) fn has_nan(values: &[f64]) -> bool {
    values.iter().fold(false, |found, v| found | v.is_nan())
}

/// Like `partition_point`, but quicker where the result is near the start or at the end.
#[inline]
pub(super) fn count_while(times: &[i64], holds: impl Fn(&i64) -> bool) -> usize {
    match times.iter().take(3).position(|t| !holds(t)) {
        Some(count) => count,
        None if times.last().is_none_or(&holds) => times.len(),
        None => times.partition_point(holds),
    }
}

/// Appends the samples at these positions.
pub(super) fn append(samples: &SampleColumns, positions: Range<usize>, out: &mut SampleColumns) {
    if positions.len() > 1 && is_plain(samples) && is_plain(out) {
        out.times.extend_from_slice(&samples.times[positions.clone()]);
        out.values.extend_from_slice(&samples.values[positions]);
    } else {
        positions.for_each(|i| out.push_from(samples, i));
    }
}

/// Appends the samples in an inclusive range of times, with their weights.
pub(super) fn append_range(samples: &SampleColumns, (mint, maxt): (i64, i64), out: &mut SampleColumns) {
    let (from, until) =
        (count_while(&samples.times, |t| *t < mint), count_while(&samples.times, |t| *t <= maxt));
    if from < samples.weights.len() {
        out.weights.resize(out.len(), 1.0);
        out.weights.extend((from..until).map(|i| samples.weight(i)));
    }
    append(samples, from..until, out);
}
