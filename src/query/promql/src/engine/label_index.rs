//! Numbers the groups of an aggregation or of a binary operator by the labels that tell them apart.
//!
//! No label set is made, and the keys of all groups share one buffer. So neither a lookup nor a new group needs an
//! allocation of its own.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};
use koios_model::Labels;

/// A group, with the position of its key in the buffer.
struct IndexEntry {
    hash: u64,
    from: usize,
    to: usize,
    number: usize,
}

/// Groups, numbered in the order in which they were added.
#[derive(Default)]
pub(crate) struct LabelIndex {
    table: HashTable<IndexEntry>,
    hasher: DefaultHashBuilder,
    /// The keys of all groups up to `used`, and then that of the last lookup.
    keys: Vec<u8>,
    used: usize,
}

impl LabelIndex {
    /// An index with room for this many groups.
    pub fn with_capacity(groups: usize) -> Self {
        Self { table: HashTable::with_capacity(groups), ..Self::default() }
    }

    /// The group of a row. `is_key` tells which labels count, and must be the same in all calls.
    #[inline]
    pub fn find(&mut self, labels: &Labels, is_key: impl Fn(&str) -> bool) -> Option<usize> {
        self.look_up(labels, is_key).ok()
    }

    /// Like `find`, but adds the group if it is new.
    #[inline]
    pub fn find_or_add(&mut self, labels: &Labels, is_key: impl Fn(&str) -> bool) -> usize {
        self.look_up(labels, is_key).unwrap_or_else(|hash| {
            let (from, to, number) = (self.used, self.keys.len(), self.table.len());
            self.table.insert_unique(hash, IndexEntry { hash, from, to, number }, |entry| entry.hash);
            self.used = to;
            number
        })
    }

    /// Returns the number of the group, or else the hash of its key.
    #[inline]
    fn look_up(&mut self, labels: &Labels, is_key: impl Fn(&str) -> bool) -> Result<usize, u64> {
        self.keys.truncate(self.used);
        // Empty keys are slow to compare without an address: see `regexp::without_prefix`.
        self.keys.reserve(64);
        labels.packed_runs(is_key).for_each(|run| self.keys.extend_from_slice(run.as_bytes()));
        let key = &self.keys[self.used..];
        let hash = self.hasher.hash_one(key);
        let is_same = |entry: &IndexEntry| entry.hash == hash && self.keys[entry.from..entry.to] == *key;
        self.table.find(hash, is_same).map(|entry| entry.number).ok_or(hash)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn groups_are_those_of_equal_label_sets(
            rows in vec((btree_map("a|ab|b|c", "[ab]{1,2}", 0..4), any::<bool>()), 0..80),
        ) {
            let (mut index, mut known) = (LabelIndex::default(), Vec::new());
            let is_key = |name: &str| name != "c";
            for (pairs, adds) in rows {
                let labels = Labels::from_pairs(pairs);
                let found = known.iter().position(|key| *key == labels.filtered(is_key));
                prop_assert_eq!(index.find(&labels, is_key), found);
                if adds {
                    prop_assert_eq!(index.find_or_add(&labels, is_key), found.unwrap_or(known.len()));
                    known.extend(found.is_none().then(|| labels.filtered(is_key)));
                }
            }
        }
    }
}
