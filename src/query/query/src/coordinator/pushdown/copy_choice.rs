//! Chooses which holder reads which copy of each series.
//!
//! Pure. A copy is not needed if another one has the same slot and digest. Nor is it if, for each of its samples that the
//! query reads, another copy in a lower slot has a value at the same time. Usually one copy is left. If several are, one of
//! their holders gets the others and merges them. So each series counts exactly once, whichever nodes have it and since
//! when.

use std::cmp::Reverse;

use hashbrown::HashMap;
use koios_chunk::{Times, Window};
use koios_model::cooperative;

use crate::request::copies::{CopyBits, CopyKind, CopyList, group_of};

/// About this many copies are sorted at a time, which is fastest.
const SORTED_COPIES: usize = 24;

/// What the choice aims at.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wishes {
    /// The holder that reads what it has. Without one, equal copies are divided evenly.
    pub preferred: Option<usize>,
    /// The holder that reads only what no other one has.
    pub spared: Option<usize>,
    /// Whether all needed copies of a series have to meet on one holder.
    pub gathers: bool,
}

/// What the holders do with their listed copies.
#[derive(Debug, Default)]
pub(super) struct CopyChoice {
    /// By holder.
    pub read: Vec<CopyBits>,
    pub send: Vec<CopyBits>,
    /// By the hash of a series, the holder for which copies are sent.
    pub evaluators: HashMap<u64, usize>,
    /// Number of series.
    pub series: u64,
}

/// A listed copy: hash of its labels, its holder, position in the list of that.
type CopyRef = (u64, u32, u32);

/// A copy of the series that is being decided.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    holder: usize,
    at: usize,
    digest: u64,
    kind: &'a CopyKind,
    /// The position of the first needed candidate that equals this one. `None` if it is covered.
    class: Option<usize>,
}

/// Decides on the copies that were listed.
pub(super) fn choose_copies(window: &Window, lists: &[CopyList], wishes: Wishes) -> CopyChoice {
    let mut choice = CopyChoice::new(lists.len());
    let total: usize = lists.iter().map(|list| list.copies.len()).sum();
    let bits = (total / SORTED_COPIES.max(lists.len())).max(1).ilog2() as u8;
    let (mut next, mut copy_refs, mut copies) = (vec![0; lists.len()], Vec::<CopyRef>::new(), Vec::new());
    // The lists are sorted, so they are merged a narrow range of hashes at a time.
    for range in 0..1usize << bits {
        if range.is_multiple_of(256) {
            cooperative::yield_now();
        }
        copy_refs.clear();
        for (holder, (list, next)) in (0..).zip(lists.iter().zip(&mut next)) {
            while let Some(copy) = list.copies.get(*next).filter(|copy| group_of(copy.hash, bits) == range) {
                copy_refs.push((copy.hash, holder, *next as u32));
                *next += 1;
            }
        }
        copy_refs.sort_unstable_by_key(|copy_ref| copy_ref.0);
        for series in copy_refs.chunk_by(|a, b| a.0 == b.0) {
            copies.clear();
            copies.extend(series.iter().map(|&(_, holder, at)| {
                let (holder, at) = (holder as usize, at as usize);
                let (list, copy) = (&lists[holder], lists[holder].copies[at]);
                Candidate {
                    holder,
                    at,
                    digest: copy.digest,
                    kind: &list.kinds[copy.kind as usize],
                    class: Some(0),
                }
            }));
            choice.add(window, series[0].0, &mut copies, wishes);
        }
    }
    choice
}

impl CopyChoice {
    pub(super) fn new(holders: usize) -> Self {
        let none = vec![CopyBits::default(); holders];
        Self { read: none.clone(), send: none, ..Self::default() }
    }

    /// Decides on all copies of one series.
    fn add(&mut self, window: &Window, hash: u64, copies: &mut [Candidate<'_>], wishes: Wishes) {
        self.series += 1;
        let twice = holder_of_twins(copies);
        let is_one_class = copies[1..].iter().all(|copy| are_equal(copy, &copies[0]));
        let classes = match twice {
            None if is_one_class => 1,
            _ => classify(window, copies, twice.is_some()),
        };
        // The first candidate is always needed.
        if classes == 1 {
            let one = pick(copies, 0, hash, wishes);
            return self.read[one.holder].set(one.at);
        }
        let needed = || (0..copies.len()).filter(|at| copies[*at].class == Some(*at));
        // What is probably largest stays where it is: blocks, or else the copy on which most holders agree.
        let weight = |class: &usize| {
            let holders = copies.iter().filter(|copy| copy.class == Some(*class)).count();
            (copies[*class].kind.is_in_blocks, holders, Reverse(*class))
        };
        let largest = needed().max_by_key(weight).unwrap_or(0);
        let evaluator = twice.unwrap_or(pick(copies, largest, hash, wishes).holder);
        for class in needed() {
            let preferred = if wishes.gathers { Some(evaluator) } else { wishes.preferred };
            let one = pick(copies, class, hash, Wishes { preferred, ..wishes });
            if wishes.gathers && one.holder != evaluator {
                self.send[one.holder].set(one.at);
                self.evaluators.insert(hash, evaluator);
            } else {
                self.read[one.holder].set(one.at);
            }
        }
    }
}

/// A holder with two copies in one place. They may be two series with the same hash, which only that holder can tell.
fn holder_of_twins(copies: &[Candidate<'_>]) -> Option<usize> {
    let copy_ref = |copy: &Candidate<'_>| (copy.holder, copy.kind.slot, copy.kind.is_in_blocks);
    (1..copies.len())
        .find(|at| copies[..*at].iter().any(|other| copy_ref(other) == copy_ref(&copies[*at])))
        .map(|at| copies[at].holder)
}

fn are_equal(a: &Candidate<'_>, b: &Candidate<'_>) -> bool {
    a.digest != 0 && a.digest == b.digest && a.kind.slot == b.kind.slot
}

/// Sorts the copies so that none covers an earlier one, and sets their classes. Returns the number of these.
fn classify(window: &Window, copies: &mut [Candidate<'_>], keeps_all: bool) -> usize {
    copies.sort_unstable_by_key(|copy| match copy.kind.times {
        Times::Regular { last, .. } => (Reverse(last), copy.kind.slot),
        Times::Unknown => (Reverse(i64::MIN), copy.kind.slot),
    });
    let mut classes = 0;
    for at in 0..copies.len() {
        let copy = copies[at];
        let needed = || (0..at).filter(|other| !keeps_all && copies[*other].class == Some(*other));
        let class = match needed().find(|other| are_equal(&copies[*other], &copy)) {
            None if needed().any(|other| covers(window, copies[other].kind, copy.kind)) => None,
            equal => equal.or(Some(at)),
        };
        classes += usize::from(class == Some(at));
        copies[at].class = class;
    }
    classes
}

/// One copy of a class: that of the preferred holder, or else one that depends on the series.
fn pick<'a>(copies: &[Candidate<'a>], class: usize, hash: u64, wishes: Wishes) -> Candidate<'a> {
    let members = || copies.iter().filter(|copy| copy.class == Some(class));
    let unspared = || members().filter(|copy| Some(copy.holder) != wishes.spared);
    // The low bits of the hash choose the shard of blocks, and the high ones the group.
    let by_hash = || unspared().nth((usize::from((hash >> 16) as u16) * unspared().count()) >> 16);
    *members().find(|copy| Some(copy.holder) == wishes.preferred).or_else(by_hash).unwrap_or(&copies[class])
}

/// Whether a query sees the same in `copy` alone as in both.
fn covers(window: &Window, copy: &CopyKind, other: &CopyKind) -> bool {
    let (
        Times::Regular { first, last, step, more },
        Times::Regular { first: other_first, last: other_last, step: other_step, more: other_more },
    ) = (copy.times, other.times)
    else {
        return false;
    };
    // Samples from here on are relevant.
    let from = match window.newest_at {
        Some(t) if first <= t => first,
        _ if more => return false,
        _ => window.mint,
    };
    if other_last < from {
        return true;
    }
    if other_more && other_first > from {
        return false;
    }
    let other_from = if other_first >= from {
        other_first
    } else {
        other_last - (other_last - from) / i64::from(other_step.max(1)) * i64::from(other_step)
    };
    let in_step = (last - other_last) % i64::from(step.max(1)) == 0;
    let same_step = other_from == other_last || other_step == step;
    copy.slot < other.slot && first <= other_from && other_last <= last && in_step && same_step
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use koios_chunk::SeriesCopy;
    use koios_model::ReplicaSlot;
    use proptest::prelude::*;

    use super::*;
    use crate::coordinator::pushdown::group_choice::GroupChoice;
    use crate::request::copies::ListedCopy;
    use crate::request::copy_summary::TargetGroups;

    /// What a head would tell of samples at these times; `None` is a staleness marker.
    fn times_of(samples: &BTreeMap<i64, Option<u8>>, window: &Window) -> Option<Times> {
        let all: Vec<(i64, bool)> = samples.iter().map(|(t, v)| (*t, v.is_some())).collect();
        let (last, is_value) = *all.last()?;
        let any = |from, to| all.iter().any(|(t, _)| (from..=to).contains(t));
        if !any(window.mint, window.maxt) {
            return None;
        }
        if !is_value {
            return Some(Times::Unknown);
        }
        let step = all.len().checked_sub(2).filter(|i| all[*i].1).map_or(0, |i| last - all[i].0);
        let mut first = last;
        while step > 0
            && samples.get(&(first - step)).is_some_and(Option::is_some)
            && !any(first - step + 1, first - 1)
        {
            first -= step;
        }
        Times::within(window, (first, last, step as u32), any)
    }

    /// What a query sees: at each evaluation the newest sample, or all of them.
    fn seen(samples: &BTreeMap<i64, Option<u8>>, window: &Window) -> Vec<Option<u8>> {
        let all = samples.range(window.mint..=window.maxt);
        let Some(first) = window.newest_at else {
            return all.map(|(t, v)| v.map(|v| v ^ *t as u8)).collect();
        };
        let lookback = first - window.mint;
        let newest = |t: i64| samples.range(t - lookback..=t).next_back().and_then(|(_, v)| *v);
        (first..=window.maxt).map(newest).collect()
    }

    fn merged(copies: &[(u8, BTreeMap<i64, Option<u8>>)]) -> BTreeMap<i64, Option<u8>> {
        let mut out: BTreeMap<i64, (bool, u8, Option<u8>)> = BTreeMap::new();
        for (slot, samples) in copies {
            for (t, v) in samples {
                // A value before a marker, then the lower slot, then the greater value.
                let new = (v.is_none(), *slot, *v);
                let better = |old: &(bool, u8, Option<u8>)| {
                    (new.0, new.1, std::cmp::Reverse(new.2)) < (old.0, old.1, std::cmp::Reverse(old.2))
                };
                if out.get(t).is_none_or(better) {
                    out.insert(*t, new);
                }
            }
        }
        out.into_iter().map(|(t, (_, _, v))| (t, v)).collect()
    }

    /// Runs of samples with failures, as scrapes of a slot leave them.
    fn scraped() -> impl Strategy<Value = (u8, BTreeMap<i64, Option<u8>>)> {
        let run = (0i64..30, prop_oneof![8 => Just(4i64), 1 => Just(3i64)], 0i64..12, any::<u8>());
        let runs = proptest::collection::vec((run, proptest::option::weighted(0.2, 0i64..60)), 1..3);
        (0u8..3, runs).prop_map(|(slot, runs)| {
            let mut samples = BTreeMap::new();
            for ((from, step, count, v), failed) in runs {
                let from = from / 4 * 4;
                (0..=count).for_each(|i| {
                    samples.insert(from + i * step, Some(v.wrapping_add(i as u8)));
                });
                failed.map(|t| samples.insert(t / 4 * 4, None));
            }
            (slot, samples)
        })
    }

    /// A list of one node. A copy is the hash of its series, its digest and its kind.
    fn list(mut all: Vec<(u64, u64, CopyKind)>) -> CopyList {
        all.sort_by_key(|copy| copy.0);
        let copies =
            (0..).zip(&all).map(|(kind, &(hash, digest, _))| ListedCopy { hash, digest, kind }).collect();
        CopyList { copies, kinds: all.into_iter().map(|copy| copy.2).collect() }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        /// Whatever was scraped, pushed, failed, moved and cut into blocks: the copies that are chosen show what all copies
        /// together show, and meet on one node.
        #[test]
        fn the_chosen_copies_show_what_all_show(
            contents in proptest::collection::vec(scraped(), 1..4),
            placed in proptest::collection::vec((0usize..3, 0usize..4, proptest::bool::weighted(0.2)), 1..6),
            (mint, width, more, newest) in (0i64..60, 0i64..20, 0i64..20, any::<bool>()),
            (hash, gathers) in (any::<u64>(), any::<bool>()),
            (preferred, spared) in (proptest::option::of(0usize..4), proptest::option::of(0usize..4)),
        ) {
            let window = Window { mint, maxt: mint + width + more, newest_at: newest.then_some(mint + width) };
            let (mut listed, mut held) = (vec![Vec::new(); 4], vec![Vec::new(); 4]);
            for (content, holder, is_in_blocks) in placed {
                let number = content % contents.len();
                let (slot, samples) = &contents[number];
                let Some(times) = times_of(samples, &window) else { continue };
                let times = if is_in_blocks { Times::Unknown } else { times };
                let digest = if *slot == 0 || is_in_blocks { 1 + number as u64 } else { 0 };
                listed[holder].push((hash, digest, CopyKind { slot: ReplicaSlot(*slot), times, is_in_blocks }));
                held[holder].push(contents[number].clone());
            }
            let lists: Vec<CopyList> = listed.into_iter().map(list).collect();
            let choice = choose_copies(&window, &lists, Wishes { preferred, spared, gathers });
            let mut chosen = Vec::new();
            for (holder, copies) in held.iter().enumerate() {
                let is_chosen = |at: &usize| choice.read[holder].has(*at) || choice.send[holder].has(*at);
                chosen.extend((0..copies.len()).filter(is_chosen).map(|at| copies[at].clone()));
            }
            prop_assert_eq!(seen(&merged(&chosen), &window), seen(&merged(&held.concat()), &window));
            let readers: Vec<usize> = (0..4).filter(|holder| !choice.read[*holder].is_empty()).collect();
            let is_sent = choice.send.iter().any(|bits| !bits.is_empty());
            let is_as_wished = if gathers { readers.len() as u64 == choice.series } else { !is_sent };
            prop_assert!(is_as_wished);
            prop_assert_eq!(choice.evaluators.get(&hash), readers.first().filter(|_| is_sent));
        }

        /// The same for two series of a target, whose slots often have the same times.
        #[test]
        fn a_target_that_is_read_as_a_group_shows_what_all_copies_show(
            contents in proptest::collection::vec(scraped(), 1..4),
            placed in proptest::collection::btree_map((0usize..3, 0u64..2, proptest::bool::weighted(0.1)), (0usize..3, proptest::bool::weighted(0.2)), 1..7),
            slots in prop_oneof![Just([2u8, 0, 1]), any::<[u8; 3]>()],
            (mint, width, more, newest) in (0i64..60, 0i64..20, 0i64..20, any::<bool>()),
        ) {
            let window = Window { mint, maxt: mint + width + more, newest_at: newest.then_some(mint + width) };
            let (mut summaries, mut held) = ([(); 3].map(|()| TargetGroups::default()), Vec::new());
            for ((holder, hash, has_moved), (content, differs)) in placed {
                let slot = (slots[holder] % 3 + u8::from(has_moved)) % 3;
                let samples = &contents[if differs { content } else { hash as usize } % contents.len()].1;
                let samples = BTreeMap::from_iter(samples.iter().map(|(t, v)| (*t, v.map(|v| v ^ holder as u8))));
                let Some(times) = times_of(&samples, &window) else { continue };
                let copy = SeriesCopy { hash, slot: ReplicaSlot(slot), times, digest: None };
                held.push((hash, holder, usize::from(summaries[holder].add(&window, 7, &copy)), (slot, samples)));
            }
            let choice = GroupChoice::new(&summaries.map(TargetGroups::finish), EVENLY);
            for series in 0..2 {
                let copies = || held.iter().filter(|copy| copy.0 == series);
                let read = Vec::from_iter(copies().filter(|copy| choice.read[copy.1].has(copy.2)).map(|copy| copy.3.clone()));
                let listed = copies().filter(|copy| choice.differing.has(copy.2)).count();
                prop_assert!([(1, 0), (0, copies().count())].contains(&(read.len(), listed)));
                let all = Vec::from_iter(copies().map(|copy| copy.3.clone()));
                prop_assert!(read.is_empty() || seen(&merged(&read), &window) == seen(&merged(&all), &window));
            }
        }
    }

    const WINDOW: Window = Window { mint: 0, maxt: 100, newest_at: None };
    const EVENLY: Wishes = Wishes { preferred: None, spared: None, gathers: true };

    fn kind(slot: u8, last: i64) -> CopyKind {
        let times = Times::Regular { first: 0, last, step: 10, more: false };
        CopyKind { slot: ReplicaSlot(slot), times, is_in_blocks: false }
    }

    fn positions(sets: &[CopyBits]) -> Vec<Vec<usize>> {
        sets.iter().map(|bits| (0..8 * bits.0.len()).filter(|at| bits.has(*at)).collect()).collect()
    }

    #[test]
    fn equal_copies_are_divided_evenly_and_only_one_that_differs_is_sent() {
        let copy = |n: u64, digest| (xxhash_rust::xxh3::xxh3_64(&n.to_le_bytes()), digest, kind(0, 100));
        let of_node = |node: u64| (0..6000).filter(move |n| (n + node) % 6 < 3);
        let lists = Vec::from_iter((0..6).map(|node| {
            list(of_node(node).map(|n| copy(n, if (n, node) == (12, 1) { 8 } else { 7 })).collect())
        }));
        let choice = choose_copies(&WINDOW, &lists, EVENLY);
        let counts = |sets: &[CopyBits]| Vec::from_iter(positions(sets).iter().map(Vec::len));
        assert!(counts(&choice.read).iter().all(|n| (900..1100).contains(n)), "{:?}", counts(&choice.read));
        assert_eq!((choice.series, counts(&choice.read).iter().sum::<usize>()), (6000, 6000));
        assert_eq!(counts(&choice.send), [0, 1, 0, 0, 0, 0]);
        let own = choose_copies(&WINDOW, &lists, Wishes { preferred: Some(2), ..EVENLY });
        let spared = choose_copies(&WINDOW, &lists, Wishes { spared: Some(3), ..EVENLY });
        assert_eq!((counts(&own.read)[2], counts(&spared.read)[3]), (3000, 0));
    }

    #[test]
    fn a_whole_slot_is_read_alone_and_one_that_ended_early_is_merged() {
        let a = list(vec![(1, 0, kind(0, 100)), (2, 0, kind(1, 100)), (3, 0, kind(0, 50))]);
        let b =
            list(vec![(1, 0, kind(1, 100)), (2, 0, kind(0, 100)), (3, 0, kind(1, 100)), (4, 0, kind(1, 90))]);
        let choice = choose_copies(&WINDOW, &[a, b], EVENLY);
        assert_eq!(positions(&choice.read), [vec![0], vec![1, 2, 3]]);
        assert_eq!((positions(&choice.send), choice.evaluators[&3]), (vec![vec![2], vec![]], 1));
        let collision = list(vec![(5, 7, kind(0, 100)), (5, 7, kind(0, 100))]);
        assert_eq!(positions(&choose_copies(&WINDOW, &[collision], EVENLY).read), [[0, 1]]);
    }
}
