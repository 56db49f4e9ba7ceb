//! Compares a compacted block with its sources, series by series and hour by hour.
//!
//! Raw blocks must have the same samples, bit for bit. Downsampled blocks must have the right count, sum, minimum and
//! maximum for every hour. Samples that are deleted in the compacted block or in a source are ignored. If a source
//! cannot be read, the result is unknown; if the compacted block cannot be read, that is a fault. Bound: the number of
//! samples that the caller allows.

use std::collections::BTreeMap;

use koios_block::{Block, Interval};
use koios_chunk::{Aggregate, Chunk, ChunkError};
use koios_model::timestamp::rfc3339;
use koios_model::{Labels, SampleColumns, is_stale};

use crate::bucket_content::HOUR_MS;

use super::lineage::slot_of;
use super::series::{BlockFault, CheckedSample, DedupRule, Part, SeriesWalk, folded, read};

/// Maximum number of differences that are described per block, each an hour of a series.
const DESCRIBED_MAX: usize = 8;

/// Result of a comparison.
#[derive(Debug, PartialEq, Eq)]
pub enum CompareResult {
    /// Every sample is there exactly once.
    Same,
    /// Descriptions of the differences, one per hour of a series.
    Differs(Vec<String>),
    /// The blocks could not be compared, for this reason.
    Unknown(String),
    /// The blocks have more samples than allowed.
    TooMuch,
}

/// Why a comparison was stopped.
enum CompareStop {
    Source(String),
    Made(String),
    TooMuch,
}

/// Compares the raw block `made` with its sources, oldest first. Decoded samples are subtracted from `budget`.
pub fn merged(sources: &[Block], made: &Block, rule: DedupRule, budget: &mut u64) -> CompareResult {
    verdict(|found| {
        each(sources, made, |labels, parts, own| {
            let with_slots = sources.iter().zip(parts).filter_map(|(source, part)| {
                let (_, chunks) = part.as_ref().filter(|(_, chunks)| !chunks.is_empty())?;
                Some((slot_of(source.meta()), &chunks[..]))
            });
            let (slots, parts): (Vec<u8>, Vec<&[Chunk]>) = with_slots.unzip();
            let (number, chunks) =
                own.map_or((None, &[][..]), |(number, chunks)| (Some(*number), &chunks[..]));
            let deleted = number.map_or(&[][..], |n| made.tombstones().get(u64::from(n)));
            if deleted.is_empty() && copied(&parts, chunks) {
                return Ok(());
            }
            spend(budget, parts.iter().copied().flatten().chain(chunks))?;
            let up = labels.get("__name__") == Some("up");
            let mut want =
                folded(&parts, &slots, rule, up).map_err(|e| CompareStop::Source(e.to_string()))?;
            want.retain(|s| !deleted.iter().any(|i| i.contains(s.t)));
            let got = read(chunks).map_err(|e| CompareStop::Made(e.to_string()))?;
            if want != got {
                describe(labels, &want, &got, found);
            }
            Ok(())
        })
    })
}

/// Compares the downsampled block `made` with the finer block that it was made from.
pub fn coarse(source: &Block, made: &Block, budget: &mut u64) -> CompareResult {
    verdict(|found| {
        each(std::slice::from_ref(source), made, |labels, parts, own| {
            let part = parts[0].as_ref();
            let (from, to) = (part.map_or(&[][..], |p| &p.1), own.map_or(&[][..], |p| &p.1));
            spend(budget, from.iter().chain(to))?;
            let mut want = match source.meta().resolution() {
                0 => raw_hours(from).map_err(|e| CompareStop::Source(e.to_string()))?,
                _ => coarse_hours(from).map_err(|e| CompareStop::Source(e.to_string()))?,
            };
            let mut got = coarse_hours(to).map_err(|e| CompareStop::Made(e.to_string()))?;
            // Downsampled data is deleted in whole windows.
            let deleted = |block: &Block, part: Option<&(u32, Vec<Chunk>)>| -> Vec<Interval> {
                part.map_or(Vec::new(), |(n, _)| block.tombstones().get(u64::from(*n)).to_vec())
            };
            let gone = [deleted(source, part), deleted(made, own)].concat();
            let complete = |hour: i64| !gone.iter().any(|i| i.mint < hour + HOUR_MS && hour <= i.maxt);
            want.retain(|hour, _| complete(*hour));
            got.retain(|hour, _| complete(*hour));
            for hour in want.keys().chain(got.keys().filter(|h| !want.contains_key(h))) {
                let (w, g) = (want.get(hour).copied(), got.get(hour).copied());
                if !w.zip(g).is_some_and(|(w, g)| w.agrees(g)) {
                    found.push(format!("{labels} in the hour of {}: {g:?}, not {w:?}", rfc3339(*hour)));
                }
            }
            Ok(())
        })
    })
}

fn verdict(compare: impl FnOnce(&mut Vec<String>) -> Result<(), CompareStop>) -> CompareResult {
    let mut found = Vec::new();
    match compare(&mut found) {
        Err(CompareStop::Made(why)) => found.push(format!("it cannot be read: {why}")),
        Err(CompareStop::Source(why)) if found.is_empty() => return CompareResult::Unknown(why),
        Err(CompareStop::TooMuch) if found.is_empty() => return CompareResult::TooMuch,
        _ => {}
    }
    let more = found.len().saturating_sub(DESCRIBED_MAX);
    found.truncate(DESCRIBED_MAX);
    if more > 0 {
        found.push(format!("and {more} more hours of series"));
    }
    if found.is_empty() { CompareResult::Same } else { CompareResult::Differs(found) }
}

/// Calls `ask` for every series, with its parts in the sources and its part in the compacted block.
fn each(
    sources: &[Block],
    made: &Block,
    mut ask: impl FnMut(&Labels, &[Part], Option<&(u32, Vec<Chunk>)>) -> Result<(), CompareStop>,
) -> Result<(), CompareStop> {
    let blame = |(at, e): BlockFault| match sources.get(at) {
        Some(source) => CompareStop::Source(format!("source {}: {e}", source.meta().ulid)),
        None => CompareStop::Made(e.to_string()),
    };
    let mut walk = SeriesWalk::new(sources.iter().chain([made])).map_err(blame)?;
    while let Some((labels, parts)) = walk.advance().map_err(blame)? {
        let (parts, own) = parts.split_at(sources.len());
        ask(&labels, parts, own[0].as_ref())?;
    }
    Ok(())
}

/// Whether the compacted chunks are exactly those of the sources in order, without overlaps. Then the samples are the
/// same.
fn copied(parts: &[&[Chunk]], made: &[Chunk]) -> bool {
    let mut end = None;
    parts.iter().copied().flatten().eq(made)
        && made.iter().all(|c| end.replace(c.max_time).is_none_or(|end| end < c.min_time))
}

fn spend<'a>(budget: &mut u64, chunks: impl Iterator<Item = &'a Chunk>) -> Result<(), CompareStop> {
    let samples = chunks.map(|c| c.sample_count().unwrap_or(0) as u64).sum();
    *budget = budget.checked_sub(samples).ok_or(CompareStop::TooMuch)?;
    Ok(())
}

/// Differences in one hour of a series.
#[derive(Clone, Copy, Default)]
struct HourDifference {
    lost: usize,
    doubled: usize,
    changed: usize,
    invented: usize,
}

fn describe(labels: &Labels, want: &[CheckedSample], got: &[CheckedSample], found: &mut Vec<String>) {
    let mut hours: BTreeMap<i64, HourDifference> = BTreeMap::new();
    let mut hour =
        |t: i64, wrong: fn(&mut HourDifference)| wrong(hours.entry(t.div_euclid(HOUR_MS)).or_default());
    let (mut w, mut last) = (want.iter().peekable(), None);
    for sample in got {
        if last == Some(sample.t) {
            hour(sample.t, |h| h.doubled += 1);
            continue;
        }
        last = Some(sample.t);
        while let Some(lost) = w.next_if(|s| s.t < sample.t) {
            hour(lost.t, |h| h.lost += 1);
        }
        match w.next_if(|s| s.t == sample.t) {
            Some(s) if s == sample => {}
            Some(_) => hour(sample.t, |h| h.changed += 1),
            None => hour(sample.t, |h| h.invented += 1),
        }
    }
    w.for_each(|lost| hour(lost.t, |h| h.lost += 1));
    found.extend(hours.into_iter().map(|(at, h)| {
        let at = rfc3339(at * HOUR_MS);
        format!(
            "{labels} in the hour of {at}: {} samples lost, {} twice, {} changed, {} that no source has",
            h.lost, h.doubled, h.changed, h.invented
        )
    }));
}

/// Aggregates of one hour of a series.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Hour {
    /// Number of samples.
    count: f64,
    /// Sum of the float samples.
    sum: f64,
    min: f64,
    max: f64,
}

impl Default for Hour {
    fn default() -> Self {
        Self { count: 0.0, sum: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY }
    }
}

impl Hour {
    /// Whether two hours have the same aggregates. Sums depend on the order of additions, so they may differ by a small
    /// fraction of the greatest value.
    fn agrees(self, other: Self) -> bool {
        let off = 1e-9 * self.count * self.max.abs().max(self.min.abs());
        let sums = self.sum == other.sum
            || !(self.sum.is_finite() && other.sum.is_finite())
            || (self.sum - other.sum).abs() <= off;
        self.count == other.count && self.min == other.min && self.max == other.max && sums
    }
}

fn raw_hours(chunks: &[Chunk]) -> Result<BTreeMap<i64, Hour>, ChunkError> {
    let mut hours: BTreeMap<i64, Hour> = BTreeMap::new();
    // NaN floats and staleness markers do not count.
    let counts = |s: &CheckedSample| if s.histogram { !is_stale(s.value) } else { !s.value.is_nan() };
    for s in folded(&[chunks], &[0], DedupRule::Exact, false)?.into_iter().filter(counts) {
        let hour = hours.entry(s.t.div_euclid(HOUR_MS) * HOUR_MS).or_default();
        hour.count += 1.0;
        if !s.histogram {
            hour.sum += s.value;
            (hour.min, hour.max) = (hour.min.min(s.value), hour.max.max(s.value));
        }
    }
    Ok(hours)
}

fn coarse_hours(chunks: &[Chunk]) -> Result<BTreeMap<i64, Hour>, ChunkError> {
    let (mut hours, mut columns) = (BTreeMap::<i64, Hour>::new(), SampleColumns::default());
    for chunk in chunks {
        for which in [Aggregate::Count, Aggregate::Sum, Aggregate::Min, Aggregate::Max] {
            let Some(part) = chunk.aggregate(which)? else { continue };
            columns.clear();
            part.read(i64::MIN, i64::MAX, &mut columns)?;
            for i in (0..columns.len()).filter(|i| columns.histogram(*i).is_none()) {
                let v = columns.values[i];
                let hour = hours.entry(columns.times[i].div_euclid(HOUR_MS) * HOUR_MS).or_default();
                match which {
                    Aggregate::Count => hour.count += v,
                    Aggregate::Sum => hour.sum += v,
                    Aggregate::Min => hour.min = hour.min.min(v),
                    _ => hour.max = hour.max.max(v),
                }
            }
        }
    }
    Ok(hours)
}
