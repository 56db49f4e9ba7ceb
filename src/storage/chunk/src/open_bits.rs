//! The bits of an open chunk, in a buffer that it can share with other chunks.
//!
//! The newest bits are in the value itself, and only whole words go to the buffer. A head has a million open chunks that
//! grow together. With an allocation for each, every append would translate another address, and each would
//! be allocated again about every ten samples.
//!
//! Invariant: no other value uses the words from `start` to the end of the room. They are atomic only so that safe code
//! may write to a shared buffer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use koios_model::prefetch::prefetch;

use crate::bits::BitSink;

/// Least room after a move, in words. With one, the next bit could use it up.
const ROOM_MIN: usize = 2;

#[derive(Debug, Default)]
pub(crate) struct OpenBits {
    buffer: Arc<[AtomicU64]>,
    /// The bits after the last whole word, left-aligned.
    word: u64,
    /// Number of all bits.
    len: u32,
    /// Position of the first word in `buffer`, and the number of free words after the last.
    start: u16,
    room: u16,
}

fn new_buffer(words: usize) -> Arc<[AtomicU64]> {
    (0..words).map(|_| AtomicU64::new(0)).collect()
}

impl OpenBits {
    /// These bytes without the last `free` bits.
    pub(crate) fn from_bytes(bytes: &[u8], free: u8) -> Self {
        let mut bits = Self::default();
        let Some((last, before)) = bytes.split_last() else { return bits };
        bits.move_to(new_buffer(bytes.len() / 8 + ROOM_MIN), 0, bytes.len() / 8 + ROOM_MIN);
        let (words, rest) = before.as_chunks();
        words.iter().for_each(|word| bits.put(u64::from_be_bytes(*word), 64));
        rest.iter().for_each(|byte| bits.put(u64::from(*byte), 8));
        bits.put(u64::from(last >> free), u32::from(8 - free));
        bits
    }

    #[inline]
    pub(crate) fn byte_len(&self) -> usize {
        self.len.div_ceil(8) as usize
    }

    /// Unused bits of the last byte.
    pub(crate) fn free(&self) -> u8 {
        (self.len.wrapping_neg() % 8) as u8
    }

    #[inline]
    fn words(&self) -> &[AtomicU64] {
        &self.buffer[usize::from(self.start)..][..self.len as usize / 64]
    }

    /// Its part of the buffer, bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        (self.words().len() + usize::from(self.room)) * 8
    }

    /// Appends the bytes to `out`.
    #[inline]
    pub(crate) fn copy_to(&self, out: &mut Vec<u8>) {
        let from = out.len();
        out.resize(from + self.byte_len(), 0);
        let (whole, rest) = out[from..].split_at_mut(self.words().len() * 8);
        for (to, word) in whole.as_chunks_mut().0.iter_mut().zip(self.words()) {
            *to = word.load(Relaxed).to_be_bytes();
        }
        rest.copy_from_slice(&self.word.to_be_bytes()[..rest.len()]);
    }

    /// Prefetches the place of the next word.
    #[inline]
    pub(crate) fn prefetch_end(&self) {
        self.buffer.get(usize::from(self.start) + self.len as usize / 64).inspect(|word| prefetch(*word));
    }

    #[inline]
    pub(crate) fn prefetch_all(&self) {
        prefetch(self.words());
    }

    /// Whether a further word needs an allocation.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.room == 0
    }

    /// Moves all to one new buffer. Each gets room for the number of bytes beside it.
    pub(crate) fn gather(all: &mut [(&mut Self, usize)]) {
        let capacity = |(bits, more): &(&mut Self, usize)| bits.words().len() + ROOM_MIN + more / 8;
        let (buffer, mut next) = (new_buffer(all.iter().map(capacity).sum()), 0);
        for one in all {
            // The others stay where they are.
            let Ok(start) = u16::try_from(next) else { return };
            let capacity = capacity(one);
            one.0.move_to(buffer.clone(), start, capacity);
            next += capacity;
        }
    }

    /// Takes `capacity` words of a buffer, from `start` on.
    #[inline]
    fn move_to(&mut self, buffer: Arc<[AtomicU64]>, start: u16, capacity: usize) {
        let (words, part) = (self.words(), &buffer[usize::from(start)..][..capacity]);
        words.iter().zip(part).for_each(|(from, to)| to.store(from.load(Relaxed), Relaxed));
        self.room = u16::try_from(capacity - words.len()).unwrap_or(u16::MAX);
        (self.buffer, self.start) = (buffer, start);
    }

    /// Moves to a larger buffer of its own.
    #[cold]
    fn grow(&mut self) {
        let capacity = self.words().len() * 3 / 2 + 2 * ROOM_MIN;
        self.move_to(new_buffer(capacity), 0, capacity);
    }
}

impl BitSink for OpenBits {
    #[inline(always)]
    fn put(&mut self, value: u64, n: u32) {
        debug_assert!(n > 0 && (n == 64 || value >> n == 0), "BUG: stray bits above the width");
        let (aligned, used) = (value << (64 - n), self.len % 64);
        self.word |= aligned >> used;
        if used + n >= 64 {
            if self.is_full() {
                self.grow();
            }
            self.buffer[usize::from(self.start) + self.len as usize / 64].store(self.word, Relaxed);
            self.room -= 1;
            self.word = aligned << 1 << (63 - used);
        }
        self.len += n;
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::bits::BitWriter;

    fn bytes(bits: &OpenBits) -> Vec<u8> {
        let mut out = Vec::new();
        bits.copy_to(&mut out);
        out
    }

    proptest! {
        #[test]
        fn neighbours_keep_their_bits(steps in vec((0..4usize, any::<u64>(), 1..=64u32, 0..30usize), 0..300)) {
            let mut all: [(OpenBits, BitWriter); 4] = Default::default();
            for (at, value, n, action) in steps {
                let (bits, model) = &mut all[at];
                bits.put(value >> (64 - n), n);
                model.put(value >> (64 - n), n);
                match action {
                    0 => *bits = OpenBits::from_bytes(&model.bytes, model.free),
                    1..4 => {
                        OpenBits::gather(&mut Vec::from_iter(all[at..].iter_mut().map(|(bits, _)| (bits, 5 * action))));
                        prop_assert!(all[at..].iter().all(|(bits, _)| !bits.is_full()));
                    }
                    _ => {}
                }
                for (bits, model) in &all {
                    prop_assert_eq!((&bytes(bits), bits.free()), (&model.bytes, model.free));
                }
            }
        }
    }

    #[test]
    fn more_words_than_a_position_can_count_are_kept() {
        let long = Vec::from_iter((0..600_001u32).map(|at| (at % 251) as u8));
        let mut all = [&long[..], &long[..20]].map(|bytes| OpenBits::from_bytes(bytes, 0));
        OpenBits::gather(&mut all.each_mut().map(|bits| (bits, 1 << 20)));
        all.iter_mut().for_each(|bits| bits.put(u64::MAX, 64));
        assert!(all.each_ref().map(bytes) == [600_001, 20].map(|len| [&long[..len], &[0xff; 8]].concat()));
    }
}
