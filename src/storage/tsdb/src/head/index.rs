//! The index of the head: interned label pairs, postings, and the cell that holds each series.
//!
//! A label pair (name and value) is interned once and has a number; the labels of a series are a sorted list of
//! these numbers. Postings list *ordinals*, which are positions in `series`. Ordinals ascend with the series
//! references, so a new series is always appended at the end of its postings. A removed series leaves a gap: an
//! entry without cell and labels. When more than a fifth are gaps, the series are renumbered, which
//! changes `epoch`.
//!
//! Invariants: `series` is sorted by reference; postings are strictly ascending; a pair without series is
//! removed when its postings are pruned.

mod renumbering;

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;
use std::ops::Bound;
use std::sync::Arc;

use hashbrown::{DefaultHashBuilder, HashTable};
pub(crate) use koios_model::labels::table::PairId;
use koios_model::labels::table::{LabelPair, LabelTable, PairList};
use koios_model::{Labels, ReplicaSlot};

pub(crate) use self::renumbering::Renumbering;
use super::cell::{CellId, NO_CELL};
use super::series::SeriesPage;

/// Index entry of a series.
#[derive(Debug)]
pub(crate) struct IndexedSeries {
    pub(crate) id: u64,
    /// The cell that holds its samples.
    pub(crate) cell: CellId,
    pub(crate) slot: ReplicaSlot,
    /// Whether it is known to be scraped. The first slot has pushed series too.
    pub(crate) is_scraped: bool,
    /// `Labels::hash64` of its labels. Set when the series is registered.
    pub(crate) hash: u64,
    /// Its label pairs, in label order: see `HeadIndex::pairs_of`.
    pub(crate) run: PairList,
}

#[derive(Default)]
pub(crate) struct HeadIndex {
    /// Label names in order, each with its values and the numbers of the pairs.
    names: BTreeMap<Arc<str>, BTreeMap<Arc<str>, PairId>>,
    /// Pair numbers by name and value.
    lookup: HashTable<PairId>,
    hasher: DefaultHashBuilder,
    /// The pairs, and their lists for each series. Selects keep a clone.
    pub(crate) pairs: Arc<LabelTable>,
    /// By pair.
    postings: Vec<Vec<u32>>,
    free: Vec<PairId>,
    pub(crate) series: Vec<IndexedSeries>,
    pub(crate) pages: Vec<Arc<SeriesPage>>,
    /// Changes whenever ordinals change.
    pub(crate) epoch: u64,
    /// Ordinals without a series.
    gaps: usize,
}

impl HeadIndex {
    /// Adds a series whose reference is greater than all others'. Returns its ordinal.
    #[cfg(test)]
    pub(crate) fn add(&mut self, id: u64, cell: CellId, slot: ReplicaSlot, labels: &Labels) -> u32 {
        debug_assert!(self.series.last().is_none_or(|s| s.id < id), "BUG: references must ascend");
        let pairs: Vec<PairId> = labels.iter().map(|(n, v)| self.intern(n, v)).collect();
        self.add_interned(id, cell, slot, &pairs)
    }

    /// Like `add`, with labels that are interned already, in label order.
    pub(crate) fn add_interned(&mut self, id: u64, cell: CellId, slot: ReplicaSlot, pairs: &[PairId]) -> u32 {
        let ordinal = self.series.len() as u32;
        for &p in pairs {
            self.postings[p as usize].push(ordinal);
        }
        let run = Arc::make_mut(&mut self.pairs).add_list(pairs);
        self.series.push(IndexedSeries {
            id,
            cell,
            slot,
            is_scraped: slot != ReplicaSlot::PUSHED,
            hash: 0,
            run,
        });
        ordinal
    }

    /// The labels of a series, in label order.
    pub(crate) fn pairs_of(&self, series: &IndexedSeries) -> &[PairId] {
        self.pairs.list(series.run)
    }

    pub(super) fn find_pair(&self, name: &str, value: &str) -> Option<PairId> {
        let hash = self.hasher.hash_one((name, value));
        self.lookup.find(hash, |&p| self.pairs.text(p) == (name, value)).copied()
    }

    pub(crate) fn intern(&mut self, name: &str, value: &str) -> PairId {
        if let Some(p) = self.find_pair(name, value) {
            return p;
        }
        let name: Arc<str> = match self.names.get_key_value(name) {
            Some((known, _)) => known.clone(),
            None => name.into(),
        };
        let value: Arc<str> = value.into();
        let pair = LabelPair { name: name.clone(), value: value.clone() };
        let table = Arc::make_mut(&mut self.pairs);
        let id = match self.free.pop() {
            Some(id) => {
                table.replace(id, pair);
                id
            }
            None => {
                self.postings.push(Vec::new());
                table.push(pair)
            }
        };
        let (hasher, pairs) = (&self.hasher, &self.pairs);
        let hash = |&p: &PairId| hasher.hash_one(pairs.text(p));
        self.lookup.insert_unique(hash(&id), id, hash);
        self.names.entry(name).or_default().insert(value, id);
        id
    }

    /// Whether a series has exactly these labels.
    pub(crate) fn has_labels(&self, ordinal: u32, labels: &Labels) -> bool {
        let Some(series) = self.series.get(ordinal as usize) else { return false };
        let mut pairs = self.pairs_of(series).iter().map(|&p| &self.pairs[p as usize]);
        labels.iter().all(|(n, v)| pairs.next().is_some_and(|p| *p.name == *n && *p.value == *v))
            && pairs.next().is_none()
    }

    /// Labels of a series.
    pub(crate) fn labels(&self, series: &IndexedSeries) -> Labels {
        self.labels_of(self.pairs_of(series))
    }

    /// Labels of a list of pairs.
    pub(crate) fn labels_of(&self, pairs: &[PairId]) -> Labels {
        self.pairs.labels(pairs)
    }

    /// Position of the first series with a reference above `id`.
    pub(crate) fn position_after(&self, id: u64) -> usize {
        self.series.partition_point(|s| s.id <= id)
    }

    /// The position of the series with this reference. It is `likely` the given one.
    #[inline]
    pub(crate) fn position_of(&self, id: u64, likely: usize) -> Option<usize> {
        let is_here = |at: &usize| self.series.get(*at).is_some_and(|s| s.id == id && s.cell != NO_CELL);
        Some(likely).filter(is_here).or_else(|| self.position_after(id).checked_sub(1).filter(is_here))
    }

    pub(crate) fn cell(&self, cell: CellId) -> Option<&parking_lot::Mutex<super::series::SeriesState>> {
        self.pages.get(cell.page()).map(|page| page.cell(cell.offset()))
    }

    /// Removes a series and leaves a gap at its ordinal. Returns its pairs, whose postings `prune_postings`
    /// must clean.
    pub(crate) fn remove_series(&mut self, ordinal: u32) -> Box<[PairId]> {
        let series = &mut self.series[ordinal as usize];
        self.gaps += usize::from(series.cell != NO_CELL);
        series.cell = NO_CELL;
        self.pairs.list(std::mem::take(&mut series.run)).into()
    }

    /// Removes gaps from a pair's postings, and the pair itself with its last series. Returns the number of
    /// postings that were read.
    pub(crate) fn prune_postings(&mut self, id: PairId) -> usize {
        let (postings, series) = (&mut self.postings[id as usize], &self.series);
        let had = postings.len();
        postings.retain(|o| series[*o as usize].cell != NO_CELL);
        if postings.capacity() > 2 * postings.len() {
            postings.shrink_to(postings.len() + postings.len() / 4);
        }
        if had > 0 && postings.is_empty() {
            self.remove_pair(id);
        }
        had
    }

    fn remove_pair(&mut self, id: PairId) {
        let pair = Arc::make_mut(&mut self.pairs).replace(id, LabelPair::default());
        self.postings[id as usize] = Vec::new();
        let hash = self.hasher.hash_one((&*pair.name, &*pair.value));
        if let Ok(entry) = self.lookup.find_entry(hash, |&p| p == id) {
            entry.remove();
        }
        if let Some(values) = self.names.get_mut(&pair.name) {
            values.remove(&pair.value);
            if values.is_empty() {
                self.names.remove(&pair.name);
            }
        }
        self.free.push(id);
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.names.keys().map(|n| &**n)
    }

    /// The values of a label in their order, each with the number of its pair.
    pub(crate) fn values<'a>(
        &'a self,
        name: &str,
        from: Bound<&str>,
    ) -> impl Iterator<Item = (&'a str, PairId)> + use<'a> {
        let values = self.names.get(name).map(|values| values.range::<str, _>((from, Bound::Unbounded)));
        values.into_iter().flatten().map(|(value, id)| (&**value, *id))
    }

    pub(super) fn value_count(&self, name: &str) -> usize {
        self.names.get(name).map_or(0, BTreeMap::len)
    }

    pub(super) fn pair_count(&self) -> usize {
        self.lookup.len()
    }

    /// Whether the series at an ordinal was removed.
    pub(super) fn is_gap(&self, ordinal: u32) -> bool {
        self.gaps > 0 && self.series[ordinal as usize].cell == NO_CELL
    }

    /// Every label pair with the number of its series.
    pub(crate) fn pair_counts(&self) -> impl Iterator<Item = (&str, &str, usize)> {
        let used = (0..).zip(&self.postings).filter(|(_, postings)| !postings.is_empty());
        used.map(|(id, postings)| (self.pairs.text(id).0, self.pairs.text(id).1, postings.len()))
    }

    /// Ordinals of the series that have a label pair.
    pub(crate) fn having(&self, name: &str, value: &str) -> &[u32] {
        self.find_pair(name, value).map_or(&[], |p| self.postings(p))
    }

    pub(super) fn postings(&self, pair: PairId) -> &[u32] {
        &self.postings[pair as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_model::{MatchType, Matcher};
    use std::collections::BTreeSet;

    fn labels(i: u64) -> Labels {
        let (job, n) = (format!("j{}", i % 3), format!("n{i:03}"));
        Labels::from_pairs([("__name__", "m"), ("job", job.as_str()), ("n", n.as_str())])
    }

    fn select(index: &HeadIndex, kind: MatchType, name: &str, value: &str) -> Vec<u64> {
        let found = index.matching(&[Matcher::new(kind, name, value).unwrap()]);
        found.into_iter().map(|o| index.series[o as usize].id).collect()
    }

    fn remove(index: &mut HeadIndex, ordinals: std::ops::Range<u32>) {
        let pairs: BTreeSet<PairId> = ordinals.flat_map(|o| index.remove_series(o)).collect();
        pairs.into_iter().for_each(|p| {
            index.prune_postings(p);
        });
    }

    #[test]
    fn finds_removes_and_reuses() {
        let mut index = HeadIndex::default();
        for i in 0..100 {
            assert_eq!(index.add(i + 1, CellId::at(i as usize), ReplicaSlot(0), &labels(i)), i as u32);
        }
        assert!(
            index.has_labels(7, &labels(7))
                && !index.has_labels(7, &labels(8))
                && !index.has_labels(100, &labels(0))
        );
        assert_eq!(select(&index, MatchType::Equal, "job", "j1").len(), 33);
        assert_eq!(select(&index, MatchType::Regex, "n", "n00.*").len(), 10);
        assert_eq!(select(&index, MatchType::Regex, "n", "n001|n050|nope"), [2, 51]);
        assert_eq!(select(&index, MatchType::NotEqual, "job", "j1").len(), 67);

        remove(&mut index, 10..100);
        assert_eq!((Renumbering::begin(&index, 90).is_some(), index.series.len()), (false, 100));
        assert_eq!(
            select(&index, MatchType::NotEqual, "job", "j1").len(),
            100 - 3,
            "gaps are the reader's to skip"
        );
        let mut renumbering = Renumbering::begin(&index, 89).unwrap();
        while !renumbering.advance(&index, 7) {}
        renumbering.finish(&index).unwrap().swap(&mut index);
        assert_eq!((index.series.len(), index.epoch), (10, 1));
        assert_eq!(index.values("n", Bound::Unbounded).count(), 10);
        assert_eq!(select(&index, MatchType::Equal, "job", "j1"), [2, 5, 8]);
        let pairs = index.pairs.len();
        assert_eq!(index.add(200, CellId::at(50), ReplicaSlot(1), &labels(200)), 10);
        assert_eq!(index.pairs.len(), pairs, "a freed pair is used again");
        assert_eq!(index.labels(&index.series[10]), labels(200));
        remove(&mut index, 0..11);
        assert_eq!((index.names().count(), index.lookup.len()), (0, 0));
    }
}
