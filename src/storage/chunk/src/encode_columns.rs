//! Encodes decoded samples, floats and histograms in any order, into chunks.
//!
//! Used after samples were clipped, merged or deleted. Histograms are float histograms here. Invariant: decoding
//! the chunks gives the same columns, except that counter reset hints may be lost.

use koios_model::SampleColumns;

use crate::{Chunk, ChunkError, ChunkPacker, Encoding, StoredSample, XorEncoder};

/// Encodes columns into chunks of at most `per_chunk` samples. A new chunk also begins at every change between
/// floats and histograms, and where histograms cannot be in the same chunk. Only start timestamps lead to the
/// encodings 4 to 6.
pub fn encode(samples: &SampleColumns, per_chunk: usize) -> Vec<Chunk> {
    if samples.histograms.is_none() && samples.starts.is_none() {
        return encode_xor(samples, per_chunk);
    }
    let mut packer = ChunkPacker::new(u16::try_from(per_chunk).unwrap_or(u16::MAX));
    for (i, s) in samples.iter().enumerate() {
        match samples.histogram(i) {
            Some(h) => packer.push_float_histogram(s.t, h, samples.start(i)),
            None => packer.push_float(s.t, s.v, samples.start(i)),
        }
    }
    packer.finish()
}

/// Encodes the times and values of columns into XOR chunks of at most `per_chunk` samples.
pub fn encode_xor(samples: &SampleColumns, per_chunk: usize) -> Vec<Chunk> {
    let (per_chunk, mut encoder) = (per_chunk.clamp(1, usize::from(u16::MAX)), XorEncoder::default());
    let chunk = |(times, values): (&[i64], &[f64])| Chunk {
        min_time: times[0],
        max_time: times[times.len() - 1],
        encoding: Encoding::Xor,
        data: encoder.encode(times, values).to_vec().into(),
    };
    samples.times.chunks(per_chunk).zip(samples.values.chunks(per_chunk)).map(chunk).collect()
}

/// Like `encode_xor`, for pairs of time and value.
pub fn encode_floats(samples: impl IntoIterator<Item = (i64, f64)>, per_chunk: usize) -> Vec<Chunk> {
    let (times, values) = samples.into_iter().unzip();
    encode_xor(&SampleColumns { times, values, ..SampleColumns::default() }, per_chunk)
}

impl Chunk {
    /// Removes the samples for which `keep` is false. The encoding stays. Returns one chunk as a rule, and none
    /// when no sample is left.
    ///
    /// # Errors
    /// `ChunkError` when the chunk does not decode, also `Unsupported`.
    pub fn retain(&self, keep: impl Fn(i64) -> bool) -> Result<Vec<Self>, ChunkError> {
        match self.encoding {
            Encoding::Aggregate => self.retain_aggregates(&keep),
            Encoding::Xor => {
                let mut all = SampleColumns::default();
                self.read(i64::MIN, i64::MAX, &mut all)?;
                Ok(encode_floats(all.iter().map(|s| (s.t, s.v)).filter(|(t, _)| keep(*t)), usize::MAX))
            }
            encoding => {
                let mut packer = ChunkPacker::keeping(encoding);
                for s in StoredSample::decode(encoding, &self.data)?.iter().filter(|s| keep(s.t)) {
                    packer.push_with_start(s.t, &s.v, s.start);
                }
                Ok(packer.finish())
            }
        }
    }
}
