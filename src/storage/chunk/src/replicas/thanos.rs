//! Reads a series that only other producers wrote, with the results of Thanos' querier.
//!
//! The chunks of all replicas are divided into lanes without overlap, and `penalty` chooses among the lanes. A counter
//! loses its resets first, and is raised where it would fall at a switch. Unlike in Thanos, the copies of each replica
//! are united before. Limit: `LANES_MAX` lanes are merged at a time; the result is one of the next.

use koios_model::SampleColumns;

use super::penalty::{DedupPair, ReplicaIterator};
use super::runs::{Run, append, count_while, is_plain};
use super::{ReadOptions, exact};

/// Maximum number of lanes that are merged at a time.
const LANES_MAX: usize = 100;

/// Merges lanes, given in order of preference. Samples before the range of the query do not count.
pub(super) fn deduplicate(mut runs: &mut [Run], options: &ReadOptions, out: &mut SampleColumns) {
    let ReadOptions { range, is_counter, .. } = *options;
    out.clear();
    while runs.len() > 1 {
        let last = runs.len().min(LANES_MAX) - 1;
        let lanes = runs[..=last].iter().map(|run| &run.samples);
        if let Some(all) =
            DedupPair::of(lanes.map(|samples| LaneCursor { samples, at: 0, range, is_counter, lifted: 0.0 }))
        {
            drain(all, out);
        }
        runs = &mut runs[last..];
        std::mem::swap(&mut runs[0].samples, out);
        out.clear();
    }
    if let [only] = runs {
        std::mem::swap(&mut only.samples, out);
    }
}

/// A position in the samples of one lane.
struct LaneCursor<'a> {
    samples: &'a SampleColumns,
    at: usize,
    range: (i64, i64),
    is_counter: bool,
    lifted: f64,
}

impl LaneCursor<'_> {
    fn value(&self) -> f64 {
        let stored = self.samples.values[self.at];
        // Any addition would turn a staleness marker into an ordinary NaN.
        if self.lifted == 0.0 { stored } else { stored + self.lifted }
    }
}

impl ReplicaIterator for LaneCursor<'_> {
    fn begin(&mut self) -> bool {
        self.seek(self.range.0) && self.time() <= self.range.1
    }

    fn seek(&mut self, t: i64) -> bool {
        if t > self.range.1 {
            return false;
        }
        let t = t.max(self.range.0);
        self.at += count_while(&self.samples.times[self.at..], |at| *at < t);
        self.at < self.samples.len()
    }

    fn skip(&mut self, count: usize) {
        self.at += count;
    }

    fn time(&self) -> i64 {
        self.samples.times[self.at]
    }

    fn float(&self) -> Option<f64> {
        self.samples.histogram(self.at).is_none().then(|| self.value())
    }

    fn lift(&mut self, last: f64) {
        if self.is_counter && last > self.value() {
            self.lifted += last - self.value();
        }
    }
}

fn drain(mut all: DedupPair<LaneCursor<'_>>, out: &mut SampleColumns) {
    let mut before = None;
    while all.next() {
        let LaneCursor { samples, at, range, lifted, .. } = *all.current();
        let lane = std::ptr::from_ref(samples);
        if is_plain(samples) {
            let (later, from) = (&samples.times[at + 1..], out.len());
            all.stay(&later[..count_while(later, |t| *t <= range.1)]);
            append(samples, at..all.current().at + 1, out);
            if lifted != 0.0 {
                out.values[from..].iter_mut().for_each(|v| *v += lifted);
            }
        } else if samples.histogram(at).is_some() {
            exact::push(out, samples, at, before == at.checked_sub(1).map(|at| (lane, at)));
        } else {
            out.push(samples.times[at], all.current().value());
            out.set_start(samples.start(at));
        }
        before = Some((lane, at));
    }
}
