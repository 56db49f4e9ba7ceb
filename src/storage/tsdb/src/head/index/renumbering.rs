//! Removes the gaps from the ordinals of an index, in steps between which series may be added. Their order stays.
//!
//! The steps copy the label lists and the postings, and change nothing, so that readers can go on. `finish` then copies what was
//! added meanwhile, and one entry for each series. That works because series and postings are only added at the end.

use std::sync::Arc;

use koios_model::labels::table::{LabelTable, PairList};

use super::{HeadIndex, IndexedSeries};
use crate::head::cell::NO_CELL;

/// A renumbering between two steps.
pub(crate) struct Renumbering {
    /// Of the index at the start. A removal since then voids the work.
    gaps: usize,
    /// For each old ordinal so far, the new one.
    ordinals: Vec<u32>,
    /// For each new ordinal so far, the labels in `lists`.
    runs: Vec<PairList>,
    lists: LabelTable,
    /// For the pairs so far. The last one may be incomplete.
    postings: Vec<Vec<u32>>,
}

/// The parts of an index that a renumbering replaces.
pub(crate) struct Numbering {
    pairs: Arc<LabelTable>,
    postings: Vec<Vec<u32>>,
    series: Vec<IndexedSeries>,
}

impl Renumbering {
    /// `None` unless more than a fifth and more than `gaps_max` are gaps. The postings must have been pruned.
    pub(crate) fn begin(index: &HeadIndex, gaps_max: usize) -> Option<Self> {
        let left = index.series.len() - index.gaps;
        (index.gaps > gaps_max.max(left / 4)).then(|| Self {
            gaps: index.gaps,
            ordinals: Vec::with_capacity(index.series.len()),
            runs: Vec::with_capacity(left),
            lists: LabelTable::default(),
            postings: Vec::with_capacity(index.postings.len()),
        })
    }

    /// Copies about `budget` labels or postings, and all series that were added since the last step. Returns whether `finish` is next.
    pub(crate) fn advance(&mut self, index: &HeadIndex, budget: usize) -> bool {
        if index.gaps != self.gaps {
            return true;
        }
        let mut cost = 0;
        while let Some(series) = index.series.get(self.ordinals.len()) {
            if cost >= budget && self.postings.is_empty() {
                return false;
            }
            self.ordinals.push(self.runs.len() as u32);
            if series.cell != NO_CELL {
                self.runs.push(self.lists.add_list(index.pairs_of(series)));
            }
            cost += 1 + index.pairs_of(series).len();
        }
        let mut left = budget;
        for pair in self.postings.len().saturating_sub(1)..index.postings.len() {
            if pair == self.postings.len() {
                self.postings.push(Vec::with_capacity(index.postings[pair].len()));
                left = left.saturating_sub(1);
            }
            left -= self.copy_postings(index, pair, left);
            if left == 0 {
                return false;
            }
        }
        true
    }

    /// Copies at most `most` further postings of a pair. Returns their number.
    fn copy_postings(&mut self, index: &HeadIndex, pair: usize, most: usize) -> usize {
        let copied = &mut self.postings[pair];
        let rest = &index.postings[pair][copied.len()..];
        copied.extend(rest.iter().take(most).map(|old| self.ordinals[*old as usize]));
        rest.len().min(most)
    }

    /// The new parts of the index as it is now. `None` if a series was removed since the start.
    pub(crate) fn finish(mut self, index: &HeadIndex) -> Option<Numbering> {
        if index.gaps != self.gaps {
            return None;
        }
        self.advance(index, usize::MAX);
        for pair in 0..index.postings.len() {
            self.copy_postings(index, pair, usize::MAX);
        }
        let mut series = Vec::with_capacity(self.runs.len() + self.runs.len() / 4);
        let kept = index.series.iter().filter(|series| series.cell != NO_CELL);
        series.extend(kept.zip(self.runs).map(|(old, run)| IndexedSeries { run, ..*old }));
        let pairs = Arc::new(LabelTable::clone(&index.pairs).with_lists_of(self.lists));
        Some(Numbering { pairs, postings: self.postings, series })
    }
}

impl Numbering {
    /// Exchanges the parts with those of the index, which must not have changed since `finish`. The old ones can then be freed
    /// without its lock.
    pub(crate) fn swap(&mut self, index: &mut HeadIndex) {
        std::mem::swap(&mut index.pairs, &mut self.pairs);
        std::mem::swap(&mut index.postings, &mut self.postings);
        std::mem::swap(&mut index.series, &mut self.series);
        index.gaps = 0;
        index.epoch += 1;
    }
}

#[cfg(test)]
mod tests {
    use koios_model::{Labels, ReplicaSlot};

    use super::*;

    fn add(index: &mut HeadIndex, id: u64) {
        let labels = Labels::from_pairs([("a", &*(id % 7).to_string()), ("b", &id.to_string())]);
        index.add(id, crate::head::cell::CellId::at(id as usize), ReplicaSlot(0), &labels);
    }

    fn remove(index: &mut HeadIndex, ordinal: u32) {
        for pair in index.remove_series(ordinal) {
            index.prune_postings(pair);
        }
    }

    /// Each series with its labels, and each label with its series.
    fn content(index: &HeadIndex) -> String {
        let series =
            index.series.iter().filter(|s| s.cell != NO_CELL).map(|s| (s.id, s.cell, index.labels(s)));
        let ids = |list: &Vec<u32>| Vec::from_iter(list.iter().map(|at| index.series[*at as usize].id));
        format!("{:?} {:?}", Vec::from_iter(series), Vec::from_iter(index.postings.iter().map(ids)))
    }

    fn with_gaps() -> HeadIndex {
        let mut index = HeadIndex::default();
        (0..200).for_each(|id| add(&mut index, id));
        (0..200).step_by(3).for_each(|ordinal| remove(&mut index, ordinal));
        index
    }

    #[test]
    fn series_that_are_added_between_the_steps_are_kept() {
        for budget in [10, 37, 1000] {
            let mut index = with_gaps();
            let mut renumbering = Renumbering::begin(&index, 0).unwrap();
            let mut steps = 0;
            for id in 200.. {
                let is_done = renumbering.advance(&index, budget);
                add(&mut index, id);
                steps += 1;
                if is_done {
                    break;
                }
            }
            assert!(steps >= 500 / budget, "{steps} steps");
            let before = content(&index);
            renumbering.finish(&index).unwrap().swap(&mut index);
            assert_eq!(content(&index), before);
            assert_eq!((index.series.len(), index.epoch), (133 + steps, 1));
        }
    }

    #[test]
    fn a_removal_between_the_steps_voids_them() {
        let mut index = with_gaps();
        let mut renumbering = Renumbering::begin(&index, 0).unwrap();
        assert!(!renumbering.advance(&index, 50));
        remove(&mut index, 1);
        assert!(renumbering.advance(&index, 50) && renumbering.finish(&index).is_none());
    }
}
