//! Decodes whole XOR chunks into columns, optimised for speed.
//!
//! `decode_usual` checks the times only where their interval changes, and the length only at the end. It leaves a
//! chunk that is damaged, or has extreme times, to `XorIter`. Invariant: the result is exactly that of `XorIter`; a
//! property test compares them.

use std::hint::select_unpredictable;

use koios_model::SampleColumns;

use crate::varbit::signed;
use crate::varint::{get_uvarint, get_varint};
use crate::xor::{DOD_WIDTHS, XOR_HEADER_BYTES};
use crate::xor_float::window;
use crate::{ChunkError, XorIter};

/// With a first time and intervals below these limits, the times of 65,535 samples cannot overflow.
const TIME_MAX: u64 = 1 << 62;
const DELTA_MAX: i64 = 1 << 45;
/// Number of bits that `Bits::peek` returns at least.
const PEEK_BITS: u32 = 57;

/// Decodes a whole chunk and appends its samples to `out`.
///
/// # Errors
/// `ChunkError`. The samples before the damage are then already in `out`.
pub fn decode_xor(bytes: &[u8], out: &mut SampleColumns) -> Result<(), ChunkError> {
    decode(bytes, false, out)
}

/// Like `decode_xor`. With `repeats` a time may occur twice, as in counter aggregates.
pub(crate) fn decode(bytes: &[u8], repeats: bool, out: &mut SampleColumns) -> Result<(), ChunkError> {
    let start = out.len();
    if let Some((header, body)) = bytes.split_first_chunk::<XOR_HEADER_BYTES>() {
        // A sample needs at least two bits. With so many samples the chunk is truncated, so a wrong count cannot make
        // this allocate more than a multiple of the input.
        let end = start + usize::from(u16::from_be_bytes(*header)).min(body.len() * 4);
        out.times.resize(end, 0);
        out.values.resize(end, 0.0);
        if decode_usual(body, repeats, &mut out.times[start..], &mut out.values[start..]).is_some() {
            out.histograms.iter_mut().for_each(|histograms| histograms.resize(end, None));
            out.starts.iter_mut().for_each(|starts| starts.resize(end, 0));
            return Ok(());
        }
        out.times.truncate(start);
        out.values.truncate(start);
    }
    let mut samples = if repeats { XorIter::repeating(bytes) } else { XorIter::new(bytes) }?;
    samples.try_for_each(|sample| sample.map(|s| out.push(s.t, s.v)))
}

/// The bits of a chunk with at least eight bytes.
#[derive(Clone, Copy)]
struct Bits<'a> {
    bytes: &'a [u8],
    /// The last eight bytes.
    last: u64,
}

impl Bits<'_> {
    /// The bits from position `at`, left-aligned. Those after the end are arbitrary.
    #[inline(always)]
    fn peek(self, at: usize) -> u64 {
        if let Some(eight) = self.bytes.get(at / 8..at / 8 + 8).and_then(<[u8]>::first_chunk) {
            return u64::from_be_bytes(*eight) << (at % 8);
        }
        self.last.wrapping_shl((at + 64).wrapping_sub(self.bytes.len() * 8) as u32)
    }

    /// Like `peek`, for 64 bits.
    #[inline(always)]
    fn peek_wide(self, at: usize) -> u64 {
        self.peek(at) >> 32 << 32 | self.peek(at + 32) >> 32
    }

    /// At least `width` bits from three after `at`. `word` is the `peek` there.
    #[inline(always)]
    fn difference(self, at: usize, word: u64, width: u32) -> u64 {
        if 3 + width <= PEEK_BITS { word << 3 } else { self.wide_difference(at, word) }
    }

    /// The same for 64 bits.
    #[inline(always)]
    fn wide_difference(self, at: usize, word: u64) -> u64 {
        word << 3 >> 32 << 32 | self.peek(at + 35) >> 32
    }
}

/// The first time, value and interval, and the bytes after them.
#[inline(always)]
fn read_start(mut body: &[u8]) -> Option<(i64, u64, i64, &[u8])> {
    let t = get_varint(&mut body).filter(|t| t.unsigned_abs() < TIME_MAX)?;
    let (first, mut rest) = body.split_first_chunk::<8>()?;
    Some((t, u64::from_be_bytes(*first), get_uvarint(&mut rest)? as i64, rest))
}

/// Fills both columns. `None` unless the chunk is valid, has at least two samples, and its times are within the limits.
fn decode_usual(body: &[u8], repeats: bool, times: &mut [i64], values: &mut [f64]) -> Option<()> {
    let (bits, count) = (Bits { bytes: body, last: u64::from_be_bytes(*body.last_chunk()?) }, times.len());
    let (values, (mut t, mut v, mut delta, rest)) = (values.get_mut(..count)?, read_start(body)?);
    let is_usual = |delta: &i64| (i64::from(!repeats)..DELTA_MAX).contains(delta);
    Some(delta).filter(is_usual)?;
    (*times.first_mut()?, values[0]) = (t, f64::from_bits(v));
    // Before the first difference, the window has all 64 bits.
    let (mut leading, mut width, mut mask) = (0, 64, u64::MAX);
    // The position of the last bit of a time. `word` has the bits from there, and the value follows in the second one.
    let mut at = (body.len() - rest.len()) * 8 - 1;
    let (mut word, mut done) = (bits.peek(at), 1);
    while done < count {
        if word & 1 << 62 == 0 {
            // Samples with the same interval and value are two zeros each.
            let run =
                ((word << 1 | 1 << (65 - PEEK_BITS)).leading_zeros() as usize).div_ceil(2).min(count - done);
            for (time, value) in times[done..done + run].iter_mut().zip(&mut values[done..]) {
                t += delta;
                (*time, *value) = (t, f64::from_bits(v));
            }
            (done, at) = (done + run, at + 2 * run);
        } else {
            if word & 1 << 61 != 0 {
                let trailing;
                (leading, trailing) = window(word << 3 >> 53)?;
                (width, mask) = (64 - leading - trailing, u64::MAX >> leading & u64::MAX << trailing);
                at += 11;
                word = bits.peek(at);
            }
            (t, v) = (t + delta, v ^ (bits.difference(at, word, width) >> leading & mask));
            (times[done], values[done]) = (t, f64::from_bits(v));
            (done, at) = (done + 1, at + 3 + width as usize);
        }
        word = bits.peek(at);
        // Most samples that differ have the same interval and window as the one before.
        while word >> 61 == 0b010 && 3 + width <= PEEK_BITS && done < count {
            (t, v) = (t + delta, v ^ (word << 3 >> leading & mask));
            (times[done], values[done]) = (t, f64::from_bits(v));
            (done, at) = (done + 1, at + 3 + width as usize);
            word = bits.peek(at);
        }
        // The same for noisy values, which differ in nearly all bits.
        while word >> 61 == 0b010 && done < count {
            (t, v) = (t + delta, v ^ (bits.wide_difference(at, word) >> leading & mask));
            (times[done], values[done]) = (t, f64::from_bits(v));
            (done, at) = (done + 1, at + 3 + width as usize);
            word = bits.peek(at);
        }
        // Exporters with timestamps of their own, such as cAdvisor, change the interval with each sample.
        while word >> 63 != 0 && done < count {
            let (dod, len) = if word >> 61 == 0b111 { wide_dod(bits, at) } else { narrow_dod(word) };
            delta = Some(delta.wrapping_add(dod)).filter(is_usual)?;
            at += len - 1;
            word = bits.peek(at);
            if word & 1 << 62 == 0 {
                at += 2;
                word = if word & 1 << 61 == 0 { bits.peek(at) } else { word << 2 };
            } else if word & 1 << 61 == 0 {
                v ^= bits.difference(at, word, width) >> leading & mask;
                at += 3 + width as usize;
                word = bits.peek(at);
            } else {
                break;
            }
            t += delta;
            (times[done], values[done], done) = (t, f64::from_bits(v), done + 1);
        }
    }
    (at <= body.len() * 8).then_some(())
}

/// Like `wide_dod`, for the two shortest classes. They alternate at random where intervals differ by seconds.
#[inline(always)]
fn narrow_dod(word: u64) -> (i64, usize) {
    // The range of a class is shifted by one against two's complement.
    let of_class =
        |prefix: u32, width: u32| (word << prefix).wrapping_sub(1 << (64 - width)) as i64 >> (64 - width);
    let is_longer = word >> 62 & 1;
    (select_unpredictable(is_longer == 1, of_class(3, 17), of_class(2, 14)) + 1, 16 + 4 * is_longer as usize)
}

/// The delta of deltas at position `at`, of any class but zero, and its number of bits.
#[cold]
fn wide_dod(bits: Bits<'_>, at: usize) -> (i64, usize) {
    let ones = bits.peek(at).leading_ones().min(4) as usize;
    let (prefix, width) = ((ones + 1).min(4), DOD_WIDTHS[ones - 1]);
    (signed(bits.peek_wide(at + prefix) >> (64 - width), width), prefix + width as usize)
}
