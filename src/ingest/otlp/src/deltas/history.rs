//! What is known of the earlier deltas of one series, and what becomes of the next one. Pure.
//!
//! A total goes on only if it certainly lacks no delta. Otherwise it begins again after a sample of zero, which is right
//! whatever came before.

use koios_chunk::{Chunk, StoredSample, StoredValue};

use super::delta::layout;
use super::totals::{Amount, Total};
use crate::translate::histogram::SparseHistogram;

/// What becomes of a delta.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    /// This total is stored. So is that of a repeated delta, which may have only one copy.
    Store(Total),
    /// Zero is stored a millisecond earlier, and then this total.
    Reset(Total),
    /// It has been added before, and others after it.
    Repeat,
    /// It comes after a later one.
    Late,
    /// Another one has its time.
    Conflict,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct History {
    pub newest: Option<Total>,
    /// Whether no delta was added after `newest`; without one, whether the series is new.
    pub is_certain: bool,
    /// Times of stored totals, as far as they were read.
    pub times: Vec<i64>,
}

impl History {
    /// Whether a delta begins where the total ends, so that none can be missing.
    pub fn is_followed_by(&self, delta: &Total) -> bool {
        self.newest.as_ref().is_some_and(|newest| newest.t_ms() == delta.start_ms)
    }

    /// Takes in the stored samples. `is_complete`: no later ones exist. The deltas have the `layout` `wanted`, and the first
    /// of them has the time `first_ms`.
    pub fn read(&mut self, chunks: &[Chunk], mut is_complete: bool, wanted: u64, first_ms: i64) {
        let mut samples = Vec::new();
        for chunk in chunks {
            let decoded = StoredSample::decode(chunk.encoding, &chunk.data);
            is_complete &= decoded.is_ok();
            samples.extend(decoded.into_iter().flatten().filter(|s| !koios_model::is_stale(s.v.value())));
        }
        self.times.extend(samples.iter().map(|sample| sample.t).filter(|t| *t >= first_ms));
        let Some(StoredSample { t, v, start }) = samples.into_iter().max_by_key(|sample| sample.t) else {
            self.is_certain |= is_complete && self.newest.is_none();
            return;
        };
        if self.newest.as_ref().is_none_or(|newest| newest.t_ms() < t) {
            let amount = match &v {
                StoredValue::Float(v) if wanted == layout(None) => Some(Amount::float(*v)),
                StoredValue::Histogram(h) if wanted == layout(Some(h)) => {
                    Some(Amount::Histogram(SparseHistogram::of_native(h)))
                }
                _ => None,
            };
            let total =
                |amount| Total { start_ms: start, t_ns: t.max(0) as u64 * 1_000_000, amount, digest: 0 };
            (self.newest, self.is_certain) = (amount.filter(|_| v.value().is_finite()).map(total), false);
        }
        self.is_certain |= is_complete && self.newest.is_some();
    }

    /// Adds a delta. Those of one request come in the order of their times.
    pub fn add(&mut self, delta: &Total) -> Step {
        let (t, goes_on) = (delta.t_ms(), self.is_certain || self.is_followed_by(delta));
        let step = match &mut self.newest {
            Some(newest) if t < newest.t_ms() => {
                return if self.times.contains(&t) { Step::Repeat } else { Step::Late };
            }
            Some(newest) if t == newest.t_ms() => {
                let is_same = [0, delta.digest].contains(&newest.digest);
                return if is_same { Step::Store(newest.clone()) } else { Step::Conflict };
            }
            Some(newest) if goes_on || t - 1 == newest.t_ms() => {
                newest.add(delta.clone());
                Step::Store(newest.clone())
            }
            None if goes_on => Step::Store(self.newest.insert(delta.clone()).clone()),
            _ => Step::Reset(self.newest.insert(Total { start_ms: t - 1, ..delta.clone() }).clone()),
        };
        self.is_certain = true;
        step
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn total(start_ms: i64, t_ms: u64, v: f64, digest: u64) -> Total {
        Total { start_ms, t_ns: t_ms * 1_000_000, amount: Amount::float(v), digest }
    }

    #[test]
    fn a_total_goes_on_only_if_it_lacks_no_delta() {
        for (is_certain, delta, want) in [
            (true, total(30, 40, 5.0, 2), Step::Store(total(1, 40, 8.0, 2))),
            (false, total(20, 40, 5.0, 2), Step::Store(total(1, 40, 8.0, 2))),
            (false, total(30, 40, 5.0, 2), Step::Reset(total(39, 40, 5.0, 2))),
            (true, total(10, 20, 1.0, 1), Step::Store(total(1, 20, 3.0, 1))),
            (true, total(10, 20, 1.0, 2), Step::Conflict),
            (true, total(1, 10, 2.0, 2), Step::Repeat),
            (true, total(1, 15, 2.0, 2), Step::Late),
        ] {
            let mut history = History { newest: Some(total(1, 20, 3.0, 1)), is_certain, times: vec![10] };
            assert_eq!(history.add(&delta), want);
        }
    }
}
