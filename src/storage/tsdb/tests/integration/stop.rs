//! A clean stop moves all samples into blocks. Afterwards the shard accepts and refuses what it would have
//! accepted and refused without the stop.

use crate::common;

use std::sync::Arc;

use common::{batch, entry, everything, late_options, new_entry, open_late};
use koios_chunk::IntHistogram;
use koios_model::{ManualClock, ReplicaSlot};
use koios_tsdb::{HeadValue, SampleEntry, Shard, sample_count_and_digest};

const NEWEST: i64 = 190_000;

fn histogram(n: usize, t: i64, sum: f64) -> SampleEntry {
    let h = IntHistogram { count: 1, zero_count: 1, sum, ..IntHistogram::default() };
    entry(n, t, HeadValue::Histogram(Arc::new(h)))
}

/// Removes everything, as at a clean stop.
fn flush(shard: &mut Shard, with_checkpoint: bool) {
    shard.refuse_before(NEWEST + 1);
    shard.begin_flush(NEWEST + 1).unwrap();
    let job = loop {
        if let Some((_, job)) = shard.truncate_step().unwrap() {
            break job;
        }
    };
    if with_checkpoint {
        job.run().unwrap();
    }
}

#[test]
fn series_without_a_sample_since_the_start_are_found_after_a_stop_and_after_a_crash() {
    for is_flushed in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut shard = open_late(dir.path(), 0);
        let values = [1.0, 1.0, koios_model::stale_nan()];
        shard.append(&batch((0..3).map(|n| new_entry(n, NEWEST, values[n])))).unwrap();
        shard.append(&batch([histogram(3, NEWEST - 1, 1.0)])).unwrap();
        if is_flushed {
            flush(&mut shard, true);
        }
        drop(shard);
        let mut shard = open_late(dir.path(), 0);
        shard.append(&batch([new_entry(1, NEWEST + 5, 1.0), new_entry(4, NEWEST - 1, 1.0)])).unwrap();
        let found = shard.view().idle_since_start(&[koios_model::Matcher::equal("other", "")]).unwrap();
        let times = Vec::from_iter(found.into_iter().map(|(.., t)| t));
        assert_eq!(times, [Some(NEWEST), None, None, Some(NEWEST - 1), None], "{is_flushed}");
    }
}

#[test]
fn a_stop_changes_nothing_in_what_is_accepted() {
    for (window, with_checkpoint) in [0, 10_000, 120_000].into_iter().flat_map(|w| [(w, true), (w, false)]) {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [mut stays, mut stops] = dirs.each_ref().map(|d| open_late(d.path(), window));
        for (n, t) in [(0, 150_000), (1, 185_000), (2, 60_000), (3, NEWEST), (2, 100_000)] {
            for shard in [&mut stays, &mut stops] {
                shard.append(&batch([new_entry(n, t, t as f64), histogram(n + 10, t, t as f64)])).unwrap();
            }
        }
        flush(&mut stops, with_checkpoint);
        assert!(everything(&stops.view()).is_empty());
        let late = stops.append(&batch([new_entry(5, NEWEST, 1.0)])).unwrap();
        assert_eq!(late.rejected.len(), 1, "nothing is added to what is in a block now");
        drop(stops);
        // Once more, so that also the next start knows it.
        drop(open_late(dirs[1].path(), window));
        let mut stops = open_late(dirs[1].path(), window);
        let stats = stops.view().stats();
        assert!(everything(&stops.view()).is_empty() && stats.min_time > stats.max_time, "{stats:?}");

        let mut accepted = 0;
        for i in 0..600 {
            // Around the window, and slowly newer.
            let (n, t) = (i % 6, 130_000 + (i as i64 * 7919) % 80_000 + i as i64 * 50);
            let entry = match i % 5 {
                0 => histogram(n + 10, t, t as f64),
                _ => new_entry(n, t, t as f64),
            };
            let [a, b] =
                [&mut stays, &mut stops].map(|s| s.append(&batch([entry.clone()])).unwrap().rejected);
            assert_eq!(a, b, "sample {i} of series {n} at {t}, window {window}, {with_checkpoint}");
            accepted += u32::from(a.is_empty());
        }
        assert!((20..=600).contains(&accepted), "{accepted}");
        // What came since is restored, also what is older than the stop.
        let want = everything(&stops.view());
        drop(stops);
        let mut stops = open_late(dirs[1].path(), window);
        assert_eq!(everything(&stops.view()), want, "window {window}, {with_checkpoint}");
        stops.begin_checkpoint().unwrap().run().unwrap();
        drop(stops);
        assert_eq!(everything(&open_late(dirs[1].path(), window).view()), want);
    }
}

/// The series of a stop do not stay for ever.
#[test]
fn series_without_new_samples_go_with_the_next_truncation() {
    let dir = tempfile::tempdir().unwrap();
    let mut shard = open_late(dir.path(), 10_000);
    shard.append(&batch([new_entry(0, NEWEST, 1.0), new_entry(1, NEWEST, 1.0)])).unwrap();
    flush(&mut shard, true);
    drop(shard);
    let mut shard = open_late(dir.path(), 10_000);
    assert_eq!(shard.view().stats().series, 2);
    shard.append(&batch([new_entry(1, NEWEST + 200_000, 1.0)])).unwrap();
    shard.truncate(NEWEST + 50_000).unwrap();
    assert_eq!(shard.view().stats().series, 1);
}

#[test]
fn a_sample_of_the_future_shuts_out_no_others() {
    let dir = tempfile::tempdir().unwrap();
    let clock = ManualClock::at(1_000_000);
    let mut shard = Shard::open(late_options(dir.path(), 0), clock.clone()).unwrap().0;
    let ahead = 540_000;
    let fast = batch([new_entry(0, 1_000_000, 1.0), new_entry(1, 1_000_000 + ahead, 1.0)]);
    assert!(shard.append(&fast).unwrap().rejected.is_empty());
    for restarted in [false, true] {
        clock.advance_ms(1000);
        let now = 1_001_000 + i64::from(restarted) * 1000;
        let others =
            batch([new_entry(0, now, 1.0), new_entry(2 + usize::from(restarted), now - 40_000, 1.0)]);
        assert!(shard.append(&others).unwrap().rejected.is_empty(), "restarted: {restarted}");
        let itself = shard.append(&batch([new_entry(1, now, 1.0)])).unwrap();
        assert_eq!(itself.rejected.len(), 1, "it alone is ahead");
        if !restarted {
            shard.refuse_before(1_000_000 + ahead + 1);
            shard.begin_flush(1_000_000 + ahead + 1).unwrap();
            while shard.truncate_step().unwrap().is_none() {}
            drop(shard);
            shard = Shard::open(late_options(dir.path(), 0), clock.clone()).unwrap().0;
        }
    }
}

#[test]
fn samples_are_counted_as_a_block_would_have_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut shard = open_late(dir.path(), 90_000);
    for t in [50_000, 99_999, 100_000, 60_000] {
        shard.append(&batch([new_entry(0, t, 1.0), new_entry(1, t, 1.0)])).unwrap();
    }
    let count =
        |slot, mint, maxt| sample_count_and_digest(&[shard.view()], ReplicaSlot(slot), mint, maxt).unwrap().0;
    assert_eq!((count(0, 0, 100_000), count(1, 0, 100_001), count(0, 60_001, 99_999)), (3, 4, 0));
}
