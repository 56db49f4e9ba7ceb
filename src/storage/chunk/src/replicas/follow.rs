//! Chooses among replicas that sample at different times, where Koios' own data takes part.
//!
//! One replica is followed until it has a gap, as by Thanos' penalty. Unlike there, no sample is skipped at a switch and
//! none is added at the start: the next replica goes on with its first sample that is no second look at the same moment.
//! Runs that do not overlap are joined. Limit: after the last sample of the followed replica, up to two samples of
//! another one are left out, because the followed one may only be late.

use koios_model::{SampleColumns, is_stale};

use super::exact;
use super::runs::{Run, append, count_while, has_nan, is_plain};

/// Merges the runs of several observers within the inclusive `range`. At equal times earlier runs are preferred.
/// Samples outside the range only tell how often a replica samples.
pub(super) fn follow(runs: &mut [Run], range: (i64, i64), is_counter: bool, out: &mut SampleColumns) {
    out.clear();
    if runs.iter().any(|run| has_nan(&run.samples.values)) {
        remove_lone_markers(runs);
    }
    for run in runs.iter_mut() {
        run.at = count_while(run.times(), |t| *t < range.0);
        run.end = count_while(run.times(), |t| *t <= range.1);
    }
    let mut counter = CounterOffset::default();
    let first = runs.iter().enumerate().filter(|(_, r)| r.at < r.end).min_by_key(|(_, r)| r.times()[r.at]);
    let Some((mut current, _)) = first else { return };
    let (mut continues, mut count) = (false, usize::MAX);
    loop {
        let Run { samples: ref run, mut at, end, .. } = runs[current];
        if is_plain(run) {
            // The look ahead grows with its success, so that the time stays linear where runs alternate.
            let most = count.saturating_mul(64).min(end - at);
            let others = runs[..current].iter().chain(&runs[current + 1..]);
            count = others.fold(most, |most, other| 1 + other.steps_without_gap(&run.times[at..at + most]));
            let from = out.len();
            append(run, at..at + count, out);
            if is_counter {
                counter.adjust_all(&mut out.values[from..]);
            }
            at += count - 1;
        } else if is_counter && run.histogram(at).is_none() && !run.values[at].is_nan() {
            out.push(run.times[at], counter.adjust(run.values[at]));
        } else {
            exact::push(out, run, at, continues);
        }
        let (last, next) = (run.times[at], run.times.get(at + 1).copied());
        runs[current].at = at + 1;
        runs.iter_mut().for_each(|run| run.at = run.position_after(last));
        let others = runs.iter().enumerate().filter(|(number, _)| *number != current);
        let fillers = others.filter_map(|(number, run)| Some((run.filler(run.at, last, next)?, number)));
        match fillers.min_by_key(|(at, number)| runs[*number].times()[*at]) {
            Some((at, number)) => {
                counter.switch_to(&runs[number], last);
                runs[number].at = at;
                current = number;
                continues = false;
            }
            None if runs[current].at < end => continues = true,
            None => return,
        }
    }
}

impl Run {
    fn times(&self) -> &[i64] {
        &self.samples.times
    }

    fn position_after(&self, last: i64) -> usize {
        self.at + count_while(self.times().get(self.at..self.end).unwrap_or_default(), |t| *t <= last)
    }

    /// For how many of the first steps between the `followed` times this run is no `filler`.
    fn steps_without_gap(&self, followed: &[i64]) -> usize {
        let (times, at) = (self.times(), self.position_after(followed[0]));
        let Some(first) = times[..self.end].get(at) else { return followed.len() - 1 };
        let before_first = count_while(&followed[1..], |next| next <= first);
        let Some(from) = at.checked_sub(1) else { return before_first };
        // As a rule, this run has one sample in each step.
        let has_no_gap = |(step, own): &(&[i64], &[i64])| {
            let (last, next, before, t) = (step[0], step[1], own[0], own[1]);
            let interval = (t.wrapping_sub(before) as u64).min(own[2].wrapping_sub(t) as u64);
            let is_short = next.wrapping_sub(last) as u64 <= interval.wrapping_add(interval / 2);
            (before < last && last < t && is_short) || (before <= last && next <= t)
        };
        let usual = followed
            .windows(2)
            .zip(times[from..].windows(3))
            .take_while(has_no_gap)
            .count()
            .max(before_first);
        // Irregular times soon break that rule, mostly without a gap.
        let mut at = self.position_after(followed[usual]);
        let is_no_filler = |step: &&[i64]| {
            at += times[at..self.end].iter().take_while(|t| **t <= step[0]).count();
            self.filler(at, step[0], Some(step[1])).is_none()
        };
        usual + followed[usual..].windows(2).take_while(is_no_filler).count()
    }

    /// The position at which this run takes over from one that has a sample at `last` and the following one at `next`.
    /// `from` is `position_after(last)`.
    #[inline]
    fn filler(&self, from: usize, last: i64, next: Option<i64>) -> Option<usize> {
        let times = self.times();
        let t = *times[..self.end].get(from)?;
        let before = from.checked_sub(1).map(|at| times[at]);
        if before == Some(last) || (before.is_none() && next.is_none()) {
            // The runs have one schedule, or they do not overlap.
            return next.is_none_or(|next| t < next).then_some(from);
        }
        let interval = interval_at(times, from).unwrap_or(0);
        let at = from + usize::from(t.abs_diff(last) < interval / 2);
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
fn remove_lone_markers(runs: &mut [Run]) {
    let sees = |run: &SampleColumns, t: i64| {
        let after = run.times.partition_point(|at| *at <= t);
        let Some(before) = after.checked_sub(1) else { return false };
        let is_recent =
            interval_at(&run.times, before).is_some_and(|ms| t.abs_diff(run.times[before]) / 2 <= ms);
        is_recent && !run.values[before..].iter().take(2).any(|v| is_stale(*v))
    };
    let cleaned = |run: &SampleColumns| {
        let is_lone =
            |i: usize| is_stale(run.values[i]) && runs.iter().any(|other| sees(&other.samples, run.times[i]));
        (0..run.len()).any(is_lone).then(|| {
            let mut kept = SampleColumns::default();
            (0..run.len()).filter(|i| !is_lone(*i)).for_each(|i| kept.push_from(run, i));
            kept
        })
    };
    let changed: Vec<Option<SampleColumns>> = runs.iter().map(|run| cleaned(&run.samples)).collect();
    for (run, kept) in runs.iter_mut().zip(changed) {
        if let Some(kept) = kept {
            run.samples = kept;
        }
    }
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

    /// Adjusts all values but NaNs.
    fn adjust_all(&mut self, values: &mut [f64]) {
        let mut numbers = values.iter_mut().filter(|v| !v.is_nan());
        if self.last.is_some_and(|(stored, shown)| stored != shown) {
            numbers.for_each(|v| *v = self.adjust(*v));
        } else if let Some(last) = numbers.next_back() {
            self.last = Some((*last, *last));
        }
    }

    /// Measures the next increase from the value that the new replica had at `last`.
    fn switch_to(&mut self, next: &Run, last: i64) {
        let (Some((stored, _)), Some(before)) = (&mut self.last, next.at.checked_sub(1)) else { return };
        let (low, high) = (next.samples.values[before], next.samples.values[next.at]);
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
