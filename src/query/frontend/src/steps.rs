//! The evaluation times of a query, and joining results for some of them into one. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

use koios_model::{Labels, cooperative};
use koios_promql::{FloatPoints, MatrixSeries, QueryParams};
use serde::{Deserialize, Serialize};

/// Evaluation times, milliseconds. `end` need not be one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Steps {
    pub start: i64,
    pub end: i64,
    /// At least 1.
    pub step: i64,
}

impl Steps {
    pub fn of(params: &QueryParams) -> Self {
        Self { start: params.start_ms, end: params.end_ms, step: params.step_ms.max(1) }
    }

    pub fn count(self) -> usize {
        self.up_to(self.end)
    }

    pub fn at(self, index: usize) -> i64 {
        self.start + self.step * index as i64
    }

    /// Number of steps at or before `t`.
    pub fn up_to(self, t: i64) -> usize {
        if t < self.start { 0 } else { (t.min(self.end).saturating_sub(self.start) / self.step) as usize + 1 }
    }

    /// The steps in an inclusive time range.
    pub fn within(self, (from, until): (i64, i64)) -> Range<usize> {
        self.up_to(from.saturating_sub(1))..self.up_to(until)
    }

    /// Times of the first and the last of some steps.
    pub fn times(self, run: &Range<usize>) -> (i64, i64) {
        (self.at(run.start), self.at(run.end - 1))
    }

    /// Whether the numbers are such that the other functions work. For steps that came from outside the process.
    pub fn is_valid(self) -> bool {
        let length = self.end.checked_sub(self.start);
        self.step > 0 && length.is_some_and(|length| length >= 0 && length / self.step < 1 << 16)
    }
}

/// Joins results. From each one the points at the given steps are taken. They must not overlap.
pub(crate) fn join(steps: Steps, mut parts: Vec<(Range<usize>, &[MatrixSeries])>) -> Vec<MatrixSeries> {
    parts.sort_by_key(|(run, _)| run.start);
    let mut by_labels: BTreeMap<&Labels, Vec<(&Range<usize>, &MatrixSeries)>> = BTreeMap::new();
    for (run, all) in &parts {
        all.iter().for_each(|series| by_labels.entry(&series.labels).or_default().push((run, series)));
    }
    let joined = by_labels.into_iter().map(|(labels, pieces)| join_series(steps, labels, &pieces));
    joined.filter(|series| !series.floats.is_empty() || !series.histograms.is_empty()).collect()
}

fn join_series(steps: Steps, labels: &Labels, pieces: &[(&Range<usize>, &MatrixSeries)]) -> MatrixSeries {
    cooperative::yield_now();
    let (mut values, mut histograms) = (vec![FloatPoints::ABSENT; steps.count()], Vec::new());
    for &(run, series) in pieces {
        let (from, until) = steps.times(run);
        let is_wanted = |t: &i64| (from..=until).contains(t);
        let dense = series.floats.steps().and_then(|(first, step, all)| {
            all.get(usize::try_from((from - first) / step).ok()?..)?.get(..run.len())
        });
        match dense {
            Some(dense) => values[run.clone()].copy_from_slice(dense),
            None => series
                .floats
                .iter()
                .filter(|p| is_wanted(&p.0))
                .for_each(|(t, v)| values[steps.up_to(t) - 1] = v),
        }
        histograms.extend(series.histograms.iter().filter(|p| is_wanted(&p.0)).cloned());
    }
    MatrixSeries { labels: labels.clone(), floats: float_points(steps, values), histograms }
}

/// Points from one value for each step. As in the engine, a series with few points stores their times instead.
fn float_points(steps: Steps, values: Vec<f64>) -> FloatPoints {
    let is_dense = values.iter().filter(|v| FloatPoints::is_point(**v)).count() > values.len() / 4;
    let points = FloatPoints::at_steps(steps.start, steps.step, values);
    if is_dense { points } else { points.iter().collect() }
}

/// Approximate memory of a result, bytes.
pub(crate) fn memory_bytes(series: &[MatrixSeries]) -> u64 {
    let of = |s: &MatrixSeries| {
        let unit = if s.histograms.is_empty() { 8 } else { 16 };
        unit * s.weight() + (s.labels.heap_bytes() + size_of::<MatrixSeries>()) as u64
    };
    series.iter().map(of).sum()
}
