//! Deduplicates the replicas of one series with Thanos' penalty algorithm.
//!
//! Chunks that overlap no other are copied unchanged. Overlapping chunks count as replicas in the order of their times
//! (`koios_chunk::replicas::penalty`), and the result is encoded with 120 samples per chunk. Counters are not adjusted, so
//! stored values are scraped values. Identical chunks count once. Floats are processed as columns (`float_merge`).
//! Memory: the samples of one run of overlapping chunks.

use koios_chunk::replicas::penalty::{ChunkDedupIterator, ReplicaIterator};
use koios_chunk::{Chunk, ChunkError, ChunkPacker, Encoding, StoredSample};

use crate::float_merge::{FloatMerger, verify_encoded};
use crate::series_merge::SAMPLES_PER_CHUNK;

/// Deduplicates the chunks of all parts into one series. `floats` is scratch space.
///
/// # Errors
/// The number of the part whose chunk cannot be decoded, and why. Chunks that overlap nothing are never decoded.
pub(crate) fn dedup_series(
    parts: Vec<Vec<Chunk>>,
    floats: &mut FloatMerger,
) -> Result<Vec<Chunk>, (usize, ChunkError)> {
    let mut all: Vec<(usize, Chunk)> = Vec::new();
    for (part, chunks) in parts.into_iter().enumerate() {
        all.extend(chunks.into_iter().map(|c| (part, c)));
    }
    all.sort_by_key(|(part, c)| (c.min_time, c.max_time, *part));
    let mut out = Vec::with_capacity(all.len());
    let mut before: Option<usize> = None;
    let mut rest = &all[..];
    while let Some((first, later)) = rest.split_first() {
        let mut end = first.1.max_time;
        let taken = later.iter().take_while(|(_, c)| {
            let overlaps = c.min_time <= end;
            end = end.max(c.max_time);
            overlaps
        });
        let len = 1 + taken.count();
        let mut run: Vec<&(usize, Chunk)> = rest[..len].iter().collect();
        rest = &rest[len..];
        run.dedup_by(|a, b| a.1 == b.1);
        match run[..] {
            [(part, chunk)] => {
                let follows = before.is_none_or(|b| b == *part);
                out.push(if follows { chunk.clone() } else { chunk.clone().with_unknown_reset() });
                before = Some(*part);
            }
            _ => {
                if run.iter().all(|(_, c)| c.encoding == Encoding::Xor) {
                    choose_floats(&run, floats, &mut out)?
                } else {
                    choose(&run, &mut out)?
                }
                before = Some(usize::MAX);
            }
        }
    }
    Ok(out)
}

fn choose_floats(
    run: &[&(usize, Chunk)],
    floats: &mut FloatMerger,
    out: &mut Vec<Chunk>,
) -> Result<(), (usize, ChunkError)> {
    floats.clear();
    for (part, chunk) in run {
        floats.begin_run();
        floats.read(chunk).map_err(|e| (*part, e))?;
    }
    floats.deduplicate();
    floats.encode(out).map_err(|e| (run[0].0, e))
}

/// A position in the samples of a chunk of any type.
struct ChunkCursor {
    samples: Vec<StoredSample>,
    at: usize,
}

impl ReplicaIterator for ChunkCursor {
    fn seek(&mut self, t: i64) -> bool {
        while self.samples.get(self.at).is_some_and(|s| s.t < t) {
            self.at += 1;
        }
        self.at < self.samples.len()
    }

    fn time(&self) -> i64 {
        self.samples[self.at].t
    }
}

fn choose(run: &[&(usize, Chunk)], out: &mut Vec<Chunk>) -> Result<(), (usize, ChunkError)> {
    let mut pieces = Vec::with_capacity(run.len());
    for (part, chunk) in run {
        pieces.push(ChunkCursor {
            samples: StoredSample::decode(chunk.encoding, &chunk.data).map_err(|e| (*part, e))?,
            at: 0,
        });
    }
    let mut all = ChunkDedupIterator::new(pieces);
    let mut kept = ChunkPacker::new(SAMPLES_PER_CHUNK);
    while let Some(piece) = all.advance() {
        let s = &piece.samples[piece.at];
        kept.push_with_start(s.t, &s.v, s.start);
    }
    let made = kept.finish();
    verify_encoded(&made).map_err(|e| (run[0].0, e))?;
    out.extend(made);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_chunk::encode_xor;
    use koios_model::SampleColumns;
    use proptest::prelude::*;

    fn dedup_series(parts: Vec<Vec<Chunk>>) -> Result<Vec<Chunk>, (usize, ChunkError)> {
        super::dedup_series(parts, &mut FloatMerger::default())
    }

    fn floats(samples: impl IntoIterator<Item = (i64, f64)>, per_chunk: usize) -> Vec<Chunk> {
        let mut c = SampleColumns::default();
        samples.into_iter().for_each(|(t, v)| c.push(t, v));
        encode_xor(&c, per_chunk)
    }

    fn times(chunks: &[Chunk]) -> Vec<i64> {
        chunks.iter().flat_map(|c| c.stored_values().unwrap()).map(|(t, _)| t / 1000).collect()
    }

    #[test]
    fn one_replica_goes_on_from_chunk_to_chunk_and_gaps_are_filled() {
        let minute = |n: i64| n * 60_000;
        let a = floats((0..10).chain(20..40).map(|n| (minute(n), n as f64)), 120);
        let b = floats((0..40).map(|n| (minute(n) + 17_000, -(n as f64))), 120);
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
            pieces in prop::collection::vec((0..400i64, prop::collection::vec(1..40i64, 1..300)), 1..6)
        ) {
            let mut run: Vec<(usize, Chunk)> = Vec::new();
            for (n, (from, steps)) in pieces.into_iter().enumerate() {
                let times = steps.iter().scan(from, |t, step| { *t += step; Some(*t * 1000) });
                run.extend(floats(times.map(|t| (t, (t % 7 + n as i64) as f64)), 300).into_iter().map(|c| (n, c)));
            }
            run.sort_by_key(|(n, c)| (c.min_time, c.max_time, *n));
            let run: Vec<&(usize, Chunk)> = run.iter().collect();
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
        let a = floats([(1, 1.0)], 120);
        let got = dedup_series(vec![vec![opaque.clone()], a.clone()]).unwrap();
        assert_eq!(got, [a[0].clone(), opaque.clone()]);
        assert_eq!(dedup_series(vec![vec![opaque], floats([(45, 1.0)], 120)]).unwrap_err().0, 0);
    }
}
