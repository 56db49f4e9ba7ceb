//! Reads series from borrowed chunks: takes the steps of the module that a series needs.
//!
//! Floats need no allocation once the buffers have grown, unless chunks must be encoded again: downsampled ones, or
//! those of one other producer, that overlap and differ.

#[cfg(test)]
mod tests;

use std::borrow::Cow;

use koios_model::prefetch::prefetch;
use koios_model::{ReplicaSlot, SampleColumns};

use super::counter::equals_totals;
use super::runs::{Runs, append_range};
use super::{
    ALL_TIME, ChunkAggregate, FIVE_MINUTES, ReadOptions, Replica, SAMPLES_PER_CHUNK, downsampled, exact,
    follow, is_one_observer, is_raw, overlap, thanos, windows,
};
use crate::{Aggregate, Chunk, ChunkError, Encoding};

/// A chunk with its replica.
pub(super) type ReplicaChunk<'a> = (Replica, &'a Chunk);

const COUNTER: ChunkAggregate = ChunkAggregate::Single(Aggregate::Counter);

/// Reads one series after another, and keeps its buffers between them.
#[derive(Debug, Default)]
pub struct ReplicaReader<'a> {
    /// By replica and time, each once.
    chunks: Vec<ReplicaChunk<'a>>,
    buffers: Buffers<'a>,
    /// The longest time from the start of a range to the first sample of a counter, milliseconds.
    counter_delay_ms: i64,
}

#[derive(Debug, Default)]
struct Buffers<'a> {
    /// Chunks that wait to be divided into lanes, and the present lane.
    waiting: Vec<Cow<'a, Chunk>>,
    lane: Vec<Cow<'a, Chunk>>,
    slots: Runs,
    observers: Runs,
    merged: SampleColumns,
    scratch: SampleColumns,
    /// Whether a sample that was read may depend on chunks other than its own.
    depends_on_range: bool,
}

/// What the replicas of a series are. A copy without chunks counts too.
#[derive(Clone, Copy)]
struct Producers {
    are_foreign: bool,
    has_live: bool,
    are_several: bool,
    need_choice: bool,
}

impl<'a> ReplicaReader<'a> {
    /// Appends the samples in `[mint, maxt]` to `out`, each once. Copies and their chunks may come in any order, overlap
    /// and repeat. `is_up`: whether the metric is `up`, of which the healthiest slot counts.
    ///
    /// # Errors
    /// When a chunk is damaged.
    #[inline]
    pub fn read(
        &mut self,
        copies: impl Iterator<Item = (Replica, &'a [Chunk])> + Clone,
        is_up: impl Fn() -> bool,
        options: &ReadOptions,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<(), ChunkError> {
        let (mut first, mut follows) = (None, overlap::follows());
        let is_one_run = copies.clone().all(|(replica, chunks)| {
            *first.get_or_insert(replica) == replica
                && chunks.iter().all(|chunk| is_read_as_stored(replica, chunk, options) && follows(chunk))
        });
        let is_foreign = first.is_some_and(|replica| replica.slot.is_foreign());
        if is_one_run {
            decode(copies.flat_map(|(_, chunks)| chunks), (mint, maxt), out)?;
        } else {
            let producers = self.sort(copies);
            self.read_sorted(producers, &is_up, options, (mint, maxt), out)?;
        }
        if options.aggregate == COUNTER && (is_foreign || options.resolution_ms >= FIVE_MINUTES) {
            // Raw samples become totals too, in a range that reaches a downsampled block or another replica.
            self.buffers.depends_on_range |= !equals_totals(None, out);
            let delay_ms = out.times.first().unwrap_or(&maxt).saturating_sub(mint);
            self.counter_delay_ms = self.counter_delay_ms.max(delay_ms).max(1);
        }
        Ok(())
    }

    /// For downsampled data and that of other producers: when the samples read so far are also those of a longer range.
    ///
    /// 0 means always, and `i64::MAX` never. Otherwise there are counters without a reset. The earlier part of the range
    /// must have none either, and must overlap this one by so many milliseconds, so that no reset lies between them.
    pub fn overlap_ms(&self) -> i64 {
        if self.buffers.depends_on_range { i64::MAX } else { self.counter_delay_ms }
    }

    /// See `Replicas::unite`.
    pub(super) fn unite(
        mut self,
        copies: impl Iterator<Item = (Replica, &'a [Chunk])>,
        is_up: bool,
        wanted: &[Aggregate],
    ) -> Result<Vec<Chunk>, ChunkError> {
        let producers = self.sort(copies);
        self.buffers.unite(&self.chunks, producers.need_choice, is_up, wanted)
    }

    fn sort(&mut self, copies: impl Iterator<Item = (Replica, &'a [Chunk])>) -> Producers {
        let mut all =
            Producers { are_foreign: true, has_live: false, are_several: false, need_choice: false };
        let mut first = None;
        self.chunks.clear();
        for (replica, chunks) in copies {
            let first = *first.get_or_insert(replica);
            all.are_foreign &= replica.slot.is_foreign();
            all.has_live |= replica.slot == ReplicaSlot::LIVE;
            all.are_several |= replica != first;
            all.need_choice |= !is_one_observer(first, replica);
            self.chunks.extend(chunks.iter().map(|chunk| (replica, chunk)));
        }
        self.chunks.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| overlap::order(a.1, b.1)));
        self.chunks.dedup();
        all
    }

    fn read_sorted(
        &mut self,
        producers: Producers,
        is_up: &dyn Fn() -> bool,
        options: &ReadOptions,
        range: (i64, i64),
        out: &mut SampleColumns,
    ) -> Result<(), ChunkError> {
        let (all, buffers) = (&self.chunks[..], &mut self.buffers);
        let chunks = || all.iter().map(|(_, chunk)| *chunk);
        let is_stored = |(replica, chunk): &ReplicaChunk<'_>| is_read_as_stored(*replica, chunk, options);
        if !producers.are_several && all.iter().all(is_stored) && chunks().all(overlap::follows()) {
            return decode(chunks(), range, out);
        }
        let resolution = downsampled::coarsest(chunks())?;
        // Start timestamps hold for the stored values only, so the engine handles the resets of such a counter.
        let has_starts = resolution == 0 && options.is_counter && chunks().any(Chunk::has_start_fields);
        let unadjusted =
            ReadOptions { aggregate: ChunkAggregate::Average, is_counter: false, ..options.clone() };
        let options = if has_starts { &unadjusted } else { options };
        buffers.waiting.clear();
        buffers.depends_on_range |= has_starts || resolution > options.resolution_ms;
        if producers.are_foreign && resolution <= options.resolution_ms {
            buffers.read_foreign(all, producers.has_live || !producers.need_choice, options)?;
        } else if resolution > 0 {
            buffers.add_united(all, producers.need_choice, is_up, options.aggregate)?;
            buffers.depends_on_range |=
                downsampled::read(&buffers.waiting, options, &mut buffers.scratch, &mut buffers.merged)?;
        } else if producers.are_foreign || producers.need_choice {
            buffers.follow(all, is_up, options.range, options.is_counter)?;
        } else {
            return buffers.read_slots(all, is_up, range, out);
        }
        append_range(&buffers.merged, range, out);
        Ok(())
    }
}

impl<'a> Buffers<'a> {
    /// Appends the raw samples in the inclusive `range` of one observer to `out`.
    fn read_slots(
        &mut self,
        all: &[ReplicaChunk<'a>],
        is_up: &dyn Fn() -> bool,
        range: (i64, i64),
        out: &mut SampleColumns,
    ) -> Result<(), ChunkError> {
        let are_floats = all.iter().all(|(_, chunk)| chunk.encoding == Encoding::Xor);
        let mut slots = all.chunk_by(|a, b| a.0 == b.0);
        let first = slots.next().unwrap_or_default();
        let is_repeat = |slot: &[ReplicaChunk<'_>]| slot.iter().map(|c| c.1).eq(first.iter().map(|c| c.1));
        if are_floats && first.iter().map(|c| c.1).all(overlap::follows()) && slots.all(is_repeat) {
            return decode(first.iter().map(|c| c.1), range, out);
        }
        self.slots.clear();
        for slot in all.chunk_by(|a, b| a.0 == b.0) {
            let wanted = slot.iter().filter(|(_, chunk)| is_raw(chunk) && chunk.overlaps(range.0, range.1));
            self.waiting.extend(wanted.map(|(_, chunk)| Cow::Borrowed(*chunk)));
            while overlap::take_lane(&mut self.waiting, &mut self.lane) {
                decode(self.lane.iter().map(Cow::as_ref), range, self.slots.add(slot[0].0.slot))?;
            }
        }
        exact::merge(self.slots.all(), is_up(), out);
        Ok(())
    }

    /// Chooses among the raw samples of all observers. The result is in `merged`.
    fn follow(
        &mut self,
        all: &[ReplicaChunk<'a>],
        is_up: &dyn Fn() -> bool,
        range: (i64, i64),
        is_counter: bool,
    ) -> Result<(), ChunkError> {
        let mut runs = std::mem::take(&mut self.observers);
        runs.clear();
        for observer in all.chunk_by(|a, b| is_one_observer(a.0, b.0)) {
            let slot = observer[0].0.slot;
            if !slot.is_foreign() {
                self.read_slots(observer, is_up, ALL_TIME, runs.add(slot))?;
                continue;
            }
            if !(observer.iter().all(|(_, chunk)| is_raw(chunk)) && self.add_if_apart(observer)?) {
                self.waiting.extend(exact::unite(observer, is_up())?.into_iter().map(Cow::Owned));
            }
            while overlap::take_lane(&mut self.waiting, &mut self.lane) {
                decode(self.lane.iter().map(Cow::as_ref), ALL_TIME, runs.add(slot))?;
            }
        }
        follow::follow(runs.all(), range, is_counter, &mut self.merged);
        self.observers = runs;
        Ok(())
    }

    /// Reads a series that only other producers wrote. The result is in `merged`.
    fn read_foreign(
        &mut self,
        all: &[ReplicaChunk<'a>],
        may_be_alone: bool,
        options: &ReadOptions,
    ) -> Result<(), ChunkError> {
        for observer in all.chunk_by(|a, b| is_one_observer(a.0, b.0)) {
            self.add_united(observer, false, &|| false, options.aggregate)?;
        }
        overlap::sort(&mut self.waiting);
        // A single Prometheus is read as it would read its data: with the resets of counters.
        let mut follows = overlap::follows();
        let is_alone = may_be_alone && self.waiting.iter().all(|chunk| is_raw(chunk) && follows(chunk));
        let aggregate = if is_alone { ChunkAggregate::Average } else { options.aggregate };
        let of_lane = ReadOptions { aggregate, ..ReadOptions::default() };
        self.observers.clear();
        while overlap::take_lane(&mut self.waiting, &mut self.lane) {
            self.depends_on_range |= downsampled::read(
                &self.lane,
                &of_lane,
                &mut self.scratch,
                self.observers.add(ReplicaSlot::FOREIGN),
            )?;
        }
        self.depends_on_range |= self.observers.all().len() > 1;
        thanos::deduplicate(self.observers.all(), options, &mut self.merged);
        Ok(())
    }

    /// Adds the result of `unite` to the waiting chunks. There must be none yet if a replica has to be chosen.
    fn add_united(
        &mut self,
        all: &[ReplicaChunk<'a>],
        needs_choice: bool,
        is_up: &dyn Fn() -> bool,
        aggregate: ChunkAggregate,
    ) -> Result<(), ChunkError> {
        if (needs_choice && all.iter().any(|(_, chunk)| is_raw(chunk))) || !self.add_if_apart(all)? {
            let united = self.unite(all, needs_choice, is_up(), &aggregate.needs())?;
            self.waiting.extend(united.into_iter().map(Cow::Owned));
        }
        Ok(())
    }

    /// Adds chunks to the waiting ones in time order, unless some of them must change to be united.
    fn add_if_apart(&mut self, all: &[ReplicaChunk<'a>]) -> Result<bool, ChunkError> {
        // Histograms lose their reset hints where the slot changes.
        if all.iter().any(|c| c.0 != all[0].0) && all.iter().any(|c| c.1.encoding.holds_histograms()) {
            return Ok(false);
        }
        self.lane.clear();
        self.lane.extend(all.iter().map(|(_, chunk)| Cow::Borrowed(*chunk)));
        overlap::sort(&mut self.lane);
        for pair in self.lane.windows(2) {
            if downsampled::first_raw_time(&pair[1])? <= pair[0].max_time {
                return Ok(false);
            }
        }
        self.waiting.append(&mut self.lane);
        Ok(true)
    }

    fn unite(
        &mut self,
        all: &[ReplicaChunk<'a>],
        needs_choice: bool,
        is_up: bool,
        wanted: &[Aggregate],
    ) -> Result<Vec<Chunk>, ChunkError> {
        let mut chunks = if needs_choice {
            self.follow(all, &|| is_up, ALL_TIME, false)?;
            crate::encode(&self.merged, SAMPLES_PER_CHUNK)
        } else {
            exact::unite(all, is_up)?
        };
        let raw = chunks.len();
        chunks.extend(all.iter().map(|(_, chunk)| *chunk).filter(|chunk| !is_raw(chunk)).cloned());
        if chunks.len() == raw {
            Ok(chunks)
        } else {
            windows::unite(chunks, wanted, &mut self.depends_on_range)
        }
    }
}

/// Whether the samples of a chunk stay as they are if its replica is the only one and nothing overlaps it.
#[inline]
fn is_read_as_stored(replica: Replica, chunk: &Chunk, options: &ReadOptions) -> bool {
    if replica.slot.is_foreign() {
        chunk.encoding == Encoding::Xor && options.resolution_ms >= 0
    } else {
        is_raw(chunk)
    }
}

/// Appends the samples in an inclusive range of raw chunks that follow each other.
#[inline]
pub(super) fn decode<'c>(
    chunks: impl Iterator<Item = &'c Chunk>,
    (mint, maxt): (i64, i64),
    out: &mut SampleColumns,
) -> Result<(), ChunkError> {
    let mut chunks = chunks.filter(|chunk| chunk.overlaps(mint, maxt));
    let mut next = chunks.next();
    while let Some(chunk) = next {
        next = chunks.next().inspect(|next| prefetch(&*next.data));
        chunk.read(mint, maxt, out)?;
    }
    Ok(())
}
