//! Sorts series of the head by their labels, without making the labels.
//!
//! A radix sort over the positions of the labels: series that agree in their first labels are divided by the next one.
//! Each step looks only at the numbers of the pairs, and compares the text of each distinct pair instead of that of
//! each series. Invariant: the order is that of `Labels`.

use std::ops::Range;

use hashbrown::HashMap;
use koios_chunk::{InternedList, InternedSeries};
use koios_model::cooperative;
use koios_model::label_table::PairId;
use koios_model::labels::common_prefix;

/// Up to this many series are sorted by comparing them.
const COMPARED_MAX: usize = 12;
/// Series between two points at which the sort gives way to other work.
const UNYIELDING: usize = 1 << 12;

/// Name and value of a label.
type Pair<'a> = (&'a str, &'a str);
/// Stands for the end of a label set, which sorts before any label.
const END: Pair<'static> = ("", "");

/// Series whose first `depth` labels are the same.
struct Bucket<'a> {
    range: Range<usize>,
    depth: usize,
    /// Name of the last of these labels.
    name: &'a str,
}

/// Sorts the series, and returns whether all have different labels. With `counted_by`, series may stay in any order
/// among neighbours that have the same values of these labels.
pub(crate) fn sort_by_labels(list: &mut InternedList, counted_by: Option<&[String]>) -> bool {
    let mut series = std::mem::take(&mut list.series);
    let last_counted = counted_by.map(|names| names.iter().max().map_or("", String::as_str));
    let (mut is_unique, mut scratch) = (true, Vec::new());
    let mut buckets = vec![Bucket { range: 0..series.len(), depth: 0, name: "" }];
    while let Some(Bucket { range, depth, name }) = buckets.pop() {
        let (mut from, part) = (range.start, &mut series[range]);
        if last_counted.is_some_and(|last| last <= name) && has_distinct_hashes(part) {
            continue;
        }
        if part.len() <= COMPARED_MAX {
            is_unique &= sort_by_comparing(list, part, depth);
            continue;
        }
        for (pair, count) in divide(list, part, depth, &mut scratch) {
            if count > 1 && pair == END {
                is_unique = false;
            } else if count > 1 {
                buckets.push(Bucket { range: from..from + count, depth: depth + 1, name: pair.0 });
            }
            from += count;
        }
    }
    list.series = series;
    is_unique
}

fn has_distinct_hashes(series: &[InternedSeries]) -> bool {
    cooperative::yield_now();
    let mut hashes: Vec<u64> = series.iter().map(|s| s.hash).collect();
    hashes.sort_unstable();
    hashes.is_sorted_by(|a, b| a < b)
}

/// Sorts by the labels from position `depth` on, and returns whether all series differ.
fn sort_by_comparing(list: &InternedList, series: &mut [InternedSeries], depth: usize) -> bool {
    let rest = |series: &InternedSeries| {
        let (table, pairs) = list.pairs_of(series);
        pairs[depth..].iter().map(move |&id| table.text(id))
    };
    series.sort_by(|a, b| rest(a).cmp(rest(b)));
    series.windows(2).all(|w| rest(&w[0]).ne(rest(&w[1])))
}

/// Sorts by the label at position `depth`. Returns these labels in order, each with the number of its series.
fn divide<'a>(
    list: &'a InternedList,
    series: &mut [InternedSeries],
    depth: usize,
    scratch: &mut Vec<InternedSeries>,
) -> Vec<(Pair<'a>, usize)> {
    let (pairs, place_of) = distinct_pairs(list, series, depth);
    let (mut divided, mut next, mut from) = (Vec::<(Pair<'a>, usize)>::new(), vec![0; pairs.len()], 0);
    let mut last_key = None;
    for (key, place) in in_order(&pairs) {
        let (pair, count) = pairs[place];
        match divided.last_mut() {
            Some(last) if last_key == Some(key) && last.0 == pair => last.1 += count,
            _ => divided.push((pair, count)),
        }
        (next[place], from, last_key) = (from, from + count, Some(key));
    }
    if divided.len() > 1 {
        scratch.clear();
        scratch.extend_from_slice(series);
        for (one, place) in scratch.iter().zip(place_of) {
            series[next[place as usize]] = *one;
            next[place as usize] += 1;
        }
    }
    divided
}

/// The pairs at position `depth`, each with the number of its series, and for each series the position of its pair. Each
/// shard has a number of its own for a pair, so a text may be there several times.
///
/// Numbers, pairs and texts are each read in a short loop of their own, whose loads from scattered memory overlap.
fn distinct_pairs<'a>(
    list: &'a InternedList,
    series: &[InternedSeries],
    depth: usize,
) -> (Vec<(Pair<'a>, usize)>, Vec<u32>) {
    let mut counts: Vec<((u16, Option<PairId>), usize)> = Vec::new();
    let mut places: HashMap<(u16, Option<PairId>), u32> = HashMap::with_capacity(series.len().min(256));
    let (mut place_of, mut ids) = (Vec::with_capacity(series.len()), Vec::new());
    for piece in series.chunks(UNYIELDING) {
        cooperative::yield_now();
        ids.extend(piece.iter().map(|series| (series.table, list.pairs_of(series).1.get(depth).copied())));
        place_of.extend(ids.drain(..).map(|id| {
            let place = *places.entry(id).or_insert_with(|| {
                counts.push((id, 0));
                counts.len() as u32 - 1
            });
            counts[place as usize].1 += 1;
            place
        }));
    }
    let text = |table: u16, id: Option<PairId>| id.map_or(END, |id| list.tables[usize::from(table)].text(id));
    let pairs: Vec<_> = counts.into_iter().map(|((table, id), count)| (text(table, id), count)).collect();
    std::hint::black_box(
        pairs.iter().fold(0, |touched, (pair, _)| touched ^ pair.1.bytes().next_back().unwrap_or(0)),
    );
    (pairs, place_of)
}

/// The positions of pairs in the order of their texts, each after a key that is the same for equal texts. Values of one
/// label often begin alike, so the key is the eight bytes after their common prefix, which decide most comparisons.
fn in_order(pairs: &[(Pair<'_>, usize)]) -> Vec<(u64, usize)> {
    let ((name, value), _) = pairs[0];
    let prefix = pairs.iter().try_fold(value.len(), |len, (pair, _)| {
        (pair.0 == name).then(|| common_prefix(&value.as_bytes()[..len], pair.1.as_bytes()))
    });
    let key = |value: &str| {
        let rest = prefix.map_or(&[][..], |prefix| &value.as_bytes()[prefix..]);
        (0..8).fold(0, |key, i| key << 8 | u64::from(rest.get(i).copied().unwrap_or(0)))
    };
    let mut order: Vec<(u64, usize)> = pairs.iter().map(|(pair, _)| key(pair.1)).zip(0..).collect();
    order.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| pairs[a.1].0.cmp(&pairs[b.1].0)));
    order
}

#[cfg(test)]
mod tests {
    use koios_chunk::SeriesChunks;
    use koios_model::{Labels, ReplicaSlot};
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_order_is_that_of_labels(
            sets in vec(btree_map("[Zab]", "(same start )?[x\\x00é]{1,2}(, long end[01])?", 0..4), 0..150),
            has_duplicates in any::<bool>(),
            counted_by in proptest::option::of(vec("[Zab]", 0..3)),
        ) {
            let mut labels: Vec<Labels> = sets.iter().map(Labels::from_pairs).collect();
            let mut seen = std::collections::HashSet::new();
            labels.retain(|labels| seen.insert(labels.clone()) || has_duplicates);
            let series = |labels: &Labels| SeriesChunks { labels: labels.clone(), slot: ReplicaSlot(0), chunks: Vec::new() };
            let mut list: InternedList = labels.iter().map(series).collect();
            prop_assert_eq!(sort_by_labels(&mut list, counted_by.as_deref()), seen.len() == labels.len());
            labels.sort();
            let shown = |labels: Labels| counted_by.as_ref().map_or(labels.clone(), |names| labels.keep(names));
            let sorted: Vec<Labels> = list.into_series().map(|s| shown(s.labels)).collect();
            prop_assert_eq!(sorted, Vec::from_iter(labels.into_iter().map(shown)));
        }
    }
}
