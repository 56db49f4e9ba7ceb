//! Functions that reuse state from one window to the next, for series of floats.
//!
//! Used only where the result is exactly that of evaluating each window separately: extremes, quantiles, and counts
//! of changes. Sums are in `exact_sums`.

use crate::aggregates::quantile_sorted;
use crate::engine::{SeriesSamples, Window};

use super::{RangeContext, RangeFunction};

/// State of one series. Windows must be evaluated in order.
pub(super) enum SlidingWindow {
    /// The maximum or the minimum.
    Extreme(SlidingExtreme),
    /// The sorted values of the window, NaN first.
    Sorted { from: usize, to: usize, values: Vec<f64> },
    /// Number of changes before each position.
    Changes { before: Vec<u32> },
}

impl SlidingWindow {
    /// Creates the state for a function. `None` when each window must be evaluated separately.
    pub fn new(kernel: RangeFunction, s: &SeriesSamples, steps: usize) -> Option<Self> {
        if s.hists.is_some() || !s.weights.is_empty() || steps < 2 {
            return None;
        }
        match kernel {
            RangeFunction::Extreme { max } => {
                Some(Self::Extreme(SlidingExtreme { max, ..SlidingExtreme::default() }))
            }
            RangeFunction::Quantile => Some(Self::Sorted { from: 0, to: 0, values: Vec::new() }),
            RangeFunction::Changes => Some(Self::Changes { before: changes(&s.values) }),
            _ => None,
        }
    }

    /// The result for the next window.
    pub fn eval(&mut self, w: &Window<'_>, cx: &RangeContext<'_>) -> f64 {
        let values = &w.samples.values;
        match self {
            Self::Extreme(extreme) if extreme.max => extreme.slide::<true>(values, w.from, w.to),
            Self::Extreme(extreme) => extreme.slide::<false>(values, w.from, w.to),
            Self::Sorted { from, to, values: sorted } => {
                slide(sorted, values, (*from, *to), (w.from, w.to));
                (*from, *to) = (w.from, w.to);
                let q = cx.params[0];
                if !(0.0..=1.0).contains(&q) {
                    cx.notes.invalid_quantile(cx.param_span, q);
                }
                quantile_sorted(q, sorted)
            }
            Self::Changes { before } => f64::from(before[w.to - 1] - before[w.from]),
        }
    }
}

/// Maximum or minimum of sliding windows. The window has two halves. For every position of the older half, the
/// extreme value from there to the half's end is stored; for the younger half, only its total extreme. When the
/// window has passed the older half, the whole window becomes the older half. Every value is processed twice,
/// whatever the order of the values, unlike with a queue of candidates. Of equal values (0 and -0) the first one is
/// returned, and NaN only when there is nothing else.
#[derive(Default)]
pub(super) struct SlidingExtreme {
    max: bool,
    /// First position of the older half, and the one after its last.
    from: usize,
    split: usize,
    tails: Vec<f64>,
    young: f64,
    /// End of the younger half.
    to: usize,
}

impl SlidingExtreme {
    fn slide<const MAX: bool>(&mut self, values: &[f64], from: usize, to: usize) -> f64 {
        let less = |a: f64, b: f64| if MAX { a < b } else { a > b };
        // The better one of two values, and of equal ones the first.
        let first = |a: f64, b: f64| if less(a, b) || a.is_nan() { b } else { a };
        if from >= self.split {
            (self.from, self.split, self.to, self.young) = (from, to, to, f64::NAN);
            self.tails.clear();
            self.tails.resize(to - from, f64::NAN);
            let mut best = f64::NAN;
            for (tail, v) in self.tails.iter_mut().zip(&values[from..to]).rev() {
                best = first(*v, best);
                *tail = best;
            }
        }
        for v in &values[self.to..to] {
            self.young = first(self.young, *v);
        }
        self.to = to;
        match self.tails.get(from - self.from) {
            Some(tail) => first(*tail, self.young),
            None => self.young,
        }
    }
}

/// For each position, the number of changes up to it.
fn changes(values: &[f64]) -> Vec<u32> {
    let mut n = 0;
    let mut out = Vec::with_capacity(values.len());
    let mut last = values.first().copied().unwrap_or(0.0);
    for v in values {
        n += u32::from(*v != last && !(v.is_nan() && last.is_nan()));
        last = *v;
        out.push(n);
    }
    out
}

/// Sort order: NaN first, then ascending.
fn rank(a: f64, b: f64) -> std::cmp::Ordering {
    b.is_nan()
        .cmp(&a.is_nan())
        .then_with(|| if a.is_nan() { a.to_bits().cmp(&b.to_bits()) } else { a.total_cmp(&b) })
}

/// Changes the sorted values of one window into those of a later one.
fn slide(sorted: &mut Vec<f64>, values: &[f64], old: (usize, usize), new: (usize, usize)) {
    if new.0 >= old.1 {
        sorted.clear();
        sorted.extend_from_slice(&values[new.0..new.1]);
        sorted.sort_by(|a, b| rank(*a, *b));
        return;
    }
    for v in &values[old.0..new.0] {
        if let Ok(at) = sorted.binary_search_by(|x| rank(*x, *v)) {
            sorted.remove(at);
        }
    }
    for v in &values[old.1..new.1] {
        let at = sorted.partition_point(|x| rank(*x, *v).is_lt());
        sorted.insert(at, *v);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn extremes_are_those_of_each_window_alone(
            picks in proptest::collection::vec(0usize..6, 1..60),
            moves in proptest::collection::vec((0usize..5, 0usize..5), 1..60),
        ) {
            let values: Vec<f64> = picks.iter().map(|p| [f64::NAN, -0.0, 0.0, 1.5, -2.0, 7.0][*p]).collect();
            let (mut max, mut min) = (SlidingExtreme { max: true, ..SlidingExtreme::default() }, SlidingExtreme::default());
            let (mut from, mut to) = (0, 0);
            for (a, b) in moves {
                to = (to + b).min(values.len());
                from = (from + a).min(to.saturating_sub(1));
                if from == to {
                    continue;
                }
                let fold = |better: fn(f64, f64) -> bool| {
                    values[from..to].iter().fold(f64::NAN, |m, v| if m.is_nan() || better(m, *v) { *v } else { m })
                };
                let got = (max.slide::<true>(&values, from, to), min.slide::<false>(&values, from, to));
                let want = (fold(|m, v| m < v), fold(|m, v| m > v));
                prop_assert_eq!((got.0.to_bits(), got.1.to_bits()), (want.0.to_bits(), want.1.to_bits()));
            }
        }
    }
}
