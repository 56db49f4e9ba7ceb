//! Removes the resets of a counter, over raw and downsampled chunks alike.
//!
//! The counter aggregate of a downsampled chunk begins with the first raw value, goes on with the total of each window,
//! and repeats the last timestamp with the last raw value. A chunk of histograms cannot hold that last value after a
//! reset. Then the step to the next chunk is unknown and counts as no increase.

use std::mem::replace;
use std::sync::Arc;

use koios_model::SampleColumns;
use koios_model::histogram::{CounterReset, FloatHistogram};

use crate::{Chunk, ChunkError, Encoding};

/// A float or a histogram.
#[derive(Clone, Debug)]
pub(super) enum Value {
    Float(f64),
    Histogram(Arc<FloatHistogram>),
}

impl Value {
    pub(super) fn at(samples: &SampleColumns, i: usize) -> Self {
        samples.histogram(i).map_or(Self::Float(samples.values[i]), |h| Self::Histogram(h.clone()))
    }

    pub(super) fn push_to(&self, t: i64, out: &mut SampleColumns) {
        match self {
            Self::Float(v) => out.push(t, *v),
            Self::Histogram(h) => out.push_histogram(t, h.clone()),
        }
    }

    /// Whether downsampling and counters leave the value out: NaN, and staleness markers.
    pub(super) fn is_absent(&self) -> bool {
        match self {
            Self::Float(v) => v.is_nan(),
            Self::Histogram(h) => h.is_stale(),
        }
    }

    pub(super) fn is_below(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Float(v), Self::Float(earlier)) => v < earlier,
            (Self::Histogram(h), Self::Histogram(earlier)) => {
                h.reset_hint != CounterReset::Gauge && h.detect_reset(earlier)
            }
            _ => false,
        }
    }

    /// This total plus the increase from `from` to `to`. Where the values have different kinds, the total starts anew.
    pub(super) fn grown(&self, from: &Self, to: &Self) -> Self {
        match (self, from, to) {
            (Self::Float(total), Self::Float(from), Self::Float(to)) => {
                Self::Float(total + if to < from { *to } else { to - from })
            }
            (Self::Histogram(total), Self::Histogram(from), Self::Histogram(h)) => {
                total.grown(from, h).map_or_else(|_| to.clone(), |total| Self::Histogram(Arc::new(total)))
            }
            _ => to.clone(),
        }
    }
}

/// Whether removing resets changes none of these samples, which follow the value `before`, not even by rounding. Then the
/// totals are the same wherever reading begins.
pub(super) fn equals_totals(before: Option<f64>, samples: &SampleColumns) -> bool {
    let mut values = samples.values.iter().copied().filter(|v| !koios_model::is_stale(*v)).peekable();
    let mut last = before.or(values.peek().copied()).unwrap_or(0.0);
    samples.histograms.is_none()
        && samples.starts.is_none()
        && values.all(|v| {
            let last = replace(&mut last, v);
            last <= v && last + (v - last) == v
        })
}

/// A counter without its resets.
#[derive(Debug, Default)]
pub struct CounterTotals {
    /// Each value is the increase since the first sample, on top of the first value.
    pub samples: SampleColumns,
    /// The value from which the next increase is measured.
    last: Option<Value>,
    /// Whether `last` is a total in the place of the last raw value.
    lacks_raw: bool,
    /// Whether a total may differ from its stored value.
    pub(super) is_adjusted: bool,
}

impl CounterTotals {
    /// Reads chunks in time order. Histograms stay as they are if all chunks are raw: the engine finds their resets.
    ///
    /// # Errors
    /// When a chunk is damaged.
    pub fn of(chunks: &[&Chunk]) -> Result<Self, ChunkError> {
        Self::with_buffers(chunks.iter().copied(), SampleColumns::default(), &mut SampleColumns::default())
    }

    /// Like `of`, with empty columns for the result, and columns for one chunk at a time.
    pub(super) fn with_buffers<'c>(
        chunks: impl Iterator<Item = &'c Chunk> + Clone,
        samples: SampleColumns,
        one: &mut SampleColumns,
    ) -> Result<Self, ChunkError> {
        let is_raw = chunks.clone().all(super::is_raw);
        let mut totals = Self { samples, ..Self::default() };
        for chunk in chunks {
            one.clear();
            if chunk.encoding == Encoding::Aggregate {
                chunk.read_counter(one)?;
            } else {
                chunk.read(i64::MIN, i64::MAX, one)?;
            }
            totals.is_adjusted = totals.is_adjusted || !equals_totals(totals.last_float(), one);
            if one.histograms.is_none() && totals.samples.histograms.is_none() && !totals.lacks_raw {
                totals.add_floats(one);
                continue;
            }
            for (i, &t) in one.times.iter().enumerate() {
                if !is_raw || one.histogram(i).is_none() {
                    totals.add(t, Value::at(one, i));
                } else if totals.samples.times.last().is_none_or(|last| *last < t) {
                    totals.samples.push_from(one, i);
                }
            }
            let ends_with_raw = matches!(one.times[..], [.., a, b] if a == b);
            totals.lacks_raw =
                chunk.encoding == Encoding::Aggregate && one.histograms.is_some() && !ends_with_raw;
        }
        Ok(totals)
    }

    fn add(&mut self, t: i64, value: Value) {
        let before = self.samples.len().checked_sub(1);
        let last_time = before.map(|i| self.samples.times[i]);
        if value.is_absent() || last_time.is_some_and(|last| t < last) {
            return;
        }
        if last_time != Some(t) {
            let lacks_raw = std::mem::take(&mut self.lacks_raw);
            let total = match before.map(|i| Value::at(&self.samples, i)).zip(self.last.as_ref()) {
                Some((total, last)) if lacks_raw && value.is_below(last) => total,
                Some((total, last)) => total.grown(last, &value),
                None => value.clone(),
            };
            total.push_to(t, &mut self.samples);
        }
        self.last = Some(value);
    }

    /// Like `add` for each sample, where these and all earlier ones are floats.
    fn add_floats(&mut self, floats: &SampleColumns) {
        let mut at = 0;
        while at < floats.len() {
            self.add(floats.times[at], Value::Float(floats.values[at]));
            at += 1 + self.add_usual(&floats.times[at + 1..], &floats.values[at + 1..]);
        }
    }

    /// Adds floats up to the first reset, NaN or time that does not ascend. Returns their number.
    fn add_usual(&mut self, times: &[i64], values: &[f64]) -> usize {
        let (Some(first), Some(at)) = (self.last_float(), self.samples.len().checked_sub(1)) else {
            return 0;
        };
        let (mut end, mut last, mut total) = (self.samples.times[at], first, self.samples.values[at]);
        let is_usual = |&(&t, &v): &(&i64, &f64)| replace(&mut end, t) < t && replace(&mut last, v) <= v;
        let count = times.iter().zip(values).take_while(is_usual).count();
        last = first;
        self.samples.times.extend_from_slice(&times[..count]);
        self.samples.values.extend(values[..count].iter().map(move |&v| {
            total += v - replace(&mut last, v);
            total
        }));
        self.last = Some(Value::Float(values[..count].last().copied().unwrap_or(first)));
        count
    }

    pub(super) fn last_raw(&self) -> Option<Value> {
        self.last.clone().filter(|_| !self.lacks_raw)
    }

    /// The last raw value, if it is a float.
    pub fn last_float(&self) -> Option<f64> {
        if let Value::Float(v) = self.last_raw()? { Some(v) } else { None }
    }

    /// The last raw value, if it is a histogram and known.
    pub fn last_histogram(&self) -> Option<Arc<FloatHistogram>> {
        if let Value::Histogram(h) = self.last_raw()? { Some(h) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn floats_are_added_as_any_values(chunks in vec(vec((-1i64..4, 0u8..12), 0..9), 0..5)) {
            let (mut quick, mut general, mut t) = (CounterTotals::default(), CounterTotals::default(), 0);
            for chunk in chunks {
                let mut floats = SampleColumns::default();
                for (step, v) in chunk {
                    t += step;
                    let v = if v == 0 { f64::NAN } else { f64::from(v) / 3.0 };
                    floats.push(t, v);
                    general.add(t, Value::Float(v));
                }
                quick.add_floats(&floats);
                prop_assert_eq!(format!("{quick:?}"), format!("{general:?}"));
            }
        }
    }
}
