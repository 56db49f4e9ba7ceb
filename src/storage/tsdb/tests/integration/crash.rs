//! A crash or a damaged disk costs only the damaged part, and everything else is restored.

use crate::common;

use std::fs;
use std::path::{Path, PathBuf};

use common::{Model, batch, everything, new_entry, open, options};
use koios_tsdb::Shard;

fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut all: Vec<_> = fs::read_dir(dir.join("wal")).unwrap().map(|e| e.unwrap().path()).collect();
    all.retain(|p| p.extension().is_some_and(|e| e == "wal"));
    all.sort();
    all
}

/// Copies a shard's directory, so that each trial damages its own copy.
fn copy(from: &Path) -> tempfile::TempDir {
    let to = tempfile::tempdir().unwrap();
    fs::create_dir(to.path().join("wal")).unwrap();
    for entry in fs::read_dir(from.join("wal")).unwrap() {
        let entry = entry.unwrap();
        if entry.path().is_file() {
            fs::copy(entry.path(), to.path().join("wal").join(entry.file_name())).unwrap();
        }
    }
    to
}

/// Fills a shard with batches of two series each. Returns the expected contents after every batch.
fn filled(dir: &Path, batches: i64, segment_bytes: u64) -> Vec<Model> {
    let mut opts = options(dir);
    opts.wal.segment_bytes = segment_bytes;
    let (mut shard, _) = Shard::open(opts, common::far_clock()).unwrap();
    let mut states = vec![Model::new()];
    for i in 0..batches {
        let n = (i % 5) as usize;
        shard.append(&batch([new_entry(n, i * 10, i as f64), new_entry(n + 1, i * 10 + 1, 0.5)])).unwrap();
        states.push(everything(&shard.view()));
    }
    states
}

fn ends_of_batches(dir: &Path, batches: i64) -> Vec<u64> {
    let (mut shard, _) = Shard::open(options(dir), common::far_clock()).unwrap();
    let mut ends = vec![shard.lsn().0 & 0xffff_ffff];
    for i in 0..batches {
        let n = (i % 5) as usize;
        let b = batch([new_entry(n, i * 10, i as f64), new_entry(n + 1, i * 10 + 1, 0.5)]);
        ends.push(shard.append(&b).unwrap().lsn.0 & 0xffff_ffff);
    }
    ends
}

/// The last segment is cut at every byte: all complete batches are restored, the rest is not, and no damage is
/// reported.
#[test]
fn a_torn_tail_loses_only_what_was_being_written() {
    let dir = tempfile::tempdir().unwrap();
    let states = filled(dir.path(), 12, 1 << 20);
    let ends = ends_of_batches(tempfile::tempdir().unwrap().path(), 12);
    let bytes = fs::read(&segments(dir.path())[0]).unwrap();
    assert_eq!(bytes.len() as u64, ends[12]);
    for cut in 0..=bytes.len() {
        let trial = copy(dir.path());
        fs::write(&segments(trial.path())[0], &bytes[..cut]).unwrap();
        let (shard, report) = open(trial.path());
        let whole = ends.iter().filter(|e| **e <= cut as u64).count().saturating_sub(1);
        // A batch has at most two records. After a cut between them its series exist without samples, so they are
        // not returned.
        assert_eq!(everything(&shard.view()), states[whole], "cut at {cut}");
        assert!(!report.lost_data(), "cut at {cut}: {report:?}");
        assert!(report.torn_bytes < 120, "cut at {cut}: {report:?}");
        assert_eq!(shard.view().stats().series, states[whole].len() as u64);
        drop(shard);
        let (again, report) = open(trial.path());
        assert_eq!(
            (everything(&again.view()), report.torn_bytes),
            (states[whole].clone(), 0),
            "cut at {cut}"
        );
    }
}

/// A crash while a segment is created leaves a part of its header. The segment's number must be used again, because
/// a missing number would look like a lost segment.
#[test]
fn a_segment_that_was_never_born_is_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let states = filled(dir.path(), 6, 1 << 20);
    for life in 2..5u64 {
        let unborn = dir.path().join("wal").join(format!("{life:08}.wal"));
        fs::write(&unborn, [b'x'; 3]).unwrap();
        for _ in 0..2 {
            let (shard, report) = open(dir.path());
            assert!(!report.lost_data(), "life {life}: {report:?}");
            assert_eq!(everything(&shard.view()), states[6]);
        }
        let stem = |p: &PathBuf| p.file_stem().unwrap().to_string_lossy().into_owned();
        let numbers: Vec<String> = segments(dir.path()).iter().map(stem).collect();
        let whole: Vec<String> = (1..=numbers.len()).map(|n| format!("{n:08}")).collect();
        assert_eq!(numbers, whole, "no number is left out");
        // The next run continues where this one ended.
        for extra in segments(dir.path()).into_iter().skip(life as usize) {
            fs::remove_file(extra).unwrap();
        }
    }
}

/// One byte of the middle segment is flipped, at every position: everything before it and in other segments is
/// restored, and the report names the position.
#[test]
fn damage_in_the_middle_is_quarantined_and_the_rest_kept() {
    let dir = tempfile::tempdir().unwrap();
    let states = filled(dir.path(), 200, 1024);
    let full = states.last().unwrap();
    let all = segments(dir.path());
    assert!(all.len() >= 3, "{all:?}");
    let bytes = fs::read(&all[1]).unwrap();
    let intact: usize = full.values().map(|s| s.len()).sum();
    for flip in (0..bytes.len()).step_by(7) {
        let trial = copy(dir.path());
        let mut bad = bytes.clone();
        bad[flip] ^= 0x11;
        fs::write(&segments(trial.path())[1], bad).unwrap();
        let (shard, report) = open(trial.path());
        assert!(report.lost_data(), "flip at {flip} went unnoticed");
        assert!(report.damaged[0].file.ends_with("02.wal"), "{report:?}");
        let got = everything(&shard.view());
        for (k, samples) in &got {
            assert!(
                samples.iter().all(|(t, v)| full[k].get(t) == Some(v)),
                "flip at {flip} made up data in {k:?}"
            );
        }
        let kept: usize = got.values().map(|s| s.len()).sum();
        // If only a length is damaged, its record is read nevertheless.
        let is_length = report.damaged.iter().all(|d| d.what.starts_with("length"));
        assert_eq!(
            (kept == intact, report.lost.is_none()),
            (is_length, is_length),
            "flip at {flip}: {report:?}"
        );
        assert!(kept <= intact && kept * 2 > intact, "flip at {flip}: {kept} of {intact}");
        assert!(trial.path().join("wal/quarantine/00000002.wal").exists());
        drop(shard);
        // The next start finds a valid checkpoint and reports no damage.
        let (again, report) = open(trial.path());
        assert_eq!((everything(&again.view()), report.damaged.len()), (got, 0), "flip at {flip}");
    }
}

/// A later version wrote the first `unknown` segments. They are kept however many they are, and so are the others,
/// whose series are named only there.
#[test]
fn files_of_an_unknown_version_are_all_kept_and_their_time_is_missing() {
    for unknown in [1, usize::MAX] {
        let dir = tempfile::tempdir().unwrap();
        filled(dir.path(), 800, 1024);
        let mut files = Vec::from_iter(segments(dir.path()).into_iter().map(|p| (fs::read(&p).unwrap(), p)));
        files.retain(|(bytes, _)| bytes.len() > 24);
        assert!(files.len() > 16, "{} segments", files.len());
        for (bytes, path) in files.iter_mut().take(unknown) {
            bytes[8] = 2;
            let crc = koios_block::crc32c(&bytes[..20]);
            bytes[20..24].copy_from_slice(&crc.to_le_bytes());
            fs::write(path, bytes).unwrap();
        }
        let (from, until) = open(dir.path()).1.lost.unwrap();
        assert!(from <= 0 && until >= 7991, "{from} to {until}");
        for (bytes, path) in files {
            let kept = dir.path().join("wal/quarantine").join(path.file_name().unwrap());
            assert_eq!(fs::read(&kept).ok(), Some(bytes), "{}", kept.display());
        }
    }
}

/// Each segment is removed in turn, and the checkpoint: the report says what is missing and of which time,
/// once.
#[test]
fn a_missing_file_is_reported_with_its_time() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path(), 200, 1024);
    let (shard, _) = open(dir.path());
    // Otherwise the newest segments could be missing because of a power loss.
    shard.syncer().sync().unwrap();
    drop(shard);
    let all = segments(dir.path());
    assert!(all.len() > 3);
    for (i, path) in all.iter().enumerate().take(all.len() - 1) {
        let trial = copy(dir.path());
        fs::remove_file(trial.path().join("wal").join(path.file_name().unwrap())).unwrap();
        let (_, report) = open(trial.path());
        let what = if i == 0 { "checkpoint is missing" } else { "segment is missing" };
        assert_eq!((report.damaged.len(), report.damaged[0].what.as_str()), (1, what), "segment {i}");
        let (from, until) = report.lost.unwrap();
        assert!(from <= until && (i == 0 || (report.samples > 0 && from > i64::MIN)), "{report:?}");
        let (_, again) = open(trial.path());
        assert_eq!((again.damaged.len(), again.lost), (0, None), "said once");
    }
    let trial = copy(dir.path());
    all.iter()
        .rev()
        .take(2)
        .for_each(|p| fs::remove_file(trial.path().join("wal").join(p.file_name().unwrap())).unwrap());
    let (_, report) = open(trial.path());
    assert_eq!(report.damaged[0].what, "segment is missing", "the newest ones");

    let (mut shard, _) = open(dir.path());
    shard.truncate(500).unwrap();
    shard.append(&batch([new_entry(0, 5000, 1.0)])).unwrap();
    drop(shard);
    let checkpoint = fs::read_dir(dir.path().join("wal")).unwrap().map(|e| e.unwrap().path());
    let checkpoint = checkpoint.filter(|p| p.to_string_lossy().contains("checkpoint."));
    checkpoint.for_each(|p| fs::remove_file(p).unwrap());
    let (_, report) = open(dir.path());
    assert_eq!((report.damaged[0].what.as_str(), report.lost), ("checkpoint is missing", Some((500, 5000))));
}

/// What was synced cannot have been torn by a crash, whatever it looks like.
#[test]
fn a_lost_end_that_was_synced_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, _) = open(dir.path());
    let mut ends = Vec::new();
    for t in 0..4 {
        ends.push(shard.append(&batch([new_entry(0, t * 10, 1.0)])).unwrap().lsn.0 as u32 as usize);
        if t == 2 {
            shard.syncer().sync().unwrap();
        }
    }
    drop(shard);
    let bytes = fs::read(&segments(dir.path())[0]).unwrap();
    for (cut, is_damage) in [(ends[1], true), (ends[2] - 1, true), (ends[2], false), (ends[3] - 1, false)] {
        let trial = copy(dir.path());
        fs::write(&segments(trial.path())[0], &bytes[..cut]).unwrap();
        let (_, report) = open(trial.path());
        assert_eq!((report.lost_data(), report.lost.is_some()), (is_damage, is_damage), "{cut} of {ends:?}");
    }
    let mut flipped = bytes.clone();
    flipped[ends[2] - 1] ^= 3;
    fs::write(&segments(dir.path())[0], &flipped[..ends[2]]).unwrap();
    assert!(open(dir.path()).1.lost_data(), "the last record is whole, but not sound");
}

#[test]
fn a_damaged_checkpoint_gives_what_it_can() {
    let dir = tempfile::tempdir().unwrap();
    let states = filled(dir.path(), 30, 1 << 20);
    let full = states.last().unwrap();
    let (mut shard, _) = open(dir.path());
    shard.begin_checkpoint().unwrap().run().unwrap();
    shard.append(&batch([new_entry(0, 5000, 1.0)])).unwrap();
    let with_tail = everything(&shard.view());
    drop(shard);
    let (again, report) = open(dir.path());
    assert_eq!((everything(&again.view()), report.checkpoint_series), (with_tail, 6));
    assert_eq!((report.samples, report.known_samples), (1, 0));
    drop(again);
    let path = fs::read_dir(dir.path().join("wal")).unwrap().map(|e| e.unwrap().path());
    let path = path.filter(|p| p.to_string_lossy().contains("checkpoint.")).max().unwrap();
    let bytes = fs::read(&path).unwrap();
    for cut in (0..bytes.len()).step_by(7) {
        let trial = copy(dir.path());
        fs::write(trial.path().join("wal").join(path.file_name().unwrap()), &bytes[..cut]).unwrap();
        let (shard, report) = open(trial.path());
        assert!(report.lost_data(), "cut at {cut}");
        let kept = everything(&shard.view());
        let complete = |k: &(u8, String), t: &i64, v: &u64| full[k].get(t) == Some(v) || *t == 5000;
        assert!(
            kept.iter().all(|(k, s)| s.iter().all(|(t, v)| complete(k, t, v))),
            "cut at {cut} made up data"
        );
    }
    for flip in (24..bytes.len()).step_by(5) {
        let trial = copy(dir.path());
        let mut bad = bytes.clone();
        bad[flip] ^= 0x40;
        fs::write(trial.path().join("wal").join(path.file_name().unwrap()), bad).unwrap();
        let (shard, report) = open(trial.path());
        assert!(report.lost_data(), "flip at {flip}");
        for (k, samples) in &everything(&shard.view()) {
            let known = |t: &i64, v: &u64| full[k].get(t) == Some(v) || (*t, *v) == (5000, 1.0f64.to_bits());
            assert!(samples.iter().all(|(t, v)| known(t, v)), "flip at {flip} made up data");
        }
    }
}

#[test]
fn leftovers_of_an_interrupted_checkpoint_do_not_matter() {
    let dir = tempfile::tempdir().unwrap();
    let states = filled(dir.path(), 30, 1024);
    fs::write(dir.path().join("wal/checkpoint.tmp"), b"half").unwrap();
    let old: Vec<_> = segments(dir.path()).into_iter().map(|p| (fs::read(&p).unwrap(), p)).collect();
    let (mut shard, _) = open(dir.path());
    assert_eq!(&everything(&shard.view()), states.last().unwrap());
    let report = shard.begin_checkpoint().unwrap().run().unwrap();
    assert!(report.segments_removed as usize >= old.len() && report.series == 6);
    drop(shard);
    // As after a crash between renaming the checkpoint and deleting the old files.
    old.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    let (shard, report) = open(dir.path());
    assert_eq!(&everything(&shard.view()), states.last().unwrap());
    assert!(!report.lost_data() && report.samples == 0, "{report:?}");
    assert!(segments(dir.path()).len() <= 2);
}

/// The truncation record is sufficient: the checkpoint after it was never written.
#[test]
fn truncated_data_stays_away_without_its_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path(), 30, 1024);
    let (mut shard, _) = open(dir.path());
    let (report, job) = shard.truncate_memory(150).unwrap();
    drop(job);
    assert!(report.chunks_removed > 0);
    let left = everything(&shard.view());
    assert!(left.values().all(|s| s.keys().all(|t| *t >= 150)));
    drop(shard);
    let (mut shard, _) = open(dir.path());
    assert_eq!(everything(&shard.view()), left);
    let late = shard.append(&batch([new_entry(40, 149, 1.0)])).unwrap();
    assert_eq!(late.rejected.len(), 1);
}

/// A series that was removed and created again has two references in the WAL until a checkpoint is written.
#[test]
fn a_series_that_came_back_is_one_series() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, _) = open(dir.path());
    shard.append(&batch([new_entry(1, 10, 1.0), new_entry(2, 90, 1.0)])).unwrap();
    let _ = shard.truncate_memory(50).unwrap();
    let back = shard.append(&batch([new_entry(1, 95, 2.0)])).unwrap();
    let want = everything(&shard.view());
    drop(shard);
    let (mut shard, report) = open(dir.path());
    assert_eq!((everything(&shard.view()), report.series), (want.clone(), 2));
    assert!(report.unknown_samples == 0);
    let new = shard.append(&batch([new_entry(3, 96, 2.0)])).unwrap();
    assert!(new.refs[0] > back.refs[0]);
    drop(shard);
    assert_eq!(open(dir.path()).1.unknown_samples, 0);
}

/// Two checkpoints are started at once: one waits for the other, and the next start finds a complete one.
#[test]
fn checkpoints_take_turns() {
    let dir = tempfile::tempdir().unwrap();
    let states = filled(dir.path(), 60, 1024);
    for round in 0..4 {
        let (mut shard, report) = open(dir.path());
        assert!(!report.lost_data(), "round {round}: {report:?}");
        let jobs = [shard.begin_checkpoint().unwrap(), shard.begin_checkpoint().unwrap()];
        let running = jobs.map(|job| std::thread::spawn(move || job.run().unwrap()));
        running.into_iter().for_each(|r| assert_eq!(r.join().unwrap().series, 6));
        assert_eq!(&everything(&shard.view()), states.last().unwrap());
    }
}
