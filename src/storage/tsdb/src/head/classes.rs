//! Remembers one costly function of each series, such as the nodes that it is placed on.
//!
//! Takes `WORDS` times two bytes for each series of a shard, from the first use on. Another function or a renumbering replaces all.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

use parking_lot::Mutex;

/// Not computed yet. A series that really has this word in its class is computed each time.
const UNKNOWN: u16 = u16::MAX;

/// The classes of the series of a shard, by ordinal.
#[derive(Default)]
pub(super) struct KnownClasses<const WORDS: usize>(Mutex<((u64, u64), ClassTable<WORDS>)>);

/// The classes for one function and one epoch of the index.
#[derive(Clone, Default)]
pub(super) struct ClassTable<const WORDS: usize>(Arc<[AtomicU16]>);

impl<const WORDS: usize> KnownClasses<WORDS> {
    /// The table for the function that `key` stands for, with room for the ordinals below `len`.
    pub(super) fn table(&self, key: u64, epoch: u64, len: usize) -> ClassTable<WORDS> {
        let len = len * WORDS;
        let (basis, table) = &mut *self.0.lock();
        if std::mem::replace(basis, (key, epoch)) != (key, epoch) {
            *table = ClassTable::default();
        }
        if table.0.len() < len {
            let known = |at: usize| table.0.get(at).map_or(UNKNOWN, |class| class.load(Relaxed));
            *table = ClassTable((0..len + len / 4).map(|at| known(at).into()).collect());
        }
        table.clone()
    }
}

impl<const WORDS: usize> ClassTable<WORDS> {
    /// The class of the series at an ordinal.
    #[inline]
    pub(super) fn get_or(&self, ordinal: u32, compute: impl FnOnce() -> u64) -> u64 {
        let known = &self.0[ordinal as usize * WORDS..][..WORDS];
        let words: [u16; WORDS] = std::array::from_fn(|at| known[at].load(Relaxed));
        if !words.contains(&UNKNOWN) {
            return words.iter().rfold(0, |class, word| class << 16 | u64::from(*word));
        }
        let class = compute();
        known.iter().zip(0..).for_each(|(word, at)| word.store((class >> (16 * at)) as u16, Relaxed));
        class
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_is_kept_until_the_function_or_the_ordinals_change() {
        let known = KnownClasses::<4>::default();
        let class = |key, epoch, len, computed| known.table(key, epoch, len).get_or(3, || computed);
        assert_eq!([class(1, 0, 4, 7), class(1, 0, 4, 8), class(1, 0, 400, 8)], [7; 3]);
        assert_eq!([class(2, 0, 4, 8), class(2, 1, 4, 9), class(2, 0, 4, 5)], [8, 9, 5]);
    }
}
