//! Visits many series under their locks, for appends and for selects.

use koios_model::prefetch::{look_ahead, prefetch};
use parking_lot::{Mutex, MutexGuard};

use super::index::{HeadIndex, IndexedSeries};
use super::series::SeriesState;

/// Series that are locked together.
const GROUP: usize = 8;

/// Calls `visit` with the position and the series of each cell, in order. Some time before, `prefetch_list` and then
/// `prefetch_chunks` get the series.
///
/// Locks series in groups, because the processor finishes all loads and stores before it takes or releases a lock.
/// While one group is visited, the chunks of the next one are prefetched. It waits for a lock only while it has none.
#[inline]
pub(crate) fn for_each_locked<'a>(
    cells: impl Iterator<Item = &'a Mutex<SeriesState>> + Clone,
    prefetch_list: impl Fn(&SeriesState),
    prefetch_chunks: impl Fn(&SeriesState),
    mut visit: impl FnMut(usize, &mut SeriesState),
) {
    let mut positions = look_ahead(cells.clone(), 3 * GROUP, prefetch).enumerate();
    let [mut group, mut next] = [GROUP; 2].map(Vec::<MutexGuard<'_, _>>::with_capacity);
    let mut cells = cells.peekable();
    loop {
        if group.is_empty() {
            let Some(first) = cells.next() else { return };
            next.push(first.lock());
        }
        // Another thread may have the lock, or one of these groups.
        while next.len() < GROUP
            && let Some(series) = cells.peek().copied().and_then(Mutex::try_lock)
        {
            prefetch_list(&series);
            next.push(series);
            cells.next();
        }
        let mut later = next.iter();
        for (series, (at, _)) in group.iter_mut().zip(&mut positions) {
            visit(at, series);
            later.next().inspect(|series| prefetch_chunks(series));
        }
        later.for_each(|series| prefetch_chunks(series));
        group.clear();
        std::mem::swap(&mut group, &mut next);
    }
}

impl HeadIndex {
    /// Calls `visit` with the series at each ordinal, under its lock, and with the tag beside the ordinal. Removed series are
    /// left out. `mint` is the earliest time that it reads.
    #[inline]
    pub(super) fn lock_each<T: Copy>(
        &self,
        ordinals: impl Iterator<Item = (T, usize)>,
        mint: i64,
        prefetch_chunks: impl Fn(&SeriesState),
        mut visit: impl FnMut(T, &IndexedSeries, &SeriesState),
    ) {
        let mut cells = Vec::with_capacity(ordinals.size_hint().1.unwrap_or(0));
        let series = ordinals.map(|(tag, ordinal)| (tag, &self.series[ordinal]));
        cells.extend(series.filter_map(|(tag, series)| Some((tag, series, self.cell(series.cell)?))));
        let prefetch_list = |state: &SeriesState| prefetch(state.closed_from(mint));
        for_each_locked(cells.iter().map(|(.., cell)| *cell), prefetch_list, prefetch_chunks, |at, state| {
            visit(cells[at].0, cells[at].1, state)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_visit_each_cell_in_order_although_cells_repeat_and_are_locked() {
        let all = Vec::from_iter((0..40).map(|_| Mutex::new(SeriesState::default())));
        all.iter().zip(0..).for_each(|(cell, id)| cell.lock().id = id);
        let visit_all = |step: usize| {
            for (count, distinct) in (0..70).flat_map(|count| [1, 2, 9, 17, 40].map(|n| (count, n))) {
                let (ids, mut seen) = ((0..count).map(|at| at * step % distinct), Vec::new());
                let note = |at, series: &mut SeriesState| seen.push((at, series.id as usize));
                for_each_locked(ids.clone().map(|id| &all[id]), |_| (), |_| (), note);
                assert_eq!(seen, Vec::from_iter(ids.enumerate()));
            }
        };
        std::thread::scope(|scope| _ = [1, 7, 39].map(|step| scope.spawn(move || visit_all(step))));
    }
}
