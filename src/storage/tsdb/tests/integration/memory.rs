//! What lets a head live within its memory: ended series leave early, and a WAL is replayed in parts.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_block::BlockMetaExtras;
use koios_model::{BlockId, ManualClock, RequestMemory, stale_nan};
use koios_tsdb::{CutSeries, EndedSeries, Shard, ShardOptions, TsdbError, WalPart, cut_block};

use crate::common::{batch, everything, far_clock, late_options, new_entry};

#[test]
fn ended_series_leave_unless_they_get_a_sample_and_stay_away_after_a_kill() {
    let (dir, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let open = || Shard::open(late_options(dir.path(), 900_000), far_clock()).unwrap().0;
    let mut shard = open();
    shard.append(&batch((0..5).map(|n| new_entry(n, 10_000, 1.0)))).unwrap();
    shard.append(&batch([new_entry(0, 300_000, 2.0), new_entry(1, 300_000, stale_nan())])).unwrap();
    let ended = EndedSeries::of(&shard.view(), 340_000);
    assert_eq!((ended.count(), ended.times), (4, (10_000, 300_000)));
    let cut = shard.view().slots_present().into_iter().map(|slot| {
        let wanted = CutSeries { ended: Some(Arc::from([ended.clone()])), ..slot.into() };
        let (id, extras) = (BlockId::from_parts(1, slot.0.into()), BlockMetaExtras::default());
        let block = cut_block(&[shard.view()], wanted, 0, 300_001, out.path(), id, extras).unwrap().unwrap();
        (block.stats.num_series, block.stats.num_samples)
    });
    assert_eq!(Vec::from_iter(cut), [(2, 2), (2, 3)]);

    shard.append(&batch([new_entry(2, 5_000, 3.0)])).unwrap();
    shard.begin_removal(&ended).unwrap();
    while shard.truncate_step().unwrap().is_none() {}
    assert_eq!(shard.view().stats().series, 2);
    // Older than what the series had before it left.
    assert_eq!(shard.append(&batch([new_entry(3, 7_000, 4.0)])).unwrap().rejected, []);
    let before = everything(&shard.view());
    assert_eq!(Vec::from_iter(before.values().map(|samples| samples.len())), [2, 2, 1]);
    drop(shard);
    assert_eq!(everything(&open().view()), before);
}

#[test]
fn the_parts_of_a_wal_have_all_its_samples() {
    let dir = tempfile::tempdir().unwrap();
    let options = late_options(dir.path(), 50_000);
    let (mut shard, _) = Shard::open(options.clone(), far_clock()).unwrap();
    for t in [1, 2, 5, 3, 6, 7] {
        shard
            .append(&batch((0..500 * t).map(|n| new_entry(n as _, t * 1000, (n * t) as f64 / 3.0))))
            .unwrap();
        if t == 3 {
            shard.truncate(2000).unwrap();
        }
    }
    let whole = everything(&shard.view());
    drop(shard);
    let replay_memory = RequestMemory::new(Box::new(|| 0), ManualClock::at(0));
    let small = ShardOptions { replay_memory, ..options.clone() };
    assert!(matches!(Shard::open(small.clone(), far_clock()), Err(TsdbError::NoMemory(_))));

    let mut found = BTreeMap::new();
    for number in 0..4 {
        let scratch = tempfile::tempdir().unwrap();
        let own = ShardOptions { dir: scratch.path().to_owned(), ..small.clone() };
        let (part, report) =
            Shard::open_part(own, far_clock(), dir.path(), WalPart { number, count: 4 }).unwrap();
        assert_eq!((report.series, report.unknown_samples, report.lost_data()), (875, 0, false));
        found.extend(everything(&part.view()));
    }
    assert_eq!(found, whole);
    assert!(!Shard::clear(small.clone(), far_clock()).unwrap().lost_data());
    assert_eq!(Shard::open(small, far_clock()).unwrap().1.series, 0);
}

#[test]
fn open_chunks_take_little_more_than_their_bytes_beside_neighbours_of_any_pace() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, _) = Shard::open(ShardOptions::new(dir.path(), 0), far_clock()).unwrap();
    // Some series are constant, some get few samples, and some end early.
    let value = |n: usize, round: usize| if n.is_multiple_of(3) { 1.0 } else { (n * round) as f64 / 7.0 };
    let rounds = |n: usize| (0..[100, 100, 100, 9][n % 4]).step_by(1 + n % 5);
    for round in 0..100 {
        let due = (0..100).filter(|n| rounds(*n).any(|own| own == round));
        shard.append(&batch(due.map(|n| new_entry(n as _, round as i64 * 15_000, value(n, round))))).unwrap();
    }
    let all = shard.view().select(&[], i64::MIN, i64::MAX).unwrap();
    let values = all.iter().map(|series| series.read(i64::MIN, i64::MAX).unwrap().values);
    let expected = (0..100).map(|n| Vec::from_iter(rounds(n).map(|round| value(n, round))));
    let sorted = |mut lists: Vec<Vec<f64>>| {
        lists.sort_by(|a, b| a.partial_cmp(b).unwrap());
        lists
    };
    assert_eq!(sorted(values.collect()), sorted(expected.collect()));
    let bytes: usize = all.iter().flat_map(|series| &series.chunks).map(|chunk| chunk.data.len()).sum();
    assert!(shard.view().sample_bytes() < bytes + 100 * 60, "{} for {bytes}", shard.view().sample_bytes());
}
