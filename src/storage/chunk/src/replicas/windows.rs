//! Unites downsampled chunks that overlap each other or raw chunks.
//!
//! Two aggregates of one window may have the same samples, so they cannot be added. For each window the lane with the
//! most samples is taken: at equal numbers the finer one, then the one that was taken before. Minimum and maximum are
//! those of all lanes. A counter goes on by the increase within the lane that is taken, because lanes that saw
//! different resets run at different heights. Limit: where every lane has a hole in one window, the samples that the
//! fullest lane lacks are not counted.

use std::sync::Arc;

use koios_model::SampleColumns;
use koios_model::histogram::{CounterReset, FloatHistogram};

use super::counter::Value;
use super::downsampled::{self, FIVE_MINUTES, window_end};
use super::{CounterTotals, overlap};
use crate::Aggregate::{Count, Counter, Max, Min, Sum};
use crate::{Aggregate, Chunk, ChunkError, Encoding};

/// Windows in a chunk, as in downsampling.
const WINDOWS_PER_CHUNK: usize = 140;

/// A chunk with the time of its first raw sample.
type Placed = (i64, Chunk);

/// One window, or one raw sample.
#[derive(Clone)]
struct Row {
    t: i64,
    /// In the order of `Aggregate`.
    values: [Option<Value>; 5],
}

impl Row {
    fn get(&self, which: Aggregate) -> Option<&Value> {
        self.values[which as usize].as_ref()
    }

    fn float(&self, which: Aggregate) -> Option<f64> {
        if let Some(Value::Float(v)) = self.get(which) { Some(*v) } else { None }
    }
}

/// Chunks that follow each other.
struct Lane {
    rows: Vec<Row>,
    counter: CounterTotals,
    resolution: i64,
}

/// Returns the chunks in time order and without overlap. Sets `has_chosen` if it has chosen among lanes.
pub(crate) fn unite(
    mut chunks: Vec<Chunk>,
    wanted: &[Aggregate],
    has_chosen: &mut bool,
) -> Result<Vec<Chunk>, ChunkError> {
    overlap::sort(&mut chunks);
    let with_start = |chunk: Chunk| Ok((downsampled::first_raw_time(&chunk)?, chunk));
    let mut placed: Vec<Placed> = chunks.into_iter().map(with_start).collect::<Result<_, ChunkError>>()?;
    placed.sort_by_key(|(start, _)| *start);
    let mut out = Vec::with_capacity(placed.len());
    for group in overlap::groups(&placed, |(start, chunk)| (*start, chunk.max_time)) {
        if group.len() == 1 || group.iter().all(|(_, chunk)| chunk.encoding != Encoding::Aggregate) {
            out.extend(group.iter().map(|(_, chunk)| chunk.clone()));
            continue;
        }
        *has_chosen = true;
        let lanes = lanes(group).into_iter().map(|lane| Lane::read(&lane, wanted));
        unite_lanes(&lanes.collect::<Result<Vec<_>, _>>()?, &mut out);
    }
    Ok(out)
}

/// Each chunk goes to the lane that it follows most closely, which as a rule is that of its own predecessor.
fn lanes(group: &[Placed]) -> Vec<Vec<&Chunk>> {
    let mut lanes: Vec<Vec<&Chunk>> = Vec::new();
    for (start, chunk) in group {
        let end = |lane: &[&Chunk]| lane.last().map_or(i64::MIN, |last| last.max_time);
        match lanes.iter_mut().filter(|lane| end(lane) < *start).max_by_key(|lane| end(lane)) {
            Some(lane) => lane.push(chunk),
            None => lanes.push(vec![chunk]),
        }
    }
    lanes
}

impl Lane {
    fn read(chunks: &[&Chunk], wanted: &[Aggregate]) -> Result<Self, ChunkError> {
        let (mut rows, mut resolution) = (Vec::new(), 0);
        for chunk in chunks {
            resolution = downsampled::resolution(chunk)?.max(resolution);
            if chunk.encoding == Encoding::Aggregate {
                append_windows(chunk, wanted, &mut rows)?;
            } else {
                append_samples(chunk, wanted, &mut rows)?;
            }
        }
        let counter = if wanted.contains(&Counter) { CounterTotals::of(chunks)? } else { Default::default() };
        for row in &mut rows {
            let at = counter.samples.times.partition_point(|t| *t <= row.t).checked_sub(1);
            row.values[Counter as usize] = at.map(|i| Value::at(&counter.samples, i));
        }
        Ok(Self { rows, counter, resolution })
    }

    /// The counter after the lane's row `at` was added to `rows`. `cell_ms` is the length of the time for which one lane
    /// is chosen.
    fn continued_counter(&self, at: usize, rows: &[Row], cell_ms: i64) -> Option<Value> {
        let total = self.rows[at].get(Counter)?;
        let Some(last) = rows.last().and_then(|row| row.get(Counter)) else { return Some(total.clone()) };
        let Some(previous) = at.checked_sub(1).map(|at| &self.rows[at]) else {
            return Some(last.grown(&Value::at(&self.counter.samples, 0), total));
        };
        // The lane may have had a hole, which others have filled. Its increase is measured from before that hole.
        let known = rows.partition_point(|row| row.t <= window_end(previous.t, cell_ms));
        let base = rows[..known].last().and_then(|row| row.get(Counter)).unwrap_or(last);
        let grown = base.grown(previous.get(Counter).unwrap_or(total), total);
        Some(if known < rows.len() && grown.is_below(last) { last.clone() } else { grown })
    }
}

fn append_windows(chunk: &Chunk, wanted: &[Aggregate], rows: &mut Vec<Row>) -> Result<(), ChunkError> {
    let from = rows.len();
    let counts = downsampled::column(chunk, Count)?;
    for (i, &t) in counts.times.iter().enumerate() {
        rows.push(Row { t, values: [Some(Value::at(&counts, i)), None, None, None, None] });
    }
    for which in [Sum, Min, Max].into_iter().filter(|which| wanted.contains(which)) {
        let column = downsampled::column(chunk, which)?;
        for (i, row) in
            rows[from..].iter_mut().enumerate().filter(|(i, row)| column.times.get(*i) == Some(&row.t))
        {
            row.values[which as usize] = Some(Value::at(&column, i));
        }
    }
    Ok(())
}

fn append_samples(chunk: &Chunk, wanted: &[Aggregate], rows: &mut Vec<Row>) -> Result<(), ChunkError> {
    let mut samples = SampleColumns::default();
    chunk.read(i64::MIN, i64::MAX, &mut samples)?;
    for (i, &t) in samples.times.iter().enumerate().filter(|(i, _)| !Value::at(&samples, *i).is_absent()) {
        let value = |which: Aggregate| match samples.histogram(i) {
            _ if !wanted.contains(&which) => None,
            None => Some(Value::Float(samples.values[i])),
            Some(h) => (which == Sum).then(|| {
                Value::Histogram(Arc::new(FloatHistogram {
                    reset_hint: CounterReset::Gauge,
                    ..(**h).clone()
                }))
            }),
        };
        rows.push(Row { t, values: [Some(Value::Float(1.0)), value(Sum), value(Min), value(Max), None] });
    }
    Ok(())
}

fn unite_lanes(lanes: &[Lane], out: &mut Vec<Chunk>) {
    let cell_ms = lanes.iter().map(|lane| lane.resolution).fold(FIVE_MINUTES, i64::max);
    let mut next = vec![0; lanes.len()];
    let mut rows: Vec<Row> = Vec::new();
    let (mut first_lane, mut last_lane) = (None, None);
    while let Some(t) = lanes.iter().zip(&next).filter_map(|(lane, at)| Some(lane.rows.get(*at)?.t)).min() {
        let end = window_end(t, cell_ms);
        let cell = |number: usize| {
            let rest = &lanes[number].rows[next[number]..];
            &rest[..rest.iter().take_while(|row| row.t <= end).count()]
        };
        let rank = |number: &usize| {
            let samples: f64 = cell(*number).iter().filter_map(|row| row.float(Count)).sum();
            (
                !cell(*number).is_empty(),
                samples as u64,
                -lanes[*number].resolution,
                last_lane == Some(*number),
            )
        };
        let Some(best) = (0..lanes.len()).rev().max_by_key(rank) else { break };
        for (at, row) in (next[best]..).zip(cell(best)) {
            let mut row = row.clone();
            row.values[Counter as usize] = lanes[best].continued_counter(at, &rows, cell_ms);
            if cell(best).len() == 1 {
                (0..lanes.len()).flat_map(cell).for_each(|other| widen_extremes(&mut row, other));
            }
            rows.push(row);
        }
        next = (0..lanes.len()).map(|number| next[number] + cell(number).len()).collect();
        first_lane.get_or_insert(best);
        last_lane = Some(best);
    }
    let (Some(first), Some(last)) = (first_lane, last_lane) else { return };
    let start = &lanes[first].counter.samples;
    let ends = CounterEnds {
        first: start.times.first().map(|t| (*t, Value::at(start, 0))),
        last: lanes[last].counter.last_raw(),
    };
    encode(&rows, ends, out);
}

fn widen_extremes(row: &mut Row, other: &Row) {
    for (which, pick) in [(Min, f64::min as fn(f64, f64) -> f64), (Max, f64::max)] {
        if let (Some(own), Some(theirs)) = (row.float(which), other.float(which)) {
            row.values[which as usize] = Some(Value::Float(pick(own, theirs)));
        }
    }
}

/// The raw values around the totals of a counter, by which it is joined to other chunks.
struct CounterEnds {
    first: Option<(i64, Value)>,
    last: Option<Value>,
}

/// Encodes rows. They are halved until each aggregate fits one chunk, which histograms of different layouts do not.
fn encode(rows: &[Row], ends: CounterEnds, out: &mut Vec<Chunk>) {
    let (Some(first), Some(last)) = (rows.first(), rows.last()) else { return };
    if rows.len() <= WINDOWS_PER_CHUNK {
        let parts = [Count, Sum, Min, Max, Counter].map(|which| encode_aggregate(rows, which, &ends));
        if rows.len() == 1 || parts.iter().all(|chunks| chunks.len() <= 1) {
            return out.push(Chunk::of_aggregates((first.t, last.t), &parts.map(|mut chunks| chunks.pop())));
        }
    }
    let (earlier, later) = rows.split_at(rows.len() / 2);
    // Between the halves the total stands for the raw value: the later half goes on at the same height.
    let total = earlier.last().and_then(|row| row.get(Counter)).cloned();
    encode(earlier, CounterEnds { first: ends.first, last: total }, out);
    encode(later, CounterEnds { first: None, last: ends.last }, out);
}

fn encode_aggregate(rows: &[Row], which: Aggregate, ends: &CounterEnds) -> Vec<Chunk> {
    let mut column = SampleColumns::default();
    if let Some((t, value)) = ends.first.as_ref().filter(|(t, _)| which == Counter && *t < rows[0].t) {
        value.push_to(*t, &mut column);
    }
    rows.iter()
        .for_each(|row| row.get(which).into_iter().for_each(|value| value.push_to(row.t, &mut column)));
    let whole = |column: &SampleColumns| crate::encode(column, usize::from(u16::MAX));
    if let (Counter, Some(raw), Some(&t)) = (which, &ends.last, column.times.last()) {
        let mut with_raw = column.clone();
        raw.push_to(t, &mut with_raw);
        if let chunks @ [_] = &whole(&with_raw)[..] {
            return chunks.to_vec();
        }
    }
    whole(&column)
}
