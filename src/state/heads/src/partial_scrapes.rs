//! The recent scrapes of which this node has refused series although their `up` is 1.
//!
//! Such a scrape is a copy only of one from which as many were refused. Bounds: `RUNS_MAX` runs for each target, for `KEPT_MS`.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

const RUNS_MAX: usize = 8;
/// Longer than a peer asks about a scrape, milliseconds.
const KEPT_MS: i64 = 900_000;
/// The number of refused samples of runs that were joined.
const UNKNOWN: u64 = u64::MAX;

/// Times of the first and the last of some scrapes, and the number of refused samples of each. The oldest run is first.
pub type RefusedRuns = VecDeque<(i64, i64, u64)>;

/// By the hash of `up`.
#[derive(Default)]
pub struct PartialScrapes(Mutex<PartialTargets>);

#[derive(Default)]
struct PartialTargets {
    runs: BTreeMap<u64, RefusedRuns>,
    cleaned_ms: i64,
}

impl PartialScrapes {
    /// Call it before the `up` of the scrape at `t` is stored.
    pub fn record(&self, up: u64, t: i64, refused: u64) {
        let PartialTargets { runs, cleaned_ms } = &mut *self.0.lock();
        if t.abs_diff(*cleaned_ms) > KEPT_MS.unsigned_abs() {
            runs.retain(|_, runs| runs.back().is_some_and(|last| last.1 > t - KEPT_MS));
            *cleaned_ms = t;
        }
        let runs = runs.entry(up).or_default();
        match runs.back_mut().filter(|last| last.2 == refused) {
            Some(last) => last.1 = last.1.max(t),
            None => runs.push_back((t, t, refused)),
        }
        if runs.len() > RUNS_MAX
            && let Some(oldest) = runs.pop_front()
        {
            runs[0] = (oldest.0, runs[0].1, UNKNOWN);
        }
    }

    /// The runs of those of these targets that have any.
    pub fn of(&self, ups: &[u64]) -> BTreeMap<u64, RefusedRuns> {
        let targets = self.0.lock();
        ups.iter().filter_map(|up| Some((*up, targets.runs.get(up)?.clone()))).collect()
    }

    /// Whether this node may lack series of a scrape that a peer with these runs has.
    pub fn lacks_series(&self, up: u64, t: i64, of_peer: Option<&RefusedRuns>) -> bool {
        let refused =
            |runs: &RefusedRuns| runs.iter().find(|run| (run.0..=run.1).contains(&t)).map(|run| run.2);
        let own = self.0.lock().runs.get(&up).and_then(refused);
        own.is_some_and(|own| own == UNKNOWN || Some(own) != of_peer.and_then(refused))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_scrape_is_a_copy_only_of_an_equal_one() {
        let (own, peer) = (PartialScrapes::default(), PartialScrapes::default());
        for (t, refused, by_peer) in [(20, 5, 5), (30, 5, 5), (40, 5, 2)] {
            own.record(7, t, refused);
            peer.record(7, t, by_peer);
        }
        own.record(7, 50, 5);
        let lacks = |t| own.lacks_series(7, t, peer.of(&[7]).get(&7));
        assert_eq!([10, 20, 30, 40, 50, 60].map(lacks), [false, false, false, true, true, false]);

        (6..20).for_each(|n| own.record(7, n * 10, n.unsigned_abs()));
        let runs = own.of(&[7, 8]);
        assert_eq!((runs.len(), runs[&7].len()), (1, RUNS_MAX));
        assert_eq!([20, 190].map(|t| own.lacks_series(7, t, runs.get(&7))), [true, false]);
        own.record(8, 2 * KEPT_MS, 1);
        assert!(own.of(&[7]).is_empty());
    }
}
