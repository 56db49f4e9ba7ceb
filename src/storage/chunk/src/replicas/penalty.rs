//! Deduplicates replicas that were scraped at different times, with Thanos' penalty algorithm.
//!
//! It merges two replicas at a time: the first two, then the result with the third, and so on. The replica with the
//! earlier next sample provides it. The other one must then skip twice the interval of the last two samples (the
//! penalty). So the result does not have the samples of both, and the other replica fills a gap only when the first
//! one has no samples for a while.
//!
//! At a switch between replicas, a replica may adjust its values (`lift`). Queries do that for counters, stored
//! samples are never changed. Invariant: times of the result ascend if those of every replica do. Memory: one
//! allocation per replica after the second.

/// The penalty before there were two samples, milliseconds.
const FIRST_PENALTY_MS: i64 = 5000;

/// The penalty of the other replica after a sample at `t` that follows one at `last`.
fn penalty_after(last: Option<i64>, t: i64) -> i64 {
    last.map_or(FIRST_PENALTY_MS, |last| t.saturating_sub(last).saturating_mul(2))
}

/// A position in the samples of one replica. Their times must ascend.
pub trait ReplicaIterator {
    /// Moves to the first sample. Returns false when there is none.
    fn begin(&mut self) -> bool {
        self.seek(i64::MIN)
    }

    /// Moves forward to the first sample at `t` or later. Returns false when there is none.
    fn seek(&mut self, t: i64) -> bool;

    /// Moves forward by this many samples, which must exist.
    fn skip(&mut self, count: usize);

    /// Time of the current sample, milliseconds.
    fn time(&self) -> i64;

    /// The current value, if it is a float that may be adjusted.
    fn float(&self) -> Option<f64> {
        None
    }

    /// Called when this replica may continue after the other one, whose current value was `last`.
    fn lift(&mut self, _last: f64) {}
}

/// A position in the times of a replica with this number.
struct TimeCursor<'a> {
    replica: usize,
    times: &'a [i64],
    at: usize,
}

impl ReplicaIterator for TimeCursor<'_> {
    fn seek(&mut self, t: i64) -> bool {
        self.at += self.times[self.at..].iter().take_while(|at| **at < t).count();
        self.at < self.times.len()
    }

    fn skip(&mut self, count: usize) {
        self.at += count;
    }

    fn time(&self) -> i64 {
        self.times[self.at]
    }
}

/// Deduplicates two replicas with these sample times, like `DedupPair`. For each sample of the result, calls
/// `pick` with whether it is from `a`, and its position there.
pub fn dedup_two(a: &[i64], b: &[i64], mut pick: impl FnMut(bool, usize)) {
    let (mut i, mut j) = (0, 0);
    let (mut penalty_a, mut penalty_b) = (0i64, 0i64);
    let mut last: Option<i64> = None;
    loop {
        if let Some(last) = last {
            let after = last.saturating_add(1);
            let (from_a, from_b) = (after.saturating_add(penalty_a), after.saturating_add(penalty_b));
            while i < a.len() && a[i] < from_a {
                i += 1;
            }
            while j < b.len() && b[j] < from_b {
                j += 1;
            }
        }
        let t = match (a.get(i), b.get(j)) {
            (None, None) => return,
            (Some(&ta), None) => {
                penalty_a = 0;
                pick(true, i);
                ta
            }
            (None, Some(&tb)) => {
                penalty_b = 0;
                pick(false, j);
                tb
            }
            (Some(&ta), Some(&tb)) => {
                let (first, t) = (ta <= tb, ta.min(tb));
                let penalty = penalty_after(last, t);
                (penalty_a, penalty_b) = if first { (0, penalty) } else { (penalty, 0) };
                pick(first, if first { i } else { j });
                t
            }
        };
        last = Some(t);
    }
}

/// Merges many parts of replicas, each treated like a replica of its own. `parts` are their times, sorted by their first
/// samples. Calls `pick` with the number of the part and the position there of each sample of the result.
///
/// The result is that of `DedupPair` without adjusted values. But the time depends on how many parts overlap, not on
/// their total number.
pub fn dedup_parts<'a>(parts: impl Iterator<Item = &'a [i64]>, mut pick: impl FnMut(usize, usize)) {
    let cursors = parts.enumerate().map(|(replica, times)| TimeCursor { replica, times, at: 0 });
    let mut parts = cursors.filter(|part| !part.times.is_empty()).peekable();
    let Some(mut now) = parts.next().map(DedupSource::One) else { return };
    // Times of the last sample and of the one before it.
    let (mut last, mut before): (Option<i64>, Option<i64>) = (None, None);
    loop {
        // A part that has ended leaves no penalty for the next one.
        while !now.seek(last.map_or(i64::MIN, |t| t.saturating_add(1))) {
            let Some(next) = parts.next() else { return };
            now = DedupSource::One(next);
        }
        // Parts join when they begin within the penalty that they get once the current sample is picked.
        let reach = |t: i64| t.saturating_add(1).saturating_add(penalty_after(last, t));
        while let Some(part) = parts.next_if(|part| part.time() < reach(now.current().time())) {
            let penalty_b = last.map_or(0, |last| penalty_after(before, last));
            let (a, b) = (now, DedupSource::One(part));
            let mut pair =
                DedupPair { a, b, a_on: true, b_on: true, penalty_a: 0, penalty_b, last, on_a: true };
            if !pair.next() {
                return;
            }
            now = DedupSource::Two(Box::new(pair)).collapsed();
        }
        before = last.replace(now.current().time());
        now = now.collapsed();
        pick(now.current().replica, now.current().at);
    }
}

enum DedupSource<R> {
    One(R),
    Two(Box<DedupPair<R>>),
}

impl<R: ReplicaIterator> DedupSource<R> {
    fn of(replicas: impl Iterator<Item = R>) -> Option<Self> {
        replicas.map(Self::One).reduce(|a, b| Self::Two(Box::new(DedupPair::new(a, b))))
    }

    fn begin(&mut self) -> bool {
        match self {
            Self::One(r) => r.begin(),
            Self::Two(f) => f.next(),
        }
    }

    fn seek(&mut self, t: i64) -> bool {
        match self {
            Self::One(r) => r.seek(t),
            // Sample by sample, because the penalties depend on the skipped ones.
            Self::Two(f) => loop {
                if f.current().time() >= t {
                    break true;
                }
                if !f.next() {
                    break false;
                }
            },
        }
    }

    /// The replica with the current sample.
    fn current(&self) -> &R {
        match self {
            Self::One(r) => r,
            Self::Two(f) => f.current(),
        }
    }

    /// Replaces a pair by one replica when the other has ended.
    fn collapsed(self) -> Self {
        match self {
            Self::Two(f) if !f.b_on => f.a.collapsed(),
            Self::Two(f) if !f.a_on => f.b.collapsed(),
            other => other,
        }
    }

    fn lift(&mut self, last: f64) {
        match self {
            Self::One(r) => r.lift(last),
            Self::Two(f) => f.lift(last),
        }
    }
}

/// Merges the last replica with all earlier ones, which are preferred.
pub(super) struct DedupPair<R> {
    a: DedupSource<R>,
    b: DedupSource<R>,
    /// Whether the first and the second replica have samples left.
    a_on: bool,
    b_on: bool,
    penalty_a: i64,
    penalty_b: i64,
    last: Option<i64>,
    on_a: bool,
}

impl<R: ReplicaIterator> DedupPair<R> {
    /// Starts before the first sample. `None` with fewer than two replicas. The time per sample grows with their number.
    pub fn of(mut replicas: impl DoubleEndedIterator<Item = R>) -> Option<Self> {
        let last = DedupSource::One(replicas.next_back()?);
        Some(Self::new(DedupSource::of(replicas)?, last))
    }

    /// Like `next`, as often as the penalty alone keeps the current replica. `later` are the times of its next samples.
    pub fn stay(&mut self, later: &[i64]) {
        let (own, other, is_on, penalty) = if self.on_a {
            (&mut self.a, &mut self.b, &mut self.b_on, &mut self.penalty_b)
        } else {
            (&mut self.b, &mut self.a, &mut self.a_on, &mut self.penalty_a)
        };
        let (DedupSource::One(own), Some(mut last)) = (own, self.last) else { return };
        let (mut skipped, mut count) = (i64::MIN, 0);
        for &t in later {
            // An overflow only ends the loop.
            let other_from = last.wrapping_add(1).wrapping_add(*penalty);
            if t <= last || (t >= other_from && *is_on) {
                break;
            }
            (skipped, *penalty, last) = (skipped.max(other_from), penalty_after(Some(last), t), t);
            count += 1;
        }
        if self.last.replace(last) != Some(last) {
            own.skip(count);
            *is_on = *is_on && other.seek(skipped);
        }
    }

    fn new(mut a: DedupSource<R>, mut b: DedupSource<R>) -> Self {
        let (a_on, b_on) = (a.begin(), b.begin());
        Self { a, b, a_on, b_on, penalty_a: 0, penalty_b: 0, last: None, on_a: true }
    }

    pub fn current(&self) -> &R {
        if self.on_a { self.a.current() } else { self.b.current() }
    }

    /// Moves to the next sample of the result.
    pub fn next(&mut self) -> bool {
        let is_on = if self.on_a { self.a_on } else { self.b_on };
        let value = if is_on { self.current().float() } else { None };
        let was = self.on_a;
        let more = self.advance();
        if let Some(value) = value.filter(|_| more && self.on_a != was) {
            self.lift(value);
        }
        more
    }

    fn advance(&mut self) -> bool {
        let after = self.last.map_or(i64::MIN, |t| t.saturating_add(1));
        self.a_on = self.a_on && self.a.seek(after.saturating_add(self.penalty_a));
        self.b_on = self.b_on && self.b.seek(after.saturating_add(self.penalty_b));
        let (ta, tb) = match (self.a_on, self.b_on) {
            (false, false) => return false,
            (false, true) => {
                (self.on_a, self.penalty_b, self.last) = (false, 0, Some(self.b.current().time()));
                return true;
            }
            (true, false) => {
                (self.on_a, self.penalty_a, self.last) = (true, 0, Some(self.a.current().time()));
                return true;
            }
            (true, true) => (self.a.current().time(), self.b.current().time()),
        };
        self.on_a = ta <= tb;
        let t = ta.min(tb);
        let penalty = penalty_after(self.last, t);
        (self.penalty_a, self.penalty_b) = if self.on_a { (0, penalty) } else { (penalty, 0) };
        self.last = Some(t);
        true
    }

    fn lift(&mut self, last: f64) {
        for (source, on) in [(&mut self.a, self.a_on), (&mut self.b, self.b_on)] {
            if on && source.current().float().is_some() {
                source.lift(last);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn folded(runs: &[&[i64]]) -> Vec<(usize, i64)> {
        let cursors = runs.iter().enumerate().map(|(replica, times)| TimeCursor { replica, times, at: 0 });
        let Some(mut all) = DedupSource::of(cursors) else { return Vec::new() };
        let (mut picked, mut has_more) = (Vec::new(), all.begin());
        while has_more {
            picked.push((all.current().replica, all.current().time()));
            has_more = all.seek(all.current().time() + 1);
        }
        picked
    }

    proptest! {
        #[test]
        fn pieces_in_order_are_what_folding_all_of_them_says(
            pieces in prop::collection::vec((0..400i64, prop::collection::vec(1..40i64, 1..12)), 1..12)
        ) {
            let mut pieces: Vec<Vec<i64>> = pieces
                .into_iter()
                .map(|(from, steps)| steps.iter().scan(from, |t, d| { *t += d; Some(*t * 1000) }).collect())
                .collect();
            pieces.sort();
            let all: Vec<&[i64]> = pieces.iter().map(Vec::as_slice).collect();
            let mut got = Vec::new();
            dedup_parts(all.iter().copied(), |part, i| got.push((part, all[part][i])));
            prop_assert_eq!(got, folded(&all));
            if let [a, b, ..] = all[..] {
                let mut picked = Vec::new();
                dedup_two(a, b, |first, i| picked.push((usize::from(!first), if first { a[i] } else { b[i] })));
                prop_assert_eq!(picked, folded(&[a, b]));
            }
        }
    }

    #[test]
    fn one_goes_on_and_the_other_fills_its_gap() {
        assert_eq!(folded(&[]), []);
        assert_eq!(folded(&[&[], &[]]), []);
        assert_eq!(folded(&[&[5, 7]]), [(0, 5), (0, 7)]);
        let a = [0, 60_000, 120_000, 180_000, 600_000, 660_000];
        let b = [17_000, 77_000, 137_000, 197_000, 257_000, 317_000, 377_000, 437_000, 497_000, 557_000];
        let got = folded(&[&a, &b]);
        // Before two samples were seen, the penalty is only five seconds. Then the second replica is used only in
        // the gap.
        let want =
            [(0, 0), (1, 17), (0, 60), (0, 120), (0, 180), (1, 317), (1, 377), (1, 437), (1, 497), (1, 557)];
        let seconds: Vec<(usize, i64)> = got.iter().map(|(n, t)| (*n, t / 1000)).collect();
        assert_eq!(seconds, want);
    }
}
