//! Chooses which holder reads which copy of each series.
//!
//! Pure. A copy is not needed if another one has the same digest, or covers it by its times. Usually one
//! copy is left. If several are, one of their holders gets the others and merges them. So each series counts exactly once,
//! whichever nodes have it and since when.

use hashbrown::HashMap;
use koios_model::cooperative;

use crate::request::copies::{CopyBits, ListedCopy};

/// What the choice aims at.
#[derive(Clone, Debug, Default)]
pub(super) struct Wishes {
    /// The holder that reads what it has. Without one, equal copies are divided evenly.
    pub preferred: Option<usize>,
    /// The holder that reads only what no other one has.
    pub spared: Option<usize>,
    /// The holders that may evaluate series, ascending: all, or those that read the shared bucket. Not empty.
    pub evaluators: Vec<usize>,
}

impl Wishes {
    /// The one of some holders that evaluates, if any may. `number` divides evenly.
    pub(super) fn pick(&self, holders: impl Iterator<Item = usize> + Clone, number: u16) -> Option<usize> {
        let mut able = holders.filter(|holder| self.evaluators.binary_search(holder).is_ok());
        let mut unspared = able.clone().filter(|holder| Some(*holder) != self.spared);
        let even = || unspared.nth(usize::from(number).checked_rem(unspared.clone().count())?);
        able.clone().find(|holder| Some(*holder) == self.preferred).or_else(even).or_else(|| able.next())
    }
}

/// What the holders do with their listed copies.
#[derive(Debug, Default)]
pub(super) struct CopyChoice {
    /// By holder.
    pub read: Vec<CopyBits>,
    pub send: Vec<CopyBits>,
    /// The holder that evaluates each series, by its key.
    pub evaluators: HashMap<u64, usize>,
}

/// A listed copy, its holder, and its position in the list of that.
type Candidate<'a> = (&'a ListedCopy, usize, usize);

/// Sets `needed` to the runs of equal copies of a series that no other copy covers.
fn find_needed<'a, 'b>(copies: &'a mut [Candidate<'b>], needed: &mut Vec<&'a [Candidate<'b>]>) {
    let content = |(listed, ..): &Candidate<'_>| (listed.is_in_blocks, listed.copy.content.digest);
    copies.sort_unstable_by_key(content);
    // There may be hundreds of blocks, and none covers another copy.
    let heads = &copies[..copies.partition_point(|copy| !copy.0.is_in_blocks)];
    let runs = copies.chunk_by(|a, b| content(a) == content(b) && content(a).1 != 0);
    needed.clear();
    needed.extend(runs.filter(|equal| !heads.iter().any(|head| head.0.copy.covers(&equal[0].0.copy))));
}

impl CopyChoice {
    /// Decides on the copies that were listed.
    pub(super) fn new(lists: &[Vec<ListedCopy>], wishes: &Wishes) -> Self {
        let none = vec![CopyBits::default(); lists.len()];
        let (mut choice, mut all) = (Self { read: none.clone(), send: none, ..Self::default() }, Vec::new());
        for (holder, list) in lists.iter().enumerate() {
            all.extend(list.iter().enumerate().map(|(at, listed)| (listed, holder, at)));
        }
        choice.evaluators.reserve(lists.iter().map(Vec::len).max().unwrap_or(0));
        // The lists are sorted, so this only merges them.
        all.sort_by_key(|copy| copy.0.key);
        let (mut needed, mut held) = (Vec::new(), vec![(0, 0); lists.len()]);
        for copies in all.chunk_by_mut(|a, b| a.0.key == b.0.key) {
            cooperative::yield_now();
            let key = copies[0].0.key;
            find_needed(copies, &mut needed);
            choice.add(key, &needed, &mut held, wishes);
        }
        choice
    }

    /// Decides on one series. `held` has zeros for each holder, before and after.
    fn add(&mut self, key: u64, needed: &[&[Candidate<'_>]], held: &mut [(u32, u32)], wishes: &Wishes) {
        let all = || needed.iter().copied().flatten();
        for (listed, holder, _) in all().filter(|copy| wishes.evaluators.binary_search(&copy.1).is_ok()) {
            let (in_blocks, in_head) = &mut held[*holder];
            *if listed.is_in_blocks { in_blocks } else { in_head } += 1;
        }
        // The holder with the most needed blocks, or else copies in heads, keeps them. Among those, the copy on which most holders agree
        // stays, or else that of the coordinator: what is sent passes through it anyway.
        let most = all().map(|copy| held[copy.1]).max();
        let has_most = |holder: &usize| Some(held[*holder]) == most;
        let rank = |equal: &&[Candidate<'_>]| {
            let mut best = equal.iter().map(|copy| copy.1).filter(has_most);
            (best.clone().count(), best.any(|holder| Some(holder) == wishes.preferred))
        };
        let staying = needed.iter().copied().max_by_key(rank).unwrap_or_default();
        // The low bits of the key choose the share of blocks, and the high ones the group.
        let number = (key >> 16) as u16;
        let any = || wishes.evaluators[usize::from(number) % wishes.evaluators.len()];
        let evaluator =
            wishes.pick(staying.iter().map(|copy| copy.1).filter(has_most), number).unwrap_or_else(any);
        self.evaluators.insert(key, evaluator);
        all().for_each(|copy| held[copy.1] = (0, 0));
        for equal in needed {
            match equal.iter().find(|copy| copy.1 == evaluator) {
                Some(&(_, holder, at)) => self.read[holder].set(at),
                None => self.send[equal[0].1].set(equal[0].2),
            }
        }
    }

    /// The holder that evaluates a listed series.
    pub(super) fn evaluator_of(&self, key: u64) -> Option<usize> {
        self.evaluators.get(&key).copied()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use koios_chunk::{CopyContent, SeriesCopy, Window, encode_xor};
    use koios_model::{ReplicaSlot, SampleColumns, stale_nan};
    use proptest::prelude::*;

    use super::*;

    /// What a holder would tell of samples at these times; `None` is a staleness marker.
    fn times_of(slot: u8, samples: &BTreeMap<i64, Option<u8>>, window: &Window) -> CopyContent {
        let mut columns = SampleColumns::default();
        samples.iter().for_each(|(t, v)| columns.push(*t, v.map_or(stale_nan(), f64::from)));
        window
            .times_of_chunks(slot.into(), false, &encode_xor(&columns, 120), &mut SampleColumns::default())
            .unwrap()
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

    fn listed(key: u64, slot: u8, digest: u64) -> ListedCopy {
        let content = CopyContent { digest, grid: None };
        ListedCopy { key, is_in_blocks: false, copy: SeriesCopy { slot: ReplicaSlot(slot), content } }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        /// Whatever was scraped, pushed, failed, moved and cut into blocks: the copies that are chosen show what all copies
        /// together show, and meet on one node.
        #[test]
        fn the_chosen_copies_show_what_all_show(
            contents in proptest::collection::vec(scraped(), 1..4),
            placed in proptest::collection::vec((0usize..3, 0u8..2, 0usize..4, proptest::bool::weighted(0.2)), 1..6),
            (mint, width, more, newest) in (0i64..60, 0i64..20, 0i64..20, any::<bool>()),
            (key, evaluators) in (any::<u64>(), proptest::sample::subsequence(vec![0usize, 1, 2, 3], 1..=4)),
            (preferred, spared) in (proptest::option::of(0usize..4), proptest::option::of(0usize..4)),
        ) {
            let window = Window { mint, maxt: mint + width + more, newest_at: newest.then_some(mint + width) };
            let (mut lists, mut held) = (vec![Vec::new(); 4], vec![Vec::new(); 4]);
            for (content, later, holder, is_in_blocks) in placed {
                let number = content % contents.len();
                let (slot, samples) = (contents[number].0 + later, contents[number].1.iter());
                // A slot of a head has one value for each time. Pushed samples and old blocks may have any.
                let is_scraped = !is_in_blocks && (slot, number) != (0, 0);
                let value = |t: i64, v: u8| slot ^ if is_scraped { t as u8 } else { v };
                let samples = BTreeMap::from_iter(samples.map(|(t, v)| (*t, v.map(|v| value(*t, v)))));
                let mut copy = listed(key, slot, 1 + number as u64 + 4 * u64::from(slot)).copy;
                if is_scraped {
                    copy.content = times_of(slot, &samples, &window);
                }
                lists[holder].push(ListedCopy { key, is_in_blocks, copy });
                held[holder].push((slot, samples));
            }
            let wishes = Wishes { preferred, spared, evaluators };
            let (choice, mut chosen) = (CopyChoice::new(&lists, &wishes), Vec::new());
            for (holder, copies) in held.iter().enumerate() {
                let is_chosen = |at: &usize| choice.read[holder].has(*at) || choice.send[holder].has(*at);
                chosen.extend((0..copies.len()).filter(is_chosen).map(|at| copies[at].clone()));
            }
            prop_assert_eq!(seen(&merged(&chosen), &window), seen(&merged(&held.concat()), &window));
            let evaluator = choice.evaluator_of(key).unwrap();
            prop_assert!(wishes.evaluators.contains(&evaluator) && choice.send[evaluator].is_empty());
            prop_assert!((0..4).all(|holder| holder == evaluator || choice.read[holder].is_empty()));
        }
    }

    fn evenly(holders: usize) -> Wishes {
        Wishes { evaluators: (0..holders).collect(), ..Wishes::default() }
    }

    fn positions(sets: &[CopyBits]) -> Vec<Vec<usize>> {
        sets.iter().map(|bits| (0..8 * bits.0.len()).filter(|at| bits.has(*at)).collect()).collect()
    }

    #[test]
    fn equal_copies_are_divided_evenly_and_only_one_that_differs_is_sent() {
        let copy = |n: u64, digest| listed(xxhash_rust::xxh3::xxh3_64(&n.to_le_bytes()), 0, digest);
        let of_node = |node: u64| (0..6000).filter(move |n| (n + node) % 6 < 3);
        let lists = Vec::from_iter((0..6).map(|node| {
            Vec::from_iter(of_node(node).map(|n| copy(n, if (n, node) == (12, 1) { 8 } else { 7 })))
        }));
        let choice = CopyChoice::new(&lists, &evenly(6));
        let counts = |sets: &[CopyBits]| Vec::from_iter(positions(sets).iter().map(Vec::len));
        assert!(counts(&choice.read).iter().all(|n| (900..1100).contains(n)), "{:?}", counts(&choice.read));
        assert_eq!((choice.evaluators.len(), counts(&choice.read).iter().sum::<usize>()), (6000, 6000));
        assert_eq!(counts(&choice.send), [0, 1, 0, 0, 0, 0]);
        let own = CopyChoice::new(&lists, &Wishes { preferred: Some(2), ..evenly(6) });
        let spared = CopyChoice::new(&lists, &Wishes { spared: Some(3), ..evenly(6) });
        assert_eq!((counts(&own.read)[2], counts(&spared.read)[3]), (3000, 0));
    }

    /// Holder 0 has all scrapes. Holder 1 was killed, and holder 2 took its place meanwhile.
    #[test]
    fn after_a_kill_no_chunks_travel_but_those_of_another_slot() {
        let senders = |substitute_slot: u8, window: Window| {
            let scrapes =
                [(0, &[0, 1, 2, 3, 4, 5, 6][..]), (0, &[0, 1, 5, 6]), (substitute_slot, &[2, 3, 4])];
            let lists = scrapes.map(|(slot, scrapes)| {
                let mut one = listed(1, slot, 0);
                one.copy.content =
                    times_of(slot, &scrapes.iter().map(|n| (n * 15, Some(slot))).collect(), &window);
                vec![one]
            });
            let choice = CopyChoice::new(&lists, &Wishes { preferred: Some(0), ..evenly(3) });
            Vec::from_iter((0..3).filter(|holder| choice.send[*holder].has(0)))
        };
        for window in [Window::ALL, Window { mint: 0, maxt: 100, newest_at: Some(100) }] {
            assert_eq!([senders(0, window), senders(1, window)], [vec![], vec![2]]);
        }
    }
}
