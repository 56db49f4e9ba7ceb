//! Reduces the resolution of integer histograms by merging neighbouring buckets. No observation is lost.

use std::ops::RangeInclusive;

use koios_model::histogram::{BucketSpan, SCHEMA_MAX};

use super::IntHistogram;
use super::spans::indexes;
use super::value::absolute;

/// Schemas that are too fine to be stored. Prometheus accepts them and reduces them to `SCHEMA_MAX`.
pub const REDUCIBLE_SCHEMAS: RangeInclusive<i32> = SCHEMA_MAX + 1..=52;

impl IntHistogram {
    /// The histogram in a coarser exponential schema.
    #[must_use]
    pub fn reduced_to(&self, schema: i32) -> Self {
        // Indexes have 32 bits, so further steps change nothing.
        let steps = (self.schema - schema).clamp(0, 31);
        let side = |spans: &[BucketSpan], deltas: &[i64]| pack_buckets(coarser(spans, deltas, steps));
        let (positive_spans, positive) = side(&self.positive_spans, &self.positive);
        let (negative_spans, negative) = side(&self.negative_spans, &self.negative);
        Self { schema, positive_spans, positive, negative_spans, negative, ..self.clone() }
    }
}

/// Buckets by index after halving the resolution `steps` times. Bucket `i` ends at factor^i, so it is merged into the
/// one that ends at the next multiple.
fn coarser(spans: &[BucketSpan], deltas: &[i64], steps: i32) -> Vec<(i32, i64)> {
    let mut out: Vec<(i32, i64)> = Vec::new();
    for (index, count) in indexes(spans).zip(absolute(deltas)) {
        let coarse = (((i64::from(index) - 1) >> steps) + 1) as i32;
        match out.last_mut() {
            Some((last, sum)) if *last == coarse => *sum = sum.wrapping_add(count),
            _ => out.push((coarse, count)),
        }
    }
    out
}

/// Spans and bucket deltas for buckets in ascending order; empty buckets are left out.
pub fn pack_buckets(buckets: impl IntoIterator<Item = (i32, i64)>) -> (Vec<BucketSpan>, Vec<i64>) {
    let buckets = buckets.into_iter();
    let (mut spans, mut deltas) = (Vec::<BucketSpan>::new(), Vec::with_capacity(buckets.size_hint().0));
    let (mut next, mut last) = (0i32, 0i64);
    for (index, count) in buckets.filter(|(_, n)| *n != 0) {
        match spans.last_mut() {
            Some(span) if index == next => span.length += 1,
            _ => spans.push(BucketSpan { offset: index.wrapping_sub(next), length: 1 }),
        }
        deltas.push(count.wrapping_sub(std::mem::replace(&mut last, count)));
        next = index.wrapping_add(1);
    }
    (spans, deltas)
}
