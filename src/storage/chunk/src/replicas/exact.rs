//! Unites raw copies, and the slots of a target, by timestamp.
//!
//! For each timestamp one sample is kept: a value before a staleness marker, for `up` the greater value, then the lower
//! slot, then the greater bits. The rule looks only at the samples of that timestamp, so the result is the same on every
//! node, for every order of arrival and every requested range.

use std::sync::Arc;

use koios_model::histogram::{CounterReset, FloatHistogram};
use koios_model::{ReplicaSlot, SampleColumns, is_stale};

use super::{ALL_TIME, Replica, Replicas, SAMPLES_PER_CHUNK, overlap};
use crate::{Chunk, ChunkError, Encoding};

/// Runs with fewer samples in their common time are never taken for two observers.
const APART_SAMPLES_MIN: usize = 3;

type Part<'a> = (Replica, &'a [Chunk]);
type Run = (ReplicaSlot, SampleColumns);

/// Whether two replicas sample at the same times: slots of one target, or copies from one other producer.
#[inline]
pub fn is_one_observer(a: Replica, b: Replica) -> bool {
    a.labels_hash == b.labels_hash && a.slot.is_foreign() == b.slot.is_foreign()
}

/// Whether value `a` is kept where another sample of the same timestamp and slot has value `b`.
pub fn is_preferred(a: f64, b: f64, is_up: bool) -> bool {
    wins((ReplicaSlot(0), a), (ReplicaSlot(0), b), is_up)
}

/// Whether the sample `a` is kept where `b` has the same timestamp. Each is a slot and a value.
pub fn wins(a: (ReplicaSlot, f64), b: (ReplicaSlot, f64), is_up: bool) -> bool {
    if is_stale(a.1) != is_stale(b.1) {
        return is_stale(b.1);
    }
    // NaN is the least, or the result would depend on the order of merging.
    let level = |v: f64| if v.is_nan() { f64::NEG_INFINITY } else { v };
    if is_up && level(a.1) != level(b.1) {
        return level(a.1) > level(b.1);
    }
    if a.0 != b.0 { a.0 < b.0 } else { a.1.to_bits() > b.1.to_bits() }
}

/// The raw samples of each observer.
pub(super) fn runs(replicas: &Replicas, is_up: bool) -> Result<Vec<SampleColumns>, ChunkError> {
    let parts: Vec<Part<'_>> = replicas.parts().collect();
    let mut runs = Vec::new();
    for observer in parts.chunk_by(|a, b| is_one_observer(a.0, b.0)) {
        if observer[0].0.slot.is_foreign() {
            let united = unite(observer.iter().copied(), is_up)?;
            for lane in overlap::lanes(&united) {
                runs.push(decode(lane, ALL_TIME)?);
            }
        } else {
            let mut run = SampleColumns::default();
            read_slots(observer.iter().copied(), is_up, i64::MIN, i64::MAX, &mut run)?;
            runs.push(run);
        }
    }
    Ok(runs)
}

/// Appends the raw samples in `[mint, maxt]` of one observer to `out`.
pub(super) fn read_slots<'a>(
    parts: impl Iterator<Item = Part<'a>>,
    is_up: bool,
    mint: i64,
    maxt: i64,
    out: &mut SampleColumns,
) -> Result<(), ChunkError> {
    let mut runs = Vec::new();
    for (replica, chunks) in parts {
        for lane in overlap::lanes(chunks.iter().filter(|c| is_raw(c) && c.overlaps(mint, maxt))) {
            runs.push((replica.slot, decode(lane, (mint, maxt))?));
        }
    }
    runs.retain(|(_, run)| !run.is_empty());
    merge(&runs, is_up, out);
    Ok(())
}

/// The raw chunks of one observer in time order. Only chunks that overlap are encoded again.
///
/// Chunks of another producer still overlap if they turn out to be those of two servers with the same labels.
pub(super) fn unite<'a>(
    parts: impl Iterator<Item = Part<'a>>,
    is_up: bool,
) -> Result<Vec<Chunk>, ChunkError> {
    let with_slot = |(replica, chunks): Part<'a>| chunks.iter().map(move |chunk| (replica.slot, chunk));
    let mut all: Vec<(ReplicaSlot, &Chunk)> = parts.flat_map(with_slot).filter(|(_, c)| is_raw(c)).collect();
    all.sort_by_key(|(_, chunk)| (chunk.min_time, chunk.max_time));
    let mut out = Vec::with_capacity(all.len());
    let mut last_slot = None;
    for group in overlap::groups(&all, |(_, chunk)| (chunk.min_time, chunk.max_time)) {
        let (slot, first) = group[0];
        if group.iter().all(|(_, chunk)| *chunk == first) {
            let continues = last_slot.replace(slot).is_none_or(|last| last == slot);
            out.push(if continues { first.clone() } else { first.clone().with_unknown_reset() });
            continue;
        }
        let mut slots: Vec<ReplicaSlot> = group.iter().map(|(slot, _)| *slot).collect();
        slots.sort_unstable();
        slots.dedup();
        let mut runs = Vec::new();
        for slot in slots {
            for lane in overlap::lanes(group.iter().filter(|(of, _)| *of == slot).map(|(_, chunk)| *chunk)) {
                runs.push((slot, decode(lane, ALL_TIME)?));
            }
        }
        if slot.is_foreign() && runs[1..].iter().any(|(_, run)| are_apart(&runs[0].1.times, &run.times)) {
            out.extend(group.iter().map(|(_, chunk)| (*chunk).clone()));
            continue;
        }
        let mut merged = SampleColumns::default();
        merge(&runs, is_up, &mut merged);
        out.extend(crate::encode(&merged, SAMPLES_PER_CHUNK));
    }
    Ok(out)
}

/// Whether two runs sample the same time about equally often, and mostly at different moments.
fn are_apart(a: &[i64], b: &[i64]) -> bool {
    fn within<'a>(times: &'a [i64], other: &[i64]) -> &'a [i64] {
        let (Some(from), Some(until)) = (other.first(), other.last()) else { return &[] };
        &times[times.partition_point(|t| t < from)..times.partition_point(|t| t <= until)]
    }
    let (a, b) = (within(a, b), within(b, a));
    let fewer = a.len().min(b.len());
    let common = a.iter().filter(|t| b.binary_search(t).is_ok()).count();
    fewer >= APART_SAMPLES_MIN && a.len().max(b.len()) <= 2 * fewer && 2 * common < fewer
}

fn is_raw(chunk: &Chunk) -> bool {
    chunk.encoding != Encoding::Aggregate
}

fn decode(lane: Vec<&Chunk>, range: (i64, i64)) -> Result<SampleColumns, ChunkError> {
    let mut run = SampleColumns::default();
    lane.into_iter().try_for_each(|chunk| chunk.read(range.0, range.1, &mut run))?;
    Ok(run)
}

/// Merges sorted runs into `out`.
fn merge(runs: &[Run], is_up: bool, out: &mut SampleColumns) {
    let is_plain = |c: &SampleColumns| c.histograms.is_none() && c.starts.is_none();
    if let [(_, only)] = runs
        && is_plain(only)
        && is_plain(out)
    {
        out.times.extend_from_slice(&only.times);
        out.values.extend_from_slice(&only.values);
        return;
    }
    let mut at = vec![0usize; runs.len()];
    let mut last_run = None;
    while let Some(t) = runs.iter().zip(&at).filter_map(|((_, c), i)| c.times.get(*i)).min().copied() {
        let mut best: Option<((ReplicaSlot, f64), usize)> = None;
        for (run, ((slot, c), i)) in runs.iter().zip(&at).enumerate() {
            if c.times.get(*i) == Some(&t) {
                let candidate = (*slot, c.values[*i]);
                if best.is_none_or(|(b, _)| wins(candidate, b, is_up)) {
                    best = Some((candidate, run));
                }
            }
        }
        if let Some((_, run)) = best {
            push(out, &runs[run].1, at[run], last_run.replace(run) == Some(run));
        }
        for ((_, c), i) in runs.iter().zip(&mut at) {
            *i += usize::from(c.times.get(*i) == Some(&t));
        }
    }
}

/// Copies one sample. The counter reset hint of a histogram holds only if the sample `continues` its own predecessor.
pub(super) fn push(out: &mut SampleColumns, run: &SampleColumns, i: usize, continues: bool) {
    let has_hint = |h: &FloatHistogram| matches!(h.reset_hint, CounterReset::NotReset | CounterReset::Reset);
    match run.histogram(i) {
        Some(h) if !continues && has_hint(h) => {
            let unsure = FloatHistogram { reset_hint: CounterReset::Unknown, ..(**h).clone() };
            out.push_histogram(run.times[i], Arc::new(unsure));
            out.set_start(run.start(i));
        }
        _ => out.push_from(run, i),
    }
}
