//! Deduplicates the replicas of one series with Thanos' penalty algorithm.
//!
//! Chunks that overlap no other are copied unchanged. Overlapping chunks count as replicas in the order of their times
//! (`koios_chunk::replicas::penalty`), and the result is encoded with 120 samples per chunk. Counters are not adjusted, so
//! stored values are scraped values. Identical chunks count once. Floats are processed as columns (`float_merge`).
//! Memory: the samples of one run of overlapping chunks.

use koios_chunk::replicas::overlap;
use koios_chunk::replicas::penalty::dedup_parts;
use koios_chunk::{Chunk, ChunkPacker, Encoding};

use crate::float_merge::FloatMerger;
use crate::series_merge::{PartError, Piece, SAMPLES_PER_CHUNK, finish_verified, pieces};

/// Deduplicates the chunks of all parts into one series. `floats` is scratch space.
pub(crate) fn dedup_series(
    mut parts: Vec<Vec<Chunk>>,
    floats: &mut FloatMerger,
) -> Result<Vec<Chunk>, PartError> {
    let (all, mut out) = (pieces(&mut parts, &[]), Vec::new());
    // The part of the last chunk, unless that chunk is a new one.
    let mut last_part = None;
    for group in overlap::groups(&all, Piece::span) {
        let mut group = group.to_vec();
        group.dedup_by_key(|piece| piece.chunk);
        if let [Piece { chunk, part, .. }] = group[..] {
            let follows = out.is_empty() || last_part == Some(part);
            out.push(if follows { chunk.clone() } else { chunk.clone().with_unknown_reset() });
        } else if group.iter().all(|piece| piece.chunk.encoding == Encoding::Xor) {
            choose_floats(&group, floats, &mut out)?;
        } else {
            choose(&group, &mut out)?;
        }
        last_part = (group.len() == 1).then_some(group[0].part);
    }
    Ok(out)
}

fn choose_floats(
    group: &[Piece<'_>],
    floats: &mut FloatMerger,
    out: &mut Vec<Chunk>,
) -> Result<(), PartError> {
    floats.clear();
    group.chunks(1).try_for_each(|piece| floats.add_run(piece))?;
    floats.deduplicate();
    floats.encode(out).map_err(|e| group[0].error(e))
}

fn choose(group: &[Piece<'_>], out: &mut Vec<Chunk>) -> Result<(), PartError> {
    let samples = group.iter().map(Piece::samples).collect::<Result<Vec<_>, _>>()?;
    let times = Vec::from_iter(samples.iter().map(|chunk| Vec::from_iter(chunk.iter().map(|s| s.t))));
    let mut kept = ChunkPacker::new(SAMPLES_PER_CHUNK);
    dedup_parts(times.iter().map(Vec::as_slice), |piece, at| {
        let sample = &samples[piece][at];
        kept.push_with_start(sample.t, &sample.v, sample.start);
    });
    finish_verified(kept, out).map_err(|e| group[0].error(e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_chunk::encode_floats;
    use proptest::prelude::*;

    fn dedup_series(parts: Vec<Vec<Chunk>>) -> Result<Vec<Chunk>, PartError> {
        super::dedup_series(parts, &mut FloatMerger::default())
    }

    fn times(chunks: &[Chunk]) -> Vec<i64> {
        chunks.iter().flat_map(|c| c.stored_values().unwrap()).map(|(t, _)| t / 1000).collect()
    }

    #[test]
    fn one_replica_goes_on_from_chunk_to_chunk_and_gaps_are_filled() {
        let minute = |n: i64| n * 60_000;
        let a = encode_floats((0..10).chain(20..40).map(|n| (minute(n), n as f64)), 120);
        let b = encode_floats((0..40).map(|n| (minute(n) + 17_000, -(n as f64))), 120);
        let got = dedup_series(vec![a.clone(), b.clone()]).unwrap();
        let mut want: Vec<i64> = vec![0, 17];
        want.extend((1..10).map(|n| n * 60));
        // Two intervals after the last sample the other one takes over, and stays.
        want.extend((11..40).map(|n| n * 60 + 17));
        assert_eq!(times(&got), want);
        assert_eq!(dedup_series(vec![b.clone(), a]).unwrap(), got, "the order of blocks does not matter");
        assert_eq!(dedup_series(vec![b.clone(), b.clone()]).unwrap(), b, "the same twice");
    }

    proptest! {
        #[test]
        fn columns_say_what_samples_say(
            parts in prop::collection::vec((0..400i64, prop::collection::vec(1..40i64, 1..300)), 1..6)
        ) {
            let mut parts = Vec::from_iter(parts.into_iter().zip(0..).map(|((from, steps), n)| {
                let times = steps.iter().scan(from, |t, step| { *t += step; Some(*t * 1000) });
                encode_floats(times.map(|t| (t, (t % 7 + n) as f64)), 300)
            }));
            let run = pieces(&mut parts, &[]);
            let (mut columns, mut samples) = (Vec::new(), Vec::new());
            choose_floats(&run, &mut FloatMerger::default(), &mut columns).unwrap();
            choose(&run, &mut samples).unwrap();
            prop_assert_eq!(columns, samples);
        }
    }

    #[test]
    fn what_overlaps_nothing_is_not_looked_at() {
        let opaque =
            Chunk { min_time: 40, max_time: 50, encoding: Encoding::Xor2, data: vec![1, 2, 3].into() };
        let a = encode_floats([(1, 1.0)], 120);
        let got = dedup_series(vec![vec![opaque.clone()], a.clone()]).unwrap();
        assert_eq!(got, [a[0].clone(), opaque.clone()]);
        assert_eq!(dedup_series(vec![vec![opaque], encode_floats([(45, 1.0)], 120)]).unwrap_err().0, 0);
    }
}
