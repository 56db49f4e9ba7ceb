//! Adding, subtracting and scaling histograms with different bucket layouts.
//!
//! Two exponential histograms are combined at the coarser schema and the wider zero bucket, two with custom buckets
//! at the bounds that both have. Combining exponential with custom buckets is an error. Results have no empty
//! buckets.

use std::borrow::Cow;
use std::sync::Arc;

use super::{Buckets, CUSTOM_SCHEMA, CounterReset, FloatHistogram, exponential_bound};

/// Exponential and custom buckets cannot be combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot apply this operation on histograms with a mix of exponential and custom bucket schemas")]
pub struct IncompatibleBuckets;

/// What was adjusted to combine two histograms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CombineResult {
    /// One hint said "reset" and the other "no reset".
    pub reset_collision: bool,
    /// The custom bounds differed and were reduced to the common ones.
    pub bounds_reconciled: bool,
}

impl FloatHistogram {
    /// Adds `other`.
    ///
    /// # Errors
    /// `IncompatibleBuckets`; `self` is then unchanged.
    pub fn add(&mut self, other: &Self) -> Result<CombineResult, IncompatibleBuckets> {
        self.combine(other, 1.0).inspect(|_| self.compact())
    }

    /// Subtracts `other`; the result is a gauge.
    ///
    /// # Errors
    /// `IncompatibleBuckets`; `self` is then unchanged.
    pub fn sub(&mut self, other: &Self) -> Result<CombineResult, IncompatibleBuckets> {
        let merged = self.combine(other, -1.0)?;
        self.compact();
        self.reset_hint = CounterReset::Gauge;
        Ok(merged)
    }

    /// This total of a counter, plus the increase between two of its samples. After a reset, that is all of `to`.
    ///
    /// # Errors
    /// `IncompatibleBuckets`.
    pub fn grown(&self, from: &Self, to: &Self) -> Result<Self, IncompatibleBuckets> {
        let (mut total, mut step, is_gauge) =
            (self.clone(), to.clone(), to.reset_hint == CounterReset::Gauge);
        if is_gauge || !to.detect_reset(from) {
            step.combine(from, -1.0)?;
        }
        total.add(&step)?;
        Ok(Self { reset_hint: if is_gauge { CounterReset::Gauge } else { CounterReset::Unknown }, ..total })
    }

    /// Empty buckets may stay.
    fn combine(&mut self, other: &Self, sign: f64) -> Result<CombineResult, IncompatibleBuckets> {
        if self.uses_custom_buckets() != other.uses_custom_buckets() {
            return Err(IncompatibleBuckets);
        }
        let mut merged =
            CombineResult { reset_collision: self.adjust_hint(other.reset_hint), ..CombineResult::default() };
        if self.uses_custom_buckets() {
            let (bounds, reconciled) = common_bounds(&self.custom_values, &other.custom_values);
            merged.bounds_reconciled = reconciled;
            if reconciled {
                self.merge_custom_bounds(&bounds);
                let moved = rebound_pairs(&other.positive, &other.custom_values, &bounds);
                self.positive.add(&Buckets::from_sorted(moved), sign);
            } else {
                self.positive.add(&other.positive, sign);
            }
        } else {
            let schema = self.schema.min(other.schema);
            self.reduce_to(schema);
            let zero = self.reconcile_zero(other);
            self.zero_count += sign * zero;
            self.positive.add(&other.reduced_outside_zero(true, schema, self.zero_threshold), sign);
            self.negative.add(&other.reduced_outside_zero(false, schema, self.zero_threshold), sign);
        }
        self.count += sign * other.count;
        self.sum += sign * other.sum;
        Ok(merged)
    }

    /// Multiplies every count and the sum; a negative factor makes a gauge.
    pub fn mul(&mut self, factor: f64) {
        self.scale(|v| v * factor);
        if factor < 0.0 {
            self.reset_hint = CounterReset::Gauge;
        }
    }

    /// Divides every count and the sum. Division by zero leaves no bucket but the zero bucket.
    pub fn div(&mut self, divisor: f64) {
        self.scale(|v| v / divisor);
        if divisor == 0.0 {
            self.positive = Buckets::default();
            self.negative = Buckets::default();
        }
        if divisor < 0.0 {
            self.reset_hint = CounterReset::Gauge;
        }
    }

    fn scale(&mut self, f: impl Fn(f64) -> f64) {
        for v in [&mut self.zero_count, &mut self.count, &mut self.sum] {
            *v = f(*v);
        }
        for v in self.positive.counts.iter_mut().chain(&mut self.negative.counts) {
            *v = f(*v);
        }
    }

    /// Returns a copy at a coarser exponential schema.
    pub fn copy_to_schema(&self, schema: i32) -> Self {
        let mut h = self.clone();
        if !h.uses_custom_buckets() && schema != CUSTOM_SCHEMA {
            h.reduce_to(schema);
        }
        h
    }

    /// Removes empty buckets.
    pub fn compact(&mut self) {
        self.positive.compact();
        self.negative.compact();
    }

    /// Reduces the resolution to `schema` in place. No effect when it is not coarser.
    pub fn reduce_to(&mut self, schema: i32) {
        if schema >= self.schema || self.uses_custom_buckets() {
            return;
        }
        let shift = self.schema - schema;
        for side in [&mut self.positive, &mut self.negative] {
            *side = Buckets::from_sorted(reduce_pairs(&side.indexed(), shift));
        }
        self.schema = schema;
    }

    /// Changes to custom bounds that are a subset of the current ones.
    pub(super) fn merge_custom_bounds(&mut self, bounds: &Arc<[f64]>) {
        let pairs = rebound_pairs(&self.positive, &self.custom_values, bounds);
        self.positive = Buckets::from_sorted(pairs);
        self.custom_values = bounds.clone();
    }

    /// Combines the counter reset hints. Returns true when they contradict each other.
    pub fn adjust_hint(&mut self, other: CounterReset) -> bool {
        use CounterReset::{Gauge, Unknown};
        let (reset_hint, collision) = match (self.reset_hint, other) {
            (a, b) if a == b => (a, false),
            (Gauge, _) | (_, Gauge) => (Gauge, false),
            (Unknown, _) | (_, Unknown) => (Unknown, false),
            _ => (Unknown, true),
        };
        self.reset_hint = reset_hint;
        collision
    }

    /// Widens the zero buckets until both have the same width. Returns the count of `other` in that zero bucket.
    fn reconcile_zero(&mut self, other: &Self) -> f64 {
        let mut zero = (other.zero_count, other.zero_threshold);
        while zero.1 != self.zero_threshold && !(zero.1.is_nan() || self.zero_threshold.is_nan()) {
            if self.zero_threshold > zero.1 {
                zero = other.zero_count_for(self.zero_threshold);
            }
            if zero.1 > self.zero_threshold {
                self.widen_zero(zero.1);
            }
        }
        zero.0
    }

    pub(super) fn widen_zero(&mut self, threshold: f64) {
        let (count, threshold) = self.zero_count_for(threshold);
        self.positive = self.reduced_outside_zero(true, self.schema, threshold).into_owned();
        self.negative = self.reduced_outside_zero(false, self.schema, threshold).into_owned();
        self.compact();
        self.zero_count = count;
        self.zero_threshold = threshold;
    }

    /// The zero count for a threshold of at least `threshold`, and that threshold. It is increased where it would
    /// split a populated bucket.
    pub(super) fn zero_count_for(&self, threshold: f64) -> (f64, f64) {
        let mut threshold = threshold;
        if threshold <= self.zero_threshold {
            return (self.zero_count, self.zero_threshold);
        }
        'again: loop {
            let mut count = self.zero_count;
            for b in self.positive_buckets() {
                if b.lower >= threshold {
                    break;
                }
                count += b.count;
                if b.upper > threshold {
                    if b.count != 0.0 {
                        threshold = b.upper;
                    }
                    break;
                }
            }
            for b in self.negative_buckets() {
                if b.upper <= -threshold {
                    break;
                }
                count += b.count;
                if b.lower < -threshold {
                    if b.count != 0.0 {
                        threshold = -b.lower;
                        continue 'again;
                    }
                    break;
                }
            }
            return (count, threshold);
        }
    }

    /// Buckets at `schema` that are not entirely within the zero threshold.
    pub(super) fn reduced_outside_zero(
        &self,
        positive: bool,
        schema: i32,
        threshold: f64,
    ) -> Cow<'_, Buckets> {
        let side = if positive { &self.positive } else { &self.negative };
        let is_outside = |index| exponential_bound(index, self.schema) > threshold;
        if schema >= self.schema && side.runs().next().is_none_or(|(first, _)| is_outside(first)) {
            return Cow::Borrowed(side);
        }
        let pairs = side.indexed();
        let outside = &pairs[pairs.partition_point(|(index, _)| !is_outside(*index))..];
        Cow::Owned(Buckets::from_sorted(reduce_pairs(outside, (self.schema - schema).max(0))))
    }
}

/// Maps bucket indexes to a schema that is `shift` steps coarser, and adds the counts of buckets that become one.
pub(super) fn reduce_pairs(pairs: &[(i32, f64)], shift: i32) -> Vec<(i32, f64)> {
    join_equal(pairs.iter().map(|&(index, count)| (coarser_index(index, shift), count)), |a, b| a + b)
}

/// Adds up the counts of neighbours with the same index.
pub(super) fn join_equal<T: Copy>(
    pairs: impl Iterator<Item = (i32, T)>,
    add: impl Fn(T, T) -> T,
) -> Vec<(i32, T)> {
    let mut out: Vec<(i32, T)> = Vec::with_capacity(pairs.size_hint().0);
    for (index, count) in pairs {
        match out.last_mut() {
            Some(last) if last.0 == index => last.1 = add(last.1, count),
            _ => out.push((index, count)),
        }
    }
    out
}

pub(super) fn coarser_index(index: i32, shift: i32) -> i32 {
    ((i64::from(index) - 1) >> shift.min(40)) as i32 + 1
}

/// The bounds that both lists have, and whether either list has others.
pub(super) fn common_bounds(a: &Arc<[f64]>, b: &Arc<[f64]>) -> (Arc<[f64]>, bool) {
    if a == b {
        return (a.clone(), false);
    }
    let (mut i, mut j) = (0, 0);
    let mut out = Vec::new();
    while let (Some(&x), Some(&y)) = (a.get(i), b.get(j)) {
        if x == y {
            out.push(x);
        }
        i += usize::from(x <= y);
        j += usize::from(y <= x);
    }
    (out.into(), true)
}

/// Moves counts to those buckets of the coarser bounds that contain them.
pub(super) fn rebound_pairs(side: &Buckets, from: &[f64], to: &[f64]) -> Vec<(i32, f64)> {
    let mut target = 0usize;
    let moved = side.indexed().into_iter().map(|(index, count)| {
        let upper = usize::try_from(index).ok().and_then(|i| from.get(i)).copied().unwrap_or(f64::INFINITY);
        target += to[target..].iter().take_while(|bound| **bound < upper).count();
        (target as i32, count)
    });
    join_equal(moved, |a, b| a + b)
}
