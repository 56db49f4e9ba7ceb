//! Deleting from the head: readers, counters, blocks, WAL, checkpoint, truncation, faults. Combinations with
//! everything else are tested in `late.rs`.

use crate::common;

use std::sync::Arc;

use common::{FaultyDisk, batch, cut, everything, far_clock, new_entry, open, open_faulty, options};
use koios_model::{ManualClock, Matcher};
use koios_tsdb::{HeadDeletion, SampleEntry, SeriesKey, Shard, ShardOptions, TsdbError};

fn fill(shard: &mut Shard) {
    for t in 0..50i64 {
        shard.append(&batch((0..4).map(|n| new_entry(n, t * 100, (t * 10 + n as i64) as f64)))).unwrap();
    }
}

fn instance(i: &str) -> Vec<Matcher> {
    vec![Matcher::equal("instance", i)]
}

#[test]
fn gone_at_once_and_for_good() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, _) = open(dir.path());
    fill(&mut shard);
    let mut want = everything(&shard.view());
    for ((_, labels), s) in &mut want {
        if labels.contains("i001") {
            s.retain(|t, _| !(1000..=2050).contains(t));
        }
    }
    let view = shard.view();
    assert_eq!(shard.delete(&[instance("i001"), instance("none")], 1000, 2050).unwrap().series, 1);
    assert_eq!(everything(&view), want);
    assert_eq!(shard.delete(&[instance("i001")], 1000, 2000).unwrap().series, 0, "nothing is left to delete");
    assert_eq!(shard.delete(&[], 0, 9999).unwrap().series, 0);

    // All samples of one series are deleted, so its newest time may be appended again, also with another value.
    let refs = shard.append(&batch([new_entry(2, 4900, 492.0)])).unwrap().refs;
    shard.delete(&[instance("i002")], i64::MIN, i64::MAX).unwrap();
    want.retain(|(_, l), _| !l.contains("i002"));
    assert_eq!(everything(&view), want);
    let stats = view.stats();
    assert_eq!((stats.series, stats.min_time, stats.max_time), (4, 0, 4900));
    shard.begin_checkpoint().unwrap().run().unwrap();
    let back = SampleEntry { series: SeriesKey::Ref(refs[0]), t: 4900, v: 7.0.into() };
    assert!(shard.append(&batch([back])).unwrap().rejected.is_empty());
    let want = everything(&view);
    assert!(want.iter().any(|((_, l), s)| l.contains("i002") && s.len() == 1));
    drop(shard);
    let (shard, report) = open(dir.path());
    assert!(!report.lost_data() && report.unknown_samples == 0, "{report:?}");
    assert_eq!(everything(&shard.view()), want);
}

#[test]
fn blocks_do_not_have_it_and_truncation_forgets_the_series() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, _) = open(dir.path());
    fill(&mut shard);
    shard.delete(&[instance("i000")], i64::MIN, i64::MAX).unwrap();
    shard.delete(&[instance("i002")], 0, 950).unwrap();
    let out = tempfile::tempdir().unwrap();
    let stats = cut(&[shard.view()], 100_000, out.path()).unwrap().meta().stats.clone();
    assert_eq!((stats.num_series, stats.num_samples), (1, 40));
    assert_eq!(shard.view().label_values("instance", &[]).len(), 4);
    shard.truncate(100).unwrap();
    assert_eq!(shard.view().label_values("instance", &[]), ["i001", "i002", "i003"]);
}

#[test]
fn samples_that_arrived_after_a_deletion_stay_however_late_it_is_applied() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::at(10_000));
    let late = ShardOptions { out_of_order_window_ms: 50_000, records_arrivals: true, ..options(dir.path()) };
    let reopen = || Shard::open(late.clone(), clock.clone()).unwrap().0;
    let times = |shard: &Shard| -> Vec<Vec<i64>> {
        let samples = everything(&shard.view()).into_values();
        samples.map(|s| s.into_keys().collect()).collect()
    };
    let mut shard = reopen();
    for t in [100, 300, 500] {
        shard.append(&batch([0, 2].map(|n| new_entry(n, t, 1.0)))).unwrap();
    }
    let deletion = HeadDeletion { sets: vec![vec![]], mint: 200, maxt: i64::MAX, arrived_until_ms: 10_500 };
    for t in [400, 700, 250, 600] {
        clock.advance_ms(1000);
        shard.append(&batch([new_entry(0, t, 2.0)])).unwrap();
        drop(shard);
        shard = reopen();
    }
    for _ in 0..2 {
        shard.apply_deletion(&deletion).unwrap();
        assert_eq!(times(&shard), [vec![100, 250, 400, 600, 700], vec![100]]);
        drop(shard);
        shard = reopen();
        assert_eq!(times(&shard), [vec![100, 250, 400, 600, 700], vec![100]]);
    }
}

#[test]
fn a_shard_opens_on_a_full_disk_and_goes_on_when_there_is_room() {
    let dir = tempfile::tempdir().unwrap();
    fill(&mut open(dir.path()).0);
    let (before, disk) = (everything(&open(dir.path()).0.view()), FaultyDisk::default());
    disk.fill_after(0);
    let open_full = || {
        let (mut shard, report) =
            Shard::open_on(options(dir.path()), far_clock(), Arc::new(disk.clone())).unwrap();
        assert_eq!((everything(&shard.view()), report.damaged), (before.clone(), Vec::new()));
        assert!(matches!(
            shard.append(&batch([new_entry(0, 9000, 1.0)])),
            Err(TsdbError::Unavailable { .. })
        ));
        assert!(shard.syncer().sync().unwrap() >= shard.lsn());
        shard
    };
    drop(open_full());
    let mut shard = open_full();
    disk.free();
    let lsn = shard.append(&batch([new_entry(0, 9000, 1.0)])).unwrap().lsn;
    assert!(shard.syncer().sync().unwrap() >= lsn);
    let after = everything(&shard.view());
    drop(shard);
    let (shard, report) = open(dir.path());
    assert!(after != before && everything(&shard.view()) == after && !report.lost_data());
}

#[test]
fn a_full_disk_deletes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, disk) = open_faulty(options(dir.path()));
    fill(&mut shard);
    let before = everything(&shard.view());
    for room in [0, 10, 30] {
        disk.fill_after(room);
        let refused = shard.delete(&[vec![]], 0, 1000);
        assert!(matches!(refused, Err(TsdbError::Unavailable { .. })), "{room}: {refused:?}");
        assert_eq!(everything(&shard.view()), before);
    }
    disk.free();
    assert_eq!(shard.delete(&[vec![]], 0, 1000).unwrap().series, 4);
    let left = everything(&shard.view());
    drop(shard);
    assert_eq!(everything(&open(dir.path()).0.view()), left);
}

#[test]
fn a_checkpoint_is_given_up_when_something_is_deleted_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, _) = open(dir.path());
    fill(&mut shard);
    let job = shard.begin_checkpoint().unwrap();
    shard.delete(&[instance("i001")], 0, 100).unwrap();
    shard.append(&batch([new_entry(1, 5000, 1.0)])).unwrap();
    assert!(matches!(job.run(), Err(TsdbError::Overtaken)));
    let want = everything(&shard.view());
    drop(shard);
    let (mut shard, report) = open(dir.path());
    assert_eq!((everything(&shard.view()), report.checkpoint_series), (want.clone(), 0));
    shard.begin_checkpoint().unwrap().run().unwrap();
    drop(shard);
    assert_eq!(everything(&open(dir.path()).0.view()), want);
}
