//! Sorts series by their labels, without making the labels.
//!
//! Copies are found by their hashes, and only one of them is sorted.
//! That is a radix sort over the positions of the labels: series that agree in their first labels are divided by the next one.
//! Each step looks only at the numbers of the pairs, and compares the text of each distinct pair instead of that of
//! each series. Invariant: the order is that of `Labels`.

use std::hash::BuildHasher;
use std::ops::Range;

use hashbrown::{DefaultHashBuilder, HashMap, HashTable};
use koios_model::cooperative;
use koios_model::labels::common_prefix;
use koios_model::labels::table::{LabelTable, PairId};
use koios_model::prefetch::{look_ahead, prefetch};

use crate::InternedList;

/// Up to this many series are sorted by comparing them.
const COMPARED_MAX: usize = 8;
/// Most comparisons of pairs that are remembered. A power of two.
const KNOWN_PAIRS_MAX: usize = 1 << 15;
/// Series between two points at which the sort gives way to other work.
const UNYIELDING: usize = 1 << 12;

/// Name and value of a label.
type Pair<'a> = (&'a str, &'a str);
/// Stands for the end of a label set, which sorts before any label.
const END: Pair<'static> = ("", "");
const END_ID: PairId = PairId::MAX;

/// The distinct label sets of an `InternedList` in their order, each with the positions of its series.
#[derive(Debug, Default)]
pub struct LabelOrder {
    positions: Vec<u32>,
    /// Where each label set begins in `positions`, and where the last one ends. Empty if each has one series.
    starts: Vec<u32>,
}

impl LabelOrder {
    /// Sorts the series. With `counted_by`, label sets may stay in any order among neighbours that have the same values of
    /// these labels; series whose hashes differ must then differ in their labels.
    pub fn new(list: &InternedList, counted_by: Option<&[String]>) -> Self {
        let mut sort = Sort { list, buckets: Vec::new(), equal: Vec::new() };
        let (firsts, has_collision) = sort.first_copies();
        let mut positions = Vec::from_iter((0..firsts.len() as u32).filter(|at| firsts[*at as usize] == *at));
        let counted_by = counted_by.filter(|_| !has_collision);
        let last_counted = counted_by.map(|names| names.iter().max().map_or("", String::as_str));
        sort.buckets.push((0..positions.len(), 0));
        let mut scratch = Scratch::default();
        while let Some((range, depth)) = sort.buckets.pop() {
            let (from, part) = (range.start, &mut positions[range.clone()]);
            if part.len() <= COMPARED_MAX {
                sort.by_comparing(part, from, depth);
                continue;
            }
            cooperative::yield_now();
            let (table, pairs) = sort.pairs(part[0]);
            let name = pairs[..depth].last().map_or("", |&id| table.text(id).0);
            if last_counted.is_some_and(|last| last <= name) {
                continue;
            }
            match sort.shared_labels(part, depth) {
                shared if shared > depth => sort.buckets.push((range, shared)),
                _ => sort.divide(part, from, depth, &mut scratch),
            }
        }
        if positions.len() == firsts.len() && sort.equal.is_empty() {
            return Self { positions, starts: Vec::new() };
        }
        Self::with_copies(&positions, sort.equal, &firsts)
    }

    /// `equal` are the ranges of `sorted` whose series have the same labels. Each series goes with its entry in `firsts`.
    fn with_copies(sorted: &[u32], equal: Vec<Range<usize>>, firsts: &[u32]) -> Self {
        let mut begins_set = vec![true; sorted.len()];
        equal.into_iter().for_each(|range| begins_set[range][1..].fill(false));
        let (mut set_of, mut sets) = (vec![0u32; firsts.len()], 0);
        for (position, begins) in sorted.iter().zip(begins_set) {
            sets += u32::from(begins);
            set_of[*position as usize] = sets - 1;
        }
        let (mut starts, mut positions) = (vec![0u32; sets as usize + 1], vec![0; firsts.len()]);
        firsts.iter().for_each(|first| starts[set_of[*first as usize] as usize] += 1);
        (1..starts.len()).for_each(|set| starts[set] += starts[set - 1]);
        // Each set is filled from its end.
        for (position, first) in firsts.iter().enumerate().rev() {
            let start = &mut starts[set_of[*first as usize] as usize];
            *start -= 1;
            positions[*start as usize] = position as u32;
        }
        Self { positions, starts }
    }

    /// Number of label sets.
    #[inline]
    pub fn len(&self) -> usize {
        self.starts.len().checked_sub(1).unwrap_or(self.positions.len())
    }

    /// Whether there are no series.
    pub fn is_empty(&self) -> bool {
        self.positions.is_empty()
    }

    /// The positions of the series of these label sets. Those of one set ascend.
    #[inline]
    pub fn series_of(&self, sets: Range<usize>) -> &[u32] {
        if self.starts.is_empty() {
            &self.positions[sets]
        } else {
            &self.positions[self.starts[sets.start] as usize..self.starts[sets.end] as usize]
        }
    }

    /// For each label set, the positions of its series.
    pub fn iter(&self) -> impl Iterator<Item = &[u32]> {
        (0..self.len()).map(|at| self.series_of(at..at + 1))
    }
}

/// Memory for dividing a bucket, which all buckets use.
#[derive(Default)]
struct Scratch<'a> {
    /// Table and number of pairs.
    numbers: Vec<u64>,
    /// Each distinct pair with the number of its series. Each shard has a number of its own for a pair, so a text may be
    /// there several times.
    counts: Vec<(u64, u32)>,
    /// The positions in `counts`: by pair, and for each series.
    pair_numbers: HashMap<u64, u32>,
    pair_number_of: Vec<u32>,
    /// The text of each pair in `counts`.
    texts: Vec<Pair<'a>>,
    /// The positions in `texts` in their order, each after a key that is the same for equal texts.
    keys: Vec<(u64, u32)>,
    positions: Vec<u32>,
}

struct Sort<'a> {
    list: &'a InternedList,
    /// Ranges of series that are not sorted yet, each with the number of first labels that they share.
    buckets: Vec<(Range<usize>, usize)>,
    /// Ranges of series with equal labels.
    equal: Vec<Range<usize>>,
}

impl<'a> Sort<'a> {
    #[inline]
    fn pairs(&self, position: u32) -> (&'a LabelTable, &'a [PairId]) {
        self.list.pairs_of(&self.list.series[position as usize])
    }

    /// For each series the first one with its hash, or itself if that has other labels; and whether that happened.
    fn first_copies(&self) -> (Vec<u32>, bool) {
        let (all, hasher) = (&self.list.series, DefaultHashBuilder::default());
        let (mut by_hash, hash_of) = (HashTable::with_capacity(all.len()), |at: &u32| all[*at as usize].hash);
        let first_of = |at: u32| {
            let (hash, spread) = (hash_of(&at), |at: &u32| hasher.hash_one(hash_of(at)));
            *by_hash.entry(spread(&at), |other| hash_of(other) == hash, spread).or_insert(at).get()
        };
        let (mut firsts, mut has_collision) = (Vec::from_iter((0..all.len() as u32).map(first_of)), false);
        // Pairs of two tables that were found to be equal lately. Most come again, and then need no look at their texts.
        let mut known = Vec::new();
        let copies = (0u32..).zip(firsts.iter().copied()).filter(|(position, first)| position != first);
        let copies = Vec::from_iter(copies.map(<[u32; 2]>::from));
        let prefetch_lists = |both: &[u32; 2]| both.iter().for_each(|at| prefetch(self.pairs(*at).1));
        for &[position, first] in look_ahead(copies.iter(), 4, prefetch_lists) {
            cooperative::yield_now();
            known.resize((4 * all.len()).next_power_of_two().min(KNOWN_PAIRS_MAX), [END_ID; 4]);
            let [a, b] = [position, first].map(|at| &self.list.series[at as usize]);
            let ((table_a, pairs_a), (table_b, pairs_b)) = (self.list.pairs_of(a), self.list.pairs_of(b));
            if a.table == b.table && pairs_a == pairs_b {
                continue;
            }
            let is_same = |(&of_a, &of_b): (&PairId, &PairId)| {
                let (pairs, at) = ([a.table, of_a, b.table, of_b], 2 * of_a as usize + b.table as usize);
                let at = at & (known.len() - 1);
                if known[at] != pairs && table_a.text(of_a) == table_b.text(of_b) {
                    known[at] = pairs;
                }
                known[at] == pairs
            };
            if pairs_a.len() != pairs_b.len() || !pairs_a.iter().zip(pairs_b).all(is_same) {
                (firsts[position as usize], has_collision) = (position, true);
            }
        }
        (firsts, has_collision)
    }

    /// Number of first labels that two series share, as far as it is within `range`.
    #[inline]
    fn shared_by(&self, a: u32, b: u32, range: Range<usize>) -> usize {
        let ((table_a, a), (table_b, b)) = (self.pairs(a), self.pairs(b));
        let is_one_table = std::ptr::eq(table_a, table_b);
        let end = range.end.min(a.len()).min(b.len());
        let is_same =
            |at: usize| is_one_table && a[at] == b[at] || table_a.text(a[at]) == table_b.text(b[at]);
        (range.start..end).find(|&at| !is_same(at)).unwrap_or(end)
    }

    /// Number of first labels that all series share. `depth` of them are known to be shared.
    fn shared_labels(&self, part: &[u32], depth: usize) -> usize {
        let mut shared = usize::MAX;
        for at in 1..part.len() {
            shared = self.shared_by(part[at - 1], part[at], depth..shared);
            if shared == depth {
                break;
            }
            if at.is_multiple_of(UNYIELDING) {
                cooperative::yield_now();
            }
        }
        shared
    }

    /// Sorts series that begin at `from` by their labels from position `depth` on.
    fn by_comparing(&mut self, part: &mut [u32], mut from: usize, depth: usize) {
        let mut equal = std::mem::take(&mut self.equal);
        let compare = |a: &u32, b: &u32| {
            let at = self.shared_by(*a, *b, depth..usize::MAX);
            let next = |(table, pairs): (&'a LabelTable, &[PairId])| pairs.get(at).map(|&id| table.text(id));
            next(self.pairs(*a)).cmp(&next(self.pairs(*b)))
        };
        part.sort_unstable_by(compare);
        for same in part.chunk_by(|a, b| compare(a, b).is_eq()) {
            equal.extend((same.len() > 1).then(|| from..from + same.len()));
            from += same.len();
        }
        self.equal = equal;
    }

    /// Sorts series that begin at `from` by the label at position `depth`, and notes the ranges that are left to sort.
    fn divide(&mut self, part: &mut [u32], from: usize, depth: usize, scratch: &mut Scratch<'a>) {
        self.count_pairs(part, depth, scratch);
        let Scratch { counts, pair_number_of, texts, keys, positions, .. } = scratch;
        sort_texts(texts, keys);
        let text = |pair_number: u32| texts[pair_number as usize];
        let mut next = 0;
        for same in keys.chunk_by(|a, b| a.0 == b.0 && text(a.1) == text(b.1)) {
            let start = next;
            // Each count becomes the position of the next series with that pair.
            for (_, pair_number) in same {
                next += std::mem::replace(&mut counts[*pair_number as usize].1, next);
            }
            let range = from + start as usize..from + next as usize;
            if range.len() > 1 && text(same[0].1) == END {
                self.equal.push(range);
            } else if range.len() > 1 {
                self.buckets.push((range, depth + 1));
            }
        }
        positions.clear();
        positions.extend_from_slice(part);
        for (position, pair_number) in positions.iter().zip(pair_number_of.iter()) {
            let next = &mut counts[*pair_number as usize].1;
            part[*next as usize] = *position;
            *next += 1;
        }
    }

    /// Fills `counts`, `pair_number_of` and `texts` with the pairs at position `depth`.
    ///
    /// Numbers, pairs and texts are each read in a short loop of their own, whose loads from scattered memory overlap.
    fn count_pairs(&self, part: &[u32], depth: usize, scratch: &mut Scratch<'a>) {
        let (list, Scratch { numbers, counts, pair_numbers, pair_number_of, texts, .. }) =
            (self.list, scratch);
        counts.clear();
        pair_number_of.clear();
        texts.clear();
        let mut last = (u64::MAX, 0);
        for piece in part.chunks(UNYIELDING) {
            cooperative::yield_now();
            numbers.clear();
            numbers.extend(piece.iter().map(|&position| &list.series[position as usize]).map(|series| {
                let id = list.pairs_of(series).1.get(depth).copied().unwrap_or(END_ID);
                u64::from(series.table) << 32 | u64::from(id)
            }));
            pair_number_of.extend(numbers.iter().map(|&pair| {
                if pair != last.0 {
                    let add = || {
                        counts.push((pair, 0));
                        counts.len() as u32 - 1
                    };
                    last = (pair, *pair_numbers.entry(pair).or_insert_with(add));
                }
                counts[last.1 as usize].1 += 1;
                last.1
            }));
        }
        // Clearing takes time by the capacity, which a small bucket must not inherit from a large one.
        pair_numbers.clear();
        pair_numbers.shrink_to(4 * part.len().max(256));
        texts.extend(counts.iter().map(|&(pair, _)| match pair as PairId {
            END_ID => END,
            id => list.tables[(pair >> 32) as usize].pairs.text(id),
        }));
        texts.iter().for_each(|pair| prefetch(pair.1));
    }
}

/// Fills `keys` with the positions of `texts` in their order. Values of one label often begin alike, so the key is the
/// eight bytes after their common prefix, which decide most comparisons.
fn sort_texts(texts: &[Pair<'_>], keys: &mut Vec<(u64, u32)>) {
    let (name, value) = texts[0];
    let prefix = texts.iter().try_fold(value.len(), |len, pair| {
        (pair.0 == name).then(|| common_prefix(&value.as_bytes()[..len], pair.1.as_bytes()))
    });
    let key = |value: &str| {
        let rest = prefix.map_or(&[][..], |prefix| &value.as_bytes()[prefix..]);
        let padded = || std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
        u64::from_be_bytes(rest.first_chunk().copied().unwrap_or_else(padded))
    };
    keys.clear();
    keys.extend(texts.iter().map(|pair| key(pair.1)).zip(0..));
    keys.sort_unstable_by_key(|(key, _)| *key);
    for same in keys.chunk_by_mut(|a, b| a.0 == b.0).filter(|same| same.len() > 1) {
        same.sort_unstable_by_key(|(_, pair_number)| texts[*pair_number as usize]);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use koios_model::{Labels, ReplicaSlot};
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::SeriesChunks;

    proptest! {
        #[test]
        fn the_order_is_that_of_labels(
            sets in vec(btree_map("[Zab]", "(same start )?[x\\x00é]{1,2}(, long end[01])?", 0..4), 0..150),
            has_duplicates in any::<bool>(),
            hash_bits in prop_oneof![Just(u64::MAX), Just(7)],
            has_shared_label in any::<bool>(),
            counted_by in proptest::option::of(vec("[AZab]", 0..3)),
        ) {
            let shared = if has_shared_label { "1" } else { "" };
            let mut labels: Vec<Labels> = sets.iter().map(|set| Labels::from_pairs(set).with("A", shared)).collect();
            let mut seen = std::collections::HashSet::new();
            labels.retain(|labels| seen.insert(labels.clone()) || has_duplicates);
            let series = |labels: &Labels| SeriesChunks { labels: labels.clone(), slot: ReplicaSlot(0), chunks: Vec::new() };
            let mut list: InternedList = labels.iter().map(series).collect();
            list.series.iter_mut().for_each(|series| series.hash &= hash_bits);
            let order = LabelOrder::new(&list, counted_by.as_deref());

            let mut model: BTreeMap<&Labels, Vec<u32>> = BTreeMap::new();
            labels.iter().zip(0..).for_each(|(labels, position)| model.entry(labels).or_default().push(position));
            let sorted = Vec::from_iter(order.iter().map(|same| (&labels[same[0] as usize], same.to_vec())));
            let shown = |labels: &Labels| counted_by.as_ref().map_or(labels.clone(), |names| labels.keep(names));
            prop_assert_eq!(
                Vec::from_iter(sorted.iter().map(|(labels, _)| shown(labels))),
                Vec::from_iter(model.keys().map(|labels| shown(labels)))
            );
            prop_assert_eq!(BTreeMap::from_iter(sorted), model);
        }
    }
}
