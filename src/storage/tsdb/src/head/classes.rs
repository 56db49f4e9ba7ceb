//! Remembers one costly function of each series, such as the nodes that it is placed on.
//!
//! Takes two bytes for each series of a shard, from the first use on. Another function or a renumbering replaces all.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

use parking_lot::Mutex;

/// Not computed yet. A series that really has this class is computed each time.
const UNKNOWN: u16 = u16::MAX;

/// The classes of the series of a shard, by ordinal.
#[derive(Default)]
pub(super) struct KnownClasses(Mutex<((u64, u64), ClassTable)>);

/// The classes for one function and one epoch of the index.
#[derive(Clone, Default)]
pub(super) struct ClassTable(Arc<[AtomicU16]>);

impl KnownClasses {
    /// The table for the function that `key` stands for, with room for the ordinals below `len`.
    pub(super) fn table(&self, key: u64, epoch: u64, len: usize) -> ClassTable {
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

impl ClassTable {
    /// The class of the series at an ordinal.
    #[inline]
    pub(super) fn get_or(&self, ordinal: u32, compute: impl FnOnce() -> u16) -> u16 {
        let known = &self.0[ordinal as usize];
        let mut class = known.load(Relaxed);
        if class == UNKNOWN {
            class = compute();
            known.store(class, Relaxed);
        }
        class
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_is_kept_until_the_function_or_the_ordinals_change() {
        let known = KnownClasses::default();
        let class = |key, epoch, len, computed| known.table(key, epoch, len).get_or(3, || computed);
        assert_eq!([class(1, 0, 4, 7), class(1, 0, 4, 8), class(1, 0, 400, 8)], [7; 3]);
        assert_eq!([class(2, 0, 4, 8), class(2, 1, 4, 9), class(2, 0, 4, 5)], [8, 9, 5]);
    }
}
