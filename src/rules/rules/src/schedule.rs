//! When a group is evaluated, and what happens to times that have passed. Pure.
//!
//! Times that have passed are evaluated in order, so that alerts and series are as if nothing had happened. If that
//! takes too long, the present comes first, and the recording rules are evaluated for the missed times when idle.

use std::collections::VecDeque;

/// Older times are not evaluated any more: the default window for late samples, milliseconds.
pub const MISSED_KEPT_MS: i64 = 1_800_000;
/// Most missed times that are kept.
const MISSED_MAX: usize = 2_000;
/// Longest time for which the present waits while earlier times are evaluated, milliseconds.
const CATCH_UP_MS: i64 = 3_000;

/// The possible times between two ticks, milliseconds. Each divides the one before.
const TICKS_MS: [i64; 2] = [500, 100];
/// Fewest ticks in an interval.
const TICKS_PER_INTERVAL_MIN: i64 = 20;

/// Evaluation times at equal distances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The distance, milliseconds.
    pub interval_ms: i64,
    offset_ms: i64,
}

impl Schedule {
    /// The times of a group with this hash. Prometheus takes the remainder in nanoseconds.
    pub fn of_hash(hash: u64, interval_ms: i64) -> Self {
        let offset_ns = u128::from(hash) % (interval_ms as u128 * 1_000_000);
        Self { interval_ms, offset_ms: (offset_ns / 1_000_000) as i64 }
    }

    /// The times that include `t_ms`.
    pub fn through(t_ms: i64, interval_ms: i64) -> Self {
        Self { interval_ms, offset_ms: t_ms.rem_euclid(interval_ms) }
    }

    /// The last time that is not after `t_ms`.
    pub fn at_or_before(&self, t_ms: i64) -> i64 {
        t_ms - (t_ms - self.offset_ms).rem_euclid(self.interval_ms)
    }

    /// When the evaluation for `t_ms` begins: at the first tick from then on. All groups have the ticks in common, so that they
    /// share their messages to peers and the syncs of the WAL.
    pub fn start_time(&self, t_ms: i64) -> i64 {
        let tick = TICKS_MS.into_iter().find(|tick| self.interval_ms / tick >= TICKS_PER_INTERVAL_MIN);
        t_ms + (-t_ms).rem_euclid(tick.unwrap_or(1))
    }

    /// The first time after `t_ms`.
    pub fn after(&self, t_ms: i64) -> i64 {
        self.at_or_before(t_ms) + self.interval_ms
    }
}

/// The times for which a group is still to be evaluated.
#[derive(Debug)]
pub struct EvaluationQueue {
    /// The times of the group.
    pub schedule: Schedule,
    /// The next time for all rules.
    pub next_ms: i64,
    /// Times for the recording rules only, oldest first.
    missed: VecDeque<i64>,
    /// Since when a later time is due than the one that is evaluated.
    late_since: Option<i64>,
    /// Times were skipped since the group was last on time.
    is_overloaded: bool,
    /// Whether the last evaluation could read and write all data.
    is_whole: bool,
}

impl EvaluationQueue {
    /// Begins with the next time, or repeats `last_ms`, the last evaluation of another node. The repetition gives the
    /// series and annotations of that evaluation.
    pub fn new(schedule: Schedule, last_ms: Option<i64>, now_ms: i64) -> Self {
        let last_ms = last_ms.filter(|last| now_ms - last < MISSED_KEPT_MS + schedule.interval_ms);
        let next_ms = last_ms.map_or(schedule.after(now_ms), |last| schedule.at_or_before(last.min(now_ms)));
        let missed = VecDeque::new();
        Self { schedule, next_ms, missed, late_since: None, is_overloaded: false, is_whole: true }
    }

    /// The time to evaluate now, if one is due, and the number of times that are skipped for it.
    pub fn take_due(&mut self, now_ms: i64) -> Option<(i64, u64)> {
        let (interval, newest) = (self.schedule.interval_ms, self.schedule.at_or_before(now_ms));
        if self.next_ms > newest + 2 * interval {
            // The clock was set back.
            self.next_ms = newest + interval;
            self.missed.retain(|t| *t <= newest);
        }
        if self.next_ms > newest {
            (self.late_since, self.is_overloaded) = (None, false);
            return None;
        }
        let mut t_ms = self.next_ms;
        let gives_up = self.late_since.is_some_and(|since| now_ms - since > CATCH_UP_MS);
        if gives_up || !self.is_whole || newest - t_ms > MISSED_KEPT_MS {
            let first = t_ms.max(newest.saturating_sub(interval.saturating_mul(MISSED_MAX as i64)));
            (first..newest).step_by(interval as usize).for_each(|t| self.add_missed(t));
            (t_ms, self.is_overloaded) = (newest, gives_up);
        }
        if t_ms < newest {
            self.late_since.get_or_insert(now_ms);
        }
        let skipped = (t_ms - self.next_ms) / interval;
        self.next_ms = t_ms + interval;
        Some((t_ms, skipped as u64))
    }

    /// Records an evaluation. Returns whether its alerts are to be sent. They are not if the next one is due and may
    /// contradict them, unless the group is never on time.
    pub fn finish(&mut self, t_ms: i64, is_whole: bool, now_ms: i64) -> bool {
        // The first time after a gap is repeated too, for the staleness markers of series that ended in the gap.
        let ends_gap = self.missed.back() == Some(&(t_ms - self.schedule.interval_ms)) && !self.is_whole;
        if !is_whole || ends_gap {
            self.add_missed(t_ms);
        }
        self.is_whole = is_whole;
        if self.next_ms <= now_ms {
            self.late_since.get_or_insert(now_ms);
        }
        self.next_ms > now_ms || self.is_overloaded
    }

    /// The oldest missed time, if the data is whole again.
    pub fn take_missed(&mut self, now_ms: i64) -> Option<i64> {
        self.missed.retain(|t| now_ms - t < MISSED_KEPT_MS);
        if self.is_whole { self.missed.pop_front() } else { None }
    }

    fn add_missed(&mut self, t_ms: i64) {
        if self.missed.len() == MISSED_MAX {
            self.missed.pop_front();
        }
        self.missed.push_back(t_ms);
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Evaluates `during` a time, each time taking `takes`. Returns the times, and those whose alerts were sent.
    fn run(queue: &mut EvaluationQueue, during: Range<i64>, takes: i64, whole: bool) -> (Vec<i64>, Vec<i64>) {
        let Range { start: mut now, end } = during;
        let (mut times, mut sent) = (Vec::new(), Vec::new());
        while now < end {
            let due = queue.take_due(now);
            now += if due.is_some() { takes } else { 1 };
            times.extend(due.map(|(t, _)| t));
            sent.extend(due.map(|(t, _)| t).filter(|t| queue.finish(*t, whole, now)));
        }
        (times, sent)
    }

    fn queue(last: Option<i64>, now: i64) -> EvaluationQueue {
        EvaluationQueue::new(Schedule::through(0, 1000), last, now)
    }

    #[test]
    fn a_takeover_goes_on_in_order_and_sends_only_the_present() {
        let (times, sent) = run(&mut queue(Some(2000), 5100), 5100..6500, 10, true);
        assert_eq!((times, sent), (vec![2000, 3000, 4000, 5000, 6000], vec![5000, 6000]));
        assert_eq!(queue(Some(90_000), 5100).next_ms, 5000, "the other node has a fast clock");
    }

    #[test]
    fn a_takeover_with_much_to_repeat_turns_to_the_present() {
        let mut queue = queue(Some(0), 60_100);
        let (times, sent) = run(&mut queue, 60_100..64_000, 800, true);
        assert_eq!((times, sent), (vec![0, 1000, 2000, 3000, 63_000], vec![63_000]));
        assert_eq!(queue.take_missed(64_100), Some(4000));
    }

    #[test]
    fn a_slow_group_skips_times_and_still_sends() {
        let (times, sent) = run(&mut queue(None, 0), 0..60_000, 3000, true);
        assert!(times.last() > Some(&56_000) && sent.len() > 10, "{times:?} {sent:?}");
    }

    #[test]
    fn times_without_whole_data_are_repeated_afterwards() {
        let mut queue = queue(None, 0);
        run(&mut queue, 0..2500, 10, false);
        assert_eq!(queue.take_missed(2500), None);
        run(&mut queue, 2500..5500, 10, true);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.take_missed(5500))), [1000, 2000, 3000]);
    }

    #[test]
    fn a_clock_that_jumps_neither_stops_nor_floods_the_group() {
        let year = 31_536_000_000;
        let mut queue = queue(None, 0);
        assert_eq!(run(&mut queue, year..year + 500, 10, true).0, [year]);
        assert_eq!(run(&mut queue, 500..1500, 10, true).0, [1000]);
    }

    #[test]
    fn an_evaluation_begins_at_most_a_twentieth_of_its_interval_late() {
        let start = |interval_ms, t_ms| Schedule::through(t_ms, interval_ms).start_time(t_ms);
        assert_eq!(
            [1_000, 2_000, 9_000, 10_000, 60_000].map(|ms| start(ms, 7_001)),
            [7_001, 7_100, 7_100, 7_500, 7_500]
        );
        assert_eq!(start(60_000, 7_500), 7_500);
    }
}
