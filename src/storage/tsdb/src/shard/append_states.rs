//! What the writer needs of each series for an append, by cell.
//!
//! The states are in pages, so that their memory is freed when many series have ended.

use std::ops::{Index, IndexMut};

use crate::head::cell::CellId;
use crate::head::series::PAGE;

/// State of one series.
#[derive(Clone, Copy, Debug)]
pub(super) struct SeriesAppendState {
    /// Reference of the series, 0 when the cell is free.
    pub(super) id: u64,
    pub(super) last_t: i64,
    pub(super) last_v: f64,
    pub(super) hash: u64,
    /// Segment that has `last_v`, the last float. In that segment the next value is encoded relative to it, in any
    /// other relative to 0. The top bit is set when the last sample was a histogram, which is in
    /// `SeriesTable::histograms`.
    wal: u32,
    pub(super) ordinal: u32,
}

pub(super) const FREE: SeriesAppendState =
    SeriesAppendState { id: 0, last_t: i64::MIN, last_v: 0.0, hash: 0, wal: 0, ordinal: u32::MAX };
/// Set in `wal` when the last sample was a histogram.
const HISTOGRAM: u32 = 1 << 31;

/// A part of a `SeriesAppendState`, for undoing an append.
pub(super) struct NewestSample(i64, f64, u32);

impl SeriesAppendState {
    /// The value that the next float is encoded relative to.
    #[inline]
    pub(super) fn base(&self, segment: u64) -> f64 {
        if self.wal & !HISTOGRAM == segment as u32 & !HISTOGRAM { self.last_v } else { 0.0 }
    }

    /// Records a float that is written to `segment`.
    #[inline]
    pub(super) fn note_float(&mut self, t: i64, v: f64, segment: u64) {
        (self.last_t, self.last_v, self.wal) = (t, v, segment as u32 & !HISTOGRAM);
    }

    /// What `note_float` and `note_histogram` change.
    #[inline]
    pub(super) fn newest(&self) -> NewestSample {
        NewestSample(self.last_t, self.last_v, self.wal)
    }

    pub(super) fn undo(&mut self, before: NewestSample) {
        NewestSample(self.last_t, self.last_v, self.wal) = before;
    }

    pub(super) fn note_histogram(&mut self, t: i64) {
        self.last_t = t;
        self.wal |= HISTOGRAM;
    }

    #[inline]
    pub(super) fn is_histogram(&self) -> bool {
        self.wal & HISTOGRAM != 0
    }
}

/// The states of all cells. A page of free cells needs no memory.
#[derive(Default)]
pub(super) struct AppendStates {
    pages: Vec<Option<Box<[SeriesAppendState; PAGE]>>>,
    len: usize,
}

impl AppendStates {
    /// Number of cells, with the free ones.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds a free cell.
    pub(super) fn add_cell(&mut self) -> CellId {
        self.len += 1;
        self.pages.resize(self.len.div_ceil(PAGE), None);
        CellId::at(self.len - 1)
    }

    /// Frees a page if all its cells are free, and returns whether they are.
    pub(super) fn free_page(&mut self, page: usize) -> bool {
        self.pages[page].take_if(|states| states.iter().all(|state| state.id == 0));
        self.pages[page].is_none()
    }
}

impl Index<CellId> for AppendStates {
    type Output = SeriesAppendState;

    #[inline]
    fn index(&self, cell: CellId) -> &SeriesAppendState {
        self.pages[cell.page()].as_ref().map_or(&FREE, |states| &states[cell.offset()])
    }
}

impl IndexMut<CellId> for AppendStates {
    #[inline]
    fn index_mut(&mut self, cell: CellId) -> &mut SeriesAppendState {
        &mut self.pages[cell.page()].get_or_insert_with(new_page)[cell.offset()]
    }
}

#[cold]
fn new_page() -> Box<[SeriesAppendState; PAGE]> {
    Box::new([FREE; PAGE])
}
