//! The columns of samples that travel by the numbers of their series.
//!
//! Integers are sent as differences, with a count where a difference repeats. A float that is a short decimal, as most
//! are, is sent as its digits. No value refers to an earlier message. Every sample takes at least one byte, which bounds
//! what a message decodes to.

use koios_chunk::varint::{put_uvarint, put_varint, unzigzag};
use koios_model::protobuf::{ProtobufError, fixed64, take, varint};

use crate::batch::{PushSample, PushValue};
use crate::encode_v2::{put_float_histogram, put_int_histogram};
use crate::histogram::{self, HistogramReadResult};
use crate::limits::WriteLimits;

/// Powers of ten, by the number of digits after the point.
const POWERS: [f64; 13] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12];
/// Digits below this are exact as a float, and take no more bytes than its bits.
const DIGITS_END: f64 = (1u64 << 50) as f64;
/// Kinds of values other than whole numbers from 0. Kinds 1 to 12 are decimals with so many digits after the point.
const NEGATIVE: u64 = 0;
const BITS: u64 = 13;
const HISTOGRAM: u64 = 14;

/// Appends a column of integers.
pub fn put_integers(out: &mut Vec<u8>, values: impl Iterator<Item = u64>) {
    let mut values = values.peekable();
    let (mut last, mut last_step) = (0u64, 0);
    while let Some(value) = values.next() {
        let step = value.wrapping_sub(last);
        put_varint(out, step as i64);
        last = value;
        if step == last_step {
            let mut further = 0;
            while let Some(value) = values.next_if_eq(&last.wrapping_add(step)) {
                (last, further) = (value, further + 1);
            }
            put_uvarint(out, further);
        }
        last_step = step;
    }
}

/// Reads a column of `count` integers.
///
/// # Errors
/// What is wrong with the bytes.
pub fn read_integers(bytes: &mut &[u8], count: usize) -> Result<Vec<u64>, ProtobufError> {
    let mut values = Vec::with_capacity(count);
    let (mut last, mut last_step) = (0u64, 0);
    while values.len() < count {
        let step = unzigzag(varint(bytes)?) as u64;
        let further = if step == last_step { varint(bytes)? } else { 0 };
        if further >= (count - values.len()) as u64 {
            return Err("a column is longer than its message says");
        }
        values.extend((0..further + 1).map(|_| {
            last = last.wrapping_add(step);
            last
        }));
        last_step = step;
    }
    Ok(values)
}

/// The digits of a float that is a short decimal without a sign, and how many of them come after the point.
fn decimal(v: f64) -> Option<(u64, u64)> {
    let mut places = POWERS.iter().rposition(|power| (0.0..DIGITS_END).contains(&(v * power)))?;
    let mut digits = (v * POWERS[places] + 0.5) as i64;
    if (digits as f64 / POWERS[places]).to_bits() != v.to_bits() {
        return None;
    }
    // The quotient stays the same, and so does its nearest float.
    while places > 1 && digits % 10 == 0 {
        (digits, places) = (digits / 10, places - 1);
    }
    (places > 0).then_some((digits as u64, places as u64))
}

fn put_kind(out: &mut Vec<u8>, kind: u64, rest: u64) {
    put_uvarint(out, rest << 5 | kind << 1 | 1);
}

#[inline]
fn put_float(out: &mut Vec<u8>, v: f64) {
    let whole = v as i64;
    if (whole as f64).to_bits() == v.to_bits() && v.abs() < DIGITS_END {
        if whole < 0 {
            put_kind(out, NEGATIVE, whole.unsigned_abs());
        } else {
            put_uvarint(out, (whole as u64) << 1);
        }
    } else if let Some((digits, places)) = decimal(v) {
        put_kind(out, places, digits);
    } else {
        put_kind(out, BITS, 0);
        out.extend_from_slice(&v.to_le_bytes());
    }
}

#[inline]
fn put_value(out: &mut Vec<u8>, value: &PushValue) {
    let start = out.len();
    match value {
        PushValue::Float(v) => return put_float(out, *v),
        PushValue::Histogram(h) => put_int_histogram(out, h),
        PushValue::FloatHistogram(h) => put_float_histogram(out, h),
    }
    let length = out.len() - start;
    put_kind(out, HISTOGRAM, length as u64);
    out[start..].rotate_left(length);
}

/// Reads a value. The lists of a histogram count against `parts`.
#[inline]
fn read_value(bytes: &mut &[u8], parts: &mut usize) -> Result<PushValue, ProtobufError> {
    let first = varint(bytes)?;
    if first & 1 == 0 {
        return Ok(PushValue::Float((first >> 1) as i64 as f64));
    }
    let rest = first >> 5;
    Ok(PushValue::Float(match first >> 1 & 15 {
        NEGATIVE => -(rest as f64),
        BITS => f64::from_bits(fixed64(bytes)?),
        HISTOGRAM => {
            return match histogram::read_copy(take(bytes, rest)?, parts)? {
                HistogramReadResult::Good(sample) => Ok(sample.v),
                HistogramReadResult::Bad(..) => Err("a histogram is invalid"),
                HistogramReadResult::Budget => Err("the histograms have too many buckets"),
            };
        }
        places => rest as f64 / POWERS.get(places as usize).ok_or("a value is of an unknown kind")?,
    }))
}

/// Appends samples. `numbered` has for each the number of its series, and its position in `samples`.
pub fn put_samples(out: &mut Vec<u8>, numbered: &[(u64, u32)], samples: &[PushSample]) {
    let chosen = || numbered.iter().map(|(_, at)| &samples[*at as usize]);
    put_uvarint(out, numbered.len() as u64);
    put_integers(out, numbered.iter().map(|(number, _)| *number));
    put_integers(out, chosen().map(|sample| sample.t as u64));
    put_integers(out, chosen().map(|sample| sample.start as u64));
    chosen().for_each(|sample| put_value(out, &sample.v));
}

/// Reads samples, and for each the number of its series.
///
/// # Errors
/// What is wrong with the bytes.
pub fn read_samples(
    bytes: &mut &[u8],
    limits: &WriteLimits,
) -> Result<(Vec<u64>, Vec<PushSample>), ProtobufError> {
    let count = varint(bytes)?;
    if count > limits.samples.min(bytes.len()) as u64 {
        return Err("too many samples");
    }
    let (count, mut parts) = (count as usize, limits.histogram_parts);
    let numbers = read_integers(bytes, count)?;
    let (times, starts) = (read_integers(bytes, count)?, read_integers(bytes, count)?);
    let mut samples = Vec::with_capacity(count);
    for (t, start) in times.into_iter().zip(starts) {
        samples.push(PushSample { t: t as i64, v: read_value(bytes, &mut parts)?, start: start as i64 });
    }
    Ok((numbers, samples))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the size of the float, which must come back with the same bits.
    fn round_trip(v: f64) -> usize {
        let mut bytes = Vec::new();
        put_float(&mut bytes, v);
        let mut rest = &bytes[..];
        assert_eq!((read_value(&mut rest, &mut 0), rest.len()), (Ok(PushValue::Float(v)), 0));
        bytes.len()
    }

    #[test]
    fn usual_floats_are_short() {
        assert_eq!([0.0, 63.0, 64.0, -1.0, 0.5, 1234.56, 1e10].map(round_trip), [1, 1, 2, 1, 2, 4, 5]);
        let others =
            [-0.0, -0.5, 0.1 + 0.2, 1e-300, DIGITS_END, -1e19, f64::INFINITY, koios_model::stale_nan()];
        assert_eq!(others.map(round_trip), [9; 8]);
    }

    #[test]
    fn the_layout_stays() {
        let sample = |v| PushSample { t: 100, v: PushValue::Float(v), start: 0 };
        let mut bytes = Vec::new();
        put_samples(&mut bytes, &[(7, 0), (8, 1), (9, 2), (10, 3)], &[1.0, -2.0, 0.3, 2.0].map(sample));
        assert_eq!(bytes, [&[4][..], &[14, 2, 2, 1], &[200, 1, 0, 0, 1], &[0, 3], &[2, 65, 99, 4]].concat());
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 4096,
            failure_persistence: None,
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..Default::default()
        })]

        #[test]
        fn floats_come_back(bits in any::<u64>(), shift in 0..64, places in 0..18) {
            for v in [f64::from_bits(bits), (bits as i64 >> shift) as f64 / 10f64.powi(places)] {
                prop_assert!(round_trip(v) <= 9);
            }
        }

        #[test]
        fn integers_come_back(steps in prop::collection::vec(prop_oneof![4 => 0u64..2, 1 => any::<u64>()], 0..20)) {
            let values = Vec::from_iter((1..=steps.len()).map(|n| steps[..n].iter().fold(0, |a, b| b.wrapping_add(a))));
            let mut bytes = Vec::new();
            put_integers(&mut bytes, values.iter().copied());
            let mut rest = &bytes[..];
            prop_assert_eq!((read_integers(&mut rest, values.len()), rest.len()), (Ok(values), 0));
        }
    }
}
