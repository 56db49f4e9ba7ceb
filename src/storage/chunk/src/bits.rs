//! A bit stream over bytes, most significant bit first.
//!
//! `BitWriter` appends to the bytes of an open histogram or XOR2 chunk, and `WordWriter` writes a whole chunk. `BitReader` gets at
//! least 57 bits with one unaligned load. Reads after the end return zero bits, and `overrun` reports them, so that
//! the decoding loop checks once per sample and not once per bit.

/// Takes bits.
pub(crate) trait BitSink {
    /// Appends the low `n` bits of `value`, `n` in 1..=64. The bits above must be zero.
    fn put(&mut self, value: u64, n: u32);

    /// Appends a varint at the current bit position, which need not be the start of a byte.
    #[inline(always)]
    fn put_uvarint(&mut self, mut v: u64) {
        while v >= 0x80 {
            self.put(v & 0x7f | 0x80, 8);
            v >>= 7;
        }
        self.put(v, 8);
    }
}

/// Appends bits to bytes.
#[derive(Clone, Debug, Default)]
pub struct BitWriter {
    pub(crate) bytes: Vec<u8>,
    /// Unused bits of the last byte, 0..8.
    pub(crate) free: u8,
}

impl BitWriter {
    pub(crate) fn from_bytes(bytes: Vec<u8>, free: u8) -> Self {
        Self { bytes, free }
    }
}

impl BitSink for BitWriter {
    /// Fills the last byte, writes eight more and removes the unused ones. This needs no branch on the position.
    #[inline]
    fn put(&mut self, value: u64, n: u32) {
        debug_assert!(n > 0 && (n == 64 || value >> n == 0), "BUG: stray bits above the width");
        let (word, free) = (value << (64 - n), u32::from(self.free));
        if let Some(last) = self.bytes.last_mut() {
            *last |= (word >> 56 << free >> 8) as u8;
        }
        let end = self.bytes.len() + ((n + 7 - free) / 8) as usize;
        self.bytes.extend_from_slice(&(word << free).to_be_bytes());
        self.bytes.truncate(end);
        self.free = (free.wrapping_sub(n) % 8) as u8;
    }
}

/// Writes bits into a buffer of sufficient size. Faster than `BitWriter`, because it stores only whole words.
pub(crate) struct WordWriter<'a> {
    bytes: &'a mut [u8],
    /// Offset of `word`.
    at: usize,
    /// The bits that are not stored yet, left-aligned.
    word: u64,
    /// Their number, 0..64.
    used: u32,
}

impl<'a> WordWriter<'a> {
    /// `bytes` must have room for a word after the last bit.
    pub(crate) fn new(bytes: &'a mut [u8]) -> Self {
        Self { bytes, at: 0, word: 0, used: 0 }
    }

    /// Stores the last bits and returns the number of bytes.
    pub(crate) fn finish(self) -> usize {
        self.bytes[self.at..][..8].copy_from_slice(&self.word.to_be_bytes());
        self.at + self.used.div_ceil(8) as usize
    }
}

impl BitSink for WordWriter<'_> {
    #[inline(always)]
    fn put(&mut self, value: u64, n: u32) {
        let aligned = value << (64 - n);
        self.word |= aligned >> self.used;
        self.used += n;
        if self.used >= 64 {
            self.bytes[self.at..self.at + 8].copy_from_slice(&self.word.to_be_bytes());
            self.at += 8;
            self.used -= 64;
            self.word = value << 1 << (63 - self.used);
        }
    }
}

/// Reads bits from bytes.
#[derive(Clone, Debug)]
pub struct BitReader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> BitReader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    /// The next bits, left-aligned. At least 57 are valid; after the end of the input they are zeros.
    #[inline(always)]
    pub(crate) fn peek(&self) -> u64 {
        let from = self.at >> 3;
        let word = match self.bytes.get(from..).and_then(|s| s.first_chunk::<8>()) {
            Some(eight) => u64::from_be_bytes(*eight),
            None => self.peek_tail(from),
        };
        word << (self.at & 7)
    }

    #[cold]
    fn peek_tail(&self, from: usize) -> u64 {
        let mut padded = [0u8; 8];
        if let Some(rest) = self.bytes.get(from..) {
            padded[..rest.len()].copy_from_slice(rest);
        }
        u64::from_be_bytes(padded)
    }

    #[inline(always)]
    pub(crate) fn skip(&mut self, n: u32) {
        self.at += n as usize;
    }

    /// Reads `n` bits, `n` in 1..=64.
    #[inline(always)]
    pub(crate) fn take(&mut self, n: u32) -> u64 {
        if n > 56 { self.take_short(32) << (n - 32) | self.take_short(n - 32) } else { self.take_short(n) }
    }

    /// A function of its own, because a recursive one is not inlined.
    #[inline(always)]
    fn take_short(&mut self, n: u32) -> u64 {
        let bits = self.peek() >> (64 - n);
        self.skip(n);
        bits
    }

    /// Reads ones up to and including the next zero, or `max` ones. Returns the number of ones.
    #[inline]
    pub(crate) fn take_ones(&mut self, max: u32) -> u32 {
        let ones = self.peek().leading_ones().min(max);
        self.skip((ones + 1).min(max));
        ones
    }

    /// Reads an unsigned varint that may start inside a byte. `None` when it does not fit in 64 bits.
    pub(crate) fn take_uvarint(&mut self) -> Option<u64> {
        let mut value = 0u64;
        for i in 0..10 {
            let byte = self.take(8);
            if i == 9 && byte > 1 {
                return None;
            }
            value |= (byte & 0x7f) << (7 * i);
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    /// Whether more bits were read than there are.
    #[inline(always)]
    pub(crate) fn overrun(&self) -> bool {
        self.at > self.bytes.len() * 8
    }

    /// Number of unread bits.
    pub(crate) fn bits_left(&self) -> usize {
        (self.bytes.len() * 8).saturating_sub(self.at)
    }

    /// Unread bits of the last byte that was used, 0..8.
    pub(crate) fn free_bits(&self) -> u8 {
        ((8 - self.at % 8) % 8) as u8
    }

    /// Number of bytes that were used, also partly.
    pub(crate) fn bytes_used(&self) -> usize {
        self.at.div_ceil(8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trips(items in proptest::collection::vec((any::<u64>(), 1u32..=64), 0..60)) {
            let mut w = BitWriter::default();
            for &(v, n) in &items {
                w.put(v & (u64::MAX >> (64 - n)), n);
            }
            let mut r = BitReader::new(&w.bytes);
            for &(v, n) in &items {
                prop_assert_eq!(r.take(n), v & (u64::MAX >> (64 - n)));
            }
            prop_assert!(!r.overrun());
            prop_assert_eq!(r.bytes_used(), w.bytes.len());
            r.take(9);
            prop_assert!(r.overrun());
        }
    }
}
