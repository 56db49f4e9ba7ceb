//! The two number encodings of histogram chunks: integers as differences of differences, floats as XOR with the
//! previous value.
//!
//! A coder only has the last sample. Spans, times and counter resets are handled by `appender` and `reader`, for
//! both encodings. Invariant: after the same samples, the state of a coder that wrote them equals that of one that
//! read them.

use koios_model::histogram::{CounterReset, FloatHistogram, HistogramLayout};

use super::layout::Layout;
use super::value::{IntHistogram, absolute, deltas};
use crate::Encoding;
use crate::bits::{BitReader, BitWriter};
use crate::varbit::{put_int, put_ints, put_uint, take_int, take_ints, take_uint};
use crate::xor_float::XorFloat;

/// Encoding of one kind of histogram.
pub trait Coder: Clone + Default + std::fmt::Debug {
    /// Type of the histogram.
    type Value: Clone + PartialEq + std::fmt::Debug;
    /// Type of a bucket's count.
    type Count: PartialOrd + Copy + Default;
    /// Encoding number of the chunk.
    const ENCODING: Encoding;
    /// Encoding number of the chunk with start timestamps.
    const ENCODING_WITH_STARTS: Encoding;

    #[doc(hidden)]
    fn layout(v: &Self::Value) -> HistogramLayout<'_>;
    #[doc(hidden)]
    fn hint(v: &Self::Value) -> CounterReset;
    #[doc(hidden)]
    fn sum_of(v: &Self::Value) -> f64;
    /// The bucket counts of the positive (0) or the negative side (1).
    #[doc(hidden)]
    fn counts_of(v: &Self::Value, side: usize) -> impl Iterator<Item = Self::Count>;
    /// A histogram for `put`, with other bucket counts and without spans.
    #[doc(hidden)]
    fn with_counts(v: &Self::Value, counts: [Vec<Self::Count>; 2]) -> Self::Value;
    /// Whether the total count is smaller than in the last sample.
    #[doc(hidden)]
    fn count_shrunk(&self, v: &Self::Value) -> bool;
    /// Whether the zero bucket's count is smaller than in the last sample.
    #[doc(hidden)]
    fn zero_shrunk(&self, v: &Self::Value) -> bool;
    #[doc(hidden)]
    fn sum(&self) -> f64;
    /// Sets only the sum. Used for creating staleness markers, on a coder without other samples.
    #[doc(hidden)]
    fn set_sum(&mut self, sum: f64);
    #[doc(hidden)]
    fn counts(&self, side: usize) -> impl Iterator<Item = Self::Count>;
    #[doc(hidden)]
    fn put(&mut self, w: &mut BitWriter, v: &Self::Value, first: bool);
    /// Reads a sample. `buckets` are the numbers of buckets of both sides.
    ///
    /// # Errors
    /// A text that says what is invalid.
    #[doc(hidden)]
    fn take(&mut self, r: &mut BitReader<'_>, buckets: [usize; 2], first: bool) -> Result<(), &'static str>;
    /// The last sample that was read.
    #[doc(hidden)]
    fn value(&self, layout: &Layout, reset_hint: CounterReset) -> Self::Value;
    /// Gives `h` the counts and buckets of that sample.
    #[doc(hidden)]
    fn set_counts(&self, layout: &Layout, h: &mut FloatHistogram);
    #[doc(hidden)]
    fn heap_bytes(&self) -> usize;
    /// Calls `XorFloat::resume` for every float.
    #[doc(hidden)]
    fn resume(&mut self);
}

/// Makes `h` the last sample that a coder has read.
#[inline]
pub(super) fn overwrite(
    coder: &impl Coder,
    layout: &Layout,
    reset_hint: CounterReset,
    h: &mut FloatHistogram,
) {
    (h.reset_hint, h.schema, h.zero_threshold) = (reset_hint, layout.schema, layout.zero_threshold);
    (h.sum, h.custom_values) = (coder.sum(), layout.custom.clone());
    coder.set_counts(layout, h);
}

/// Coder for encoding 2.
#[derive(Clone, Debug, Default)]
pub struct IntCoder {
    count: u64,
    count_delta: i64,
    zero: u64,
    zero_delta: i64,
    sum: XorFloat,
    /// For each side: bucket counts (as differences to the previous bucket), and their last change.
    buckets: [Vec<(i64, i64)>; 2],
}

impl Coder for IntCoder {
    type Value = IntHistogram;
    type Count = i64;
    const ENCODING: Encoding = Encoding::Histogram;
    const ENCODING_WITH_STARTS: Encoding = Encoding::HistogramSt;

    fn layout(v: &IntHistogram) -> HistogramLayout<'_> {
        v.layout()
    }

    fn hint(v: &IntHistogram) -> CounterReset {
        v.reset_hint
    }

    fn sum_of(v: &IntHistogram) -> f64 {
        v.sum
    }

    fn counts_of(v: &IntHistogram, side: usize) -> impl Iterator<Item = i64> {
        absolute([&v.positive, &v.negative][side])
    }

    fn with_counts(v: &IntHistogram, counts: [Vec<i64>; 2]) -> IntHistogram {
        let (&IntHistogram { count, zero_count, sum, .. }, [positive, negative]) = (v, counts.map(deltas));
        IntHistogram { count, zero_count, sum, positive, negative, ..IntHistogram::default() }
    }

    fn count_shrunk(&self, v: &IntHistogram) -> bool {
        v.count < self.count
    }

    fn zero_shrunk(&self, v: &IntHistogram) -> bool {
        v.zero_count < self.zero
    }

    fn set_sum(&mut self, sum: f64) {
        self.sum.bits = sum.to_bits();
    }

    fn sum(&self) -> f64 {
        self.sum.get()
    }

    fn counts(&self, side: usize) -> impl Iterator<Item = i64> {
        absolute(self.buckets[side].iter().map(|b| b.0))
    }

    fn put(&mut self, w: &mut BitWriter, v: &IntHistogram, first: bool) {
        let sides = [&v.positive, &v.negative];
        if first {
            put_uint(w, v.count);
            put_uint(w, v.zero_count);
            self.sum.put_raw(w, v.sum);
            self.buckets = sides.map(|side| side.iter().map(|&b| (b, 0)).collect());
            put_ints(w, self.buckets.iter().flatten().map(|b| b.0));
        } else {
            let count_delta = v.count.wrapping_sub(self.count) as i64;
            let zero_delta = v.zero_count.wrapping_sub(self.zero) as i64;
            let stale = v.is_stale();
            put_int(w, if stale { 0 } else { count_delta.wrapping_sub(self.count_delta) });
            put_int(w, if stale { 0 } else { zero_delta.wrapping_sub(self.zero_delta) });
            self.sum.put(w, v.sum);
            for (own, new) in self.buckets.iter_mut().zip(sides) {
                let changes = own.iter_mut().zip(new).map(|(b, &now)| {
                    let delta = now.wrapping_sub(b.0);
                    delta.wrapping_sub(std::mem::replace(b, (now, delta)).1)
                });
                put_ints(w, changes);
            }
            (self.count_delta, self.zero_delta) = (count_delta, zero_delta);
        }
        (self.count, self.zero) = (v.count, v.zero_count);
    }

    fn take(&mut self, r: &mut BitReader<'_>, buckets: [usize; 2], first: bool) -> Result<(), &'static str> {
        if first {
            (self.count, self.zero) = (take_uint(r), take_uint(r));
            self.sum.take_raw(r);
            self.buckets = buckets.map(|n| (0..n).map(|_| (take_int(r), 0)).collect());
            return Ok(());
        }
        self.count_delta = self.count_delta.wrapping_add(take_int(r));
        self.count = self.count.wrapping_add(self.count_delta as u64);
        self.zero_delta = self.zero_delta.wrapping_add(take_int(r));
        self.zero = self.zero.wrapping_add(self.zero_delta as u64);
        self.sum.take(r)?;
        if koios_model::is_stale(self.sum.get()) {
            return Ok(());
        }
        for side in &mut self.buckets {
            take_ints(r, side, |b, change| b.1 = b.1.wrapping_add(change));
            side.iter_mut().for_each(|b| b.0 = b.0.wrapping_add(b.1));
        }
        Ok(())
    }

    fn value(&self, layout: &Layout, reset_hint: CounterReset) -> IntHistogram {
        let [positive, negative] = self.buckets.each_ref().map(|s| s.iter().map(|b| b.0).collect());
        let [positive_spans, negative_spans] = layout.spans.clone();
        IntHistogram {
            reset_hint,
            schema: layout.schema,
            zero_threshold: layout.zero_threshold,
            zero_count: self.zero,
            count: self.count,
            sum: self.sum.get(),
            positive_spans,
            positive,
            negative_spans,
            negative,
            custom_values: layout.custom.clone(),
        }
    }

    fn set_counts(&self, layout: &Layout, h: &mut FloatHistogram) {
        (h.zero_count, h.count) = (self.zero as f64, self.count as f64);
        for (at, side) in [&mut h.positive, &mut h.negative].into_iter().enumerate() {
            side.assign(&layout.spans[at], self.counts(at).map(|c| c as f64));
        }
    }

    fn heap_bytes(&self) -> usize {
        self.buckets.iter().map(|b| b.capacity() * 16).sum()
    }

    fn resume(&mut self) {
        self.sum.resume();
    }
}

/// Coder for encoding 3.
#[derive(Clone, Debug, Default)]
pub struct FloatCoder {
    count: XorFloat,
    zero: XorFloat,
    sum: XorFloat,
    buckets: [Vec<XorFloat>; 2],
}

impl Coder for FloatCoder {
    type Value = FloatHistogram;
    type Count = f64;
    const ENCODING: Encoding = Encoding::FloatHistogram;
    const ENCODING_WITH_STARTS: Encoding = Encoding::FloatHistogramSt;

    fn layout(v: &FloatHistogram) -> HistogramLayout<'_> {
        v.layout()
    }

    fn hint(v: &FloatHistogram) -> CounterReset {
        v.reset_hint
    }

    fn sum_of(v: &FloatHistogram) -> f64 {
        v.sum
    }

    fn counts_of(v: &FloatHistogram, side: usize) -> impl Iterator<Item = f64> {
        [&v.positive, &v.negative][side].counts.iter().copied()
    }

    fn with_counts(v: &FloatHistogram, counts: [Vec<f64>; 2]) -> FloatHistogram {
        let mut h =
            FloatHistogram { count: v.count, zero_count: v.zero_count, sum: v.sum, ..Default::default() };
        [h.positive.counts, h.negative.counts] = counts;
        h
    }

    fn count_shrunk(&self, v: &FloatHistogram) -> bool {
        v.count < self.count.get()
    }

    fn zero_shrunk(&self, v: &FloatHistogram) -> bool {
        v.zero_count < self.zero.get()
    }

    fn set_sum(&mut self, sum: f64) {
        self.sum.bits = sum.to_bits();
    }

    fn sum(&self) -> f64 {
        self.sum.get()
    }

    fn counts(&self, side: usize) -> impl Iterator<Item = f64> {
        self.buckets[side].iter().map(|b| b.get())
    }

    fn put(&mut self, w: &mut BitWriter, v: &FloatHistogram, first: bool) {
        let sides = [&v.positive.counts, &v.negative.counts];
        if first {
            self.count.put_raw(w, v.count);
            self.zero.put_raw(w, v.zero_count);
            self.sum.put_raw(w, v.sum);
            self.buckets = sides.map(|s| vec![XorFloat::default(); s.len()]);
            let all = self.buckets.iter_mut().flatten().zip(sides.into_iter().flatten());
            all.for_each(|(b, &v)| b.put_raw(w, v));
            return;
        }
        self.count.put(w, v.count);
        self.zero.put(w, v.zero_count);
        self.sum.put(w, v.sum);
        for (own, new) in self.buckets.iter_mut().zip(sides) {
            own.iter_mut().zip(new).for_each(|(b, &v)| b.put(w, v));
        }
    }

    fn take(&mut self, r: &mut BitReader<'_>, buckets: [usize; 2], first: bool) -> Result<(), &'static str> {
        if first {
            self.count.take_raw(r);
            self.zero.take_raw(r);
            self.sum.take_raw(r);
            self.buckets = buckets.map(|n| vec![XorFloat::default(); n]);
            self.buckets.iter_mut().flatten().for_each(|b| b.take_raw(r));
            return Ok(());
        }
        self.count.take(r)?;
        self.zero.take(r)?;
        self.sum.take(r)?;
        if koios_model::is_stale(self.sum.get()) {
            return Ok(());
        }
        self.buckets.iter_mut().flatten().try_for_each(|b| b.take(r))
    }

    fn value(&self, layout: &Layout, reset_hint: CounterReset) -> FloatHistogram {
        let mut h = FloatHistogram::default();
        overwrite(self, layout, reset_hint, &mut h);
        h
    }

    fn set_counts(&self, layout: &Layout, h: &mut FloatHistogram) {
        (h.zero_count, h.count) = (self.zero.get(), self.count.get());
        for (at, side) in [&mut h.positive, &mut h.negative].into_iter().enumerate() {
            side.assign(&layout.spans[at], self.counts(at));
        }
    }

    fn heap_bytes(&self) -> usize {
        self.buckets.iter().map(|b| b.capacity() * size_of::<XorFloat>()).sum()
    }

    fn resume(&mut self) {
        let totals = [&mut self.count, &mut self.zero, &mut self.sum];
        self.buckets.iter_mut().flatten().chain(totals).for_each(XorFloat::resume);
    }
}
