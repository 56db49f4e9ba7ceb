//! Writes XOR chunks: delta-of-delta timestamps and XORed values.
//!
//! The layout is Prometheus' (`tsdb/docs/format/chunks.md`), which follows Pelkonen et al., "Gorilla: a fast,
//! scalable, in-memory time series database", VLDB 2015, with wider timestamp classes. An open chunk keeps the sample
//! count apart from its bits, so that an append changes only their end.

use crate::bits::{BitSink, WordWriter};
use crate::open_bits::OpenBits;
use crate::varint::{get_varint, put_varint, zigzag};
use crate::xor_float::{Prefix, XorFloat};
use crate::{ChunkError, XorIter};

/// Size of the header: the big-endian sample count.
pub(crate) const XOR_HEADER_BYTES: usize = 2;
/// Maximum size of a sample: ten bytes of time, 13 + 64 bits of value.
const SAMPLE_BYTES_MAX: usize = 20;
/// `XorAppender::gather` leaves room for about this many samples.
const ROOM_SAMPLES: usize = 8;
/// Bits of a delta of deltas after a prefix of one, two, three and four ones.
pub(crate) const DOD_WIDTHS: [u32; 4] = [14, 17, 20, 64];

/// What writer and reader know after a sample.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct XorState {
    pub(crate) t: i64,
    pub(crate) delta: i64,
    pub(crate) value: XorFloat,
    pub(crate) count: u16,
}

impl XorState {
    /// Writes the next sample.
    #[inline(always)]
    fn put(&mut self, w: &mut impl BitSink, t: i64, v: f64) {
        if self.count >= 2 {
            self.put_later(w, t, v);
        } else {
            if self.count == 0 {
                w.put_uvarint(zigzag(t));
                self.value.put_raw(w, v);
            } else {
                self.delta = t.wrapping_sub(self.t);
                w.put_uvarint(self.delta as u64);
                self.value.put_after(w, (0, 0), v);
            }
            self.t = t;
        }
        self.count = self.count.checked_add(1).expect("BUG: more than 65,535 samples in one chunk");
    }

    /// Writes a sample after the second one, without counting it.
    #[inline(always)]
    fn put_later(&mut self, w: &mut impl BitSink, t: i64, v: f64) {
        let delta = t.wrapping_sub(self.t);
        let dod = delta.wrapping_sub(self.delta);
        (self.t, self.delta) = (t, delta);
        if dod == 0 {
            return self.value.put_after(w, (0, 1), v);
        }
        let time = dod_class(dod, 1).or_else(|| dod_class(dod, 2)).or_else(|| dod_class(dod, 3));
        if time.is_none() {
            w.put(0b1111, 4);
            w.put(dod as u64, 64);
        }
        self.value.put_after(w, time.unwrap_or_default(), v);
    }
}

/// The bits of a delta of deltas after a prefix of so many ones, if it fits.
#[inline(always)]
fn dod_class(dod: i64, ones: u32) -> Option<Prefix> {
    let width = DOD_WIDTHS[ones as usize - 1];
    // The range of the classes is shifted by one against two's complement: the bit pattern 10…0 is positive.
    let fits = dod.wrapping_add((1 << (width - 1)) - 1) >> width == 0;
    fits.then_some((((2 << ones) - 2) << width | dod as u64 & ((1 << width) - 1), ones + 1 + width))
}

/// An open XOR chunk.
#[derive(Debug, Default)]
pub struct XorAppender {
    bits: OpenBits,
    state: XorState,
}

impl XorAppender {
    /// Creates an empty chunk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens an encoded chunk again to append to it. Bytes after the last sample are removed.
    ///
    /// # Errors
    /// `ChunkError` when the bytes are not a valid XOR chunk.
    pub fn resume(bytes: &[u8]) -> Result<Self, ChunkError> {
        let mut it = XorIter::new(bytes)?;
        it.try_for_each(|sample| sample.map(drop))?;
        let used = &bytes[XOR_HEADER_BYTES..][..it.r.bytes_used()];
        Ok(Self { bits: OpenBits::from_bytes(used, it.r.free_bits()), state: it.state })
    }

    /// Appends what `from_state` needs beside the encoded chunk: `varint` last interval, the last value in 8 bytes, its
    /// window in 3, and the number of unused bits in the last byte.
    pub fn put_state(&self, out: &mut Vec<u8>) {
        put_varint(out, self.state.delta);
        out.extend(self.state.value.to_bytes());
        out.push(self.bits.free());
    }

    /// Like `resume`, without decoding the samples. `None` when `state` is not of `put_state`.
    pub fn from_state(bytes: &[u8], last_time: i64, mut state: &[u8]) -> Option<Self> {
        let (count, delta) = (u16::from_be_bytes(*bytes.first_chunk()?), get_varint(&mut state)?);
        let (value, &[free @ 0..8]) = state.split_first_chunk()? else { return None };
        let state = XorState { t: last_time, delta, value: XorFloat::from_bytes(*value)?, count };
        (count > 0).then(|| Self { bits: OpenBits::from_bytes(&bytes[XOR_HEADER_BYTES..], free), state })
    }

    /// Number of samples, at most 65,535.
    #[inline]
    pub fn count(&self) -> u16 {
        self.state.count
    }

    /// Size of the encoded chunk if it were written now, bytes.
    #[inline]
    pub fn byte_len(&self) -> usize {
        XOR_HEADER_BYTES + self.bits.byte_len()
    }

    /// The encoded chunk as it is now.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.byte_len());
        self.copy_to(&mut bytes);
        bytes
    }

    /// Appends the encoded chunk as it is now to `out`.
    #[inline]
    pub fn copy_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.state.count.to_be_bytes());
        self.bits.copy_to(out);
    }

    /// Size on the heap, bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bits.heap_bytes()
    }

    /// Time of the last sample; 0 when there is none.
    #[inline]
    pub fn last_time(&self) -> i64 {
        self.state.t
    }

    /// Value of the last sample; 0 when there is none.
    pub fn last_value(&self) -> f64 {
        self.state.value.get()
    }

    /// Prefetches the end of the bytes, for an append.
    #[inline]
    pub fn prefetch(&self) {
        self.bits.prefetch_end();
    }

    /// Like `prefetch`, for a reader.
    #[inline]
    pub fn prefetch_all(&self) {
        self.bits.prefetch_all();
    }

    /// Appends one sample. Times must ascend, and the caller must start a new chunk before 65,535 samples.
    #[inline]
    pub fn append(&mut self, t: i64, v: f64) {
        self.state.put(&mut self.bits, t, v);
    }

    /// Whether a further sample may need an allocation.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.bits.is_full()
    }

    /// Moves chunks to one allocation, in which each has room for its next samples. It is freed when all have left it.
    pub fn gather<'a>(chunks: impl Iterator<Item = &'a mut Self>) {
        let mut all = Vec::with_capacity(chunks.size_hint().1.unwrap_or(0));
        all.extend(chunks.map(|chunk| {
            let room = chunk.byte_len() * ROOM_SAMPLES / usize::from(chunk.count().max(1));
            (&mut chunk.bits, room)
        }));
        OpenBits::gather(&mut all);
    }
}

/// Encodes whole chunks, one after the other in the same buffer.
#[derive(Debug, Default)]
pub struct XorEncoder {
    bytes: Vec<u8>,
}

impl XorEncoder {
    /// Encodes these samples, at most 65,535, into one chunk. The bytes are valid until the next call.
    pub fn encode(&mut self, times: &[i64], values: &[f64]) -> &[u8] {
        let values = &values[..times.len()];
        let room = XOR_HEADER_BYTES + times.len() * SAMPLE_BYTES_MAX + 8;
        if self.bytes.len() < room {
            self.bytes.resize(room, 0);
        }
        let (header, body) = self.bytes.split_at_mut(XOR_HEADER_BYTES);
        let (mut bits, mut state) = (WordWriter::new(body), XorState::default());
        let count = u16::try_from(times.len()).expect("BUG: more than 65,535 samples in one chunk");
        for (&t, &v) in times.iter().zip(values).take(2) {
            state.put(&mut bits, t, v);
        }
        for i in 2..times.len() {
            state.put_later(&mut bits, times[i], values[i]);
        }
        header.copy_from_slice(&count.to_be_bytes());
        let len = XOR_HEADER_BYTES + bits.finish();
        &self.bytes[..len]
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden_state() {
        let (mut chunk, mut state) = (XorAppender::new(), Vec::new());
        [(1000, 1.0), (1015, 1.5)].into_iter().for_each(|(t, v)| chunk.append(t, v));
        chunk.put_state(&mut state);
        assert_eq!(state, [30, 0, 0, 0, 0, 0, 0, 0xf8, 0x3f, 12, 51, 1, 2]);
        assert!(
            (0..state.len())
                .all(|len| XorAppender::from_state(&chunk.to_bytes(), 1015, &state[..len]).is_none())
        );
    }

    proptest! {
        #[test]
        fn no_state_makes_an_append_panic(bytes in vec(any::<u8>(), 0..9), state in vec(0..70u8, 13), v in any::<f64>()) {
            let state = [&state[..12], &[state[12] % 9]].concat();
            if let Some(mut chunk) = XorAppender::from_state(&bytes, 0, &state).filter(|chunk| chunk.count() < u16::MAX) {
                chunk.append(1, v);
                prop_assert!(chunk.byte_len() >= bytes.len());
            }
        }
    }
}
