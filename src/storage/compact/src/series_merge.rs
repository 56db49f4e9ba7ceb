//! Merges one series of several blocks. Chunks that overlap no other are copied; the others are encoded again.
//!
//! One sample is kept for each timestamp: a value before a staleness marker, for `up` the greater value, then the lower
//! slot, then the greater bits, then the earlier block. Queries use the same rule, so compaction changes no result. Floats are merged
//! as columns (`float_merge`), histograms sample by sample. Memory: the chunk references of the series, one group of
//! overlapping chunks, and the output.

use std::collections::{BTreeMap, VecDeque};
use std::iter::repeat;

use koios_chunk::replicas::{overlap, wins};
use koios_chunk::{Chunk, ChunkError, ChunkPacker, Encoding, StoredSample};
use koios_model::ReplicaSlot;

use crate::float_merge::{FloatMerger, verify_encoded};

/// Samples of a chunk that is encoded again, as in the head.
pub(crate) const SAMPLES_PER_CHUNK: u16 = 120;

/// The number of the part (block) whose chunk cannot be decoded, and why.
pub(crate) type PartError = (usize, ChunkError);

/// A chunk of the series with its origin.
#[derive(Clone, Copy)]
pub(crate) struct Piece<'a> {
    pub(crate) chunk: &'a Chunk,
    pub(crate) part: usize,
    pub(crate) slot: ReplicaSlot,
    /// Number of its run of chunks that do not overlap each other. A valid block has one run.
    lane: usize,
    /// Its position in that run.
    position: usize,
}

impl Piece<'_> {
    /// Names the part in an error.
    pub(crate) fn error(&self, error: ChunkError) -> PartError {
        (self.part, error)
    }

    pub(crate) fn samples(&self) -> Result<Vec<StoredSample>, PartError> {
        StoredSample::decode(self.chunk.encoding, &self.chunk.data).map_err(|e| self.error(e))
    }

    pub(crate) fn span(&self) -> (i64, i64) {
        (self.chunk.min_time, self.chunk.max_time)
    }
}

/// The chunks of all parts by time; at equal times, by part. Parts beyond `slots` have slot 0.
pub(crate) fn pieces<'a>(parts: &'a mut [Vec<Chunk>], slots: &[ReplicaSlot]) -> Vec<Piece<'a>> {
    parts.iter_mut().for_each(|chunks| chunks.sort_by_key(|c| (c.min_time, c.max_time)));
    let lanes =
        parts.iter().zip(0..).flat_map(|(chunks, part)| overlap::lanes(chunks).into_iter().zip(repeat(part)));
    let mut all = Vec::new();
    for (lane, (chunks, part)) in lanes.enumerate() {
        all.extend(chunks.into_iter().zip(0..).map(|(chunk, position)| Piece {
            chunk,
            part,
            slot: slots.get(part).copied().unwrap_or(ReplicaSlot(0)),
            lane,
            position,
        }));
    }
    all.sort_by_key(Piece::span);
    all
}

/// Merges the chunks that each part has of one series, with parts in block order. `up`: the metric is `up`, whose
/// greater value wins. `floats` is scratch space. Chunks that overlap nothing are never decoded.
pub(crate) fn merge_series(
    mut parts: Vec<Vec<Chunk>>,
    slots: &[ReplicaSlot],
    up: bool,
    floats: &mut FloatMerger,
) -> Result<Vec<Chunk>, PartError> {
    let (all, mut out) = (pieces(&mut parts, slots), Vec::new());
    // Lane and position of the chunk that would continue the last one.
    let mut successor = None;
    for group in overlap::groups(&all, Piece::span) {
        let Piece { chunk, lane, position, .. } = group[0];
        let is_alone = group.iter().all(|piece| piece.chunk == chunk);
        if is_alone {
            let follows = position == 0 || successor == Some((lane, position));
            out.push(if follows { chunk.clone() } else { chunk.clone().with_unknown_reset() });
        } else if group.iter().all(|piece| piece.chunk.encoding == Encoding::Xor) {
            interleave_floats(group, up, floats, &mut out)?;
        } else {
            merge_samples(group, up, &mut out)?;
        }
        successor = is_alone.then_some((lane, position + 1));
    }
    Ok(out)
}

/// The pieces of a group by slot and lane, those of each in time order.
fn by_lane<'a>(group: &[Piece<'a>]) -> impl Iterator<Item = Vec<Piece<'a>>> {
    let mut lanes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    group.iter().for_each(|piece| lanes.entry((piece.slot, piece.lane)).or_default().push(*piece));
    lanes.into_values()
}

fn interleave_floats(
    group: &[Piece<'_>],
    up: bool,
    floats: &mut FloatMerger,
    out: &mut Vec<Chunk>,
) -> Result<(), PartError> {
    floats.clear();
    by_lane(group).try_for_each(|lane| floats.add_run(&lane))?;
    floats.merge_runs(up);
    floats.encode(out).map_err(|e| group[0].error(e))
}

/// The samples of a lane that are still to come. One chunk is decoded at a time.
struct LaneCursor<'a> {
    slot: ReplicaSlot,
    pieces: std::vec::IntoIter<Piece<'a>>,
    samples: VecDeque<StoredSample>,
}

fn merge_samples(group: &[Piece<'_>], up: bool, out: &mut Vec<Chunk>) -> Result<(), PartError> {
    let lanes = by_lane(group).map(|lane| LaneCursor {
        slot: lane[0].slot,
        pieces: lane.into_iter(),
        samples: VecDeque::new(),
    });
    let (mut lanes, mut kept) = (Vec::from_iter(lanes), ChunkPacker::new(SAMPLES_PER_CHUNK));
    loop {
        for lane in &mut lanes {
            while lane.samples.is_empty()
                && let Some(piece) = lane.pieces.next()
            {
                lane.samples = piece.samples()?.into();
            }
        }
        let first = lanes.iter().filter_map(|lane| Some(lane.samples.front()?.t)).min();
        let candidates = lanes
            .iter_mut()
            .filter_map(|lane| Some((lane.slot, lane.samples.pop_front_if(|s| Some(s.t) == first)?)));
        let ranked = |(slot, sample): &(ReplicaSlot, StoredSample)| (*slot, sample.v.value());
        let best = candidates.reduce(|best, s| if wins(ranked(&s), ranked(&best), up) { s } else { best });
        let Some((_, best)) = best else { return finish_verified(kept, out).map_err(|e| group[0].error(e)) };
        kept.push_with_start(best.t, &best.v, best.start);
    }
}

/// Appends the chunks of a packer to `out` after checking them.
pub(crate) fn finish_verified(packer: ChunkPacker, out: &mut Vec<Chunk>) -> Result<(), ChunkError> {
    let chunks = packer.finish();
    verify_encoded(&chunks).map(|()| out.extend(chunks))
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_chunk::{IntHistogram, StoredValue, encode_floats};
    use koios_model::stale_nan;
    use proptest::prelude::*;

    fn merge_series(parts: Vec<Vec<Chunk>>, up: bool) -> Result<Vec<Chunk>, PartError> {
        super::merge_series(parts, &[], up, &mut FloatMerger::default())
    }

    fn floats(samples: &[(i64, f64)]) -> Vec<Chunk> {
        encode_floats(samples.to_vec(), 120)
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

    #[test]
    fn the_lower_slot_counts_as_in_a_query() {
        let parts = vec![
            floats(&[(0, 9.0), (10, 9.0), (20, 9.0)]),
            floats(&[(0, 1.0), (10, stale_nan())]),
            floats(&[(0, 2.0), (30, 2.0)]),
        ];
        let merged =
            super::merge_series(parts, &[1, 0, 0].map(ReplicaSlot), false, &mut FloatMerger::default());
        assert_eq!(read(&merged.unwrap()), [(0, 2.0), (10, 9.0), (20, 9.0), (30, 2.0)]);
    }

    proptest! {
        /// As columns and sample by sample: the same chunks, bit for bit, whichever of them are taken as they are.
        #[test]
        fn columns_say_what_samples_say(
            parts in prop::collection::vec(
                (0..3i64, prop::collection::vec((1..3i64, 0..5usize), 1..400), 1..130usize),
                1..5,
            ),
            slots in prop::collection::vec((0..3u8).prop_map(ReplicaSlot), 4),
            up in any::<bool>(),
        ) {
            let values = [0.0, -0.0, 1.5, f64::NAN, stale_nan()];
            let mut parts = Vec::from_iter(parts.into_iter().map(|(mut t, steps, per_chunk)| {
                encode_floats(steps.into_iter().map(|(step, v)| { t += step; (t, values[v]) }), per_chunk)
            }));
            let (group, mut columns, mut samples) = (pieces(&mut parts, &slots), Vec::new(), Vec::new());
            interleave_floats(&group, up, &mut FloatMerger::default(), &mut columns).unwrap();
            merge_samples(&group, up, &mut samples).unwrap();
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
            let mut counter = koios_model::SampleColumns::default();
            coarse(&whole)[0].retain(|t| t >= 600_000).unwrap()[0].read_counter(&mut counter).unwrap();
            assert_eq!(counter.times[..2], [600_000, 899_999], "a cut leaves the counter, with its start");
        }
    }
}
