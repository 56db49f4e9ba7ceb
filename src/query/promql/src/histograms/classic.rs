//! Classic histograms: cumulative counts with upper bounds.

use crate::engine::ForcedMonotonicity;

/// Relative difference below which two counts are considered equal.
const TOLERANCE: f64 = 1e-12;

/// Buckets as `(upper bound, cumulative count)`, in any order until `prepare`.
pub(crate) type ClassicBuckets = Vec<(f64, f64)>;

/// Sorts the buckets and merges equal bounds. Returns `None` when the highest bound is not +Inf.
fn sort(buckets: &mut ClassicBuckets) -> Option<()> {
    buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
    if buckets.last().is_none_or(|b| b.0 != f64::INFINITY) {
        return None;
    }
    buckets.dedup_by(|later, first| {
        let same = later.0 == first.0;
        if same {
            first.1 += later.1;
        }
        same
    });
    Some(())
}

/// As `sort`, and makes the counts monotonic. Returns the changes that this needed.
fn prepare(buckets: &mut ClassicBuckets) -> Option<Option<ForcedMonotonicity>> {
    sort(buckets)?;
    let mut forced: Option<ForcedMonotonicity> = None;
    let mut prev = buckets[0].1;
    for b in &mut buckets[1..] {
        if b.1 == prev {
            continue;
        }
        if nearly_equal(prev, b.1, TOLERANCE) {
            b.1 = prev;
            continue;
        }
        if b.1 < prev {
            let diff = prev - b.1;
            let f = forced.get_or_insert(ForcedMonotonicity {
                lowest: b.0,
                highest: b.0,
                diff,
                first_ms: 0,
                last_ms: 0,
                count: 1,
            });
            f.lowest = f.lowest.min(b.0);
            f.highest = f.highest.max(b.0);
            f.diff = f.diff.max(diff);
            b.1 = prev;
            continue;
        }
        prev = b.1;
    }
    Some(forced)
}

/// Whether the relative difference of two floats is below `tolerance`.
pub(crate) fn nearly_equal(a: f64, b: f64, tolerance: f64) -> bool {
    let diff = (a - b).abs();
    let sum = a.abs() + b.abs();
    if a == 0.0 || b == 0.0 || sum < f64::MIN_POSITIVE {
        return diff < tolerance * f64::MIN_POSITIVE;
    }
    diff / sum.min(f64::MAX) < tolerance
}

/// The φ-quantile, and the changes that made the counts monotonic.
pub(crate) fn classic_quantile(q: f64, buckets: &mut ClassicBuckets) -> (f64, Option<ForcedMonotonicity>) {
    if q.is_nan() {
        return (f64::NAN, None);
    }
    if q < 0.0 {
        return (f64::NEG_INFINITY, None);
    }
    if q > 1.0 {
        return (f64::INFINITY, None);
    }
    let Some(forced) = prepare(buckets) else {
        return (f64::NAN, None);
    };
    (interpolated(q, buckets), forced)
}

fn interpolated(q: f64, buckets: &ClassicBuckets) -> f64 {
    let n = buckets.len();
    let total = buckets[n - 1].1;
    if n < 2 || total == 0.0 {
        return f64::NAN;
    }
    let mut rank = q * total;
    let at = buckets[..n - 1].iter().position(|b| b.1 >= rank).unwrap_or(n - 1);
    if at == n - 1 {
        return buckets[n - 2].0;
    }
    let (end, mut count) = buckets[at];
    if at == 0 {
        return if end <= 0.0 { end } else { end * (rank / count) };
    }
    let (start, before) = buckets[at - 1];
    count -= before;
    rank -= before;
    start + (end - start) * (rank / count)
}

/// The fraction of observations between two bounds. As in Prometheus, counts that descend are taken as they are.
pub(crate) fn classic_fraction(lower: f64, upper: f64, buckets: &mut ClassicBuckets) -> f64 {
    if sort(buckets).is_none() {
        return f64::NAN;
    }
    let total = buckets[buckets.len() - 1].1;
    if total == 0.0 || lower.is_nan() || upper.is_nan() {
        return f64::NAN;
    }
    if lower >= upper {
        return 0.0;
    }
    let [lower_rank, upper_rank] =
        [lower, upper].map(|v| classic_rank(v, buckets)).map(|rank| if rank > total { total } else { rank });
    (upper_rank - lower_rank) / total
}

/// Number of observations at or below `v`. Buckets with an infinite bound cannot be interpolated: all of the first
/// one counts, and nothing of the last one.
fn classic_rank(v: f64, buckets: &ClassicBuckets) -> f64 {
    let mut rank = 0.0;
    let mut start = if buckets[0].0 > 0.0 { 0.0 } else { f64::NEG_INFINITY };
    for &(end, count) in buckets {
        if start >= v {
            return rank;
        }
        if end > v {
            if start == f64::NEG_INFINITY {
                return count;
            }
            return rank + (count - rank) * (v - start) / (end - start);
        }
        rank = count;
        start = end;
    }
    rank
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_interpolate() {
        let mut b = vec![(f64::INFINITY, 4.0), (1.0, 2.0), (2.0, 4.0)];
        assert_eq!(classic_quantile(0.5, &mut b).0, 1.0);
        assert_eq!(classic_quantile(0.75, &mut b).0, 1.5);
        assert_eq!(classic_fraction(0.0, 1.5, &mut b), 0.75);
        assert!(classic_quantile(0.5, &mut vec![(1.0, 2.0)]).0.is_nan());
        let mut bad = vec![(1.0, 3.0), (2.0, 1.0), (f64::INFINITY, 4.0)];
        assert_eq!(classic_fraction(0.0, 2.0, &mut bad), 0.25);
        let forced = classic_quantile(0.5, &mut bad).1.unwrap();
        assert_eq!((forced.lowest, forced.diff), (2.0, 2.0));
    }
}
