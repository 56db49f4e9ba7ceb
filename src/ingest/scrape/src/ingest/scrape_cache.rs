//! The scrape cache: the series that the rows of a target lead to.
//!
//! The storage has the labels of a series, so the cache keeps them only until it knows the reference. When they are
//! needed again, they are made from a row of the series. Invariant: `held` has the labels of each slot that lacks a
//! reference or a row.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashMap, HashTable};
use koios_model::{Labels, cooperative};

use super::labels::{FamilyUnit, Labeller};
use super::rows::Rows;
use super::slab::{NONE, Slab};
use crate::parse::ParsedSample;

/// Index of a series in one scrape cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CacheIndex(pub u32);

/// If the cache has more rows than this multiple of the last successful body, plus `GARBAGE_FLOOR`, they are removed
/// even after failed scrapes.
const GARBAGE_FACTOR: usize = 2;
const GARBAGE_FLOOR: usize = 1000;
/// The bits of the hash of labels that are used. Tests use few, so that different labels often have the same hash.
const HASH_MASK: u32 = if cfg!(test) { 0xf } else { u32::MAX };

#[derive(Debug, Default)]
struct Slot {
    /// Valid with `has_reference`. An `Option` would make the slot a third larger.
    reference: u64,
    has_reference: bool,
    /// A row that leads to it, or `NONE`.
    row: u32,
    /// Hash of its labels.
    hash: u32,
    /// Whether the current body contains it.
    seen: bool,
    /// Whether it is never removed; set for report series. Such a slot has no row.
    pinned: bool,
}

/// The cache of one scrape loop.
#[derive(Debug)]
pub(super) struct ScrapeCache {
    labeller: Labeller,
    pub rows: Rows,
    slots: Slab<Slot>,
    hasher: DefaultHashBuilder,
    slots_by_labels: HashTable<u32>,
    held: HashMap<u32, Labels>,
    sweep: bool,
}

/// A hash for `HashTable`, which uses the highest and the lowest bits.
fn widen(hash: u32) -> u64 {
    (u64::from(hash) << 32) | u64::from(hash)
}

impl ScrapeCache {
    pub fn new(labeller: Labeller) -> Self {
        let (rows, slots, hasher, slots_by_labels, held) = Default::default();
        Self { labeller, rows, slots, hasher, slots_by_labels, held, sweep: false }
    }

    #[inline]
    pub fn labeller(&self) -> &Labeller {
        &self.labeller
    }

    /// Starts a body. Old rows and slots are removed now and not earlier, because the previous output may still have
    /// referred to them.
    pub fn begin(&mut self) {
        if std::mem::take(&mut self.sweep) {
            self.sweep();
        }
        self.rows.begin();
    }

    /// Adds the row of a sample as the predicted one; `None` as labels means that relabelling drops it.
    pub fn insert(&mut self, sample: &ParsedSample<'_>, labels: Option<Labels>) {
        let series = labels.map(|labels| self.slot_of(labels));
        let row = self.rows.insert(sample.series, sample.kind, series);
        if let Some(CacheIndex(index)) = series
            && !self.slots[index].pinned
        {
            self.slots[index].row = row;
            self.release_labels(index);
        }
    }

    /// The slot of a label set; creates it if it is new.
    fn slot_of(&mut self, labels: Labels) -> CacheIndex {
        let hash = self.hasher.hash_one(&labels) as u32 & HASH_MASK;
        let is_same = |i: &u32| self.slots[*i].hash == hash && self.labels_of(CacheIndex(*i)) == labels;
        if let Some(index) = self.slots_by_labels.find(widen(hash), is_same) {
            return CacheIndex(*index);
        }
        let index = self.slots.insert(Slot { hash, row: NONE, ..Slot::default() });
        self.slots_by_labels.insert_unique(widen(hash), index, |i| widen(self.slots[*i].hash));
        self.held.insert(index, labels);
        CacheIndex(index)
    }

    /// The slot of a label set, which is then kept as long as the cache exists.
    pub fn pinned_slot(&mut self, labels: Labels) -> CacheIndex {
        let series = self.slot_of(labels.clone());
        self.held.insert(series.0, labels);
        let slot = &mut self.slots[series.0];
        slot.pinned = true;
        slot.row = NONE;
        series
    }

    /// Drops the labels of a slot that no longer needs them.
    fn release_labels(&mut self, index: u32) {
        let slot = &self.slots[index];
        // A row lacks the unit, so labels that may have one cannot be made again.
        if slot.has_reference && slot.row != NONE && !self.labeller.settings.type_and_unit_labels {
            self.held.remove(&index);
            self.trim_held();
        }
    }

    fn trim_held(&mut self) {
        if self.held.len() < self.held.capacity() / 8 {
            self.held.shrink_to_fit();
        }
    }

    /// Marks a slot as present in this body. Returns true the first time.
    #[inline]
    pub fn visit(&mut self, series: CacheIndex) -> bool {
        !std::mem::replace(&mut self.slots[series.0].seen, true)
    }

    /// Ends a body.
    pub fn end(&mut self, success: bool) {
        self.slots.iter_mut().for_each(|(_, slot)| slot.seen = false);
        self.slots.trim();
        let kept = self.rows.end(success);
        self.sweep = if success {
            kept < self.rows.len()
        } else {
            // The rows of the last successful body stay, so that a target that recovers needs little work.
            self.rows.len() > kept * GARBAGE_FACTOR + GARBAGE_FLOOR
        };
    }

    /// Has a slot removed before the next body. Call it after `end`.
    pub fn forget(&mut self, series: CacheIndex) {
        let slot = &self.slots[series.0];
        if slot.row != NONE {
            self.rows.forget(slot.row);
            self.sweep = true;
        }
    }

    /// Removes rows that the last successful body did not contain, and slots without rows.
    fn sweep(&mut self) {
        let mut row_of = vec![NONE; self.slots.bound()];
        self.rows.sweep(|row, series| row_of[series.0 as usize] = row);
        self.slots.retain(|index, slot| {
            slot.row = if slot.pinned { NONE } else { row_of[index as usize] };
            slot.pinned || slot.row != NONE
        });
        self.slots_by_labels.retain(|index| self.slots.get(*index).is_some());
        self.held.retain(|index, _| self.slots.get(*index).is_some());
        self.trim_held();
    }

    pub fn labels_of(&self, series: CacheIndex) -> Labels {
        if let Some(labels) = self.held.get(&series.0) {
            return labels.clone();
        }
        // A caller may do this for every series of a large target.
        cooperative::yield_now();
        let (raw, kind) = self.rows.text(self.slots[series.0].row);
        self.labeller
            .labels(&raw, kind, &FamilyUnit::default())
            .ok()
            .flatten()
            .expect("BUG: a cached row no longer has labels")
    }

    #[inline]
    pub fn reference(&self, series: CacheIndex) -> Option<u64> {
        let slot = &self.slots[series.0];
        slot.has_reference.then_some(slot.reference)
    }

    pub fn set_reference(&mut self, series: CacheIndex, reference: Option<u64>) {
        if reference.is_none() {
            self.held.insert(series.0, self.labels_of(series));
        }
        let slot = &mut self.slots[series.0];
        slot.has_reference = reference.is_some();
        slot.reference = reference.unwrap_or(0);
        self.release_labels(series.0);
    }

    /// Whether an index stands for this series. That of a removed one is used again.
    pub fn has(&self, series: CacheIndex, labels: &Labels) -> bool {
        self.slots.get(series.0).is_some() && self.labels_of(series) == *labels
    }

    /// The same for the series with this reference.
    pub fn has_reference(&self, series: CacheIndex, reference: u64) -> bool {
        self.slots.get(series.0).is_some() && self.reference(series) == Some(reference)
    }

    /// Number of slots, and of those whose labels are held.
    #[cfg(test)]
    pub fn slot_counts(&self) -> (usize, usize) {
        (self.slots.len(), self.held.len())
    }
}
