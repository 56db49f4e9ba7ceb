//! Out-of-order samples of one series: samples that arrived when the series already had a newer one.
//!
//! The newest of them stay in a sorted buffer; when it is full they are packed into chunks. From time to time
//! the chunks are sorted and merged. So memory stays near that of ordinary chunks, and look-ups stay short.
//! Samples that a running reader may not see are never packed together with samples that it may see. This
//! module does not write the WAL and does not decide whether a sample is still accepted. Invariants: there is
//! one sample per time; the first `sorted` chunks ascend without overlap; a series without such samples has no
//! `OutOfOrderSamples`.

use koios_chunk::{Chunk, ChunkError};

use super::closed_chunk::ClosedChunk;
use super::isolation::VisibleBatches;
use super::repack::{TimedValue, encode_chunks, samples_of};
use super::series::ChunkRule;
use crate::types::HeadValue;

/// Samples in the buffer (Prometheus' `DefaultOutOfOrderCapMax`).
const BUFFER_MAX: usize = 32;
/// Unsorted chunks after which all chunks are sorted.
const UNSORTED_MAX: usize = 8;

#[derive(Debug)]
struct OutOfOrderSample {
    t: i64,
    /// The batch that added the sample.
    batch: u64,
    v: HeadValue,
}

#[derive(Debug)]
struct OutOfOrderChunk {
    chunk: ClosedChunk,
    /// A reader sees the chunk if it sees this batch.
    batch: u64,
}

/// A series' out-of-order samples.
#[derive(Debug, Default)]
pub(crate) struct OutOfOrderSamples {
    buffer: Vec<OutOfOrderSample>,
    packed: Vec<OutOfOrderChunk>,
    sorted: usize,
    /// Samples that have come in order since the last of these.
    pub(super) samples_since: u64,
}

/// The batch that is being added, and the newest batch that every running reader sees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchVisibility {
    pub(crate) batch: u64,
    pub(crate) seen_by_all: u64,
}

impl BatchVisibility {
    pub(crate) fn new(batch: u64, oldest_reader: u64) -> Self {
        Self { batch, seen_by_all: oldest_reader.min(batch.saturating_sub(1)) }
    }
}

/// Packs samples into closed chunks.
fn packed(samples: &[TimedValue], batch: u64, rule: ChunkRule) -> impl Iterator<Item = OutOfOrderChunk> {
    encode_chunks(samples, rule)
        .into_iter()
        .filter_map(move |c| Some(OutOfOrderChunk { chunk: ClosedChunk::from_chunk(&c)?, batch }))
}

impl OutOfOrderSamples {
    /// Whether there is a sample at this time. A chunk that does not decode counts as empty here; reading it
    /// reports the error.
    pub(crate) fn contains(&self, t: i64) -> bool {
        let holds = |p: &OutOfOrderChunk| p.chunk.has(t);
        if self.buffer.binary_search_by_key(&t, |s| s.t).is_ok() {
            return true;
        }
        let (sorted, rest) = self.packed.split_at(self.sorted);
        let at = sorted.partition_point(|p| p.chunk.max_time() < t);
        sorted.get(at).is_some_and(holds) || rest.iter().any(holds)
    }

    /// Adds a sample. There must be none at its time.
    pub(crate) fn insert(&mut self, t: i64, v: HeadValue, who: BatchVisibility, rule: ChunkRule) {
        self.samples_since = 0;
        let at = self.buffer.partition_point(|s| s.t < t);
        if self.buffer.len() == self.buffer.capacity() {
            self.buffer.reserve_exact(8);
        }
        self.buffer.insert(at, OutOfOrderSample { t, batch: who.batch, v });
        if self.buffer.len() >= BUFFER_MAX {
            self.pack_buffer(who, rule);
        }
    }

    /// Packs the samples that all readers see. Packs those of this batch too when they fill a chunk of their
    /// own.
    fn pack_buffer(&mut self, who: BatchVisibility, rule: ChunkRule) {
        let own = self.buffer.iter().filter(|s| s.batch == who.batch).count();
        let (mut seen, mut new, mut kept) = (Vec::new(), Vec::new(), Vec::new());
        for s in self.buffer.drain(..) {
            if s.batch <= who.seen_by_all {
                seen.push((s.t, s.v));
            } else if s.batch == who.batch && own >= BUFFER_MAX / 2 {
                new.push((s.t, s.v));
            } else {
                kept.push(s);
            }
        }
        kept.shrink_to_fit();
        self.buffer = kept;
        self.packed.extend(packed(&seen, 0, rule));
        self.packed.extend(packed(&new, who.batch, rule));
        let unsorted = self.packed.len() - self.sorted;
        if unsorted > UNSORTED_MAX.max(self.sorted) {
            self.sort_chunks(who.seen_by_all, rule);
        }
    }

    /// Sorts the chunks that all readers see. A chunk that does not decode stays unsorted.
    fn sort_chunks(&mut self, seen_by_all: u64, rule: ChunkRule) {
        let (mut all, mut rest): (Vec<TimedValue>, Vec<OutOfOrderChunk>) = Default::default();
        for p in self.packed.drain(..) {
            match p.chunk.samples() {
                Ok(samples) if p.batch <= seen_by_all => all.extend(samples),
                _ => rest.push(p),
            }
        }
        all.sort_by_key(|(t, _)| *t);
        self.packed.extend(packed(&all, 0, rule));
        self.sorted = self.packed.len();
        self.packed.append(&mut rest);
    }

    /// The samples within a range that a reader of these batches may see, sorted by time.
    ///
    /// # Errors
    /// `ChunkError` when a chunk does not decode.
    pub(crate) fn read(
        &self,
        mint: i64,
        maxt: i64,
        sees: VisibleBatches,
    ) -> Result<Vec<TimedValue>, ChunkError> {
        let mut out = Vec::new();
        for p in self.packed.iter().filter(|p| sees.contains(p.batch) && p.chunk.overlaps(mint, maxt)) {
            out.extend(p.chunk.samples()?.into_iter().filter(|(t, _)| (mint..=maxt).contains(t)));
        }
        let from = self.buffer.partition_point(|s| s.t < mint);
        let open = self.buffer[from..].iter().take_while(|s| s.t <= maxt).filter(|s| sees.contains(s.batch));
        out.extend(open.map(|s| (s.t, s.v.clone())));
        out.sort_by_key(|(t, _)| *t);
        Ok(out)
    }

    pub(super) fn is_seen_by_all(&self, who: BatchVisibility) -> bool {
        let mut batches = self.buffer.iter().map(|s| s.batch).chain(self.packed.iter().map(|p| p.batch));
        batches.all(|batch| batch <= who.seen_by_all)
    }

    pub(crate) fn overlaps(&self, mint: i64, maxt: i64) -> bool {
        self.packed.iter().any(|p| p.chunk.overlaps(mint, maxt))
            || self.buffer.iter().any(|s| (mint..=maxt).contains(&s.t))
    }

    pub(crate) fn first_time(&self) -> Option<i64> {
        let packed = self.packed.iter().map(|p| p.chunk.min_time).min();
        packed.into_iter().chain(self.buffer.first().map(|s| s.t)).min()
    }

    pub(crate) fn chunk_count(&self) -> usize {
        self.packed.len() + usize::from(!self.buffer.is_empty())
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<Self>()
            + self.packed.capacity() * size_of::<OutOfOrderChunk>()
            + self.packed.iter().map(|p| p.chunk.heap_bytes()).sum::<usize>()
            + self.buffer.capacity() * size_of::<OutOfOrderSample>()
            + self.buffer.iter().map(|s| s.v.heap_bytes()).sum::<usize>()
    }

    /// All samples as chunks in any order, for a checkpoint.
    pub(crate) fn all_chunks(&self, rule: ChunkRule) -> Vec<Chunk> {
        let open: Vec<TimedValue> = self.buffer.iter().map(|s| (s.t, s.v.clone())).collect();
        self.packed.iter().map(|p| p.chunk.to_chunk()).chain(encode_chunks(&open, rule)).collect()
    }

    /// Adds the chunks of a checkpoint.
    ///
    /// # Errors
    /// `ChunkError` when a chunk does not decode or spans too much time.
    pub(crate) fn restore(&mut self, chunks: &[Chunk], rule: ChunkRule) -> Result<(), ChunkError> {
        for c in chunks {
            samples_of(c.encoding, &c.data)?;
            let damaged = ChunkError::Damaged { sample: 0, what: "chunk spans too much time" };
            self.packed.push(OutOfOrderChunk { chunk: ClosedChunk::from_chunk(c).ok_or(damaged)?, batch: 0 });
        }
        if self.packed.len() > UNSORTED_MAX {
            self.sort_chunks(0, rule);
        }
        Ok(())
    }

    /// Removes the samples within a range. Returns whether any are left.
    ///
    /// # Errors
    /// `ChunkError` when a chunk that must be shortened does not decode. Nothing is changed then.
    pub(crate) fn remove(&mut self, mint: i64, maxt: i64, rule: ChunkRule) -> Result<bool, ChunkError> {
        let stays = |t: i64| t < mint || t > maxt;
        let mut kept: Vec<Option<Vec<TimedValue>>> = Vec::with_capacity(self.packed.len());
        for p in &self.packed {
            let within = mint <= p.chunk.min_time && p.chunk.max_time() <= maxt;
            let rest = || -> Result<Vec<TimedValue>, ChunkError> {
                let samples = if within { Vec::new() } else { p.chunk.samples()? };
                Ok(samples.into_iter().filter(|(t, _)| stays(*t)).collect())
            };
            kept.push(p.chunk.overlaps(mint, maxt).then(rest).transpose()?);
        }
        if kept.iter().any(Option::is_some) {
            let (mut out, mut sorted) = (Vec::new(), 0);
            for (i, (p, kept)) in std::mem::take(&mut self.packed).into_iter().zip(kept).enumerate() {
                match kept {
                    None => out.push(p),
                    Some(samples) => out.extend(packed(&samples, p.batch, rule)),
                }
                if i < self.sorted {
                    sorted = out.len();
                }
            }
            out.shrink_to_fit();
            (self.packed, self.sorted) = (out, sorted);
        }
        self.buffer.retain(|s| stays(s.t));
        Ok(!self.buffer.is_empty() || !self.packed.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: ChunkRule = ChunkRule { range_ms: 1 << 30, samples: 120, xor2: false, histograms_st: false };

    fn times(late: &OutOfOrderSamples, upto: u64) -> Vec<i64> {
        late.read(i64::MIN, i64::MAX, VisibleBatches::upto(upto))
            .unwrap()
            .into_iter()
            .map(|(t, _)| t)
            .collect()
    }

    #[test]
    fn many_in_any_order_stay_small_and_found() {
        let mut late = OutOfOrderSamples::default();
        let mut all: Vec<i64> = (0..5000i64).map(|i| i * 7919 % 5003).collect();
        for (i, &t) in all.iter().enumerate() {
            assert!(!late.contains(t));
            late.insert(t, HeadValue::Float(1.0), BatchVisibility::new(i as u64 + 1, u64::MAX), RULE);
            assert!(late.contains(t));
        }
        all.sort_unstable();
        assert_eq!(times(&late, u64::MAX), all);
        assert!(late.packed.len() < 120 && late.heap_bytes() < 40_000, "{} bytes", late.heap_bytes());
        assert!(!late.contains(-1) && !late.contains(5003) && late.first_time() == all.first().copied());
        assert_eq!(late.read(100, 103, VisibleBatches::ALL).unwrap().len(), 4);
    }

    #[test]
    fn readers_see_what_was_there_when_they_began() {
        let mut late = OutOfOrderSamples::default();
        for batch in 1..=5u64 {
            let who = BatchVisibility::new(batch, 2);
            (0..40).for_each(|i| late.insert(i * 10 + batch as i64, HeadValue::Float(0.0), who, RULE));
        }
        for upto in 2..=5u64 {
            assert_eq!(times(&late, upto).len(), 40 * upto as usize, "reader of {upto}");
            assert!(times(&late, upto).iter().all(|t| t % 10 <= upto as i64));
        }
    }

    #[test]
    fn a_long_batch_of_one_series_is_packed_while_it_comes() {
        let mut late = OutOfOrderSamples::default();
        let who = BatchVisibility::new(7, 3);
        (0..10_000).for_each(|t| late.insert(t, HeadValue::Float(0.0), who, RULE));
        assert!(late.buffer.len() < BUFFER_MAX);
        assert_eq!((times(&late, 6).len(), times(&late, 7).len()), (0, 10_000));
    }

    #[test]
    fn forgets_from_chunks_and_buffer() {
        let mut late = OutOfOrderSamples::default();
        for t in 0..100 {
            late.insert(t, HeadValue::Float(0.0), BatchVisibility::new(t as u64 + 1, u64::MAX), RULE);
        }
        assert!(late.remove(20, 30, RULE).unwrap());
        assert_eq!(times(&late, u64::MAX).len(), 89);
        assert!(late.remove(i64::MIN, 97, RULE).unwrap());
        assert_eq!(times(&late, u64::MAX), [98, 99]);
        let mut again = OutOfOrderSamples::default();
        again.restore(&late.all_chunks(RULE), RULE).unwrap();
        assert_eq!(times(&again, 0), [98, 99]);
        assert!(!late.remove(0, 200, RULE).unwrap());
        assert_eq!(late.chunk_count(), 0);
    }
}
