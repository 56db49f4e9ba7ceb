//! The trim operators: remove the observations of a histogram above or below a value.
//!
//! A bucket that contains the value is divided by interpolation. Buckets with an infinite bound cannot be divided,
//! so they are removed or kept completely. If anything is removed, count and sum are estimated from the rest.

use koios_model::FloatHistogram;
use koios_model::histogram::{Buckets, HistogramBucket};

use super::native::{one_sided_zero, share_below};

/// The rest of a bucket: count and estimated sum.
#[derive(Clone, Copy)]
struct TrimmedBucket {
    count: f64,
    sum: f64,
    changed: bool,
}

/// Removes the observations above `at` (`upper`) or below it.
pub(crate) fn trim(h: &FloatHistogram, at: f64, upper: bool) -> FloatHistogram {
    let mut out = h.clone();
    let (mut count, mut sum, mut changed) = (0.0, 0.0, false);
    let mut apply = |b: HistogramBucket| -> f64 {
        let left = bucket(h, b, at, upper);
        count += left.count;
        sum += left.sum;
        changed |= left.changed;
        left.count
    };
    let negative: Vec<(i32, f64)> = h.negative_buckets().map(|b| (b.index, apply(b))).collect();
    out.zero_count = if h.zero_count == 0.0 { 0.0 } else { apply(one_sided_zero(h, h.zero_bucket())) };
    let positive: Vec<(i32, f64)> = h.positive_buckets().map(|b| (b.index, apply(b))).collect();
    if !changed {
        return h.clone();
    }
    out.negative = Buckets::from_sorted(negative);
    out.positive = Buckets::from_sorted(positive);
    out.count = count;
    out.sum = sum;
    out
}

fn bucket(h: &FloatHistogram, mut b: HistogramBucket, at: f64, upper: bool) -> TrimmedBucket {
    let gone = TrimmedBucket { count: 0.0, sum: 0.0, changed: b.count != 0.0 };
    let whole = |lower: f64, upper: f64| TrimmedBucket {
        count: b.count,
        sum: b.count * middle(h, lower, upper),
        changed: false,
    };
    let outer = (b.lower, b.upper);
    let infinite = (outer.0 == f64::NEG_INFINITY, outer.1 == f64::INFINITY);
    if infinite == (true, true) {
        let all = if upper { at == f64::INFINITY } else { at == f64::NEG_INFINITY };
        return if all { whole(0.0, 0.0) } else { gone };
    }
    if infinite.1 {
        // The last custom bucket has no finite upper bound, so its lower bound represents it.
        return match (upper, at == f64::INFINITY) {
            (true, true) => whole(b.lower, b.lower),
            (true, false) | (false, true) => gone,
            (false, false) => whole(b.lower.max(at), b.lower.max(at)),
        };
    }
    if infinite.0 {
        if at == f64::NEG_INFINITY {
            return if upper { gone } else { whole(first_lower(b.upper), b.upper) };
        }
        if b.upper <= 0.0 {
            let kept = upper || at <= f64::NEG_INFINITY;
            return if kept { whole(b.upper.min(at), b.upper.min(at)) } else { gone };
        }
        if !upper && at < 0.0 {
            return gone;
        }
        b.lower = 0.0;
    }
    let inside = b.lower < at && at < b.upper;
    if !inside {
        let kept = if upper { b.upper <= at } else { b.lower >= at };
        return if kept { whole(b.lower, b.upper) } else { gone };
    }
    let below = share_below(h, &b, at);
    let (share, lower, end) = if upper { (below, b.lower, at) } else { (1.0 - below, at, b.upper) };
    let count = b.count * share;
    TrimmedBucket { count, sum: count * middle(h, lower, end), changed: b.count != 0.0 }
}

/// Lower bound of the first custom bucket.
fn first_lower(upper: f64) -> f64 {
    if upper > 0.0 { 0.0 } else { upper }
}

/// The value that represents observations between two bounds.
fn middle(h: &FloatHistogram, lower: f64, upper: f64) -> f64 {
    if h.uses_custom_buckets() || (lower <= 0.0 && upper >= 0.0) || crosses_zero_bucket(h, lower, upper) {
        return (lower + upper) / 2.0;
    }
    (lower * upper).sqrt().copysign(upper)
}

/// Whether the range is in the zero bucket, which is interpolated linearly even if the range does not contain zero.
fn crosses_zero_bucket(h: &FloatHistogram, lower: f64, upper: f64) -> bool {
    -h.zero_threshold <= lower && upper <= h.zero_threshold
}
