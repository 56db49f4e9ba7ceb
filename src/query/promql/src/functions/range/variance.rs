//! `stdvar_over_time` and `stddev_over_time`, by Welford's algorithm with compensation.
//!
//! Each sample has to wait for the division of the one before. So several windows are computed at once.

use koios_model::kahan::{finite_inc, kahan_inc};

use super::over_time::has_floats;
use super::{LANES, RangeContext};
use crate::engine::Window;

/// The mean and the sum of squared differences from it, each with its compensation.
type Moments = [f64; 4];

/// Adds the `n`th value.
#[inline(always)]
fn add(
    [mean, c_mean, aux, c_aux]: Moments,
    v: f64,
    n: f64,
    sum: impl Fn(f64, f64, f64) -> (f64, f64),
) -> Moments {
    let delta = v - (mean + c_mean);
    let (mean, c_mean) = sum(delta / n, mean, c_mean);
    let (aux, c_aux) = sum(delta * (v - (mean + c_mean)), aux, c_aux);
    [mean, c_mean, aux, c_aux]
}

/// The result for `values`, from the moments of the first `done` of them.
fn finish(moments: Moments, values: &[f64], done: usize, root: bool) -> f64 {
    let rest = values[done..].iter().zip(done as i64 + 1..);
    let [.., aux, c_aux] = rest.fold(moments, |moments, (v, n)| add(moments, *v, n as f64, kahan_inc));
    let variance = (aux + c_aux) / values.len() as f64;
    if root { variance.sqrt() } else { variance }
}

/// Population variance or standard deviation.
pub(super) fn of_window(w: &Window<'_>, cx: &RangeContext<'_>, root: bool) -> Option<f64> {
    has_floats(w, cx).then(|| finish(Moments::default(), &w.floats().1, 0, root))
}

/// The same for up to `LANES` windows `(from, to)`. The cells of empty ones stay as they are.
pub(super) fn of_windows(values: &[f64], windows: &[(usize, usize)], root: bool, out: &mut [f64]) {
    let shortest = windows.iter().map(|(from, to)| to - from).min().unwrap_or(0);
    let (mut lanes, mut next) = ([[0.0; LANES]; 4], [0.0; LANES]);
    for at in 0..shortest {
        next.iter_mut().zip(windows).for_each(|(v, (from, _))| *v = values[from + at]);
        for (i, v) in next[..windows.len()].iter().enumerate() {
            let moments = add(std::array::from_fn(|m| lanes[m][i]), *v, (at + 1) as f64, finite_inc);
            lanes.iter_mut().zip(moments).for_each(|(lane, moment)| lane[i] = moment);
        }
    }
    for (i, &(from, to)) in windows.iter().enumerate().filter(|(_, (from, to))| from < to) {
        let moments: Moments = std::array::from_fn(|m| lanes[m][i]);
        let (moments, done) =
            if moments.iter().all(|m| m.is_finite()) { (moments, shortest) } else { Default::default() };
        out[i] = finish(moments, &values[from..to], done, root);
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn windows_together_have_the_bits_of_each_alone(
            values in vec(prop_oneof![40 => -1e6..1e6, 1 => proptest::num::f64::ANY, 1 => Just(f64::MAX)], 40),
            windows in vec((0..20usize, 0..20usize).prop_map(|(from, len)| (from, from + len)), 1..=LANES),
        ) {
            let mut got = vec![-1.0; windows.len()];
            of_windows(&values, &windows, false, &mut got);
            let alone = |&(from, to)| if from < to { finish(Moments::default(), &values[from..to], 0, false) } else { -1.0 };
            prop_assert_eq!(format!("{got:?}"), format!("{:?}", Vec::from_iter(windows.iter().map(alone))));
        }
    }
}
