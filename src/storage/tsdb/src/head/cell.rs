//! The number of the place that holds the samples of a series.

use super::series::PAGE;

/// A series keeps its cell for as long as it is in the head, while its ordinal in the index can change. A freed cell is used
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct CellId(u32);

/// Of a series that was removed, or of a reference without a series.
pub(crate) const NO_CELL: CellId = CellId(u32::MAX);

impl CellId {
    /// The cell at a position among all cells.
    pub(crate) fn at(index: usize) -> Self {
        Self(index as u32)
    }

    /// Its position among all cells.
    pub(crate) fn index(self) -> usize {
        self.0 as usize
    }

    /// The page that has it.
    pub(crate) fn page(self) -> usize {
        self.index() / PAGE
    }

    /// Its position in that page.
    pub(crate) fn offset(self) -> usize {
        self.index() % PAGE
    }
}
