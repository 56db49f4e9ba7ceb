//! A start from a snapshot gives the same shard as a replay of the whole WAL.

use std::fs;
use std::path::{Path, PathBuf};

use koios_model::{ManualClock, Matcher};
use koios_tsdb::{CheckpointJob, HeadDeletion, RejectReason, SampleEntry, SeriesKey, Shard, ShardOptions};
use proptest::prelude::*;

use crate::common::{batch, everything, far_clock, late_options, new_entry};

fn options(dir: &Path) -> ShardOptions {
    let mut options = ShardOptions { records_arrivals: true, ..late_options(dir, 50_000) };
    (options.wal.snapshot_samples_min, options.wal.segment_bytes) = (1, 2048);
    options
}

fn snapshots(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("wal")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.file_stem().unwrap() == "snapshot").collect()
}

/// Opens what a kill would leave now, with or without the snapshots.
fn open_copy(dir: &Path, with_snapshots: bool) -> (Shard, tempfile::TempDir) {
    let copy = tempfile::tempdir().unwrap();
    fs::create_dir(copy.path().join("wal")).unwrap();
    for path in fs::read_dir(dir.join("wal")).unwrap().map(|entry| entry.unwrap().path()) {
        if with_snapshots || !snapshots(dir).contains(&path) {
            fs::copy(&path, copy.path().join("wal").join(path.file_name().unwrap())).unwrap();
        }
    }
    let (shard, report) = Shard::open(options(copy.path()), far_clock()).unwrap();
    assert!(!report.lost_data() && report.unknown_records == 0, "{report:?}");
    (shard, copy)
}

/// Appends a sample for each second of `seconds` to three series, and writes the snapshots that become due.
fn fill(shard: &mut Shard, seconds: std::ops::Range<i64>) {
    for t in seconds {
        shard.append(&batch((0..3).map(|n| new_entry(n, t * 1000, t as f64 / 3.0)))).unwrap();
        shard.begin_snapshot_if_due().unwrap().map(CheckpointJob::run).transpose().unwrap();
    }
}

#[test]
fn the_replay_does_not_grow_with_the_head() {
    let dir = tempfile::tempdir().unwrap();
    for life in 0..12 {
        let (mut shard, report) = Shard::open(options(dir.path()), far_clock()).unwrap();
        assert_eq!(report.samples, (life * 35 % 48 * 3) as u64, "life {life}");
        fill(&mut shard, life * 35..(life + 1) * 35);
        assert_eq!(snapshots(dir.path()).len(), usize::from(life > 0));
        assert!(dir.path().join("wal/00000001.wal").exists(), "a snapshot replaces nothing");
    }
    let (mut shard, _) = Shard::open(options(dir.path()), far_clock()).unwrap();
    assert!(everything(&shard.view()).values().all(|samples| samples.len() == 420));
    shard.truncate(100_000).unwrap();
    assert!(snapshots(dir.path()).is_empty());
}

#[test]
fn a_damaged_snapshot_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let options = options(dir.path());
    let (mut shard, _) = Shard::open(options.clone(), far_clock()).unwrap();
    fill(&mut shard, 0..60);
    let (want, path) = (everything(&shard.view()), snapshots(dir.path()).remove(0));
    drop(shard);
    let bytes = fs::read(&path).unwrap();
    for at in (0..bytes.len()).step_by(41) {
        let mut flipped = bytes.clone();
        flipped[at] ^= 0x24;
        for damaged in [&flipped[..], &bytes[..at]] {
            fs::write(&path, damaged).unwrap();
            let (shard, report) = Shard::open(options.clone(), far_clock()).unwrap();
            assert_eq!(
                (everything(&shard.view()), report.lost_data(), path.exists()),
                (want.clone(), false, false)
            );
            assert_eq!(options.series_limit.taken(), 3);
        }
    }
}

#[test]
fn a_late_deletion_spares_later_samples_that_a_snapshot_has() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::at(1_000_000));
    let (mut shard, _) = Shard::open(options(dir.path()), clock.clone()).unwrap();
    fill(&mut shard, 0..40);
    clock.advance_ms(1000);
    fill(&mut shard, 40..48);
    drop(shard);
    let (mut shard, report) = Shard::open(options(dir.path()), clock).unwrap();
    assert_eq!((report.checkpoint_series, report.samples), (3, 0));
    let deletion = HeadDeletion { sets: vec![vec![]], mint: 0, maxt: i64::MAX, arrived_until_ms: 1_000_500 };
    shard.apply_deletion(&deletion).unwrap();
    assert_eq!(Vec::from_iter(everything(&shard.view()).values().map(|samples| samples.len())), [8; 3]);
}

/// Writers keep references when a shard is opened again in their process.
#[test]
fn an_old_reference_never_leads_to_another_series() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Shard::open(options(dir.path()), far_clock()).unwrap().0;
    let mut shard = open();
    shard.append(&batch([new_entry(0, 10, 1.0)])).unwrap();
    drop(shard.truncate_memory(50).unwrap());
    let second = shard.append(&batch([new_entry(0, 60, 1.0)])).unwrap();
    let lost = shard.append(&batch([new_entry(1, 60, 1.0)])).unwrap();
    let earlier = shard.view();
    drop(shard);
    let segment = fs::File::options().write(true).open(dir.path().join("wal/00000002.wal")).unwrap();
    segment.set_len(second.lsn.0 & 0xffff_ffff).unwrap();
    let mut shard = open();
    shard.continue_after(&earlier);
    shard.truncate(100).unwrap();
    shard.append(&batch([new_entry(2, 110, 1.0)])).unwrap();
    let old = [second.refs[0], lost.refs[0]].map(|r| SampleEntry {
        series: SeriesKey::Ref(r),
        t: 120,
        v: 2.0.into(),
    });
    assert_eq!(shard.append(&batch(old)).unwrap().rejected, [0, 1].map(|at| (at, RejectReason::UnknownRef)));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16,
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..Default::default()
    })]

    /// Snapshots are begun and finished at any moment between appends, deletions, truncations and checkpoints.
    #[test]
    fn a_kill_at_any_moment_loses_nothing(steps in proptest::collection::vec((0u8..10, 0usize..6, any::<u16>()), 30)) {
        let dir = tempfile::tempdir().unwrap();
        let (mut shard, _) = Shard::open(options(dir.path()), far_clock()).unwrap();
        let (mut now, mut job) = (100_000, None);
        for (step, first, noise) in steps {
            match step {
                0 => drop(shard.delete(&[vec![Matcher::equal("job", "job1")]], now - i64::from(noise), now).unwrap()),
                1 if noise % 2 == 0 => drop(shard.truncate(now - 3000).unwrap()),
                1 => drop(shard.truncate_memory(now - 3000).unwrap()),
                2..=4 => drop(job.take().map(CheckpointJob::run)),
                _ => {
                    // Every seventh sample is late.
                    let time = |i: i64| now + i * 10 - if i % 7 == 0 { 1003 } else { 0 };
                    let entry = |i: i64| new_entry(first + i as usize % 2, time(i), (i * i64::from(noise)) as f64 / 7.0);
                    shard.append(&batch((0..300).map(entry))).unwrap();
                    now += 3000;
                }
            }
            job = job.or_else(|| shard.begin_snapshot_if_due().unwrap());
            for with_snapshots in [true, false] {
                let (copy, _dir) = open_copy(dir.path(), with_snapshots);
                prop_assert_eq!(everything(&copy.view()), everything(&shard.view()));
            }
        }
    }
}
