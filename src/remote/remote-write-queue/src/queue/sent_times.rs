//! The times of the samples of one series that were sent. They tell a copy from a sample that came late.
//!
//! Times at equal distances are one run, so a scraped series needs no allocation. Of a series with other times, only the
//! last few are remembered. A forgotten time counts as not sent.

/// Runs that outlast the next step of their series.
const RUNS_KEPT: usize = 7;
/// The most runs at any time.
const RUNS_MAX: usize = 1024;

/// The times `first`, `first + step` and so on up to `last`.
#[derive(Clone, Copy, Debug)]
struct Run {
    first: i64,
    last: i64,
    step: u64,
}

impl Run {
    fn at(t: i64) -> Self {
        Self { first: t, last: t, step: 1 }
    }

    fn contains(&self, t: i64) -> bool {
        (self.first..=self.last).contains(&t) && t.abs_diff(self.first).is_multiple_of(self.step)
    }

    /// Adds `t` if it continues the run.
    fn extend(&mut self, t: i64) -> bool {
        let step = t.abs_diff(self.last);
        let continues = t > self.last && (self.first == self.last || step == self.step);
        if continues {
            (self.last, self.step) = (t, step);
        }
        continues
    }
}

/// How a sample relates to those that were sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// It is newer than all of them.
    InOrder,
    /// A newer one was sent.
    Late,
    /// One with this time was sent.
    Copy,
}

#[derive(Debug, Default)]
pub(crate) struct SentTimes {
    /// Ends with the newest time.
    newest: Option<Run>,
    /// In the order in which they were made.
    older: Vec<Run>,
}

impl SentTimes {
    pub fn insert(&mut self, t: i64) -> Arrival {
        let Some(newest) = &mut self.newest else {
            self.newest = Some(Run::at(t));
            return Arrival::InOrder;
        };
        if t > newest.last {
            if !newest.extend(t) {
                let ended = std::mem::replace(newest, Run::at(t));
                self.push(ended);
            }
            return Arrival::InOrder;
        }
        if newest.contains(t) || self.older.iter().rev().any(|run| run.contains(t)) {
            return Arrival::Copy;
        }
        if !self.older.last_mut().is_some_and(|run| run.extend(t)) {
            self.push(Run::at(t));
        }
        Arrival::Late
    }

    fn push(&mut self, run: Run) {
        if self.older.len() >= RUNS_MAX {
            self.older.drain(..RUNS_MAX / 2);
        }
        self.older.push(run);
    }

    /// What `end_step` needs to know from before the inserts of a step.
    pub fn begin_step(&self) -> usize {
        self.older.len()
    }

    /// Forgets all but a few of the runs from before this step. Those of the step stay, because their copies may come with
    /// the next one.
    pub fn end_step(&mut self, before: usize) {
        if before > RUNS_KEPT && self.older.len() > before {
            self.older.drain(..before - RUNS_KEPT);
            self.older.shrink_to(2 * self.older.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Arrival::{Copy, InOrder, Late};
    use super::*;

    #[test]
    fn a_hole_is_told_from_a_copy() {
        let mut sent = SentTimes::default();
        let found = [10, 20, 30, 50, 60, 20, 40, 40, 25, 60, i64::MIN, i64::MAX].map(|t| sent.insert(t));
        let wanted =
            [InOrder, InOrder, InOrder, InOrder, InOrder, Copy, Late, Copy, Late, Copy, Late, InOrder];
        assert_eq!(found, wanted);
    }

    #[test]
    fn regular_times_are_remembered_for_ever_and_others_for_a_while() {
        let (mut regular, mut uneven) = (SentTimes::default(), SentTimes::default());
        for n in 0..10_000 {
            regular.insert(n * 15);
            let before = uneven.begin_step();
            uneven.insert(n * n);
            uneven.end_step(before);
        }
        assert_eq!((regular.insert(15), regular.older.capacity()), (Copy, 0));
        assert!(uneven.older.len() <= RUNS_KEPT + 1);
        assert_eq!((uneven.insert(9_990 * 9_990), uneven.insert(9)), (Copy, Late));
    }
}
