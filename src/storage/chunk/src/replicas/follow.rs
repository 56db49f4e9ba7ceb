//! Chooses among replicas that sample at different times, where Koios' own data takes part.
//!
//! One replica is followed until it has a gap, as by Thanos' penalty. Unlike there, no sample is skipped at a switch and
//! none is added at the start: the next replica goes on with its first sample that is no second look at the same moment.
//! Runs that do not overlap are joined. Limit: after the last sample of the followed replica, up to two samples of
//! another one are left out, because the followed one may only be late.

use koios_model::{SampleColumns, is_stale};

use super::exact;

/// Merges the runs of several observers within the inclusive `range`. At equal times earlier runs are preferred.
/// Samples outside the range only tell how often a replica samples.
pub(super) fn follow(runs: Vec<SampleColumns>, range: (i64, i64), is_counter: bool) -> SampleColumns {
    let runs = without_lone_markers(runs);
    let mut cursors: Vec<Cursor<'_>> = runs.iter().map(|run| Cursor::new(run, range)).collect();
    let mut out = SampleColumns::default();
    let mut counter = CounterOffset::default();
    let first = cursors.iter().enumerate().filter(|(_, c)| c.at < c.end).min_by_key(|(_, c)| c.times()[c.at]);
    let Some((mut current, _)) = first else { return out };
    let mut continues = false;
    loop {
        let Cursor { run, at, end } = cursors[current];
        if is_counter && run.histogram(at).is_none() && !run.values[at].is_nan() {
            out.push(run.times[at], counter.adjust(run.values[at]));
        } else {
            exact::push(&mut out, run, at, continues);
        }
        let (last, next) = (run.times[at], run.times.get(at + 1).copied());
        cursors.iter_mut().for_each(|cursor| cursor.skip_through(last));
        let others = cursors.iter().enumerate().filter(|(number, _)| *number != current);
        let fillers = others.filter_map(|(number, cursor)| Some((cursor.filler(last, next)?, number)));
        match fillers.min_by_key(|(at, number)| cursors[*number].times()[*at]) {
            Some((at, number)) => {
                counter.switch_to(&cursors[number], last);
                cursors[number].at = at;
                current = number;
                continues = false;
            }
            None if at + 1 < end => continues = true,
            None => return out,
        }
    }
}

/// The position of the next sample of a run, and the position after its last sample in range.
#[derive(Clone, Copy)]
struct Cursor<'a> {
    run: &'a SampleColumns,
    at: usize,
    end: usize,
}

impl<'a> Cursor<'a> {
    fn new(run: &'a SampleColumns, range: (i64, i64)) -> Self {
        let at = run.times.partition_point(|t| *t < range.0);
        Self { run, at, end: run.times.partition_point(|t| *t <= range.1) }
    }

    fn times(&self) -> &'a [i64] {
        &self.run.times
    }

    fn skip_through(&mut self, last: i64) {
        while self.at < self.end && self.times()[self.at] <= last {
            self.at += 1;
        }
    }

    /// The position at which this run takes over from one that has a sample at `last` and the following one at `next`.
    fn filler(&self, last: i64, next: Option<i64>) -> Option<usize> {
        let times = self.times();
        let t = *times[..self.end].get(self.at)?;
        let before = self.at.checked_sub(1).map(|at| times[at]);
        if before == Some(last) || (before.is_none() && next.is_none()) {
            // The runs have one schedule, or they do not overlap.
            return next.is_none_or(|next| t < next).then_some(self.at);
        }
        let interval = interval_at(times, self.at).unwrap_or(0);
        let at = self.at + usize::from(t.abs_diff(last) < interval / 2);
        let filled = *times[..self.end].get(at)?;
        let is_gap = match next {
            Some(next) => {
                next.abs_diff(last) > interval.saturating_add(interval / 2)
                    && filled < next
                    && next.abs_diff(filled) >= interval / 2
            }
            None => {
                let is_far = |a: i64, b: i64| a.abs_diff(b) > interval.saturating_mul(2);
                is_far(times[self.end - 1], last) || before.is_some_and(|before| is_far(t, before))
            }
        };
        is_gap.then_some(at)
    }
}

/// The shorter of the distances from a sample to its neighbours, milliseconds.
fn interval_at(times: &[i64], at: usize) -> Option<u64> {
    let neighbours = [at.checked_sub(1), Some(at + 1)].into_iter().flatten().filter_map(|i| times.get(i));
    neighbours.map(|t| t.abs_diff(times[at])).min()
}

/// Removes staleness markers at which another replica still sees the series.
fn without_lone_markers(mut runs: Vec<SampleColumns>) -> Vec<SampleColumns> {
    let sees = |run: &SampleColumns, t: i64| {
        let after = run.times.partition_point(|at| *at <= t);
        let Some(before) = after.checked_sub(1) else { return false };
        let is_recent =
            interval_at(&run.times, before).is_some_and(|ms| t.abs_diff(run.times[before]) / 2 <= ms);
        is_recent && !run.values[before..].iter().take(2).any(|v| is_stale(*v))
    };
    let cleaned = |run: &SampleColumns| {
        let is_lone =
            |i: usize| is_stale(run.values[i]) && runs.iter().any(|other| sees(other, run.times[i]));
        (0..run.len()).any(is_lone).then(|| {
            let mut kept = SampleColumns::default();
            (0..run.len()).filter(|i| !is_lone(*i)).for_each(|i| kept.push_from(run, i));
            kept
        })
    };
    let changed: Vec<Option<SampleColumns>> = runs.iter().map(cleaned).collect();
    for (run, kept) in runs.iter_mut().zip(changed) {
        if let Some(kept) = kept {
            *run = kept;
        }
    }
    runs
}

/// Keeps a counter continuous where replicas run at different heights, such as those of a Prometheus' own metrics.
/// Replicas of one counter get no offset, so their resets stay where they are.
#[derive(Default)]
struct CounterOffset {
    /// The last stored value, and what was returned for it.
    last: Option<(f64, f64)>,
}

impl CounterOffset {
    fn adjust(&mut self, stored: f64) -> f64 {
        let shown = match self.last {
            Some((before, shown)) if stored >= before && shown != before => shown + (stored - before),
            // A reset that would not be visible below the offset.
            Some((before, shown)) if stored < before && stored >= shown => shown + stored,
            _ => stored,
        };
        self.last = Some((stored, shown));
        shown
    }

    /// Measures the next increase from the value that the new replica had at `last`.
    fn switch_to(&mut self, next: &Cursor<'_>, last: i64) {
        let (Some((stored, _)), Some(before)) = (&mut self.last, next.at.checked_sub(1)) else { return };
        let (low, high) = (next.run.values[before], next.run.values[next.at]);
        let has_reset = high < low;
        let is_same_counter =
            if has_reset { *stored >= low || *stored <= high } else { (low..=high).contains(stored) };
        if is_same_counter || low.is_nan() || high.is_nan() {
            return;
        }
        let (from, until) = (next.times()[before], next.times()[next.at]);
        let share = last.abs_diff(from) as f64 / until.abs_diff(from) as f64;
        *stored = if has_reset { low } else { low + (high - low) * share };
    }
}
