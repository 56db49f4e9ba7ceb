//! From all copies and replicas of a series to one run of samples. Every way out of Koios uses this module.
//!
//! A **replica** is one observer of a series: a scrape slot, or one Prometheus of an HA pair. **Copies** are samples of
//! one replica in several places: heads, blocks and endpoints.
//!
//! 1. The copies of each replica are united, so a hole in one copy is filled by another (`exact`).
//! 2. Slots scrape at the same times, so one value is chosen for each timestamp (`exact`).
//! 3. Other replicas have timestamps of their own. One is followed until it has a gap (`follow`).
//! 4. Downsampled chunks are united window by window, with each other and with the raw samples (`windows`). Those
//!    that were not asked for count only where finer copies lack samples (`finest`).
//!
//! A series that only other producers wrote takes Thanos' algorithm for step 3, so that its graphs equal those of
//! Thanos (`thanos`, `penalty`).
//!
//! Invariant: the result does not depend on the order in which the copies were added. Memory: the samples of one series.

mod counter;
mod downsampled;
mod exact;
mod finest;
mod follow;
pub mod overlap;
pub mod penalty;
mod reader;
mod runs;
#[cfg(test)]
mod tests;
mod thanos;
pub(crate) mod windows;

use koios_model::{ReplicaSlot, SampleColumns};

use crate::{Aggregate, Chunk, ChunkError, Encoding};
pub use counter::CounterTotals;
pub use downsampled::{ChunkAggregate, FIVE_MINUTES, HOUR, resolution, window_end, window_start};
pub use exact::{is_one_observer, is_preferred, wins};
pub use reader::ReplicaReader;

/// Samples in a chunk that is encoded again, as in the head.
const SAMPLES_PER_CHUNK: usize = 120;
/// The inclusive range of all times.
const ALL_TIME: (i64, i64) = (i64::MIN, i64::MAX);

/// One observer of a series.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    /// Hash of the replica labels that were removed from the series; 0 if it had none.
    pub labels_hash: u32,
    /// The scrape slot, or the mark of another producer.
    pub slot: ReplicaSlot,
}

impl From<ReplicaSlot> for Replica {
    fn from(slot: ReplicaSlot) -> Self {
        Self { labels_hash: 0, slot }
    }
}

/// What the caller does with the samples. The default reads values as they are, at all times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    /// Which value of downsampled chunks is read.
    pub aggregate: ChunkAggregate,
    /// Whether a counter must neither fall nor jump where the replica changes.
    pub is_counter: bool,
    /// Whether each window of downsampled data gets the number of its samples as its weight.
    pub is_weighted: bool,
    /// For an instant selector: how far it looks back, milliseconds. 0 for a range selector.
    pub lookback_ms: i64,
    /// The coarsest resolution that the caller has asked for, milliseconds between samples.
    pub resolution_ms: i64,
    /// First and last sample time that the whole query reads. The choice of a replica begins here.
    pub range: (i64, i64),
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self {
            aggregate: ChunkAggregate::Average,
            is_counter: false,
            is_weighted: false,
            lookback_ms: 0,
            resolution_ms: 0,
            range: ALL_TIME,
        }
    }
}

/// The chunks of one series, by replica. Call `sort` after the last `add`.
#[derive(Clone, Debug)]
pub struct Replicas(Parts);

/// Most series have one replica. Then this is the list that storage made: a query over many series at one moment
/// holds little else.
#[derive(Clone, Debug)]
enum Parts {
    One(Replica, Vec<Chunk>),
    Several(Vec<(Replica, Vec<Chunk>)>),
}

impl Default for Replicas {
    fn default() -> Self {
        Self(Parts::Several(Vec::new()))
    }
}

impl Replicas {
    /// A series with one replica.
    pub fn new(replica: Replica, chunks: Vec<Chunk>) -> Self {
        Self(Parts::One(replica, chunks))
    }

    /// Adds a copy.
    pub fn add(&mut self, replica: Replica, chunks: Vec<Chunk>) {
        match &mut self.0 {
            Parts::One(one, known) if *one == replica => known.extend(chunks),
            Parts::One(one, known) => {
                self.0 = Parts::Several(vec![(*one, std::mem::take(known)), (replica, chunks)]);
            }
            Parts::Several(all) => match all.iter_mut().find(|(known, _)| *known == replica) {
                Some((_, known)) => known.extend(chunks),
                None => all.push((replica, chunks)),
            },
        }
    }

    /// Adds all copies of `other`.
    pub fn append(&mut self, other: Self) {
        match other.0 {
            Parts::One(replica, chunks) => self.add(replica, chunks),
            Parts::Several(all) => all.into_iter().for_each(|(replica, chunks)| self.add(replica, chunks)),
        }
    }

    /// Sorts replicas and chunks, and drops chunks that are there twice.
    pub fn sort(&mut self) {
        match &mut self.0 {
            Parts::One(_, chunks) => overlap::sort(chunks),
            Parts::Several(all) => {
                all.sort_by_key(|(replica, _)| *replica);
                all.iter_mut().for_each(|(_, chunks)| overlap::sort(chunks));
            }
        }
    }

    /// Each replica with its chunks.
    pub fn parts(&self) -> impl Iterator<Item = (Replica, &[Chunk])> + Clone {
        let (one, several) = match &self.0 {
            Parts::One(replica, chunks) => (Some((*replica, chunks.as_slice())), &[][..]),
            Parts::Several(all) => (None, all.as_slice()),
        };
        one.into_iter().chain(several.iter().map(|(replica, chunks)| (*replica, chunks.as_slice())))
    }

    /// Like `parts`, by value.
    pub fn into_parts(self) -> Vec<(Replica, Vec<Chunk>)> {
        match self.0 {
            Parts::One(replica, chunks) => vec![(replica, chunks)],
            Parts::Several(all) => all,
        }
    }

    /// The copies of each observer. Slots of a target are one observer.
    pub fn observers(&self) -> impl Iterator<Item = Self> {
        let mut parts = self.parts().peekable();
        std::iter::from_fn(move || {
            let (first, chunks) = parts.next()?;
            let mut copies = Self::new(first, chunks.to_vec());
            while let Some((replica, chunks)) = parts.next_if(|part| exact::is_one_observer(first, part.0)) {
                copies.add(replica, chunks.to_vec());
            }
            Some(copies)
        })
    }

    /// The chunks of all replicas.
    pub fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.parts().flat_map(|(_, chunks)| chunks)
    }

    /// The chunks with samples in `[mint, maxt]`, if there is nothing to merge: they are raw, of one slot, and do not
    /// overlap. They may have samples outside the range.
    pub fn only_run(&self, mint: i64, maxt: i64) -> Option<impl Iterator<Item = &Chunk>> {
        let mut parts = self.parts();
        let (Some((replica, chunks)), None) = (parts.next(), parts.next()) else { return None };
        let wanted = move |chunk: &&Chunk| chunk.overlaps(mint, maxt);
        let is_plain =
            !replica.slot.is_foreign() && chunks.iter().all(is_raw) && chunks.iter().all(overlap::follows());
        is_plain.then(|| chunks.iter().filter(wanted))
    }

    /// Appends the samples in `[mint, maxt]` to `out`, each once. `is_up`: the metric is `up`, of which the healthiest
    /// slot counts.
    ///
    /// # Errors
    /// When a chunk is damaged.
    pub fn read(
        &self,
        is_up: bool,
        options: &ReadOptions,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<(), ChunkError> {
        ReplicaReader::default().read(self.parts(), || is_up, options, mint, maxt, out)
    }

    /// Chunks in time order that do not overlap and have each sample once. Chunks that overlap nothing are not decoded.
    /// Downsampled chunks that are made anew have only the `wanted` aggregates and the count.
    ///
    /// # Errors
    /// When a chunk is damaged.
    pub fn unite(&self, is_up: bool, wanted: &[Aggregate]) -> Result<Vec<Chunk>, ChunkError> {
        ReplicaReader::default().unite(self.parts(), is_up, wanted)
    }
}

#[inline]
fn is_raw(chunk: &Chunk) -> bool {
    chunk.encoding != Encoding::Aggregate
}
