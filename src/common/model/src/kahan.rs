//! Compensated summation (Kahan, with Neumaier's improvement).
//!
//! Native histograms and the query engine share it, because both must add in exactly the same way to give the same
//! result on every node.

/// Adds `inc` to the running `(sum, compensation)` and returns the new pair. The total is `sum + compensation`.
/// When the sum becomes infinite the compensation is reset, because it could only turn the sum into NaN.
#[inline]
pub fn kahan_inc(inc: f64, sum: f64, c: f64) -> (f64, f64) {
    let t = sum + inc;
    if t.is_infinite() {
        (t, 0.0)
    } else if sum.abs() >= inc.abs() {
        (t, c + ((sum - t) + inc))
    } else {
        (t, c + ((inc - t) + sum))
    }
}

/// The rounded sum and its error, which together are exact (Knuth's TwoSum). Unlike `kahan_inc` it has no branches, so
/// several can be computed at once. After an overflow the error is not finite.
#[inline(always)]
pub fn two_sum(a: f64, b: f64) -> (f64, f64) {
    let sum = a + b;
    let of_b = sum - a;
    (sum, (a - (sum - of_b)) + (b - of_b))
}

/// `kahan_inc` by `two_sum`. The result is the same if it is finite.
#[inline(always)]
pub fn finite_inc(inc: f64, sum: f64, c: f64) -> (f64, f64) {
    let (sum, error) = two_sum(sum, inc);
    (sum, c + error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_what_plain_addition_loses() {
        let (mut s, mut c) = (0.0, 0.0);
        for v in [1.0, 1e100, 1.0, -1e100] {
            (s, c) = kahan_inc(v, s, c);
        }
        assert_eq!(s + c, 2.0);
        let (s, c) = kahan_inc(f64::INFINITY, 1.0, 0.5);
        assert_eq!((s, c), (f64::INFINITY, 0.0));
    }
}
