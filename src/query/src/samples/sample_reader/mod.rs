//! How the chunks of a select become samples, where that depends on the query: downsampled chunks, and replicas of
//! other producers.
//!
//! Owns the choice of the aggregate by the function around a selector, how chunks are read under it, and two
//! algorithms of Thanos on which its users' graphs depend (`penalty`, `counter_resets`). Deduplication of Koios' own
//! samples is in `merge`. The rules are those of Thanos' querier: see `docs/decisions/thanos-data.md`.
//!
//! Invariant: the result depends only on the chunks and the `SampleReader`; the requested time range only cuts it.

mod counter_resets;
mod penalty;

use std::sync::Arc;

use koios_chunk::{Aggregate, Chunk, ChunkError, Encoding};
use koios_model::{Labels, LabelsBuilder, ReplicaSlot, SampleColumns};
use koios_promql::Select;
use koios_store::SeriesShard;
use koios_store::storeapi;
use koios_tenant::TenantScope;

use penalty::deduplicate;

/// Functions that read the increase of a counter.
const COUNTER: [&str; 6] = ["increase", "rate", "irate", "resets", "xincrease", "xrate"];
/// Of these, the ones whose result must not jump when the replica changes.
const ADJUSTED: [&str; 4] = ["increase", "rate", "irate", "resets"];
/// Functions that need two samples in their range.
const SLOPES: [&str; 9] = [
    "rate",
    "irate",
    "increase",
    "delta",
    "idelta",
    "deriv",
    "predict_linear",
    "holt_winters",
    "double_exponential_smoothing",
];

/// Which value of downsampled chunks is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChunkAggregate {
    /// Sum divided by count.
    #[default]
    Average,
    /// One aggregate. `Counter` is read without resets, also between chunks.
    Single(Aggregate),
}

/// How one select reads chunks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SampleReader {
    /// Whether there may be downsampled chunks.
    pub coarse: bool,
    /// Which value of these is read.
    pub reads: ChunkAggregate,
    /// Whether a counter must not fall when the replica changes.
    pub adjusted: bool,
    /// First and last sample time that any select of the query reads.
    pub range: (i64, i64),
    /// External labels that distinguish replicas of other producers.
    pub replica_labels: Arc<[String]>,
    /// Replicas are not merged; Koios' own slots are shown by the label `replica`.
    pub keep_replicas: bool,
    /// Only one shard of the series.
    pub shard: Option<SeriesShard>,
    /// Replica labels are not changed.
    pub plain: bool,
    /// The tenants to which the select was restricted.
    pub tenants: Option<Arc<TenantScope>>,
}

/// The coarsest resolution that is good enough for a select, if the query allows `max_ms`.
pub fn resolution_of(select: &Select, max_ms: i64) -> i64 {
    let slope = SLOPES.contains(&select.hints.func.as_str()) && select.hints.range_ms > 0;
    if slope { max_ms.min(select.hints.range_ms / 2) } else { max_ms }
}

/// How far instant selectors look back when samples may be `max_ms` apart.
pub fn lookback_of(lookback_ms: i64, max_ms: i64) -> i64 {
    const MINUTES: i64 = 300_000;
    const HOUR: i64 = 3_600_000;
    if max_ms > MINUTES.max(lookback_ms) {
        lookback_ms.max(HOUR)
    } else if max_ms > lookback_ms {
        lookback_ms.max(MINUTES)
    } else {
        lookback_ms
    }
}

impl SampleReader {
    /// The reader for a select; `range` is that of all selects of the query.
    pub fn for_select(select: &Select, range: (i64, i64), replica_labels: Arc<[String]>) -> Self {
        let func = select.hints.func.as_str();
        let is = |name: &str| func == name || func.strip_prefix(name).is_some_and(|r| r.starts_with('_'));
        let reads = if is("min") {
            ChunkAggregate::Single(Aggregate::Min)
        } else if is("max") {
            ChunkAggregate::Single(Aggregate::Max)
        } else if is("count") {
            ChunkAggregate::Single(Aggregate::Count)
        } else if func.starts_with("sum_") {
            ChunkAggregate::Single(Aggregate::Sum)
        } else if COUNTER.contains(&func) {
            ChunkAggregate::Single(Aggregate::Counter)
        } else {
            ChunkAggregate::Average
        };
        let adjusted = ADJUSTED.contains(&func);
        Self { reads, adjusted, range, replica_labels, ..Self::default() }
    }

    /// The reader for raw chunks whose values must stay as they are stored.
    pub(crate) fn without_counter_adjustment(&self) -> Self {
        Self { reads: ChunkAggregate::Average, adjusted: false, ..self.clone() }
    }

    /// Whether series of this slot are shown with other labels than they are stored with.
    pub(crate) fn changes_labels(&self, slot: ReplicaSlot) -> bool {
        !self.plain && self.keep_replicas != slot.is_foreign()
    }

    /// The labels that the result shows.
    pub(crate) fn visible_labels(&self, slot: ReplicaSlot, labels: Labels) -> Labels {
        if !self.changes_labels(slot) {
            return labels;
        }
        if !slot.is_foreign() {
            return storeapi::add_replica_label(labels, slot);
        }
        let mut b = LabelsBuilder::from_labels(&labels);
        for name in self.replica_labels.iter() {
            b.del(name);
        }
        b.build()
    }

    /// Reads the chunks of one replica, in time order.
    ///
    /// # Errors
    /// When a chunk is damaged.
    pub(crate) fn read_replica<'a>(
        &self,
        chunks: impl Iterator<Item = &'a Chunk>,
    ) -> Result<SampleColumns, ChunkError> {
        match self.reads {
            ChunkAggregate::Single(Aggregate::Counter) => counter_resets::without_resets(chunks),
            _ => self.read_chained(chunks),
        }
    }

    /// Reads chunks one after the other. Where two overlap, the later one continues after the end of the earlier one.
    fn read_chained<'a>(&self, chunks: impl Iterator<Item = &'a Chunk>) -> Result<SampleColumns, ChunkError> {
        let mut out = SampleColumns::default();
        for chunk in chunks {
            let last = out.times.last().copied();
            if last.is_none_or(|t| t < chunk.min_time) {
                self.decode(chunk, &mut out)?;
                continue;
            }
            let mut one = SampleColumns::default();
            self.decode(chunk, &mut one)?;
            let new = (0..one.len()).skip_while(|i| last.is_some_and(|t| one.times[*i] <= t));
            new.for_each(|i| out.push_from(&one, i));
        }
        Ok(out)
    }

    fn decode(&self, chunk: &Chunk, out: &mut SampleColumns) -> Result<(), ChunkError> {
        match self.reads {
            _ if chunk.encoding != Encoding::Aggregate => chunk.read(i64::MIN, i64::MAX, out),
            ChunkAggregate::Single(which) => append_chunk(chunk.aggregate(which)?, out),
            ChunkAggregate::Average => append_average(chunk, out),
        }
    }

    /// Merges all replicas, from the chunks of all of them in time order. Koios' own samples of the same series are
    /// the first replica. If a single producer wrote the rest and is there to answer itself (`live`), it is read as
    /// that producer would read it; data from blocks alone is read as Thanos does.
    ///
    /// # Errors
    /// When a chunk is damaged.
    pub(crate) fn read_deduplicated(
        &self,
        chunks: &[Chunk],
        own: Option<SampleColumns>,
        live: bool,
    ) -> Result<SampleColumns, ChunkError> {
        if live
            && own.is_none()
            && let Some(samples) = one_producer(chunks)?
        {
            return Ok(samples);
        }
        if own.is_none() && (self.keep_replicas || self.replica_labels.is_empty()) {
            return self.read_replica(chunks.iter());
        }
        let mut runs: Vec<SampleColumns> = own.into_iter().collect();
        for run in without_overlap(chunks) {
            runs.push(self.read_replica(run.into_iter())?);
        }
        Ok(deduplicate(runs, self))
    }
}

/// The samples of raw chunks in time order that all come from one producer: where two overlap they agree, like a
/// block and the Prometheus that wrote it. `None` when there are several producers.
fn one_producer(chunks: &[Chunk]) -> Result<Option<SampleColumns>, ChunkError> {
    if chunks.iter().any(|c| c.encoding == Encoding::Aggregate) {
        return Ok(None);
    }
    let mut out = SampleColumns::default();
    for chunk in chunks {
        let Some(last) = out.times.last().copied().filter(|t| *t >= chunk.min_time) else {
            chunk.read(i64::MIN, i64::MAX, &mut out)?;
            continue;
        };
        let mut one = SampleColumns::default();
        chunk.read(i64::MIN, i64::MAX, &mut one)?;
        let from = out.times.partition_point(|t| *t < chunk.min_time);
        let until = out.times.partition_point(|t| *t <= chunk.max_time);
        let known = one.times.partition_point(|t| *t <= last);
        let same = |i: usize, k: usize| {
            let (a, b) = (out.histogram(i), one.histogram(k));
            out.times[i] == one.times[k] && out.values[i].to_bits() == one.values[k].to_bits() && a == b
        };
        if until - from != known || !(0..known).all(|k| same(from + k, k)) {
            return Ok(None);
        }
        (known..one.len()).for_each(|i| out.push_from(&one, i));
    }
    Ok(Some(out))
}

/// Splits chunks in time order into as few lists without overlap as possible: each goes to the first list that it can
/// follow.
fn without_overlap(chunks: &[Chunk]) -> Vec<Vec<&Chunk>> {
    let mut lists: Vec<Vec<&Chunk>> = Vec::new();
    for chunk in chunks {
        let follows = |list: &&mut Vec<&Chunk>| list.last().is_none_or(|c| c.max_time < chunk.min_time);
        match lists.iter_mut().find(follows) {
            Some(list) => list.push(chunk),
            None => lists.push(vec![chunk]),
        }
    }
    lists
}

fn append_chunk(chunk: Option<Chunk>, out: &mut SampleColumns) -> Result<(), ChunkError> {
    chunk.map_or(Ok(()), |c| c.read(i64::MIN, i64::MAX, out))
}

fn append_average(chunk: &Chunk, out: &mut SampleColumns) -> Result<(), ChunkError> {
    let (mut counts, mut sums) = (SampleColumns::default(), SampleColumns::default());
    append_chunk(chunk.aggregate(Aggregate::Count)?, &mut counts)?;
    append_chunk(chunk.aggregate(Aggregate::Sum)?, &mut sums)?;
    if counts.times != sums.times {
        let what = "counts and sums of a downsampled chunk have different times";
        return Err(ChunkError::Damaged { sample: 0, what });
    }
    for (i, (&t, &count)) in counts.times.iter().zip(&counts.values).enumerate() {
        match sums.histogram(i) {
            None => out.push(t, sums.values[i] / count),
            Some(h) => {
                let mut h = (**h).clone();
                h.div(count);
                out.push_histogram(t, Arc::new(h));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
