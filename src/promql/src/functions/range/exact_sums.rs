//! Fast sums and means of sliding windows, for values whose sums are rounded.
//!
//! A compensated sum (`kahan_inc`) has a plain float sum `s` and a second float `c` with the rounding errors of all
//! additions. Each error is exact, and all of them are multiples of the last binary digit of the finest value. As
//! long as their sum needs at most 53 such digits, `c` is exact too, and `s + c` is the exact sum of the window. So
//! it can be computed for any window from running sums in 128-bit integers.
//!
//! A mean is `s / n + c / n`, each part rounded, so it also needs the plain sum. Neighbouring windows share most of
//! their samples, each of which is added to the plain sums of all of them at once. The result equals that of the compensated loop to the last bit; a property test
//! compares them.

/// Number of windows that are summed in parallel.
pub(super) const LANES: usize = 16;
/// Maximum number of binary digits of a running sum.
const DIGITS_MAX: i32 = 120;
/// Exponent of the finest supported digit. With this limit, scaling needs no special cases.
const FINEST: i32 = -900;

/// Running sums of one series.
pub(super) struct ExactSums {
    /// Sum of all values before each position, in units of `2^unit`.
    before: Vec<i128>,
    unit: i32,
}

/// Exponents of the first and the last binary digit of a value: it is below `2^first` and a multiple of `2^last`.
#[inline]
fn digits(v: f64) -> Option<(i32, i32)> {
    let bits = v.to_bits();
    let exponent = ((bits >> 52) & 0x7ff) as i32;
    let mantissa = bits & ((1 << 52) - 1);
    match (exponent, mantissa) {
        (0, 0) => Some((i32::MIN, i32::MAX)),
        (0x7ff, _) | (0, _) => None,
        _ => Some((exponent - 1022, exponent - 1075 + (mantissa | 1 << 52).trailing_zeros() as i32)),
    }
}

/// Converts a multiple of `2^last` to that unit. The result must be below 2^127.
#[inline]
fn units(v: f64, last: i32) -> i128 {
    let bits = v.to_bits();
    let exponent = ((bits >> 52) & 0x7ff) as i32;
    if exponent == 0 {
        return 0;
    }
    let mantissa = i128::from(bits & ((1 << 52) - 1) | 1 << 52);
    let shift = exponent - 1075 - last;
    let size = if shift >= 0 { mantissa << shift } else { mantissa >> -shift };
    if v < 0.0 { -size } else { size }
}

impl ExactSums {
    /// `None` when sums of these values might not be exact.
    pub fn new(values: &[f64]) -> Option<Self> {
        let (mut first, mut last) = (i32::MIN, i32::MAX);
        for v in values {
            let (f, l) = digits(*v)?;
            (first, last) = (first.max(f), last.min(l));
        }
        if first == i32::MIN {
            (first, last) = (0, 0);
        }
        // Every sum is below 2^top. An error is below 2^(top - 53), and there are fewer than 2^count errors.
        let count = usize::BITS as i32 - values.len().leading_zeros() as i32;
        let top = first.checked_add(count)?;
        let errors = top - 53 + count;
        if last < FINEST || top > -FINEST || top - last > DIGITS_MAX || errors - last > 52 {
            return None;
        }
        let mut before = Vec::with_capacity(values.len() + 1);
        let mut sum = 0i128;
        before.push(sum);
        for v in values {
            sum += units(*v, last);
            before.push(sum);
        }
        Some(Self { before, unit: last })
    }

    /// The exact sum of a window, rounded once.
    #[inline]
    pub fn sum(&self, from: usize, to: usize) -> f64 {
        (self.before[to] - self.before[from]) as f64 * 2f64.powi(self.unit)
    }

    /// Computes the means of up to `LANES` windows `(from, to)`, whose bounds must not decrease. Passes the position and
    /// the mean of each that is not empty to `put`.
    pub fn means(&self, values: &[f64], windows: &[(usize, usize)], mut put: impl FnMut(usize, f64)) {
        let unit = 2f64.powi(self.unit);
        for (i, (&(from, to), s)) in windows.iter().zip(plain_sums(values, windows)).enumerate() {
            if from < to {
                let n = (to - from) as f64;
                // Exact, because it has at most 53 digits (see above).
                let errors = self.before[to] - self.before[from] - units(s, self.unit);
                put(i, s / n + errors as i64 as f64 * unit / n);
            }
        }
    }
}

/// Sums of up to `LANES` windows in floats, in the order of the samples.
fn plain_sums(values: &[f64], windows: &[(usize, usize)]) -> [f64; LANES] {
    let add = |sum: f64, from: usize, to: usize| values[from..to].iter().fold(sum, |sum, v| sum + v);
    // Adding any value to this zero gives that value.
    let mut sums = [-0.0; LANES];
    let (Some(&(_, shared_to)), Some(&(shared_from, _))) = (windows.first(), windows.last()) else {
        return sums;
    };
    if shared_from >= shared_to {
        sums.iter_mut().zip(windows).for_each(|(sum, (from, to))| *sum = add(*sum, *from, *to));
        return sums;
    }
    sums.iter_mut().zip(windows).for_each(|(sum, (from, _))| *sum = add(*sum, *from, shared_from));
    // Without indexes, so that the sums stay in vector registers.
    let mut sums = values[shared_from..shared_to].iter().fold(sums, |sums, v| sums.map(|sum| sum + v));
    sums.iter_mut().zip(windows).for_each(|(sum, (_, to))| *sum = add(*sum, shared_to, *to));
    sums
}

#[cfg(test)]
mod tests {
    use super::super::sums::{float_mean, float_sum};
    use super::*;
    use proptest::prelude::*;

    fn check_windows(values: &[f64], windows: &[(usize, usize)]) -> bool {
        let Some(fixed) = ExactSums::new(values) else { return false };
        for windows in windows.chunks(LANES) {
            let mut means = vec![f64::NAN; windows.len()];
            fixed.means(values, windows, |i, mean| means[i] = mean);
            for (&(from, to), mean) in windows.iter().zip(means) {
                let window = &values[from..to];
                assert_eq!(fixed.sum(from, to).to_bits(), float_sum(window).to_bits(), "sum of {window:?}");
                assert_eq!(mean.to_bits(), float_mean(window).to_bits(), "mean of {window:?}");
            }
        }
        true
    }

    fn check(values: &[f64], length: usize, stride: usize) -> bool {
        let starts = (0..values.len()).step_by(stride);
        check_windows(values, &Vec::from_iter(starts.map(|from| (from, (from + length).min(values.len())))))
    }

    #[test]
    fn what_cannot_be_exact_is_left_alone() {
        assert!(ExactSums::new(&[f64::NAN]).is_none() && ExactSums::new(&[f64::INFINITY]).is_none());
        assert!(ExactSums::new(&[1e300, 1e-300]).is_none() && ExactSums::new(&[f64::from_bits(1)]).is_none());
        assert!(ExactSums::new(&[1e40, 1e-20]).is_none());
        for values in [vec![], vec![0.0, -0.0], vec![-0.0], vec![0.1, 1e10, -3.7]] {
            assert!(check(&values, 2, 1), "{values:?}");
        }
    }

    proptest! {
        #[test]
        fn the_same_bits_as_the_compensated_loop(
            values in proptest::collection::vec((-1000i64..1000, 0usize..6), 1..90),
            length in 1usize..40,
            stride in 1usize..4,
            growing in 0usize..50,
        ) {
            let by = [997.0, 10.0, 1.0, 300.0, 1e-2, -7.0];
            let values: Vec<f64> = values.into_iter().map(|(n, d)| n as f64 / by[d]).collect();
            prop_assert!(check(&values, length, stride));
            let windows: Vec<_> = (0..growing).map(|step| (0, (step + 1).min(values.len()))).collect();
            prop_assert!(check_windows(&values, &windows));
        }

        #[test]
        fn any_values(
            values in proptest::collection::vec(proptest::num::f64::ANY, 1..30),
            near in proptest::collection::vec(-1e9f64..1e9, 1..60),
            length in 1usize..20,
        ) {
            check(&values, length, 1);
            check(&near, length, 1);
        }
    }
}
