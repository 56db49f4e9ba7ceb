//! Reads a series that only other producers wrote, with the results of Thanos' querier.
//!
//! The chunks of all replicas are divided into lanes without overlap, and `penalty` chooses among the lanes. A counter
//! loses its resets first, and is raised where it would fall at a switch. Unlike in Thanos, the copies of each replica
//! are united before. Limit: `LANES_MAX` lanes are merged at a time; the result is one of the next.

use koios_model::{ReplicaSlot, SampleColumns};

use super::penalty::{DedupIterator, ReplicaIterator};
use super::{ChunkAggregate, CounterTotals, ReadOptions, Replicas, downsampled, exact, overlap};
use crate::{Aggregate, Chunk, ChunkError, Encoding};

/// Maximum number of lanes that are merged at a time.
const LANES_MAX: usize = 100;

pub(super) fn read(replicas: &Replicas, options: &ReadOptions) -> Result<SampleColumns, ChunkError> {
    let mut chunks = Vec::new();
    for copies in replicas.observers() {
        chunks.extend(copies.unite(false, &options.aggregate.needs())?);
    }
    overlap::sort(&mut chunks);
    let lanes = overlap::lanes(&chunks);
    // A single Prometheus that answers itself is read as it would read its data: with the resets of counters.
    let is_live = replicas.parts().any(|(replica, _)| replica.slot == ReplicaSlot::LIVE);
    let is_alone = is_live && lanes.len() == 1 && chunks.iter().all(|c| c.encoding != Encoding::Aggregate);
    let aggregate = if is_alone { ChunkAggregate::Average } else { options.aggregate };
    let runs = lanes.into_iter().map(|lane| read_lane(&lane, aggregate)).collect::<Result<_, _>>()?;
    Ok(deduplicate(runs, options))
}

fn read_lane(lane: &[&Chunk], aggregate: ChunkAggregate) -> Result<SampleColumns, ChunkError> {
    if aggregate == ChunkAggregate::Single(Aggregate::Counter) {
        return Ok(CounterTotals::of(lane)?.samples);
    }
    let mut samples = SampleColumns::default();
    lane.iter().try_for_each(|chunk| downsampled::decode(chunk, aggregate, &mut samples))?;
    Ok(samples)
}

/// Merges lanes, given in order of preference. Samples before the range of the query do not count.
fn deduplicate(mut runs: Vec<SampleColumns>, options: &ReadOptions) -> SampleColumns {
    while runs.len() > 1 {
        let later = runs.split_off(runs.len().min(LANES_MAX));
        let cursor = |samples| LaneCursor {
            samples,
            at: 0,
            range: options.range,
            is_counter: options.is_counter,
            lifted: 0.0,
        };
        runs = vec![drained(DedupIterator::new(runs.into_iter().map(cursor)))];
        runs.extend(later);
    }
    runs.pop().unwrap_or_default()
}

/// A position in the samples of one lane.
struct LaneCursor {
    samples: SampleColumns,
    at: usize,
    range: (i64, i64),
    is_counter: bool,
    lifted: f64,
}

impl LaneCursor {
    fn value(&self) -> f64 {
        let stored = self.samples.values[self.at];
        // Any addition would turn a staleness marker into an ordinary NaN.
        if self.lifted == 0.0 { stored } else { stored + self.lifted }
    }
}

impl ReplicaIterator for LaneCursor {
    fn begin(&mut self) -> bool {
        self.seek(self.range.0) && self.time() <= self.range.1
    }

    fn seek(&mut self, t: i64) -> bool {
        if t > self.range.1 {
            return false;
        }
        let t = t.max(self.range.0);
        self.at += self.samples.times[self.at..].iter().take_while(|at| **at < t).count();
        self.at < self.samples.len()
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

fn drained(mut all: DedupIterator<LaneCursor>) -> SampleColumns {
    let mut out = SampleColumns::default();
    let mut before: Option<(*const LaneCursor, usize)> = None;
    while let Some(lane) = all.advance() {
        let continues = before == lane.at.checked_sub(1).map(|at| (std::ptr::from_ref(lane), at));
        if lane.samples.histogram(lane.at).is_some() {
            exact::push(&mut out, &lane.samples, lane.at, continues);
        } else {
            out.push(lane.time(), lane.value());
            out.set_start(lane.samples.start(lane.at));
        }
        before = Some((std::ptr::from_ref(lane), lane.at));
    }
    out
}
