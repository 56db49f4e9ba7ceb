//! A replay, which appends floats series by series, and a snapshot, which restores encoders without decoding, give the
//! chunks that the shard had.

use std::path::Path;

use koios_model::Matcher;
use koios_tsdb::{CheckpointJob, SeriesChunks, Shard, ShardOptions};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::common::{batch, everything, far_clock, late_options, new_entry};

const SERIES: usize = 600;

fn open(dir: &Path) -> Shard {
    let mut options = ShardOptions { samples_per_chunk: 24, ..late_options(dir, 50_000) };
    (options.wal.snapshot_samples_min, options.wal.segment_bytes) = (1, 20_000);
    let (shard, report) = Shard::open(options, far_clock()).unwrap();
    assert!(!report.lost_data() && report.unknown_samples == 0, "{report:?}");
    shard
}

fn chunks(shard: &Shard) -> Vec<SeriesChunks> {
    shard.view().select(&[], i64::MIN, i64::MAX).unwrap()
}

/// Appends a sample to most series. With `has_late`, a few are older than the one before.
fn append_round(shard: &mut Shard, start_ms: i64, round: i64, has_late: bool) {
    let entry = |n: usize| {
        let noise = xxh3_64_with_seed(&round.to_le_bytes(), n as u64);
        let late_ms = if has_late && noise.is_multiple_of(997) { 2500 } else { 0 };
        let v = [7.0, round as f64, (noise % 1000) as f64 / 7.0, f64::from_bits(noise >> 2)][n % 4];
        (!noise.is_multiple_of(13))
            .then(|| new_entry(n, start_ms + round * 1000 + (noise % 3) as i64 - late_ms, v))
    };
    assert!(shard.append(&batch((0..SERIES).filter_map(entry))).unwrap().rejected.is_empty());
}

#[test]
fn a_shard_that_restarts_writes_the_chunks_of_one_that_does_not() {
    // The last times need more than 56 bits.
    for start_ms in [-40_000, 1_700_000_000_000, (1 << 55) - 30_000] {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let (mut steady, mut restarted, mut snapshots) = (open(dirs[0].path()), open(dirs[1].path()), 0);
        for round in 0..90 {
            append_round(&mut steady, start_ms, round, false);
            append_round(&mut restarted, start_ms, round, false);
            snapshots += restarted
                .begin_snapshot_if_due()
                .unwrap()
                .map(CheckpointJob::run)
                .transpose()
                .unwrap()
                .iter()
                .count();
            if round % 17 == 4 {
                drop(restarted);
                restarted = open(dirs[1].path());
                assert_eq!(chunks(&restarted), chunks(&steady), "round {round} from {start_ms}");
                assert_eq!(restarted.view().stats().chunks, steady.view().stats().chunks);
                assert_eq!(restarted.view().time_range(), steady.view().time_range());
            }
        }
        assert_eq!((snapshots, chunks(&restarted)), (1, chunks(&steady)));
    }
}

#[test]
fn late_samples_and_deletions_keep_their_place_among_waiting_samples() {
    let dir = tempfile::tempdir().unwrap();
    let mut shard = open(dir.path());
    for round in 0..60 {
        append_round(&mut shard, 10_000, round, true);
        if round % 16 == 9 {
            let now = 10_000 + round * 1000;
            shard.delete(&[vec![Matcher::equal("job", "job1")]], now - 1500, now + 4000).unwrap();
        }
    }
    let want = everything(&shard.view());
    assert!(shard.view().stats().out_of_order_appended > 10);
    drop(shard);
    assert_eq!(everything(&open(dir.path()).view()), want);
}
