//! Chooses the copy of each series that is evaluated where it is.
//!
//! Pure. A copy can stand for its series if the query would see the same in the merged series. So for every sample of
//! another copy that the query reads, this copy must have a value at the same time, and this copy must have the lower
//! replica slot. Or all copies have the same digest. If neither times nor digests prove it, all copies are fetched and
//! merged. So each series counts exactly once, whichever nodes have it and since when.

use koios_chunk::{SeriesCopy, Times, Window};

use crate::request::pushdown::{CopyBits, CopyChoice};

/// A copy: hash of its labels, index of its node, position there.
type HeldCopy = (u64, u32, u32);

/// What each node does with its copies of series; `None` if there are more than `most` series.
pub(crate) fn choose(window: &Window, holders: &[Vec<SeriesCopy>], most: u64) -> Option<Vec<CopyChoice>> {
    let mut all: Vec<HeldCopy> = Vec::with_capacity(holders.iter().map(Vec::len).sum());
    for (holder, copies) in (0..).zip(holders) {
        all.extend((0..).zip(copies).map(|(at, copy)| (copy.hash, holder, at)));
    }
    all.sort_unstable();
    let new =
        |c: &Vec<SeriesCopy>| CopyChoice { evaluate: CopyBits::new(c.len()), send: CopyBits::new(c.len()) };
    let mut choices: Vec<CopyChoice> = holders.iter().map(new).collect();
    let mut copies: Vec<SeriesCopy> = Vec::new();
    let mut series = 0;
    for held in all.chunk_by(|a, b| a.0 == b.0) {
        series += 1;
        copies.clear();
        copies.extend(held.iter().map(|(_, holder, at)| holders[*holder as usize][*at as usize]));
        // Two copies in one slot of one node are two series with the same hash.
        let twice =
            held.windows(2).zip(copies.windows(2)).any(|(h, c)| h[0].1 == h[1].1 && c[0].slot == c[1].slot);
        match (!twice).then(|| complete_copy(window, &copies)).flatten() {
            Some(i) => choices[held[i].1 as usize].evaluate.set(held[i].2 as usize),
            None => held.iter().for_each(|(_, holder, at)| choices[*holder as usize].send.set(*at as usize)),
        }
    }
    (series <= most).then_some(choices)
}

/// The copy that can stand for all.
fn complete_copy(window: &Window, copies: &[SeriesCopy]) -> Option<usize> {
    if copies.len() == 1 {
        return Some(0);
    }
    if copies[0].digest.is_some() && copies.iter().all(|c| c.digest == copies[0].digest) {
        // Any will do, so each node gets its share.
        return Some((copies[0].hash % copies.len() as u64) as usize);
    }
    (0..copies.len()).find(|i| {
        let others = copies.iter().enumerate().filter(|(j, _)| j != i);
        others.into_iter().all(|(_, other)| covers(window, &copies[*i], other))
    })
}

/// Whether a query sees the same in `copy` alone as in both.
fn covers(window: &Window, copy: &SeriesCopy, other: &SeriesCopy) -> bool {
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

    use koios_model::ReplicaSlot;
    use proptest::prelude::*;

    use super::*;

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

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        /// Whatever was scraped, failed and moved: the copy that is chosen shows what all copies together show.
        #[test]
        fn the_chosen_copy_shows_what_all_show(
            copies in proptest::collection::vec(scraped(), 1..4),
            mint in 0i64..60,
            width in 0i64..20,
            more in 0i64..20,
            newest in any::<bool>(),
        ) {
            let newest_at = newest.then_some(mint + width);
            let window = Window { mint, maxt: mint + width + more, newest_at };
            let with = |(slot, samples): &(u8, BTreeMap<i64, Option<u8>>)| {
                Some(SeriesCopy { hash: 7, slot: ReplicaSlot(*slot), times: times_of(samples, &window)?, digest: None })
            };
            let held: Vec<usize> = (0..copies.len()).filter(|i| with(&copies[*i]).is_some()).collect();
            let holders: Vec<Vec<SeriesCopy>> = copies.iter().map(|c| with(c).into_iter().collect()).collect();
            let choices = choose(&window, &holders, 1).unwrap();
            let evaluated: Vec<usize> = (0..copies.len()).filter(|i| choices[*i].evaluate.has(0)).collect();
            let sent: Vec<usize> = (0..copies.len()).filter(|i| choices[*i].send.has(0)).collect();
            match &evaluated[..] {
                [one] => {
                    prop_assert!(sent.is_empty());
                    prop_assert_eq!(seen(&copies[*one].1, &window), seen(&merged(&copies), &window));
                }
                _ => prop_assert!(evaluated.is_empty() && sent == held),
            }
        }
    }

    fn copy(hash: u64, slot: u8, first: i64, last: i64) -> SeriesCopy {
        SeriesCopy {
            hash,
            slot: ReplicaSlot(slot),
            times: Times::Regular { first, last, step: 10, more: false },
            digest: None,
        }
    }

    #[test]
    fn pushed_replicas_are_evaluated_once_if_all_are_equal() {
        let window = Window { mint: 0, maxt: 100, newest_at: None };
        let chosen = |hash, digests: [u64; 3]| {
            let replica =
                |digest| SeriesCopy { digest: std::num::NonZeroU64::new(digest), ..copy(hash, 0, 0, 100) };
            complete_copy(&window, &digests.map(replica))
        };
        assert_eq!([3, 4, 5].map(|hash| chosen(hash, [7; 3])), [Some(0), Some(1), Some(2)]);
        assert_eq!([[7, 7, 8], [7, 0, 7], [0; 3]].map(|digests| chosen(3, digests)), [None; 3]);
    }

    #[test]
    fn whole_replicas_are_evaluated_once_and_the_rest_is_sent() {
        let window = Window { mint: 0, maxt: 100, newest_at: None };
        let bits = |b: &CopyBits| (0..4).filter(|i| b.has(*i)).collect::<Vec<_>>();
        let a = vec![copy(1, 0, 0, 100), copy(2, 1, 0, 100), copy(3, 0, 0, 50)];
        let b = vec![copy(1, 1, 0, 100), copy(3, 1, 0, 100), copy(2, 0, 0, 100), copy(4, 1, 0, 90)];
        let choices = choose(&window, &[a, b], 4).unwrap();
        assert_eq!((bits(&choices[0].evaluate), bits(&choices[1].evaluate)), (vec![0], vec![2, 3]));
        assert_eq!(
            (bits(&choices[0].send), bits(&choices[1].send)),
            (vec![2], vec![1]),
            "slot 0 ended early"
        );
        let collision = vec![copy(5, 0, 0, 100), copy(5, 0, 0, 100)];
        assert_eq!(choose(&window, &[vec![copy(1, 0, 0, 100), copy(2, 0, 0, 100)]], 1), None);
        assert_eq!(bits(&choose(&window, &[collision], 1).unwrap()[0].send), [0, 1]);
    }
}
