//! The writer's own table of its series: what an append needs, without access to structures shared with readers.
//!
//! `append_states` holds, per cell, the last sample (to refuse old ones and to encode the WAL), the label hash,
//! and the series' position in the index. References are mapped to cells through pages of 256, labels through a
//! hash table of cells. Invariant: a cell in use is in both maps, and its `id` is the reference.

use std::sync::{Arc, LazyLock};

use hashbrown::{HashMap, HashTable};
use koios_model::{Labels, ReplicaSlot};
use parking_lot::MutexGuard;

use super::append_states::{AppendStates, FREE, SeriesAppendState};
use super::head_gc::LabelPairSet;
use crate::head::HeadView;
use crate::head::cell::{CellId, NO_CELL};
use crate::head::index::{HeadIndex, PairId, Renumbering};
use crate::head::locking::for_each_locked;
use crate::head::series::{NEIGHBOURS, PAGE, SeriesPage, SeriesState};
use crate::series_limit::{CountedSeries, SeriesLimit};
use crate::types::HeadValue;

/// Cell, time and value of a float sample.
pub(super) type CellSample = (CellId, i64, f64);

/// References per page of the map.
const REFS: u64 = 256;

/// Stands for each page without a series. Nothing is written to it.
static EMPTY_PAGE: LazyLock<Arc<SeriesPage>> = LazyLock::new(|| Arc::new(SeriesPage::new()));

#[derive(Default)]
pub(super) struct SeriesTable {
    pub(super) hot: AppendStates,
    free: Vec<CellId>,
    by_labels: HashTable<CellId>,
    /// Cells by reference. The first page begins with reference `first_page` x 256.
    by_ref: Vec<Option<Box<[CellId; REFS as usize]>>>,
    first_page: u64,
    /// The last sample of each cell, where it is a histogram.
    pub(super) histograms: HashMap<CellId, HeadValue>,
    pub(super) pages: Vec<Arc<SeriesPage>>,
    /// Counts the series of this table for the limit. `allocate` expects that the new one is counted already.
    pub(super) counted: CountedSeries,
}

pub(super) fn series_hash(slot: ReplicaSlot, labels: &Labels) -> u64 {
    labels.hash64() ^ spread(slot)
}

/// What the slot adds to the hash of the labels.
pub(super) fn spread(slot: ReplicaSlot) -> u64 {
    u64::from(slot.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl SeriesTable {
    /// An empty table whose series count for `limit`.
    pub(super) fn new(limit: Arc<SeriesLimit>) -> Self {
        Self { counted: CountedSeries::new(limit), ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.by_labels.len()
    }

    /// Locks the samples in a cell.
    #[inline]
    pub(super) fn series(&self, cell: CellId) -> MutexGuard<'_, SeriesState> {
        self.pages[cell.page()].cell(cell.offset()).lock()
    }

    /// Calls `append` with the position of each sample and its series, in order.
    #[inline]
    pub(super) fn for_each_locked(
        &self,
        samples: &[CellSample],
        append: impl FnMut(usize, &mut SeriesState),
    ) {
        let cells = samples.iter().map(|(cell, ..)| self.pages[cell.page()].cell(cell.offset()));
        for_each_locked(cells, |_| (), SeriesState::prefetch, append);
    }

    /// Makes room in the open chunks of these cells, and in those of their neighbours.
    pub(super) fn gather_chunks(&self, mut cells: Vec<CellId>) {
        cells.sort_unstable();
        cells.dedup_by_key(|cell| cell.index() / NEIGHBOURS);
        cells.into_iter().for_each(|cell| self.pages[cell.page()].gather_chunks(cell.offset()));
    }

    /// The cells that are in use.
    pub(super) fn cells(&self) -> impl Iterator<Item = CellId> {
        (0..self.hot.len()).map(CellId::at).filter(|cell| self.hot[*cell].id != 0)
    }

    /// Sets the newest sample of a cell to one that is in no current segment, so that no value is encoded relative to
    /// it.
    #[inline]
    pub(super) fn set_newest(&mut self, cell: CellId, t: i64, v: &HeadValue) {
        let hot = &mut self.hot[cell];
        if let HeadValue::Float(v) = v {
            if hot.is_histogram() {
                self.histograms.remove(&cell);
            }
            hot.note_float(t, *v, 0);
        } else {
            hot.note_histogram(t);
            self.histograms.insert(cell, v.clone());
        }
    }

    /// The cell of a reference.
    #[inline]
    pub(super) fn cell_of(&self, id: u64) -> Option<CellId> {
        let page = (id / REFS).checked_sub(self.first_page)?;
        let page = self.by_ref.get(usize::try_from(page).ok()?)?.as_ref()?;
        Some(page[(id % REFS) as usize]).filter(|c| *c != NO_CELL)
    }

    /// Maps a reference to a cell.
    pub(super) fn set_ref(&mut self, id: u64, cell: CellId) {
        if self.by_ref.is_empty() {
            self.first_page = id / REFS;
        }
        while id / REFS < self.first_page {
            // Only during the replay of a WAL whose records are out of order.
            self.by_ref.insert(0, None);
            self.first_page -= 1;
        }
        let page = (id / REFS - self.first_page) as usize;
        if page >= self.by_ref.len() {
            self.by_ref.resize_with(page + 1, || None);
        }
        self.by_ref[page].get_or_insert_with(|| Box::new([NO_CELL; REFS as usize]))[(id % REFS) as usize] =
            cell;
    }

    pub(super) fn clear_ref(&mut self, id: u64) {
        let Some(page) = (id / REFS).checked_sub(self.first_page) else { return };
        if let Some(slot) = self.by_ref.get_mut(page as usize)
            && let Some(cells) = slot
        {
            cells[(id % REFS) as usize] = NO_CELL;
            if cells.iter().all(|c| *c == NO_CELL) {
                *slot = None;
            }
        }
    }

    /// Removes the pages of old references that are empty.
    fn trim_refs(&mut self) {
        let empty = self.by_ref.iter().take_while(|p| p.is_none()).count();
        self.by_ref.drain(..empty);
        self.first_page += empty as u64;
    }

    /// Returns the cell with this hash for which `same` is true.
    pub(super) fn find(
        &self,
        hash: u64,
        same: impl Fn(CellId, &SeriesAppendState) -> bool,
    ) -> Option<CellId> {
        let is = |&c: &CellId| {
            let hot = &self.hot[c];
            hot.hash == hash && same(c, hot)
        };
        self.by_labels.find(hash, is).copied()
    }

    /// Takes a free cell for a series that was accepted before a restart.
    pub(super) fn restore(&mut self, id: u64, hash: u64) -> CellId {
        self.counted.add_known();
        self.allocate(id, hash)
    }

    /// Takes a free cell for a new series. The memory for its samples exists after `register`.
    pub(super) fn allocate(&mut self, id: u64, hash: u64) -> CellId {
        let cell = self.free.pop().unwrap_or_else(|| self.hot.add_cell());
        let hot = &mut self.hot[cell];
        (hot.id, hot.hash) = (id, hash);
        self.set_ref(id, cell);
        let hots = &self.hot;
        self.by_labels.insert_unique(hash, cell, |&c| hots[c].hash);
        cell
    }

    /// Frees a cell: its series was removed or not created after all.
    pub(super) fn release(&mut self, cell: CellId) {
        let hot = std::mem::replace(&mut self.hot[cell], FREE);
        if let Ok(entry) = self.by_labels.find_entry(hot.hash, |&c| c == cell) {
            entry.remove();
            self.counted.remove_one();
        }
        if hot.is_histogram() {
            self.histograms.remove(&cell);
        }
        self.clear_ref(hot.id);
        self.free.push(cell);
    }

    /// Adds a series with its label pairs to the index, and prepares the memory for its samples.
    pub(super) fn register(
        &mut self,
        index: &mut HeadIndex,
        cell: CellId,
        slot: ReplicaSlot,
        pairs: &[PairId],
    ) {
        while self.pages.len() * PAGE < self.hot.len() {
            self.pages.push(EMPTY_PAGE.clone());
            index.pages.push(EMPTY_PAGE.clone());
        }
        let page = cell.page();
        if Arc::ptr_eq(&self.pages[page], &EMPTY_PAGE) {
            self.pages[page] = Arc::new(SeriesPage::new());
            index.pages[page] = self.pages[page].clone();
        }
        self.series(cell).reset(self.hot[cell].id);
        let hot = &mut self.hot[cell];
        hot.ordinal = index.add_interned(hot.id, cell, slot, pairs);
        index.series[hot.ordinal as usize].hash = hot.hash ^ spread(slot);
    }

    /// Reserves memory for a number of series.
    pub(super) fn reserve(&mut self, index: &mut HeadIndex, series: usize) {
        let hots = &self.hot;
        self.by_labels.reserve(series, |&c| hots[c].hash);
        index.series.reserve(series);
    }

    /// Removes series, unless they have samples again. Adds their label pairs to `pairs`, whose postings must still
    /// be pruned.
    pub(super) fn remove(&mut self, view: &HeadView, dead: &[CellId], pairs: &mut LabelPairSet) {
        let mut index = view.index.write();
        for &cell in dead {
            if self.series(cell).chunk_count() == 0 {
                self.series(cell).reset(0);
                let buried = index.remove_series(self.hot[cell].ordinal);
                buried.iter().for_each(|&p| pairs.add(p));
                self.release(cell);
            }
        }
        self.free_pages(&mut index, dead);
        drop(index);
        self.trim_refs();
    }

    /// Frees the pages of these cells that have no series left.
    fn free_pages(&mut self, index: &mut HeadIndex, cells: &[CellId]) {
        for same in cells.chunk_by(|a, b| a.page() == b.page()) {
            let page = same[0].page();
            if self.hot.free_page(page) {
                (self.pages[page], index.pages[page]) = (EMPTY_PAGE.clone(), EMPTY_PAGE.clone());
            }
        }
    }

    /// Applies a renumbering of the index.
    pub(super) fn renumber(&mut self, view: &HeadView, renumbering: Renumbering) {
        // Only the shard changes the index, so it stays the same between the two locks.
        let Some(mut numbering) = renumbering.finish(&view.index.read()) else { return };
        numbering.swap(&mut view.index.write());
        for (ordinal, series) in view.index.read().series.iter().enumerate() {
            self.hot[series.cell].ordinal = ordinal as u32;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_memory_only_while_it_has_a_series() {
        let (mut t, mut index) = (SeriesTable::default(), HeadIndex::default());
        let pairs = [index.intern("a", "b")];
        let add = |t: &mut SeriesTable, index: &mut HeadIndex, id: u64| {
            let cell = t.restore(id, id * 7);
            t.register(index, cell, ReplicaSlot(0), &pairs);
            cell
        };
        let are_empty =
            |pages: &[Arc<SeriesPage>]| [0, 1, 2].map(|at: usize| Arc::ptr_eq(&pages[at], &EMPTY_PAGE));
        let cells: Vec<CellId> = (1..=600).map(|id| add(&mut t, &mut index, id)).collect();
        for &cell in &cells[1..] {
            t.release(cell);
        }
        t.free_pages(&mut index, &cells[1..]);
        assert_eq!([are_empty(&t.pages), are_empty(&index.pages)], [[false, true, true]; 2]);
        let cell = add(&mut t, &mut index, 601);
        assert_eq!([are_empty(&t.pages), are_empty(&index.pages)], [[false, true, false]; 2]);
        let ids = [CellId::at(0), CellId::at(cell.index() - PAGE), cell]
            .map(|cell| index.cell(cell).unwrap().lock().id);
        assert_eq!(ids, [1, 0, 601]);
    }

    #[test]
    fn references_come_and_go() {
        let mut t = SeriesTable::default();
        let cells: Vec<CellId> = (1000..2000).map(|id| t.restore(id, id * 7)).collect();
        assert_eq!(
            (t.cell_of(1000), t.cell_of(1999), t.cell_of(999), t.cell_of(2000)),
            (Some(CellId::at(0)), Some(CellId::at(999)), None, None)
        );
        assert_eq!(t.find(1500 * 7, |_, h| h.id == 1500), Some(CellId::at(500)));
        for &c in &cells[..900] {
            t.release(c);
        }
        t.trim_refs();
        assert!(t.first_page > 5 && t.by_ref.len() < 3);
        assert_eq!((t.cell_of(1899), t.cell_of(1900), t.len()), (None, Some(CellId::at(900)), 100));
        let again = t.restore(5000, 1);
        assert!(again.index() < 900, "a freed cell is used again");
        t.set_ref(3, again);
        assert_eq!((t.cell_of(3), t.cell_of(1900)), (Some(again), Some(CellId::at(900))));
    }
}
