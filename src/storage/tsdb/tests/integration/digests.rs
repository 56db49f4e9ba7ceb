//! Two heads that get the same changes, or miss some: their digests are equal only where their samples are.

use std::collections::BTreeMap;
use std::path::Path;

use koios_chunk::{InternedList, SeriesCopy, Window};
use koios_model::Matcher;
use koios_tsdb::{AppendBatch, FoundSeries, HeadState, Shard};
use proptest::prelude::*;

use crate::common::{batch, entry, open_late};

const SERIES: usize = 3;
const LATE_MS: i64 = 1_000_000;

#[derive(Clone, Debug)]
enum Change {
    /// A sample of each series, this many steps before the newest time.
    Append(i64),
    Delete(i64),
    Truncate(i64),
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        24 => Just(Change::Append(0)),
        2 => (1i64..9).prop_map(Change::Append),
        1 => (0i64..9).prop_map(Change::Delete),
        1 => (5i64..20).prop_map(Change::Truncate),
    ]
}

fn apply(shard: &mut Shard, change: &Change, now: i64, names_scraped_series: bool) {
    match *change {
        Change::Append(back) => {
            let t = now - back * 100;
            let value = |n| if n == 2 && t % 700 == 0 { koios_model::stale_nan() } else { (t / 300) as f64 };
            let samples = batch((0..SERIES).map(|n| entry(n, t, value(n).into())));
            shard.append(&AppendBatch { names_scraped_series, ..samples }).unwrap();
        }
        Change::Delete(back) => {
            shard.delete(&[vec![Matcher::equal("job", "job1")]], now - back * 100, now - back * 50).unwrap();
        }
        Change::Truncate(back) => {
            shard.truncate(now - back * 100).unwrap();
        }
    }
}

/// The digest and the samples of each series, by its hash.
fn copies(shard: &Shard, window: Window) -> BTreeMap<u64, (u64, Vec<(i64, u64)>)> {
    let (found, mut copies) = (FoundSeries::new(vec![shard.view()], &[], window), BTreeMap::new());
    found.describe(&|_| true, &mut |at, copy| {
        assert_ne!(copy.content.digest, 0);
        copies.insert(found.hashes()[at], (copy.content.digest, Vec::new()));
    });
    for series in found.read(&|_| true, true).unwrap().into_series() {
        let samples = series.read(window.mint, window.maxt).unwrap();
        let copy = copies.get_mut(&series.labels.hash64()).expect("what is read was described");
        copy.1.extend(samples.iter().map(|s| (s.t, s.v.to_bits())));
    }
    copies
}

fn restart(mut shard: Shard, dir: &Path) -> Shard {
    shard.begin_checkpoint().unwrap().run().unwrap();
    drop(shard);
    open_late(dir, LATE_MS)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_digest_of_a_scraped_series_is_that_of_its_times(changes in proptest::collection::vec(change(), 20..60)) {
        let dir = tempfile::tempdir().unwrap();
        let mut shard = open_late(dir.path(), LATE_MS);
        for (now, change) in (10_000..).step_by(100).zip(&changes) {
            apply(&mut shard, change, now, true);
            for (from, to) in [(0, 0), (300, 0), (1500, 700), (9000, 0)] {
                let window = Window { mint: now - from, maxt: now - to, newest_at: None };
                let found = FoundSeries::new(vec![shard.view()], &[], window);
                let mut contents = BTreeMap::new();
                found.describe(&|_| true, &mut |at, copy| contents.extend([(found.hashes()[at], copy.content)]));
                for series in found.read(&|_| true, true).unwrap().into_series() {
                    let hash = series.labels.hash64();
                    let decoded = window.times_of_chunks(hash, false, &series.chunks, &mut Default::default());
                    prop_assert_eq!(decoded, Ok(contents[&hash]));
                }
            }
        }
    }

    #[test]
    fn equal_digests_mean_equal_samples_also_after_a_restart(
        changes in proptest::collection::vec((change(), proptest::bool::weighted(0.03)), 20..60),
        restarts_at in 0usize..40,
    ) {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let (mut a, mut b) = (open_late(dirs[0].path(), LATE_MS), open_late(dirs[1].path(), LATE_MS));
        let mut has_missed = false;
        // After a restart, earlier out-of-order samples are merged at another moment, and chunks may begin at other times.
        let has_late = changes.iter().take(restarts_at + 1).any(|(change, _)| matches!(change, Change::Append(1..)));
        for (step, (change, is_missed)) in changes.iter().enumerate() {
            let now = 10_000 + step as i64 * 100;
            apply(&mut a, change, now, false);
            if !is_missed {
                apply(&mut b, change, now, false);
            }
            if step == restarts_at {
                b = restart(b, dirs[1].path());
            }
            has_missed |= is_missed;
            for (from, to) in [(0, 0), (300, 0), (1500, 700), (9000, 0)] {
                let window = Window { mint: now - from, maxt: now - to, newest_at: None };
                let (of_a, of_b) = (copies(&a, window), copies(&b, window));
                let [in_a, in_b] = [&of_a, &of_b].map(|all| {
                    Vec::from_iter(all.iter().flat_map(|(hash, copy)| copy.1.iter().map(move |sample| (hash, sample))))
                });
                let is_equal = if has_late && step > restarts_at { in_a == in_b } else { of_a == of_b };
                prop_assert!(has_missed || is_equal, "step {step}, {window:?}");
                for (hash, (digest, samples)) in &of_a {
                    let equal = of_b.get(hash).filter(|other| other.0 == *digest);
                    prop_assert!(equal.is_none_or(|other| other.1 == *samples), "step {step}, {window:?}");
                }
            }
        }
    }
}

#[test]
fn the_class_of_a_series_is_computed_once_for_each_function() {
    let dir = tempfile::tempdir().unwrap();
    let mut shard = open_late(dir.path(), LATE_MS);
    apply(&mut shard, &Change::Append(0), 0, true);
    let window = Window { mint: 0, maxt: 0, newest_at: None };
    let classes = |matchers: &[Matcher], key, class| {
        FoundSeries::new(vec![shard.view()], matchers, window).classes(key, &|_| class)
    };
    assert_eq!(classes(&[Matcher::equal("job", "job1")], 1, 7), [7]);
    assert_eq!(classes(&[], 1, 8), [8, 7, 8]);
    assert_eq!(classes(&[], 2, 9), [9; SERIES]);
    let targets = |matchers: &[Matcher]| FoundSeries::new(vec![shard.view()], matchers, window).targets();
    let (one, all) = (targets(&[Matcher::equal("job", "job1")]), targets(&[]));
    assert!(all[1] == one[0] && all[0] != one[0], "{all:?}");
    assert_eq!(classes(&[], 2, 5), [9; SERIES], "targets are kept beside them");
    for name in ["job", "job", "__name__", "absent"] {
        let found = FoundSeries::new(vec![shard.view()], &[], window).with_replica_labels(&[name.to_owned()]);
        let series = found.read(&|_| true, false).unwrap().into_series();
        assert_eq!(Vec::from_iter(series.map(|s| s.labels.without(&[name]).hash64())), found.hashes());
        let mut has_grid = Vec::new();
        found.describe(&|_| true, &mut |_, copy| has_grid.push(copy.content.grid.is_some()));
        assert_eq!(has_grid, [name == "absent"; SERIES], "one replica must not cover another");
    }
}

#[test]
fn found_series_are_read_in_the_state_in_which_they_were_found() {
    let dir = tempfile::tempdir().unwrap();
    let mut shard = open_late(dir.path(), LATE_MS);
    shard.append(&batch(vec![entry(0, 1000, 1.0.into()), entry(1, 1000, 1.0.into())])).unwrap();
    let (state, window) = (HeadState::of(shard.view()), Window { mint: 0, maxt: 9000, newest_at: None });
    let found = FoundSeries::new(vec![shard.view()], &[], window);
    for t in [2000, 3000, 500] {
        shard.append(&batch(vec![entry(0, t, 1.0.into()), entry(2, t, 1.0.into())])).unwrap();
    }
    let mut selected = InternedList::default();
    state.select_into(&[&[]], (0, 9000), &mut selected, &mut |_| true).unwrap();
    let found_later = FoundSeries::in_states(vec![state], &[], window);
    for list in [found.read(&|_| true, true).unwrap(), found_later.read(&|_| true, true).unwrap(), selected] {
        let times = list.into_series().map(|s| Vec::from_iter(s.read(0, 9000).unwrap().iter().map(|s| s.t)));
        assert_eq!(Vec::from_iter(times), [[1000], [1000]]);
    }
}

fn described(shard: &Shard, window: Window) -> Vec<SeriesCopy> {
    let (found, mut copies) = (FoundSeries::new(vec![shard.view()], &[], window), Vec::new());
    found.describe(&|_| true, &mut |_, copy| copies.push(copy));
    copies
}

#[test]
fn scrapes_tell_their_series_from_pushed_ones_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut shard = open_late(dir.path(), LATE_MS);
    for t in [1000, 2000] {
        shard.append(&batch([entry(0, t, 1.0.into())])).unwrap();
        shard
            .append(&AppendBatch { names_scraped_series: true, ..batch([entry(1, t, 1.0.into())]) })
            .unwrap();
        assert_eq!(FoundSeries::new(vec![shard.view()], &[], Window::ALL).scraped(), 1);
        let copies = described(&shard, Window { mint: 0, maxt: t, newest_at: None });
        assert_eq!(Vec::from_iter(copies.iter().map(|copy| copy.content.grid.is_none())), [true, false]);
        shard = restart(shard, dir.path());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn the_times_of_an_exporter_have_equal_digests_only_where_they_are_equal(
        lags in proptest::collection::vec((0i64..15, proptest::bool::weighted(0.03)), 20..60),
    ) {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let mut shards = dirs.each_ref().map(|dir| open_late(dir.path(), LATE_MS));
        let (mut times, mut not_decoded) = ([Vec::new(), Vec::new()], 0);
        for (now, (lag, differs)) in (10_000..).step_by(100).zip(lags) {
            for (slot, t) in [now - lag, now - lag - i64::from(differs)].into_iter().enumerate() {
                let scrape = AppendBatch { names_scraped_series: true, ..batch([entry(0, t, 1.0.into())]) };
                shards[slot].append(&scrape).unwrap();
                times[slot].push(t);
            }
            for (back, newest_at) in [(250, None), (2000, None), (2000, Some(now - 300)), (2000, Some(now))] {
                let window = Window { mint: now - back, maxt: now, newest_at };
                let [a, b] = shards.each_ref().map(|shard| described(shard, window)[0].content);
                let used = times.each_ref().map(|all| {
                    let newest = all.iter().rposition(|t| Some(*t) <= newest_at).unwrap_or(0);
                    &all[newest.max(all.partition_point(|t| *t < window.mint))..]
                });
                prop_assert!(if a.digest == b.digest { used[0] == used[1] } else { times[0] != times[1] }, "{window:?}");
                not_decoded += usize::from(a.grid.is_none());
            }
        }
        prop_assert!(not_decoded > 0);
    }
}
