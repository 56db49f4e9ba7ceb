//! Merges overlapping float chunks: decodes them into columns, merges these, and encodes the result.
//!
//! A run is a sequence of chunks that do not overlap each other. New chunks are decoded and compared at once, so that
//! verifying the block need not decode them. A source chunk that has exactly the resulting samples is reused. Memory:
//! the samples of one group of overlapping chunks, for each run and for the result.

use koios_chunk::replicas::{penalty, wins};
use koios_chunk::{Chunk, ChunkError, Encoding, XorEncoder, decode_xor};
use koios_model::{ReplicaSlot, SampleColumns};

use crate::series_merge::{PartError, Piece, SAMPLES_PER_CHUNK};

/// Merges runs, and reuses its buffers.
#[derive(Default)]
pub(crate) struct FloatMerger {
    /// The first `used` are in use; the others keep their allocations.
    lanes: Vec<FloatRun>,
    used: usize,
    kept: SampleColumns,
    /// The runs of one slot, merged.
    united: SampleColumns,
    /// Scratch space for merging and verifying.
    spare: SampleColumns,
    encoder: XorEncoder,
}

#[derive(Default)]
struct FloatRun {
    slot: Option<ReplicaSlot>,
    samples: SampleColumns,
    chunks: Vec<Chunk>,
    /// The first chunk that may be taken as it is, and its first sample.
    next: (usize, usize),
}

impl FloatMerger {
    /// Removes all runs.
    pub(crate) fn clear(&mut self) {
        self.used = 0;
    }

    /// Decodes chunks that do not overlap as the next run.
    pub(crate) fn add_run(&mut self, pieces: &[Piece<'_>]) -> Result<(), PartError> {
        if self.used == self.lanes.len() {
            self.lanes.push(FloatRun::default());
        }
        let lane = &mut self.lanes[self.used];
        self.used += 1;
        lane.samples.clear();
        lane.chunks.clear();
        lane.chunks.extend(pieces.iter().map(|piece| piece.chunk.clone()));
        (lane.next, lane.slot) = ((0, 0), pieces.first().map(|piece| piece.slot));
        pieces.iter().try_for_each(|piece| {
            decode_xor(&piece.chunk.data, &mut lane.samples).map_err(|e| piece.error(e))
        })
    }

    /// Keeps each timestamp once, with the preferred value; of equal values, that of the earlier run. The runs must have
    /// been added in the order of their slots.
    pub(crate) fn merge_runs(&mut self, up: bool) {
        let Self { lanes, used, kept, united, spare, .. } = self;
        kept.clear();
        for runs in lanes[..*used].chunk_by(|a, b| a.slot == b.slot) {
            for (i, run) in runs[1..].iter().enumerate() {
                merge_two(if i == 0 { &runs[0].samples } else { united }, (0, &run.samples), up, spare);
                std::mem::swap(united, spare);
            }
            merge_two(kept, (1, if runs.len() == 1 { &runs[0].samples } else { united }), up, spare);
            std::mem::swap(kept, spare);
        }
    }

    /// Deduplicates by penalty. Each run is a replica, in the order of their first samples.
    pub(crate) fn deduplicate(&mut self) {
        let lanes = &self.lanes[..self.used];
        let kept = &mut self.kept;
        kept.clear();
        if let [a, b] = lanes {
            // Switches between replicas are rare, so samples are copied in ranges.
            let mut take = |first: bool, run: &std::ops::Range<usize>| {
                let from = if first { &a.samples } else { &b.samples };
                kept.times.extend_from_slice(&from.times[run.clone()]);
                kept.values.extend_from_slice(&from.values[run.clone()]);
            };
            let (mut of_first, mut run) = (true, 0..0);
            penalty::dedup_two(&a.samples.times, &b.samples.times, |first, i| {
                if first != of_first || i != run.end {
                    take(of_first, &run);
                    (of_first, run) = (first, i..i);
                }
                run.end += 1;
            });
            return take(of_first, &run);
        }
        penalty::dedup_parts(lanes.iter().map(|lane| &lane.samples.times[..]), |lane, at| {
            kept.push(lanes[lane].samples.times[at], lanes[lane].samples.values[at]);
        });
    }

    /// Encodes the result and appends its chunks.
    ///
    /// # Errors
    /// `ChunkError::Damaged` when a new chunk does not decode to its samples: times do not ascend, or memory is faulty.
    pub(crate) fn encode(&mut self, out: &mut Vec<Chunk>) -> Result<(), ChunkError> {
        let per_chunk = usize::from(SAMPLES_PER_CHUNK);
        for (times, values) in self.kept.times.chunks(per_chunk).zip(self.kept.values.chunks(per_chunk)) {
            if let Some(chunk) = self.lanes[..self.used].iter_mut().find_map(|l| l.chunk_of(times, values)) {
                out.push(chunk);
                continue;
            }
            let data = self.encoder.encode(times, values);
            self.spare.clear();
            decode_xor(data, &mut self.spare)?;
            if self.spare.times != times || !same_values(&self.spare.values, values) {
                return Err(OTHER);
            }
            let (min_time, max_time) = (times[0], times[times.len() - 1]);
            out.push(Chunk { min_time, max_time, encoding: Encoding::Xor, data: data.to_vec().into() });
        }
        Ok(())
    }
}

impl FloatRun {
    /// The chunk that has exactly these samples. Asked in the order of time.
    fn chunk_of(&mut self, times: &[i64], values: &[f64]) -> Option<Chunk> {
        let (mut at, mut first) = self.next;
        let begins = |chunk: &&Chunk| chunk.min_time < times[0];
        while let Some(passed) = self.chunks.get(at).filter(begins) {
            first += passed.sample_count()?;
            at += 1;
        }
        self.next = (at, first);
        let chunk =
            self.chunks.get(at).filter(|c| c.min_time == times[0] && c.max_time == times[times.len() - 1])?;
        let all = first..first + times.len();
        let same = chunk.sample_count() == Some(times.len())
            && self.samples.times.get(all.clone()) == Some(times)
            && same_values(self.samples.values.get(all)?, values);
        same.then(|| chunk.clone())
    }
}

/// Checks that new float chunks decode and have the right time range. Histograms are checked when the block is
/// verified.
///
/// # Errors
/// `ChunkError`.
pub(crate) fn verify_encoded(chunks: &[Chunk]) -> Result<(), ChunkError> {
    let mut samples = SampleColumns::default();
    for chunk in chunks.iter().filter(|c| c.encoding.holds_floats()) {
        samples.clear();
        chunk.read(i64::MIN, i64::MAX, &mut samples)?;
        if samples.times.first().zip(samples.times.last()) != Some((&chunk.min_time, &chunk.max_time)) {
            return Err(OTHER);
        }
    }
    Ok(())
}

const OTHER: ChunkError =
    ChunkError::Damaged { sample: 0, what: "a new chunk does not say what it was made of" };

/// Bit for bit.
fn same_values(a: &[f64], b: &[f64]) -> bool {
    // No early exit, so that the loop is vectorized.
    a.len() == b.len() && a.iter().zip(b).fold(0, |differ, (a, b)| differ | (a.to_bits() ^ b.to_bits())) == 0
}

/// Merges two runs, with each timestamp once. `b` comes with 1 if its slot is higher, otherwise with 0.
fn merge_two(a: &SampleColumns, (higher, b): (u8, &SampleColumns), up: bool, out: &mut SampleColumns) {
    let room = a.len() + b.len();
    if out.times.len() < room {
        out.times.resize(room, 0);
        out.values.resize(room, 0.0);
    }
    let (times, values) = (&mut out.times[..room], &mut out.values[..room]);
    let (mut i, mut j, mut n) = (0, 0, 0);
    while let (Some(&ta), Some(&tb)) = (a.times.get(i), b.times.get(j)) {
        let (va, vb) = (a.values[i], b.values[j]);
        let takes_b = tb < ta
            || (tb == ta
                && va.to_bits() != vb.to_bits()
                && wins((ReplicaSlot(higher), vb), (ReplicaSlot(0), va), up));
        times[n] = ta.min(tb);
        values[n] = if takes_b { vb } else { va };
        n += 1;
        i += usize::from(ta <= tb);
        j += usize::from(tb <= ta);
    }
    for (rest, from) in [(a, i), (b, j)] {
        let more = rest.len() - from;
        times[n..n + more].copy_from_slice(&rest.times[from..]);
        values[n..n + more].copy_from_slice(&rest.values[from..]);
        n += more;
    }
    out.times.truncate(n);
    out.values.truncate(n);
}
