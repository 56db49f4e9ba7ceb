//! Interned labels: each pair of name and value has a number, and the labels of a series are a list of these numbers.
//!
//! The table consists of pages that clones share. The first change of a shared page copies it. So a query keeps the
//! table as it was when its series were selected, and reads it without a lock while the head adds and removes pairs.
//!
//! A list never moves and never crosses the end of a page. Lists that are no longer needed stay until `take_lists`.
//! Invariant: a `PairList` is only used with the table that created it, or with a later clone.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::Labels;
use crate::prefetch::prefetch;

/// Pairs in one page.
const PAIR_PAGE: usize = 256;
/// Numbers in one page of lists. A longer list gets its own page.
const LIST_PAGE: usize = 1 << 16;

/// Number of an interned label pair.
pub type PairId = u32;

/// A label.
#[derive(Clone, Debug, Default)]
pub struct LabelPair {
    /// Its name.
    pub name: Arc<str>,
    /// Its value.
    pub value: Arc<str>,
}

/// Position and length of a list of pairs.
#[derive(Clone, Copy, Debug, Default)]
pub struct PairList {
    /// Page in the upper half, position in the page in the lower half.
    at: u32,
    len: u32,
}

impl PairList {
    /// The pairs at these positions of the list. `None` within a list that is longer than a page.
    #[inline]
    pub fn part(self, positions: Range<usize>) -> Option<Self> {
        let (at, len) = (self.at.wrapping_add(positions.start as u32), positions.len() as u32);
        (positions.start < LIST_PAGE).then_some(Self { at, len })
    }
}

/// Label pairs by number, and lists of them.
#[derive(Clone, Debug, Default)]
pub struct LabelTable {
    pairs: Vec<Arc<[LabelPair; PAIR_PAGE]>>,
    len: usize,
    lists: Vec<Arc<Vec<PairId>>>,
    /// Where in `copied` the name and the value of the pairs from number `len` on are.
    spans: Vec<[Range<usize>; 2]>,
    copied: String,
    copied_names: BTreeMap<Box<str>, Range<usize>>,
}

impl LabelTable {
    /// Number of pairs, with those that are no longer used.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no pair.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds a pair and returns its number.
    pub fn push(&mut self, pair: LabelPair) -> PairId {
        if self.len.is_multiple_of(PAIR_PAGE) {
            self.pairs.push(Arc::new(std::array::from_fn(|_| LabelPair::default())));
        }
        let id = self.len as PairId;
        self.len += 1;
        self.replace(id, pair);
        id
    }

    /// Adds a pair without an allocation of its own, for tables that selects make. No `push` may follow.
    pub fn copy_pair(&mut self, (name, value): (&str, &str)) -> PairId {
        let mut copy = |text: &str| {
            self.copied.push_str(text);
            self.copied.len() - text.len()..self.copied.len()
        };
        let known = self.copied_names.get(name).cloned();
        let name =
            known.unwrap_or_else(|| self.copied_names.entry(name.into()).or_insert(copy(name)).clone());
        self.spans.push([name, copy(value)]);
        (self.len + self.spans.len() - 1) as PairId
    }

    /// Gives a number to another pair, and returns the one that had it.
    pub fn replace(&mut self, id: PairId, pair: LabelPair) -> LabelPair {
        let page = Arc::make_mut(&mut self.pairs[id as usize / PAIR_PAGE]);
        std::mem::replace(&mut page[id as usize % PAIR_PAGE], pair)
    }

    /// Name and value of a pair.
    #[inline(always)]
    pub fn text(&self, id: PairId) -> (&str, &str) {
        if let Some(copied) = (id as usize).checked_sub(self.len) {
            let [name, value] = self.spans[copied].clone();
            return (&self.copied[name], &self.copied[value]);
        }
        let pair = &self[id as usize];
        (&pair.name, &pair.value)
    }

    /// Prefetches the entry of a pair, which says where its text is.
    #[inline(always)]
    pub fn prefetch_entry(&self, id: PairId) {
        match (id as usize).checked_sub(self.len) {
            Some(copied) => prefetch(&self.spans[copied]),
            None => prefetch(&self[id as usize]),
        }
    }

    /// Prefetches the value of a pair. Reads its entry.
    #[inline(always)]
    pub fn prefetch_value(&self, id: PairId) {
        prefetch(match (id as usize).checked_sub(self.len) {
            Some(copied) => &self.copied.as_bytes()[self.spans[copied][1].clone()],
            None => self[id as usize].value.as_bytes(),
        });
    }

    /// Stores a list of pairs.
    pub fn add_list(&mut self, list: &[PairId]) -> PairList {
        if self.lists.last().is_none_or(|page| page.len() + list.len() > LIST_PAGE) {
            self.lists.push(Arc::default());
        }
        let number = self.lists.len() - 1;
        let page = Arc::make_mut(&mut self.lists[number]);
        let at = (number << 16 | page.len()) as u32;
        // Most tables of selects are small.
        let room = if number == 0 { (page.len() + list.len()).next_power_of_two() } else { LIST_PAGE };
        page.reserve_exact(list.len().max(room) - page.len());
        page.extend_from_slice(list);
        PairList { at, len: list.len() as u32 }
    }

    /// The pairs of a list.
    #[inline]
    pub fn list(&self, list: PairList) -> &[PairId] {
        if list.len == 0 {
            return &[];
        }
        &self.lists[list.at as usize >> 16][list.at as usize & (LIST_PAGE - 1)..][..list.len as usize]
    }

    /// The same pairs with the lists of another table.
    #[must_use]
    pub fn with_lists_of(self, other: Self) -> Self {
        Self { lists: other.lists, ..self }
    }

    /// Removes all lists, and returns a table without pairs that has them.
    pub fn take_lists(&mut self) -> Self {
        Self { lists: std::mem::take(&mut self.lists), ..Self::default() }
    }

    /// Memory of the lists and of the copied pairs, bytes.
    pub fn copied_bytes(&self) -> usize {
        let lists: usize = self.lists.iter().map(|page| page.capacity() * size_of::<PairId>()).sum();
        lists + self.copied.capacity() + self.spans.capacity() * size_of::<[Range<usize>; 2]>()
    }

    /// The label set of pairs, which must be in label order.
    pub fn labels(&self, pairs: &[PairId]) -> Labels {
        Labels::from_sorted(pairs.iter().map(|&id| self.text(id)))
    }
}

impl std::ops::Index<usize> for LabelTable {
    type Output = LabelPair;

    #[inline]
    fn index(&self, id: usize) -> &LabelPair {
        &self.pairs[id / PAIR_PAGE][id % PAIR_PAGE]
    }
}

/// Finds the pair of one name in many lists of one table.
///
/// Series that are read together mostly have the same names, so it first looks where the last list had the name. If the
/// pairs there are the same too, or share their names, it reads no text.
#[derive(Clone, Debug)]
pub struct NameFinder<'a> {
    name: &'a str,
    /// Where the name was in the last list, or where it would have been.
    at: usize,
    last: LastFound,
    /// The addresses of the names before and at `at` in the last list.
    names: [Option<usize>; 2],
}

#[derive(Clone, Copy, Debug)]
enum LastFound {
    Pair(PairId),
    /// The name is missing between these. `None` is the start or the end of a list.
    Between(Option<PairId>, Option<PairId>),
}

impl<'a> NameFinder<'a> {
    /// A finder for this name. It must always be used with the same table.
    pub fn new(name: &'a str) -> Self {
        Self { name, at: 0, last: LastFound::Between(None, None), names: [None; 2] }
    }

    /// The pair with the name among `pairs`, which are in label order.
    #[inline]
    pub fn find(&mut self, table: &LabelTable, pairs: &[PairId]) -> Option<PairId> {
        match self.last {
            LastFound::Pair(id) if self.guess(pairs) == Some(id) => Some(id),
            LastFound::Between(before, after) if self.neighbours(pairs) == (before, after) => None,
            _ => self.search(table, pairs),
        }
    }

    /// The pair at the position where the last list had the name.
    #[inline]
    pub fn guess(&self, pairs: &[PairId]) -> Option<PairId> {
        pairs.get(self.at).copied()
    }

    #[inline]
    fn neighbours(&self, pairs: &[PairId]) -> (Option<PairId>, Option<PairId>) {
        (pairs.get(self.at.wrapping_sub(1)).copied(), self.guess(pairs))
    }

    fn search(&mut self, table: &LabelTable, pairs: &[PairId]) -> Option<PairId> {
        let names = |(before, after)| {
            [before, after].map(|id: Option<PairId>| Some(table.text(id?).0.as_ptr().addr()))
        };
        let found = if names(self.neighbours(pairs)) == self.names {
            self.guess(pairs).filter(|_| matches!(self.last, LastFound::Pair(_)))
        } else {
            self.at = pairs.partition_point(|&id| table.text(id).0 < self.name);
            self.names = names(self.neighbours(pairs));
            self.guess(pairs).filter(|id| table.text(*id).0 == self.name)
        };
        let (before, after) = self.neighbours(pairs);
        self.last = found.map_or(LastFound::Between(before, after), LastFound::Pair);
        found
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_finder_finds_what_a_search_finds(sets in vec(btree_map(0..5u32, 0..2u32, 0..5), 0..40), name in 0..6u32) {
            let mut table = LabelTable::default();
            let shared = Vec::from_iter((0..5).map(|name| Arc::<str>::from(name.to_string())));
            for id in 0..10 {
                let name = if id < 8 { shared[id / 2].clone() } else { "4".into() };
                table.push(LabelPair { name, value: id.to_string().into() });
            }
            let text = name.to_string();
            let mut finder = NameFinder::new(&text);
            for set in sets {
                let pairs: Vec<PairId> = set.iter().map(|(name, value)| 2 * name + value).collect();
                prop_assert_eq!(finder.find(&table, &pairs), set.get(&name).map(|value| 2 * name + value));
            }
        }
    }

    #[test]
    fn lists_come_back_across_pages() {
        let mut table = LabelTable::default();
        let lists: Vec<Vec<PairId>> =
            (0..30_000u32).map(|i| (0..i % 12).map(|k| i * 31 + k).collect()).collect();
        let long: Vec<PairId> = (0..LIST_PAGE as u32 + 5).collect();
        let stored: Vec<PairList> = lists.iter().map(|l| table.add_list(l)).collect();
        let (far, after) = (table.add_list(&long), table.add_list(&[7]));
        assert!(stored.iter().zip(&lists).all(|(at, list)| table.list(*at) == list));
        assert_eq!((table.list(far), table.list(after)), (&long[..], &[7][..]));
        assert!(table.lists.len() > 3);
        assert!(table.list(PairList::default()).is_empty());
    }

    #[test]
    fn a_clone_stays_as_it_was() {
        let pair = |value: usize| LabelPair { name: "n".into(), value: value.to_string().into() };
        let mut table = LabelTable::default();
        (0..300).for_each(|value| assert_eq!(table.push(pair(value)) as usize, value));
        let list = table.add_list(&[299]);
        let before = table.clone();
        table.replace(299, pair(7));
        table.take_lists();
        table.add_list(&[1]);
        assert_eq!((table.text(299), table.list(list)), (("n", "7"), &[1][..]));
        assert_eq!(before.labels(before.list(list)), Labels::from_pairs([("n", "299")]));
    }
}
