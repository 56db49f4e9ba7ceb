//! Merges one series of several blocks. Chunks that overlap no other are copied; the others are encoded again.
//!
//! One sample is kept for each timestamp: a value before a staleness marker, for `up` the greater value, then the
//! greater bits, then the earlier block. Queries use the same rule, so compaction changes no result. Floats are merged
//! as columns (`float_merge`), histograms sample by sample. Memory: the chunk references of the series, one group of
//! overlapping chunks, and the output.

use std::collections::VecDeque;

use koios_chunk::replicas::is_preferred;
use koios_chunk::{Chunk, ChunkError, ChunkPacker, Encoding, StoredSample};

use crate::float_merge::{FloatMerger, verify_encoded};

/// Samples of a chunk that is encoded again, as in the head.
pub(crate) const SAMPLES_PER_CHUNK: u16 = 120;

/// A run of chunks that do not overlap each other.
#[derive(Debug)]
struct ChunkRun {
    /// Which part it came from.
    part: usize,
    chunks: Vec<Chunk>,
}

/// Merges the chunks that each part (block) has of one series, with parts in block order. `up`: the metric is `up`,
/// whose greater value wins. `floats` is scratch space.
///
/// # Errors
/// The number of the part whose chunk cannot be decoded, and why. Chunks that overlap nothing are never decoded.
pub(crate) fn merge_series(
    parts: Vec<Vec<Chunk>>,
    up: bool,
    floats: &mut FloatMerger,
) -> Result<Vec<Chunk>, (usize, ChunkError)> {
    let lanes = lanes(parts);
    let mut order: Vec<(usize, usize)> = Vec::new();
    for (l, lane) in lanes.iter().enumerate() {
        order.extend((0..lane.chunks.len()).map(|c| (l, c)));
    }
    let at = |&(l, c): &(usize, usize)| &lanes[l].chunks[c];
    order.sort_by_key(|p| (at(p).min_time, at(p).max_time, *p));
    let mut out = Vec::with_capacity(order.len());
    let mut before: Option<(usize, usize)> = None;
    let mut rest = &order[..];
    while let Some(&first) = rest.first() {
        let mut end = at(&first).max_time;
        let mut len = 1;
        while let Some(next) = rest.get(len).filter(|p| at(p).min_time <= end) {
            end = end.max(at(next).max_time);
            len += 1;
        }
        let (group, later) = rest.split_at(len);
        rest = later;
        if group.iter().all(|p| at(p) == at(&first)) {
            let follows = first.1 == 0 || before == Some((first.0, first.1 - 1));
            let chunk = at(&first).clone();
            out.push(if follows { chunk } else { chunk.with_unknown_reset() });
            before = Some(first);
        } else {
            if group.iter().all(|p| at(p).encoding == Encoding::Xor) {
                interleave_floats(&lanes, group, up, floats, &mut out)?
            } else {
                merge_samples(&lanes, group, up, &mut out)?
            }
            before = None;
        }
    }
    Ok(out)
}

/// Divides the chunks of each part into as few runs without overlap as possible. A valid block has one.
fn lanes(parts: Vec<Vec<Chunk>>) -> Vec<ChunkRun> {
    let mut lanes: Vec<ChunkRun> = Vec::with_capacity(parts.len());
    for (part, mut chunks) in parts.into_iter().enumerate() {
        chunks.sort_by_key(|c| (c.min_time, c.max_time));
        let own = lanes.len();
        for chunk in chunks {
            let fits = |l: &&mut ChunkRun| l.chunks.last().is_none_or(|last| last.max_time < chunk.min_time);
            match lanes[own..].iter_mut().find(fits) {
                Some(lane) => lane.chunks.push(chunk),
                None => lanes.push(ChunkRun { part, chunks: vec![chunk] }),
            }
        }
    }
    lanes
}

/// The chunks of a group by lane, those of each in time order, and the part that the run came from.
fn by_lane<'a>(
    lanes: &'a [ChunkRun],
    group: &[(usize, usize)],
) -> impl Iterator<Item = (usize, impl Iterator<Item = &'a Chunk>)> {
    let of = move |l: usize| group.iter().filter(move |p| p.0 == l).map(move |&(_, c)| &lanes[l].chunks[c]);
    (0..lanes.len()).filter(move |l| of(*l).next().is_some()).map(move |l| (lanes[l].part, of(l)))
}

fn interleave_floats(
    lanes: &[ChunkRun],
    group: &[(usize, usize)],
    up: bool,
    floats: &mut FloatMerger,
    out: &mut Vec<Chunk>,
) -> Result<(), (usize, ChunkError)> {
    floats.clear();
    for (part, mut chunks) in by_lane(lanes, group) {
        floats.begin_run();
        chunks.try_for_each(|chunk| floats.read(chunk)).map_err(|e| (part, e))?;
    }
    floats.merge_runs(up);
    floats.encode(out).map_err(|e| (lanes[group[0].0].part, e))
}

/// The samples of a run that are still to come, of any kind.
struct RunCursor<C> {
    part: usize,
    chunks: C,
    samples: VecDeque<StoredSample>,
}

impl<'a, C: Iterator<Item = &'a Chunk>> RunCursor<C> {
    /// The time of the next sample, of the next chunk where this one is over.
    fn time(&mut self) -> Result<Option<i64>, (usize, ChunkError)> {
        loop {
            if let Some(s) = self.samples.front() {
                return Ok(Some(s.t));
            }
            let Some(chunk) = self.chunks.next() else { return Ok(None) };
            self.samples =
                StoredSample::decode(chunk.encoding, &chunk.data).map_err(|e| (self.part, e))?.into();
        }
    }
}

fn merge_samples(
    lanes: &[ChunkRun],
    group: &[(usize, usize)],
    up: bool,
    out: &mut Vec<Chunk>,
) -> Result<(), (usize, ChunkError)> {
    let mut cursors = Vec::new();
    for (part, chunks) in by_lane(lanes, group) {
        let mut cursor = RunCursor { part, chunks, samples: VecDeque::new() };
        let first = cursor.time()?;
        cursors.push((cursor, first));
    }
    let mut kept = ChunkPacker::new(SAMPLES_PER_CHUNK);
    while let Some(t) = cursors.iter().filter_map(|(_, next)| *next).min() {
        let mut best: Option<StoredSample> = None;
        for (cursor, next) in cursors.iter_mut().filter(|(_, next)| *next == Some(t)) {
            if let Some(s) = cursor.samples.pop_front()
                && best.as_ref().is_none_or(|b| is_preferred(s.v.value(), b.v.value(), up))
            {
                best = Some(s);
            }
            *next = cursor.time()?;
        }
        if let Some(best) = best {
            kept.push_with_start(t, &best.v, best.start);
        }
    }
    let made = kept.finish();
    verify_encoded(&made).map_err(|e| (lanes[group[0].0].part, e))?;
    out.extend(made);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_chunk::StoredValue;
    use koios_chunk::{IntHistogram, encode_xor};
    use koios_model::{SampleColumns, stale_nan};
    use proptest::prelude::*;

    fn merge_series(parts: Vec<Vec<Chunk>>, up: bool) -> Result<Vec<Chunk>, (usize, ChunkError)> {
        super::merge_series(parts, up, &mut FloatMerger::default())
    }

    fn floats(samples: &[(i64, f64)]) -> Vec<Chunk> {
        let mut c = SampleColumns::default();
        samples.iter().for_each(|&(t, v)| c.push(t, v));
        encode_xor(&c, 120)
    }

    fn read(chunks: &[Chunk]) -> Vec<(i64, f64)> {
        chunks.iter().flat_map(|c| c.stored_values().unwrap()).map(|(t, v)| (t, v.value())).collect()
    }

    #[test]
    fn chunks_that_stand_alone_keep_their_bytes_and_copies_are_dropped() {
        let (a, b) = (floats(&[(0, 1.0), (10, 2.0)]), floats(&[(20, 3.0), (30, 4.0)]));
        let got = merge_series(vec![b.clone(), a.clone(), b.clone()], false).unwrap();
        assert_eq!(got, [a[0].clone(), b[0].clone()]);
        let opaque =
            Chunk { min_time: 40, max_time: 50, encoding: Encoding::Xor2, data: vec![1, 2, 3].into() };
        let got = merge_series(vec![vec![opaque.clone()], a.clone(), vec![opaque.clone()]], false).unwrap();
        assert_eq!(got, [a[0].clone(), opaque.clone()], "bytes that cannot be decoded travel as they are");
        let over = floats(&[(45, 1.0)]);
        assert_eq!(merge_series(vec![over, vec![opaque]], false).unwrap_err().0, 1);
    }

    #[test]
    fn one_sample_an_instant_by_the_rule_of_queries() {
        let a = floats(&[(0, 1.0), (10, stale_nan()), (20, 0.0), (30, 5.0)]);
        let b = floats(&[(5, 9.0), (10, 7.0), (20, 1.0), (30, -5.0)]);
        let want = [(0, 1.0), (5, 9.0), (10, 7.0), (20, 1.0), (30, -5.0)];
        assert_eq!(read(&merge_series(vec![a.clone(), b.clone()], false).unwrap()), want, "greater bits");
        assert_eq!(read(&merge_series(vec![b.clone(), a.clone()], false).unwrap()), want);
        let up = merge_series(vec![a, b], true).unwrap();
        assert_eq!(read(&up)[4], (30, 5.0), "the healthiest counts");
    }

    proptest! {
        /// As columns and sample by sample: the same chunks, bit for bit, whichever of them are taken as they are.
        #[test]
        fn columns_say_what_samples_say(
            parts in prop::collection::vec(
                (0..3i64, prop::collection::vec((1..3i64, 0..5usize), 1..400), 1..130usize),
                1..5,
            ),
            up in any::<bool>(),
        ) {
            let values = [0.0, -0.0, 1.5, f64::NAN, stale_nan()];
            let parts: Vec<Vec<Chunk>> = parts
                .into_iter()
                .map(|(from, steps, per_chunk)| {
                    let mut c = SampleColumns::default();
                    steps.iter().fold(from, |t, (step, v)| {
                        c.push(t, values[*v]);
                        t + step
                    });
                    encode_xor(&c, per_chunk)
                })
                .collect();
            let lanes = lanes(parts);
            let mut group: Vec<(usize, usize)> =
                lanes.iter().enumerate().flat_map(|(l, lane)| (0..lane.chunks.len()).map(move |c| (l, c))).collect();
            group.sort_by_key(|(l, c)| lanes[*l].chunks[*c].min_time);
            let (mut columns, mut samples) = (Vec::new(), Vec::new());
            interleave_floats(&lanes, &group, up, &mut FloatMerger::default(), &mut columns).unwrap();
            merge_samples(&lanes, &group, up, &mut samples).unwrap();
            prop_assert_eq!(columns, samples);
        }
    }

    #[test]
    fn a_claim_about_the_chunk_before_goes_when_another_comes_between() {
        let hist = |t: i64, count: u64| {
            (t, StoredValue::Histogram(IntHistogram { count, sum: count as f64, ..IntHistogram::default() }))
        };
        let pack = |samples: &[(i64, StoredValue)], per: u16| {
            let mut p = ChunkPacker::new(per);
            samples.iter().for_each(|(t, v)| p.push(*t, v));
            p.finish()
        };
        let a = pack(&[hist(0, 1), hist(10, 2), hist(100, 3), hist(110, 4)], 2);
        assert_eq!(a[1].data[2] >> 6, 0b01, "no reset since the chunk before");
        assert_eq!(merge_series(vec![a.clone()], false).unwrap(), a);
        let b = pack(&[hist(50, 9)], 2);
        let got = merge_series(vec![a.clone(), b.clone()], false).unwrap();
        assert_eq!((got.len(), got[2].data[2] >> 6), (3, 0));
        assert_eq!(got[0], a[0]);
    }

    #[test]
    fn start_timestamps_survive_merges_and_do_not_change_downsampling() {
        let h = koios_chunk::IntHistogram { count: 1, zero_count: 1, ..Default::default() };
        for v in
            [StoredValue::Float(1.0), StoredValue::FloatHistogram(h.to_float()), StoredValue::Histogram(h)]
        {
            let part = |minutes: std::ops::Range<i64>| {
                let mut packer = ChunkPacker::new(120);
                minutes.map(|m| m * 60_000).for_each(|t| packer.push_with_start(t, &v, t - 7));
                packer.finish()
            };
            let (whole, parts) = (part(0..30), vec![part(0..20), part(10..30)]);
            assert!(whole[0].has_start_fields());
            assert_eq!(merge_series(parts, false).unwrap(), whole);
            let replicas = vec![whole.clone(), part(0..31)];
            let kept = &crate::dedup::dedup_series(replicas, &mut FloatMerger::default()).unwrap()[0];
            assert_eq!(kept.retain(|t| t <= whole[0].max_time).unwrap(), whole);
            let coarse =
                |c: &[Chunk]| crate::downsample::Downsampler::default().downsample(c, 300_000).unwrap();
            assert_eq!(coarse(&whole), coarse(&[whole[0].without_starts().unwrap()]));
        }
    }
}
