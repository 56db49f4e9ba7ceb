//! Sums and means of sliding windows from running sums, with the bits of the compensated loop.
//!
//! A compensated sum (`kahan_inc`) has a plain float sum `s` and a second float `c` with the rounding errors of all
//! additions. Each error is exact, and all of them are multiples of the last binary digit of the finest value. As
//! long as their sum needs at most 53 such digits, `c` is exact too, and `s + c` is the exact sum of the window. Under
//! the same condition each value can be split into a high and a low part whose running sums are not rounded. These give
//! the exact sum of any window.
//!
//! A mean is `s / n + c / n`, each part rounded, so it also needs the plain sum. Neighbouring windows share most of
//! their samples, each of which is added to the plain sums of all of them at once. A property test compares the results
//! with those of the compensated loop.

/// Number of windows that are summed in parallel.
pub(super) const LANES: usize = 16;
/// Sums are taken to be below two to a power in this range, in which nothing overflows or becomes subnormal.
const TOP_MIN: i32 = -700;
const TOP_MAX: i32 = 900;

/// Running sums of one series. The memory is used again for the next one.
#[derive(Default)]
pub(super) struct ExactSums {
    /// Sums of the high and of the low parts of all values before each position.
    before: Vec<(f64, f64)>,
    /// Whether all low parts are zero, as for integers. Then no plain sum is rounded.
    is_unrounded: bool,
}

/// Returns a function that rounds values of at most `2^(unit + 51)` to multiples of `2^unit`.
#[inline]
fn rounding_to(unit: i32) -> impl Fn(f64) -> f64 {
    let shift = 1.5 * f64::from_bits(((unit + 52 + 1023) as u64) << 52);
    move |v| (v + shift) - shift
}

impl ExactSums {
    /// Moves to a series. Returns false when sums of its values might not be exact.
    pub fn load(&mut self, values: &[f64]) -> bool {
        let exponent =
            i32::from(values.iter().fold(0, |most, v| most.max((v.to_bits() >> 52) as i16 & 0x7ff))) - 1022;
        // Every sum is below 2^top. An error or a low part is at most 2^(top - 53), and there are fewer than 2^count.
        let count = (usize::BITS - values.len().leading_zeros()) as i32;
        let top = (exponent + count).max(TOP_MIN);
        if top > TOP_MAX {
            return false;
        }
        let (high_part, finest) = (rounding_to(top - 52), rounding_to(top - 53 + count - 52));
        // Without early exits the loop takes several values at a time. Any bit but the sign means "not zero".
        let (lows, rests) = values
            .iter()
            .map(|&v| v - high_part(v))
            .fold((0, 0), |(lows, rests), low| (lows | low.to_bits(), rests | (low - finest(low)).to_bits()));
        if rests << 1 != 0 {
            return false;
        }
        self.is_unrounded = lows << 1 == 0;
        self.before.resize(values.len() + 1, (0.0, 0.0));
        let mut sums = (0.0, 0.0);
        for (before, &v) in self.before[1..].iter_mut().zip(values) {
            let high = high_part(v);
            sums = (sums.0 + high, sums.1 + (v - high));
            *before = sums;
        }
        true
    }

    /// The sums of the high and of the low parts in a window.
    #[inline]
    fn parts(&self, from: usize, to: usize) -> (f64, f64) {
        let (first, last) = (self.before[from], self.before[to]);
        (last.0 - first.0, last.1 - first.1)
    }

    /// Writes the sum of each window `(from, to)` that is not empty to its place in `out`.
    pub fn sums(&self, windows: &[(usize, usize)], out: &mut [f64]) {
        for (out, &(from, to)) in out.iter_mut().zip(windows).filter(|(_, (from, to))| from < to) {
            let (high, low) = self.parts(from, to);
            *out = high + low;
        }
    }

    /// Like `sums`, for the means of up to `LANES` windows, whose bounds must not decrease.
    pub fn means(&self, values: &[f64], windows: &[(usize, usize)], out: &mut [f64]) {
        let plain = (!self.is_unrounded).then(|| plain_sums(values, windows));
        for (i, (out, &(from, to))) in out.iter_mut().zip(windows).enumerate().filter(|(_, (_, w))| w.0 < w.1)
        {
            let ((high, low), n) = (self.parts(from, to), (to - from) as i64 as f64);
            // The errors of the plain sum have at most 53 digits, so neither operation on them rounds.
            *out = plain.as_ref().map_or(high / n, |plain| plain[i] / n + (high - plain[i] + low) / n);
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

    fn loaded(values: &[f64]) -> Option<ExactSums> {
        let mut exact = ExactSums::default();
        exact.load(&[0.1, 7.0]);
        exact.load(values).then_some(exact)
    }

    fn check_windows(values: &[f64], windows: &[(usize, usize)]) -> bool {
        let Some(exact) = loaded(values) else { return false };
        for windows in windows.chunks(LANES) {
            let (mut sums, mut means) = ([f64::NAN; LANES], [f64::NAN; LANES]);
            exact.sums(windows, &mut sums);
            exact.means(values, windows, &mut means);
            for ((&(from, to), sum), mean) in windows.iter().zip(sums).zip(means) {
                let window = &values[from..to];
                assert_eq!(sum.to_bits(), float_sum(window).to_bits(), "sum of {window:?}");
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
        assert!(loaded(&[f64::NAN]).is_none() && loaded(&[f64::INFINITY]).is_none());
        assert!(loaded(&[1e300, 1e-300]).is_none() && loaded(&[f64::from_bits(1)]).is_none());
        assert!(loaded(&[1e40, 1e-20]).is_none());
        for values in [vec![], vec![0.0, -0.0], vec![-0.0], vec![0.1, 1e10, -3.7]] {
            assert!(check(&values, 2, 1), "{values:?}");
        }
    }

    #[test]
    fn plain_sums_are_left_out_only_where_they_cannot_round() {
        let is_unrounded = |values: &[f64]| loaded(values).is_some_and(|exact| exact.is_unrounded);
        assert!(is_unrounded(&[1.0, -2.5, 0.125]) && is_unrounded(&[1e15, 1.0]) && is_unrounded(&[]));
        assert!(!is_unrounded(&[4e15, 0.5]) && !is_unrounded(&[0.1]) && !is_unrounded(&[1e16, 1.0]));
        assert!(
            !is_unrounded(&[f64::NAN]) && !is_unrounded(&[f64::INFINITY, 1.0]) && !is_unrounded(&[1e300])
        );
    }

    proptest! {
        #[test]
        fn values_at_the_limit_of_digits(
            values in proptest::collection::vec((-(1i64 << 53)..1 << 53, 0i32..3), 1..70),
            (spread, scale) in (15i32..28, -820i32..800),
            length in 1usize..70,
        ) {
            let values = values.into_iter().map(|(n, level)| n as f64 * 2f64.powi(scale + level * spread));
            check(&Vec::from_iter(values), length, 1);
        }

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
