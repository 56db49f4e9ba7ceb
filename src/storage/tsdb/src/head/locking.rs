//! Visits many series under their locks, for appends and for selects.

use parking_lot::Mutex;

use super::index::{HeadIndex, IndexedSeries};
use super::series::SeriesState;

/// Series that `for_each_locked` locks at a time.
const LOCKED_MAX: usize = 16;

/// Calls `visit` with the position and the series of each cell, in order. `prefetch` loads what it will need.
///
/// Locks several series at a time, because the processor finishes all memory accesses before it takes or releases a lock.
/// This way it waits for the chunks of several series at once. It waits for a lock only while it has none.
#[inline]
pub(crate) fn for_each_locked<'a>(
    cells: impl Iterator<Item = &'a Mutex<SeriesState>> + Clone,
    prefetch: impl Fn(&SeriesState),
    mut visit: impl FnMut(usize, &mut SeriesState),
) {
    let (mut cells, mut at, mut locked) = (cells.peekable(), 0, Vec::with_capacity(LOCKED_MAX));
    while let Some(first) = cells.next() {
        // These loads overlap. Behind the lock of each series, they would wait for memory one after the other.
        std::hint::black_box(cells.clone().take(LOCKED_MAX).filter(|cell| cell.is_locked()).count());
        locked.push(first.lock());
        // Another thread may have the lock, or this group.
        while locked.len() < LOCKED_MAX
            && let Some(series) = cells.peek().copied().and_then(Mutex::try_lock)
        {
            locked.push(series);
            cells.next();
        }
        locked.iter().for_each(|series| prefetch(series));
        for series in &mut locked {
            visit(at, series);
            at += 1;
        }
        locked.clear();
    }
}

impl HeadIndex {
    /// Calls `visit` with the series at each ordinal, under its lock, and with the tag beside the ordinal. Removed series are
    /// left out.
    #[inline]
    pub(super) fn lock_each<T: Copy>(
        &self,
        ordinals: impl Iterator<Item = (T, usize)>,
        prefetch: impl Fn(&SeriesState),
        mut visit: impl FnMut(T, &IndexedSeries, &SeriesState),
    ) {
        let mut cells = Vec::with_capacity(ordinals.size_hint().1.unwrap_or(0));
        let series = ordinals.map(|(tag, ordinal)| (tag, &self.series[ordinal]));
        cells.extend(series.filter_map(|(tag, series)| Some((tag, series, self.cell(series.cell)?))));
        for_each_locked(cells.iter().map(|(.., cell)| *cell), prefetch, |at, state| {
            visit(cells[at].0, cells[at].1, state)
        });
    }
}
