//! Sums without any rounding error, so that neither the order of their terms nor a division into parts matters.
//!
//! A sum is held as several floats, its levels, whose exact total it is. A term is added to the first level, the
//! rounding error of that to the second, and so on until no error is left (Knuth's TwoSum; Shewchuk, "Adaptive
//! precision floating-point arithmetic", 1997). The total is rounded once, when it is read. Whole numbers need one level
//! and most other data two or three; the whole range of floats needs about fifty.
//!
//! Terms that could make a level overflow are summed apart, scaled down. So a sum is infinite only if its total is.

use koios_model::kahan::two_sum;

use crate::api::{WireReader, WireWriter};
use crate::engine::Column;

/// Sums that are added to at a time, with vector instructions.
const LANES: usize = 8;
/// Terms from this size on are large. No number of smaller ones can overflow.
const LARGE: f64 = power_of_two(900);
/// Large terms are divided by this, which is exact.
const SCALE: f64 = power_of_two(128);
/// A scaled total below this is far from an overflow.
const SAFE: f64 = power_of_two(1000 - 128);

const fn power_of_two(exponent: u64) -> f64 {
    f64::from_bits((1023 + exponent) << 52)
}

/// A row of sums, such as one for each step.
#[derive(Clone, Debug, Default)]
pub(super) struct ExactSums {
    width: usize,
    /// The levels of the terms that are not large, one row after the other.
    small: Vec<f64>,
    /// The levels of the large terms, scaled.
    large: Vec<f64>,
    /// The plain sums of infinities and NaNs. Empty until there is one.
    infinite: Vec<f64>,
}

impl ExactSums {
    pub fn new(width: usize) -> Self {
        Self { width, small: vec![0.0; width], ..Self::default() }
    }

    /// Adds one term to each sum from `first` on, except where the row of a `Column` has no value.
    #[inline]
    pub fn add_row(&mut self, first: usize, terms: &[f64]) {
        let (blocks, rest) = terms.as_chunks::<LANES>();
        for (n, block) in blocks.iter().enumerate() {
            self.add_lanes(first + n * LANES, block);
        }
        for (at, term) in (first + blocks.len() * LANES..).zip(rest) {
            self.add(at, *term);
        }
    }

    /// Adds a term to one sum.
    #[inline]
    pub fn add(&mut self, at: usize, term: f64) {
        self.add_lanes(at, &[term]);
    }

    /// `add_row` for a few terms.
    #[inline(always)]
    pub fn add_lanes<const N: usize>(&mut self, at: usize, terms: &[f64; N]) {
        if terms.iter().fold(true, |all, term| all & (term.abs() < LARGE)) {
            return add_to_levels(&mut self.small, self.width, at, *terms);
        }
        let (mut small, mut has_large) = ([0.0; N], false);
        for (small, term) in small.iter_mut().zip(terms) {
            let is_small = term.abs() < LARGE;
            *small = if is_small { *term } else { 0.0 };
            has_large |= !is_small & Column::is_present(*term);
        }
        add_to_levels(&mut self.small, self.width, at, small);
        if has_large {
            self.add_large(at, terms);
        }
    }

    #[cold]
    fn add_large(&mut self, at: usize, terms: &[f64]) {
        for (at, term) in (at..).zip(terms).filter(|(_, term)| Column::is_present(**term)) {
            if !term.is_finite() {
                self.infinite.resize(self.width, 0.0);
                self.infinite[at] += term;
            } else if term.abs() >= LARGE {
                add_to_levels(&mut self.large, self.width, at, [term / SCALE]);
            }
        }
    }

    /// Adds each sum of `other` to the one at `target` of its position.
    pub fn merge(&mut self, other: &Self, target: impl Fn(usize) -> usize) {
        for (own, levels) in [(&mut self.small, &other.small), (&mut self.large, &other.large)] {
            for (at, term) in (0..other.width).cycle().zip(levels) {
                add_to_levels(own, self.width, target(at), [*term]);
            }
        }
        for (at, term) in other.infinite.iter().enumerate() {
            self.infinite.resize(self.width, 0.0);
            self.infinite[target(at)] += term;
        }
    }

    /// The same sums in a longer row. Each piece has the new position and the number of the next ones.
    pub fn widened(&self, width: usize, pieces: impl Iterator<Item = (usize, usize)> + Clone) -> Self {
        let [small, large, infinite] = self.levels().map(|levels| {
            let mut wide = vec![0.0; levels.len() / self.width * width];
            for (mut old, new) in levels.chunks(self.width).zip(wide.chunks_mut(width)) {
                for (at, count) in pieces.clone() {
                    new[at..][..count].copy_from_slice(&old[..count]);
                    old = &old[count..];
                }
            }
            wide
        });
        Self { width, small, large, infinite }
    }

    fn levels(&self) -> [&[f64]; 3] {
        [&self.small, &self.large, &self.infinite]
    }

    /// For each sum whether it may be other than zero.
    pub fn used(&self) -> Vec<bool> {
        let mut used = vec![false; self.width];
        for level in self.levels().into_iter().flat_map(|levels| levels.chunks(self.width)) {
            used.iter_mut().zip(level).for_each(|(is_used, part)| *is_used |= *part != 0.0);
        }
        used
    }

    /// Number of floats in memory.
    pub fn floats(&self) -> usize {
        self.small.len() + self.large.len() + self.infinite.len()
    }

    /// The float that is nearest to a sum.
    #[inline]
    pub fn sum(&self, at: usize) -> f64 {
        let (total, _, scale) = self.total(at);
        total * scale
    }

    /// `sum` of each.
    pub fn into_sums(mut self) -> Vec<f64> {
        if self.is_long() {
            return (0..self.width).map(|at| self.sum(at)).collect();
        }
        let (sums, errors) = self.small.split_at_mut(self.width);
        sums.iter_mut().zip(errors).for_each(|(sum, error)| *sum += *error);
        self.small.truncate(self.width);
        self.small
    }

    /// Whether a total may need more than one addition.
    #[inline]
    fn is_long(&self) -> bool {
        self.floats() > self.small.len() || self.small.len() > 2 * self.width
    }

    /// A sum divided by the number of its terms. Prometheus too divides the rounding error and adds it.
    pub fn mean(&self, at: usize, count: f64) -> f64 {
        let (total, error, scale) = self.total(at);
        (total / count + error / count) * scale
    }

    /// A sum rounded, what is left of it rounded, and the factor of both.
    #[inline(always)]
    fn total(&self, at: usize) -> (f64, f64, f64) {
        if self.is_long() {
            return self.long_total(at);
        }
        let (total, error) = two_sum(self.small[at], self.small.get(self.width + at).copied().unwrap_or(0.0));
        (total, error, 1.0)
    }

    fn long_total(&self, at: usize) -> (f64, f64, f64) {
        if let Some(infinite) = self.infinite.get(at).filter(|sum| **sum != 0.0) {
            return (if infinite.is_nan() { f64::NAN } else { *infinite }, 0.0, 1.0);
        }
        let [mut small, mut large] = [&self.small, &self.large].map(|levels| {
            let mut total = Expansion::default();
            levels.iter().skip(at).step_by(self.width).for_each(|level| total.add(*level));
            total
        });
        let (mut all, scale) = if large.rounded().abs() < SAFE {
            large.0.iter().for_each(|part| small.add(part * SCALE));
            (small, 1.0)
        } else {
            large.add(small.rounded() / SCALE);
            (large, SCALE)
        };
        let total = all.rounded();
        all.add(-total);
        (total, all.rounded(), scale)
    }

    pub fn write(&self, w: &mut WireWriter) {
        self.levels().into_iter().for_each(|floats| w.floats(floats));
    }

    /// `write` for a row of only the wanted sums.
    pub fn write_some(&self, wanted: &[bool], w: &mut WireWriter) {
        let count = wanted.iter().filter(|is_wanted| **is_wanted).count();
        for levels in self.levels() {
            w.number((levels.len() / self.width * count) as u64);
            let parts = levels.chunks(self.width).flat_map(|level| level.iter().zip(wanted));
            parts.filter(|(_, is_wanted)| **is_wanted).for_each(|(part, _)| w.word(part.to_bits()));
        }
    }

    /// Reads `width` sums, which must be at least one.
    pub fn read(r: &mut WireReader<'_>, width: usize) -> Option<Self> {
        let (small, large, infinite) = (r.floats()?, r.floats()?, r.floats()?);
        let are_levels =
            |levels: &[f64]| levels.len().is_multiple_of(width) && levels.iter().all(|v| v.is_finite());
        let is_valid = !small.is_empty() && are_levels(&small) && are_levels(&large);
        (is_valid && [0, width].contains(&infinite.len())).then_some(Self { width, small, large, infinite })
    }
}

/// Adds terms to the sums from `at` on. What the last level leaves becomes a new level.
#[inline(always)]
fn add_to_levels<const N: usize>(levels: &mut Vec<f64>, width: usize, mut at: usize, mut terms: [f64; N]) {
    while let Some(sums) = levels.get_mut(at..).and_then(<[f64]>::first_chunk_mut::<N>) {
        let mut left = 0;
        for (sum, term) in sums.iter_mut().zip(&mut terms) {
            (*sum, *term) = two_sum(*sum, *term);
            left |= term.to_bits();
        }
        // The sign of a zero does not count.
        if left << 1 == 0 {
            return;
        }
        at += width;
    }
    levels.reserve_exact(width);
    levels.resize(levels.len() + width, 0.0);
    levels[at..at + N].copy_from_slice(&terms);
}

/// An exact total as floats of ascending size whose bits do not overlap.
#[derive(Default)]
struct Expansion(Vec<f64>);

impl Expansion {
    fn add(&mut self, mut term: f64) {
        self.0.retain_mut(|part| {
            (term, *part) = two_sum(term, *part);
            *part != 0.0
        });
        if term != 0.0 {
            self.0.push(term);
        }
    }

    /// The nearest float, and of two the even one.
    fn rounded(&self) -> f64 {
        let (mut parts, mut total, mut error) = (self.0.iter().rev(), 0.0, 0.0);
        while error == 0.0
            && let Some(part) = parts.next()
        {
            (total, error) = two_sum(total, *part);
        }
        // The error may be exactly half of the way to the next float. Then the smaller parts decide.
        let next = total + 2.0 * error;
        let is_beyond = parts.next().is_some_and(|part| (*part < 0.0) == (error < 0.0));
        if is_beyond && next - total == 2.0 * error { next } else { total }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn of(terms: &[f64]) -> ExactSums {
        let mut sums = ExactSums::new(1);
        terms.iter().for_each(|term| sums.add(0, *term));
        sums
    }

    #[test]
    fn nothing_is_lost_to_cancellation_or_overflow() {
        let (max, infinity, half_ulp) = (f64::MAX, f64::INFINITY, f64::EPSILON / 2.0);
        for (terms, sum, mean) in [
            (&[1.0, 1e100, 1.0, -1e100][..], 2.0, 0.5),
            (&[max, max, 5e-324, -max, -max], 5e-324, 0.0),
            (&[max, max], infinity, max),
            (&[max, max, -max, 0.0], max, max / 4.0),
            (&[0.1, 0.1, 0.1], 0.1 + 0.2, 0.1),
            (&[1.0, half_ulp, 1e-300, 0.0], 1.0 + f64::EPSILON, 0.25),
            (&[1.0, half_ulp, -1e-300, 0.0], 1.0, 0.25),
            (&[-0.0], 0.0, 0.0),
            (&[max, max, -infinity], -infinity, -infinity),
            (&[infinity, 1.0, -infinity], f64::NAN, f64::NAN),
            (&[-f64::NAN, 1.0], f64::NAN, f64::NAN),
        ] {
            let (got, got_mean) = (of(terms).sum(0), of(terms).mean(0, terms.len() as f64));
            assert_eq!(got.to_bits(), sum.to_bits(), "{terms:?}");
            assert!(
                got_mean.to_bits() == mean.to_bits() || (mean.is_nan() && got_mean.is_nan()),
                "{terms:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn a_sum_is_the_exact_one_rounded_once(terms in vec((-1i64 << 53..1 << 53, 0u32..60, 0u32..53), 1..200)) {
            let terms: Vec<i128> = terms.iter().map(|(m, up, down)| i128::from(m >> down) << up).collect();
            let floats: Vec<f64> = terms.iter().map(|term| *term as f64).collect();
            prop_assert_eq!(of(&floats).sum(0), terms.iter().sum::<i128>() as f64);
            prop_assert_eq!(of(&floats).into_sums(), [of(&floats).sum(0)]);
        }

        #[test]
        fn order_and_parts_do_not_matter(
            mut rows in vec(vec(prop_oneof![9 => -1e6..1e6, 1 => proptest::num::f64::ANY], LANES + 3), 1..40),
            cancelled in 0usize..20,
            cut in any::<usize>(),
        ) {
            let width = LANES + 3;
            let negated = |row: &Vec<f64>| Vec::from_iter(row.iter().map(|v| -v));
            rows.extend(Vec::from_iter(rows.iter().take(cancelled).map(negated)));
            let (mut whole, mut left, mut right) = (ExactSums::new(width), ExactSums::new(width), ExactSums::new(width));
            rows.iter().for_each(|row| whole.add_row(0, row));
            let (first, rest) = rows.split_at(cut % rows.len());
            first.iter().rev().for_each(|row| left.add_row(0, row));
            rest.iter().rev().flat_map(|row| row.iter().enumerate()).for_each(|(at, v)| right.add(at, *v));
            let mut sent = WireWriter::default();
            left.write(&mut sent);
            right.merge(&ExactSums::read(&mut WireReader::new(&sent.0), width).unwrap(), |at| at);
            let bits = |sums: &ExactSums, at| (sums.sum(at).to_bits(), sums.mean(at, 7.0).to_bits());
            for at in 0..width {
                prop_assert_eq!(bits(&whole, at), bits(&right, at));
            }
        }
    }
}
