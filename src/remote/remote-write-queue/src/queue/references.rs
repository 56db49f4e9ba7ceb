//! The series and slots that the references of one process stand for.
//!
//! Scrapes and pushes repeat the order of their series. So the entry after the last one that was found is tried first, which
//! spares most samples a lookup that misses the processor's cache.

use hashbrown::HashMap;
use koios_model::ReplicaSlot;

#[derive(Default)]
pub(super) struct References {
    /// Reference, number of the series, and slot, in the order in which they were first seen.
    entries: Vec<(u64, u32, ReplicaSlot)>,
    positions: HashMap<u64, u32>,
    next: usize,
}

impl References {
    #[inline]
    pub fn get(&mut self, reference: u64) -> Option<(u32, ReplicaSlot)> {
        if self.entries.get(self.next).is_none_or(|entry| entry.0 != reference) {
            self.next = *self.positions.get(&reference)? as usize;
        }
        let (_, series, slot) = self.entries[self.next];
        self.next += 1;
        Some((series, slot))
    }

    /// Adds a reference that `get` does not know.
    pub fn insert(&mut self, reference: u64, series: u32, slot: ReplicaSlot) {
        self.positions.insert(reference, self.entries.len() as u32);
        self.entries.push((reference, series, slot));
    }

    /// Keeps the references to the series for which `is_kept` is true. Returns whether any is left.
    pub fn retain(&mut self, is_kept: impl Fn(u32) -> bool) -> bool {
        self.entries.retain(|entry| is_kept(entry.1));
        self.positions = self.entries.iter().map(|entry| entry.0).zip(0..).collect();
        !self.entries.is_empty()
    }
}
