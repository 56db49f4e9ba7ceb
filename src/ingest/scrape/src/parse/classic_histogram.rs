//! One classic histogram, and the native one with custom buckets that it becomes (`convert_classic_histograms_to_nhcb`).

use std::sync::Arc;

use koios_chunk::{IntHistogram, pack_buckets};
use koios_model::histogram::{Buckets, CUSTOM_SCHEMA, FloatHistogram};

use super::{ExposedExemplar, ParsedSample, SampleSink};
use crate::native_histogram::NativeHistogram;

/// The parts of a classic histogram that were read so far.
#[derive(Default)]
pub(super) struct ClassicHistogram {
    /// Upper bounds with cumulative counts, in any order.
    pub buckets: Vec<(f64, f64)>,
    pub count: Option<f64>,
    pub sum: Option<f64>,
    pub exemplars: Vec<ExposedExemplar>,
    /// The bounds of the histogram before. The next one shares them if it has the same.
    bounds: Arc<[f64]>,
}

impl ClassicHistogram {
    /// Passes it on as the value of `sample`.
    pub fn convert(&mut self, sample: ParsedSample<'_>, sink: &mut impl SampleSink) {
        match &self.native() {
            Some(h) => sink.sample(ParsedSample { histogram: Some(h), exemplars: &self.exemplars, ..sample }),
            None => sink.inconsistent_histogram(),
        }
    }

    /// Whether it has all kinds of lines.
    pub fn is_complete(&self) -> bool {
        self.sum.is_some()
            && self.count.is_some()
            && self.buckets.iter().rfind(|b| b.0 == f64::INFINITY).is_some()
    }

    /// Begins the next one.
    pub fn clear(&mut self) {
        self.buckets.clear();
        self.exemplars.clear();
        (self.count, self.sum) = (None, None);
    }

    fn native(&mut self) -> Option<NativeHistogram> {
        let buckets = &mut self.buckets;
        buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        buckets.dedup_by(|a, b| a.0 == b.0);
        let largest = buckets.last().copied();
        let count = self.count.or(largest.map(|(_, n)| n))?;
        if largest.is_none_or(|(bound, _)| bound != f64::INFINITY) {
            buckets.push((f64::INFINITY, count));
        }
        let ascending = buckets.windows(2).all(|w| w[0].1 <= w[1].1);
        let fits = buckets.last().is_some_and(|(_, n)| *n == count);
        if !ascending || !fits || buckets[0].1 < 0.0 || buckets.iter().any(|(bound, _)| bound.is_nan()) {
            return None;
        }
        let bounds = buckets[..buckets.len() - 1].iter().map(|(bound, _)| *bound);
        if !bounds.clone().map(f64::to_bits).eq(self.bounds.iter().map(|bound| bound.to_bits())) {
            self.bounds = bounds.collect();
        }
        let mut below = 0.0;
        let own = (0..).zip(buckets.iter().map(move |(_, n)| n - std::mem::replace(&mut below, *n)));
        let (schema, sum, custom_values) = (CUSTOM_SCHEMA, self.sum.unwrap_or(0.0), self.bounds.clone());
        let h = if count < (1u64 << 53) as f64 && buckets.iter().all(|(_, n)| *n as i64 as f64 == *n) {
            let ((positive_spans, positive), count) =
                (pack_buckets(own.map(|(i, n)| (i, n as i64))), count as u64);
            let h = IntHistogram {
                schema,
                count,
                sum,
                positive_spans,
                positive,
                custom_values,
                ..Default::default()
            };
            NativeHistogram::Int(Arc::new(h))
        } else {
            let positive = Buckets::from_sorted(own.filter(|(_, n)| *n != 0.0));
            let h = FloatHistogram { schema, count, sum, positive, custom_values, ..Default::default() };
            NativeHistogram::Float(Arc::new(h))
        };
        h.validate().ok().map(|()| h)
    }
}
