//! Writes and reads XOR2 chunks (encoding 4): floats with optional start timestamps.
//!
//! The layout is that of Prometheus 3.11 and later, see `docs/internals/formats/chunk.md`. Unlike in XOR chunks, time and value
//! share one prefix, and a staleness marker has a code of its own and is never the base of the next value.

use koios_model::{Sample, is_stale, stale_nan};

use crate::ChunkError;
use crate::bits::{BitReader, BitSink, BitWriter};
use crate::start_timestamps::StartCoder;
use crate::varint::{unzigzag, zigzag};
use crate::xor_float::XorFloat;

/// Size of the sample count and of the byte for start timestamps.
const HEADER_BYTES: usize = 3;
/// Bits of a delta of delta after a prefix of two, three and four ones.
const DOD_WIDTHS: [u32; 3] = [13, 20, 64];

/// What writer and reader know after a sample.
#[derive(Clone, Debug, Default)]
struct Xor2State {
    count: u16,
    t: i64,
    delta: i64,
    /// The last value that was no staleness marker.
    base: XorFloat,
    stale: bool,
    starts: StartCoder,
}

impl Xor2State {
    fn value(&self) -> f64 {
        if self.stale { stale_nan() } else { self.base.get() }
    }

    fn set_first_value(&mut self, v: f64) {
        self.stale = is_stale(v);
        self.base.bits = if self.stale { 0 } else { v.to_bits() };
    }
}

/// An open XOR2 chunk.
#[derive(Clone, Debug, Default)]
pub struct Xor2Appender {
    /// The samples, without the header.
    bits: BitWriter,
    state: Xor2State,
}

impl Xor2Appender {
    /// Opens an encoded chunk again to append to it.
    ///
    /// # Errors
    /// `ChunkError` when the bytes are not a valid XOR2 chunk.
    pub fn resume(bytes: &[u8]) -> Result<Self, ChunkError> {
        let mut it = Xor2Iter::new(bytes)?;
        it.try_for_each(|sample| sample.map(drop))?;
        it.state.starts.check_resume(usize::from(it.count))?;
        if it.count > 0 {
            it.state.base.resume();
        }
        let own = bytes[HEADER_BYTES..][..it.r.bytes_used()].to_vec();
        Ok(Self { bits: BitWriter::from_bytes(own, it.r.free_bits()), state: it.state })
    }

    /// Number of samples.
    pub fn count(&self) -> u16 {
        self.state.count
    }

    /// Size of the encoded chunk if it were written now, bytes.
    pub fn byte_len(&self) -> usize {
        HEADER_BYTES + self.bits.bytes.len()
    }

    /// Size on the heap, bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bits.bytes.capacity()
    }

    /// Time of the last sample; 0 when there is none.
    pub fn last_time(&self) -> i64 {
        self.state.t
    }

    /// Value of the last sample; 0 when there is none.
    pub fn last_value(&self) -> f64 {
        self.state.value()
    }

    /// The encoded chunk as it is now.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.state.count.to_be_bytes()[..], &[self.state.starts.header], &self.bits.bytes].concat()
    }

    /// Appends a sample with its start timestamp, 0 if unknown. The caller must begin a new chunk before 65,535
    /// samples.
    pub fn append(&mut self, t: i64, v: f64, start: i64) {
        let delta = t.wrapping_sub(self.state.t);
        match (self.state.count, delta.wrapping_sub(self.state.delta)) {
            (0, _) => {
                self.bits.put_uvarint(zigzag(t));
                self.bits.put(v.to_bits(), 64);
                self.state.set_first_value(v);
            }
            (1, _) => {
                self.bits.put_uvarint(delta as u64);
                self.put_value(v);
            }
            (_, 0) if is_stale(v) => self.bits.put(0b11111, 5),
            (_, 0) if v.to_bits() == self.state.base.bits => self.bits.put(0, 1),
            (_, 0) => self.state.base.put_changed(&mut self.bits, v, (0b100, 3), (0b101, 3)),
            (_, dod) => {
                self.put_dod(dod);
                self.put_value(v);
            }
        }
        let s = &mut self.state;
        s.starts.put(&mut self.bits, s.count, s.t, t, start);
        (s.t, s.delta, s.stale) = (t, delta, is_stale(v));
        s.count = s.count.checked_add(1).expect("BUG: more than 65,535 samples in one chunk");
    }

    fn put_dod(&mut self, dod: i64) {
        for (ones, width) in (2u32..).zip(DOD_WIDTHS) {
            let low = dod as u64 & (u64::MAX >> (64 - width));
            if sign_extended(low, width) == dod {
                self.bits.put((2 << ones) - 2, ones + 1);
                return self.bits.put(low, width);
            }
        }
    }

    fn put_value(&mut self, v: f64) {
        if is_stale(v) {
            self.bits.put(0b111, 3);
        } else if v.to_bits() == self.state.base.bits {
            self.bits.put(0, 1);
        } else {
            self.state.base.put_changed(&mut self.bits, v, (0b10, 2), (0b110, 3));
        }
    }
}

/// The number that `width` bits are in two's complement.
fn sign_extended(bits: u64, width: u32) -> i64 {
    ((bits << (64 - width)) as i64) >> (64 - width)
}

/// Iterator over the samples of an XOR2 chunk, each with its start timestamp. Ends after the first error. The
/// encoding allows times in any order; `Chunk::read` checks that they ascend.
#[derive(Clone, Debug)]
pub struct Xor2Iter<'a> {
    r: BitReader<'a>,
    state: Xor2State,
    count: u16,
    bytes: usize,
}

impl<'a> Xor2Iter<'a> {
    /// Starts decoding.
    ///
    /// # Errors
    /// `ChunkError::Short` when the header is incomplete.
    pub fn new(bytes: &'a [u8]) -> Result<Self, ChunkError> {
        let Some((&[high, low, starts], body)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Err(ChunkError::Short { sample: 0, count: 0, bytes: bytes.len() });
        };
        let state = Xor2State { starts: StartCoder::new(starts), ..Xor2State::default() };
        Ok(Self {
            r: BitReader::new(body),
            state,
            count: u16::from_be_bytes([high, low]),
            bytes: bytes.len(),
        })
    }

    #[inline]
    fn take_sample(&mut self) -> Result<(), &'static str> {
        const TOO_LONG: &str = "time does not fit 64 bits";
        self.state.stale = false;
        match self.state.count {
            0 => {
                self.state.delta = unzigzag(self.r.take_uvarint().ok_or(TOO_LONG)?);
                self.state.set_first_value(f64::from_bits(self.r.take(64)));
            }
            1 => {
                self.state.delta = self.r.take_uvarint().ok_or(TOO_LONG)? as i64;
                self.take_value()?;
            }
            _ => match self.r.take_ones(5) {
                0 => {}
                1 => {
                    let new_window = self.r.take(1) == 1;
                    self.state.base.take_changed(&mut self.r, new_window)?;
                }
                5 => self.state.stale = true,
                ones => {
                    let width = DOD_WIDTHS[ones as usize - 2];
                    self.state.delta =
                        self.state.delta.wrapping_add(sign_extended(self.r.take(width), width));
                    self.take_value()?;
                }
            },
        }
        let s = &mut self.state;
        let previous = s.t;
        s.t = previous.wrapping_add(s.delta);
        s.starts.take(&mut self.r, usize::from(s.count), previous, s.t)
    }

    #[inline]
    fn take_value(&mut self) -> Result<(), &'static str> {
        match self.r.take_ones(3) {
            0 => {}
            3 => self.state.stale = true,
            ones => self.state.base.take_changed(&mut self.r, ones == 2)?,
        }
        Ok(())
    }
}

impl Iterator for Xor2Iter<'_> {
    type Item = Result<(Sample, i64), ChunkError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (sample, count) = (usize::from(self.state.count), usize::from(self.count));
        if sample == count {
            return None;
        }
        let read = match self.take_sample() {
            _ if self.r.overrun() => Err(ChunkError::Short { sample, count, bytes: self.bytes }),
            Err(what) => Err(ChunkError::Damaged { sample, what }),
            Ok(()) => Ok((Sample { t: self.state.t, v: self.state.value() }, self.state.starts.start)),
        };
        self.state.count = if read.is_ok() { self.state.count + 1 } else { self.count };
        Some(read)
    }
}

/// Calls `f` with every sample and its start timestamp. Times that do not ascend are damage.
pub(crate) fn for_each(bytes: &[u8], mut f: impl FnMut(Sample, i64)) -> Result<(), ChunkError> {
    let mut previous = None;
    for (sample, read) in Xor2Iter::new(bytes)?.enumerate() {
        let (s, start) = read?;
        if previous.replace(s.t) >= Some(s.t) {
            return Err(ChunkError::Damaged { sample, what: "time does not ascend" });
        }
        f(s, start);
    }
    Ok(())
}
