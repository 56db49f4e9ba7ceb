//! Integers with a variable number of bits in histogram chunks: a unary class, then the value with the bits of that
//! class.
//!
//! Classes (Prometheus `tsdb/docs/format/chunks.md`, "varbit"): `0` is zero; `10`, `110`, ... have 3, 6, 9, 12, 18,
//! 25, 56 bits; eight ones have 64. The range of signed classes is shifted by one against two's complement: the bit
//! pattern 10…0 is positive. Invariant: values are written in the shortest class that they fit in.

use crate::bits::{BitReader, BitSink, BitWriter};

/// Number of value bits in each class after the zero class.
const WIDTHS: [u32; 8] = [3, 6, 9, 12, 18, 25, 56, 64];

/// Bits that are looked up in a table.
const PREFIX_BITS: u32 = 11;
/// The most bits that one entry of it stands for.
const SHORT_BITS: u32 = 19;
/// Valid bits of `BitReader::peek`.
const PEEKED_BITS: u32 = 57;
/// For the next `PREFIX_BITS` bits: the number of zero values that they begin with, the mask of the value after these, and the
/// bits up to its end. The bits are 0 if the first value is longer than `SHORT_BITS`.
static SHORT: [(u8, u16, u8); 1 << PREFIX_BITS] = {
    let (mut table, mut next) = ([(0, 0, 0); _], 0);
    while next < table.len() {
        // With ones after them, a class that is cut off is too long.
        let word = (next as u64) << (64 - PREFIX_BITS) | u64::MAX >> PREFIX_BITS;
        let zeros = word.leading_zeros();
        let ones = (word << zeros).leading_ones();
        let width = if ones < 8 { WIDTHS[ones as usize - 1] } else { 64 };
        let bits = zeros + ones + 1 + width;
        if bits <= SHORT_BITS {
            table[next] = (zeros as u8, (1 << width) - 1, bits as u8);
        } else if zeros > 0 {
            table[next] = (zeros as u8 - 1, 0, zeros as u8);
        }
        next += 1;
    }
    table
};

/// For a value that needs so many bits: the prefix of its class, the length of that, and the width of the class.
static CLASSES: [(u8, u8, u8); 65] = {
    let (mut table, mut bits, mut class) = ([(0, 1, 0); _], 1, 0);
    while bits < table.len() {
        class += (bits > WIDTHS[class] as usize) as usize;
        // The last class has eight ones and no closing zero.
        let (prefix, len) = if class == 7 { (0xff, 8) } else { ((4u32 << class) - 2, class + 2) };
        table[bits] = (prefix as u8, len as u8, WIDTHS[class] as u8);
        bits += 1;
    }
    table
};

#[inline(always)]
fn signed_class(v: i64) -> (u8, u8, u8) {
    let shifted = v.wrapping_sub(1);
    let bits = 65 - (shifted ^ shifted >> 63).leading_zeros();
    CLASSES[bits as usize * usize::from(v != 0)]
}

/// Appends a signed value.
pub(crate) fn put_int(w: &mut BitWriter, v: i64) {
    put_class(w, v as u64, signed_class(v));
}

/// Appends signed values. They are collected in a word without branches on their classes, which cannot be predicted.
#[inline]
pub(crate) fn put_ints(w: &mut BitWriter, values: impl Iterator<Item = i64>) {
    let (mut word, mut used) = (0u64, 0u8);
    for v in values {
        let (prefix, len, width) = signed_class(v);
        if used + len + width > 64 && used > 0 {
            w.put(std::mem::take(&mut word), std::mem::take(&mut used).into());
        }
        if width == 64 {
            put_int(w, v);
        } else {
            word = (word << len | u64::from(prefix)) << width | v as u64 & ((1 << width) - 1);
            used += len + width;
        }
    }
    if used > 0 {
        w.put(word, used.into());
    }
}

/// Appends an unsigned value.
pub(crate) fn put_uint(w: &mut BitWriter, v: u64) {
    put_class(w, v, CLASSES[64 - v.leading_zeros() as usize]);
}

fn put_class(w: &mut BitWriter, v: u64, (prefix, len, width): (u8, u8, u8)) {
    w.put(prefix.into(), len.into());
    if width > 0 {
        w.put(v & u64::MAX >> (64 - width), width.into());
    }
}

/// Reads a signed value. After the end of the input, zero bits are read, which `BitReader::overrun` reports.
pub(crate) fn take_int(r: &mut BitReader<'_>) -> i64 {
    take_class(r).map_or(0, |width| signed(r.take(width), width))
}

/// Reads a signed value for each item. `apply` may be left out for a zero. Short values come from one word and a table,
/// because branches on their classes cannot be predicted.
#[inline]
pub(crate) fn take_ints<T>(r: &mut BitReader<'_>, items: &mut [T], apply: impl Fn(&mut T, i64)) {
    let mut at = 0;
    loop {
        let (mut word, mut used) = (r.peek(), 0);
        for _ in 0..PEEKED_BITS / SHORT_BITS {
            let (zeros, mask, bits) = SHORT[(word >> (64 - PREFIX_BITS)) as usize];
            let Some(item) = items.get_mut(at + usize::from(zeros)) else {
                return r.skip(used + (items.len() - at) as u32);
            };
            at += usize::from(zeros) + 1;
            if bits == 0 {
                r.skip(std::mem::take(&mut used));
                apply(item, take_int(r));
                break;
            }
            (word, used) = (word.rotate_left(bits.into()), used + u32::from(bits));
            // As `signed`: the least value is minus half of the mask.
            apply(item, i64::from((word as u16).wrapping_add(mask / 2) & mask) - i64::from(mask / 2));
        }
        r.skip(used);
    }
}

/// The value of `width` bits in a signed class.
#[inline(always)]
pub(crate) const fn signed(raw: u64, width: u32) -> i64 {
    if width < 64 && raw > 1 << (width - 1) { raw as i64 - (1 << width) } else { raw as i64 }
}

/// Reads an unsigned value, see `take_int`.
pub(crate) fn take_uint(r: &mut BitReader<'_>) -> u64 {
    take_class(r).map_or(0, |width| r.take(width))
}

fn take_class(r: &mut BitReader<'_>) -> Option<u32> {
    let ones = r.take_ones(8);
    (ones > 0).then(|| WIDTHS[ones as usize - 1])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn classes_end_where_the_format_says() {
        for (v, bits) in [
            (0, 1),
            (4, 5),
            (-3, 5),
            (5, 9),
            (-4, 9),
            (32, 9),
            (33, 13),
            (256, 13),
            (2048, 17),
            (131_072, 24),
            (131_073, 32),
            (1 << 24, 32),
            ((1 << 24) + 1, 64),
            (1 << 55, 64),
            ((1 << 55) + 1, 72),
            (i64::MIN, 72),
        ] {
            let mut w = BitWriter::default();
            put_int(&mut w, v);
            let mut r = BitReader::new(&w.bytes);
            assert_eq!(take_int(&mut r), v);
            assert_eq!(w.bytes.len(), usize::div_ceil(bits, 8), "{v}");
            assert_eq!((8 - usize::from(r.free_bits())) % 8, bits % 8, "{v}");
        }
    }

    proptest! {
        #[test]
        fn many_values_are_read_like_one(bytes in proptest::collection::vec(prop_oneof![any::<u8>(), 0u8..4], 0..60), count in 0usize..200) {
            let (mut one, mut many, mut values) = (BitReader::new(&bytes), BitReader::new(&bytes), vec![0; count]);
            take_ints(&mut many, &mut values, |item, value| *item = value);
            prop_assert_eq!(values, Vec::from_iter((0..count).map(|_| take_int(&mut one))));
            prop_assert_eq!((many.bytes_used(), many.free_bits()), (one.bytes_used(), one.free_bits()));
        }

        #[test]
        fn many_values_are_written_like_one(values in proptest::collection::vec((any::<i64>(), prop_oneof![0u32..64, 60u32..64]), 0..80)) {
            let (mut one, mut many) = (BitWriter::default(), BitWriter::default());
            values.iter().for_each(|(v, shift)| put_int(&mut one, v >> shift));
            put_ints(&mut many, values.iter().map(|(v, shift)| v >> shift));
            prop_assert_eq!((many.bytes, many.free), (one.bytes, one.free));
        }

        #[test]
        fn round_trips(values in proptest::collection::vec((any::<i64>(), 0u32..64), 1..50)) {
            let mut w = BitWriter::default();
            for &(v, shift) in &values {
                put_int(&mut w, v >> shift);
                put_uint(&mut w, v as u64 >> shift);
            }
            let mut r = BitReader::new(&w.bytes);
            for &(v, shift) in &values {
                prop_assert_eq!(take_int(&mut r), v >> shift);
                prop_assert_eq!(take_uint(&mut r), v as u64 >> shift);
            }
            prop_assert!(!r.overrun());
        }
    }
}
