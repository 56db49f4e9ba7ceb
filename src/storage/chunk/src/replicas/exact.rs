//! Unites raw copies, and the slots of a target, by timestamp.
//!
//! For each timestamp one sample is kept: a value before a staleness marker, for `up` the greater value, then the lower
//! slot, then the greater bits. The rule looks only at the samples of that timestamp, so the result is the same on every
//! node, for every order of arrival and every requested range.

use std::sync::Arc;

use koios_model::histogram::{CounterReset, FloatHistogram};
use koios_model::{ReplicaSlot, SampleColumns, is_stale};

use super::reader::{ReplicaChunk, decode};
use super::runs::{Run, Runs, append, count_while, has_nan, is_plain};
use super::{ALL_TIME, Replica, SAMPLES_PER_CHUNK, is_raw, overlap};
use crate::{Chunk, ChunkError};

/// Runs with fewer samples in their common time are never taken for two observers.
const APART_SAMPLES_MIN: usize = 3;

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

/// The raw chunks of one observer in time order. Only chunks that overlap are encoded again.
///
/// Chunks of another producer still overlap if they turn out to be those of two servers with the same labels.
pub(super) fn unite(chunks: &[ReplicaChunk<'_>], is_up: bool) -> Result<Vec<Chunk>, ChunkError> {
    let mut all = Vec::from_iter(chunks.iter().filter(|(_, c)| is_raw(c)).map(|(of, c)| (of.slot, *c)));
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
        let mut runs = Runs::default();
        for slot in slots {
            for lane in overlap::lanes(group.iter().filter(|(of, _)| *of == slot).map(|(_, chunk)| *chunk)) {
                decode(lane.into_iter(), ALL_TIME, runs.add(slot))?;
            }
        }
        let runs = runs.all();
        let is_apart = |run: &Run| are_apart(&runs[0].samples.times, &run.samples.times);
        if slot.is_foreign() && runs[1..].iter().any(is_apart) {
            out.extend(group.iter().map(|(_, chunk)| (*chunk).clone()));
            continue;
        }
        let mut merged = SampleColumns::default();
        merge(runs, is_up, &mut merged);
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

/// Merges sorted runs into `out`.
pub(super) fn merge(runs: &mut [Run], is_up: bool, out: &mut SampleColumns) {
    let are_plain = runs.iter().all(|run| is_plain(&run.samples));
    let time = |run: &Run| run.samples.times.get(run.at).copied();
    let sample = |run: &Run| (run.slot, run.samples.values[run.at]);
    let (mut last_run, mut count) = (None, usize::MAX);
    while let Some(t) = runs.iter().filter_map(time).min() {
        let present = runs.iter().enumerate().filter(|(_, run)| time(run) == Some(t));
        let best = present.reduce(|a, b| if wins(sample(b.1), sample(a.1), is_up) { b } else { a });
        let Some((number, best)) = best else { return };
        if are_plain {
            // The look ahead grows with its success, so that the time stays linear where runs alternate.
            let most = count.saturating_mul(4).min(best.samples.len() - best.at);
            let others = runs[..number].iter().chain(&runs[number + 1..]);
            count = others.fold(most, |most, other| count_kept(best, other, most, is_up).max(1));
            append(&best.samples, best.at..best.at + count, out);
        } else {
            count = 1;
            push(out, &best.samples, best.at, last_run.replace(number) == Some(number));
        }
        runs.iter_mut().filter(|run| time(run) == Some(t)).for_each(|run| run.at += count);
    }
}

/// How many of the next floats of `run` are all before those of `other`, or all kept at the same times. At most `most`.
fn count_kept(run: &Run, other: &Run, most: usize, is_up: bool) -> usize {
    let (times, values) = (&run.samples.times[run.at..][..most], &run.samples.values[run.at..]);
    let same = match &other.samples.times[other.at..] {
        [] => return most,
        [next, ..] if *next > times[0] => return count_while(times, |t| t < next),
        others if others.starts_with(times) => most,
        others => times.iter().zip(others).take_while(|(a, b)| a == b).count(),
    };
    if run.slot < other.slot && !is_up && !has_nan(&values[..same]) {
        return same;
    }
    let is_kept = |a: f64, b: f64| a.to_bits() == b.to_bits() || wins((run.slot, a), (other.slot, b), is_up);
    values[..same]
        .iter()
        .zip(&other.samples.values[other.at..])
        .take_while(|(a, b)| is_kept(**a, **b))
        .count()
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
