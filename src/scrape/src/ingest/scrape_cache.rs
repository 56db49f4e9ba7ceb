//! The scrape cache: rows and slots, generations, and the prediction of the next line.
//!
//! A row stores its position in the previous body. While the body keeps its order, the next row is known before it is
//! read, so one comparison replaces lexing and hashing. After a wrong prediction the row is found by its hash, and
//! predictions continue from there.

use hashbrown::HashTable;
use koios_model::Labels;
use xxhash_rust::xxh3::xxh3_64;

/// Index of a series in one scrape cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CacheIndex(pub u32);

/// The series that a row leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CacheTarget {
    /// None: metric relabelling drops it.
    Dropped,
    /// This series.
    Slot(CacheIndex),
}

/// If the cache has more rows than this multiple of the last successful body, plus `GARBAGE_FLOOR`, they are removed
/// even after failed scrapes.
const GARBAGE_FACTOR: usize = 2;
const GARBAGE_FLOOR: usize = 1000;

#[derive(Debug)]
struct CachedLine {
    raw: Box<[u8]>,
    hash: u64,
    place: CacheTarget,
    /// Position in the previous order.
    position: u32,
    /// Generation of the body that last contained it.
    seen: u32,
}

#[derive(Debug)]
struct CachedSeries {
    labels: Labels,
    reference: Option<u64>,
    /// Generation of the body that last contained it.
    seen: u32,
    /// Whether it gets a staleness marker when it ends.
    tracked: bool,
    /// Whether it is in `live`.
    live: bool,
    /// Whether it is never removed; set for report series.
    pinned: bool,
}

/// The cache of one scrape loop.
#[derive(Debug, Default)]
pub(super) struct ScrapeCache {
    rows: Vec<Option<CachedLine>>,
    free_rows: Vec<u32>,
    by_raw: HashTable<u32>,
    slots: Vec<Option<CachedSeries>>,
    free_slots: Vec<u32>,
    by_labels: HashTable<u32>,
    /// Rows of the last successful body, and of the current one.
    order: Vec<u32>,
    next: Vec<u32>,
    cursor: usize,
    generation: u32,
    /// Slots that are live in storage: the last successful scrape contained them, and they get staleness markers.
    live: Vec<u32>,
    visited: Vec<u32>,
    sweep: bool,
    /// Whether there may be slots that no row leads to.
    orphans: bool,
}

impl ScrapeCache {
    pub(super) fn len(&self) -> usize {
        self.by_raw.len()
    }

    /// Starts a body. Old rows and slots are removed now and not earlier, because the previous output may still have
    /// referred to them.
    pub(super) fn begin(&mut self) {
        if std::mem::take(&mut self.sweep) {
            self.sweep();
        }
        self.generation = self.generation.wrapping_add(1);
        self.cursor = 0;
        self.next.clear();
        self.visited.clear();
    }

    /// Raw bytes of the row that probably comes next.
    #[inline]
    pub(super) fn expected(&self) -> &[u8] {
        match self.order.get(self.cursor).and_then(|i| self.rows[*i as usize].as_ref()) {
            Some(row) => &row.raw,
            None => &[],
        }
    }

    /// Records that the expected row came, and returns its series.
    #[inline]
    pub(super) fn take_expected(&mut self) -> Option<CacheTarget> {
        let index = *self.order.get(self.cursor)?;
        self.cursor += 1;
        self.touch(index)
    }

    /// Finds a row by its raw bytes.
    pub(super) fn find(&mut self, raw: &[u8]) -> Option<CacheTarget> {
        if self.expected() == raw {
            return self.take_expected();
        }
        let hash = xxh3_64(raw);
        let rows = &self.rows;
        let same = |i: &u32| rows[*i as usize].as_ref().is_some_and(|r| r.hash == hash && *r.raw == *raw);
        let index = *self.by_raw.find(hash, same)?;
        let position = self.rows[index as usize].as_ref().map_or(0, |r| r.position as usize);
        if self.order.get(position) == Some(&index) {
            self.cursor = position + 1;
        }
        self.touch(index)
    }

    #[inline]
    fn touch(&mut self, index: u32) -> Option<CacheTarget> {
        let row = self.rows[index as usize].as_mut()?;
        if row.seen != self.generation {
            row.seen = self.generation;
            self.next.push(index);
        }
        Some(row.place)
    }

    /// Adds a row; `None` as labels means that relabelling drops it.
    pub(super) fn insert(&mut self, raw: &[u8], labels: Option<Labels>) -> CacheTarget {
        let place = labels.map_or(CacheTarget::Dropped, |l| CacheTarget::Slot(self.slot_of(l)));
        let hash = xxh3_64(raw);
        let row = CachedLine { raw: raw.into(), hash, place, position: 0, seen: self.generation };
        let index = put(&mut self.rows, &mut self.free_rows, row);
        let rows = &self.rows;
        self.by_raw.insert_unique(hash, index, |i| rows[*i as usize].as_ref().map_or(0, |r| r.hash));
        self.next.push(index);
        place
    }

    /// The slot of a label set; creates it if it is new.
    fn slot_of(&mut self, labels: Labels) -> CacheIndex {
        let hash = labels.hash64();
        let slots = &self.slots;
        let same = |i: &u32| slots[*i as usize].as_ref().is_some_and(|s| s.labels == labels);
        if let Some(index) = self.by_labels.find(hash, same) {
            return CacheIndex(*index);
        }
        let slot = CachedSeries {
            labels,
            reference: None,
            seen: self.generation.wrapping_sub(1),
            tracked: false,
            live: false,
            pinned: false,
        };
        let index = put(&mut self.slots, &mut self.free_slots, slot);
        let slots = &self.slots;
        self.by_labels
            .insert_unique(hash, index, |i| slots[*i as usize].as_ref().map_or(0, |s| s.labels.hash64()));
        CacheIndex(index)
    }

    /// The slot of a label set, which is then kept as long as the cache exists.
    pub(super) fn pinned_slot(&mut self, labels: Labels) -> CacheIndex {
        let index = self.slot_of(labels);
        if let Some(slot) = &mut self.slots[index.0 as usize] {
            slot.pinned = true;
        }
        index
    }

    /// Marks a slot as present in this body. Returns true the first time.
    #[inline]
    pub(super) fn visit(&mut self, index: CacheIndex, tracked: bool) -> bool {
        let Some(slot) = &mut self.slots[index.0 as usize] else {
            unreachable!("BUG: a row leads to a slot that is gone")
        };
        let first = slot.seen != self.generation;
        slot.seen = self.generation;
        slot.tracked = tracked;
        if first {
            self.visited.push(index.0);
        }
        first
    }

    /// Undoes all `visit` calls of this body, because it was invalid.
    pub(super) fn undo(&mut self) {
        let before = self.generation.wrapping_sub(1);
        for index in self.visited.drain(..) {
            if let Some(slot) = &mut self.slots[index as usize] {
                slot.seen = before;
            }
        }
    }

    /// Ends a body and calls `stale` for each slot whose series has ended.
    pub(super) fn end(&mut self, success: bool, mut stale: impl FnMut(CacheIndex)) {
        for index in std::mem::take(&mut self.live) {
            let Some(slot) = &mut self.slots[index as usize] else { continue };
            slot.live = false;
            if slot.seen != self.generation {
                stale(CacheIndex(index));
            }
        }
        for index in self.visited.drain(..) {
            let Some(slot) = &mut self.slots[index as usize] else { continue };
            if slot.tracked {
                slot.live = true;
                self.live.push(index);
            }
        }
        if success {
            // The order usually stays the same, so the positions are already correct.
            let same = self.order == self.next;
            std::mem::swap(&mut self.order, &mut self.next);
            for (position, index) in self.order.iter().enumerate().skip_while(|_| same) {
                if let Some(row) = &mut self.rows[*index as usize] {
                    row.position = position as u32;
                }
            }
            self.sweep = self.order.len() < self.len() || std::mem::take(&mut self.orphans);
        } else {
            // Keep the rows of the last successful body, so that a target that recovers needs little work.
            self.sweep = self.len() > self.order.len() * GARBAGE_FACTOR + GARBAGE_FLOOR;
        }
    }

    /// Removes rows that the last successful body did not contain, and slots without rows.
    fn sweep(&mut self) {
        let mut keep_rows = vec![false; self.rows.len()];
        for index in &self.order {
            keep_rows[*index as usize] = true;
        }
        let mut keep_slots: Vec<bool> =
            self.slots.iter().map(|s| s.as_ref().is_some_and(|s| s.pinned || s.live)).collect();
        for (index, keep) in keep_rows.iter().enumerate() {
            match &self.rows[index] {
                Some(CachedLine { place: CacheTarget::Slot(slot), .. }) if *keep => {
                    keep_slots[slot.0 as usize] = true
                }
                Some(_) if !keep => {
                    self.rows[index] = None;
                    self.free_rows.push(index as u32);
                }
                _ => {}
            }
        }
        self.by_raw.retain(|i| keep_rows[*i as usize]);
        for (index, keep) in keep_slots.iter().enumerate() {
            if !keep && self.slots[index].is_some() {
                self.slots[index] = None;
                self.free_slots.push(index as u32);
            }
        }
        self.by_labels.retain(|i| keep_slots[*i as usize]);
    }

    /// Removes all rows; slots stay.
    pub(super) fn forget_rows(&mut self) {
        self.orphans = true;
        self.rows.clear();
        self.free_rows.clear();
        self.by_raw.clear();
        self.order.clear();
        self.next.clear();
    }

    pub(super) fn labels_of(&self, index: CacheIndex) -> &Labels {
        match self.slots.get(index.0 as usize) {
            Some(Some(slot)) => &slot.labels,
            _ => panic!("BUG: cache index {} is not in use", index.0),
        }
    }

    pub(super) fn reference(&self, index: CacheIndex) -> Option<u64> {
        self.slots.get(index.0 as usize)?.as_ref()?.reference
    }

    pub(super) fn set_reference(&mut self, index: CacheIndex, reference: Option<u64>) {
        if let Some(Some(slot)) = self.slots.get_mut(index.0 as usize) {
            slot.reference = reference;
        }
    }
}

fn put<T>(all: &mut Vec<Option<T>>, free: &mut Vec<u32>, value: T) -> u32 {
    if let Some(index) = free.pop() {
        all[index as usize] = Some(value);
        return index;
    }
    all.push(Some(value));
    (all.len() - 1) as u32
}
