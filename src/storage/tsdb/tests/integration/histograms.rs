//! Native histograms through the whole shard: append, read, WAL, restart, truncate, cut.

use crate::common;

use std::sync::Arc;

use common::{batch, check, cut, entry, labels, open, open_faulty, options, same};
use koios_chunk::{Encoding, IntHistogram};
use koios_model::histogram::{BucketSpan, CounterReset, FloatHistogram};
use koios_model::stale_nan;
use koios_tsdb::{HeadValue, RejectReason};
use proptest::prelude::*;

fn int(n: i64) -> HeadValue {
    HeadValue::Histogram(Arc::new(IntHistogram {
        count: n as u64 * 3,
        sum: n as f64 * 0.5,
        positive_spans: vec![BucketSpan { offset: 2, length: 2 }],
        positive: vec![n, n],
        ..IntHistogram::default()
    }))
}

fn float(n: i64) -> HeadValue {
    let HeadValue::Histogram(h) = int(n) else { unreachable!() };
    HeadValue::FloatHistogram(Arc::new(FloatHistogram {
        sum: n as f64,
        reset_hint: CounterReset::Gauge,
        ..h.to_float()
    }))
}

fn value(kind: u8, n: i64) -> HeadValue {
    match kind {
        0 => HeadValue::Float(n as f64),
        1 => int(n),
        2 => float(n),
        _ => HeadValue::Float(stale_nan()),
    }
}

#[test]
fn duplicates_and_unsound_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, _) = open(dir.path());
    let broken = IntHistogram { positive: vec![1], ..IntHistogram::default() };
    let got = shard
        .append(&batch([
            entry(0, 10, int(1)),
            entry(0, 10, int(1)),
            entry(0, 10, int(2)),
            entry(0, 10, 0.5.into()),
            entry(0, 9, int(1)),
            entry(0, 11, HeadValue::Histogram(Arc::new(broken))),
            entry(0, 12, 7.0.into()),
            entry(0, 12, int(3)),
            entry(0, 13, int(4)),
            entry(0, 14, stale_nan().into()),
        ]))
        .unwrap();
    let want = [
        (2, RejectReason::Duplicate),
        (3, RejectReason::Duplicate),
        (4, RejectReason::OutOfOrder),
        (5, RejectReason::BadHistogram),
        (7, RejectReason::Duplicate),
    ];
    assert_eq!(got.rejected, want);
    let stale = HeadValue::Histogram(Arc::new(IntHistogram::stale()));
    let want = [vec![(10, int(1)), (12, 7.0.into()), (13, int(4)), (14, stale)]];
    check(&shard, &want);
    drop(shard);
    check(&open(dir.path()).0, &want);
}

#[test]
fn a_refused_batch_leaves_no_trace() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, disk) = open_faulty(options(dir.path()));
    shard.append(&batch([entry(0, 1, int(1)), entry(1, 1, 1.0.into())])).unwrap();
    disk.fill_after(10);
    let mixed =
        || batch([entry(0, 2, 5.0.into()), entry(0, 3, int(9)), entry(1, 2, int(3)), entry(2, 2, int(1))]);
    shard.append(&mixed()).unwrap_err();
    check(&shard, &[vec![(1, int(1))], vec![(1, 1.0.into())], vec![]]);
    disk.free();
    assert!(shard.append(&mixed()).unwrap().rejected.is_empty());
    let want = [
        vec![(1, int(1)), (2, 5.0.into()), (3, int(9))],
        vec![(1, 1.0.into()), (2, int(3))],
        vec![(2, int(1))],
    ];
    check(&shard, &want);
    drop(shard);
    check(&open(dir.path()).0, &want);
}

#[test]
fn cut_blocks_hold_histograms_and_truncation_forgets_them() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, _) = open(dir.path());
    let mut want = vec![Vec::new(), Vec::new()];
    for i in 0..200i64 {
        let t = i * 1000;
        let v = [int(i), float(i % 7)];
        shard.append(&batch(v.iter().enumerate().map(|(n, v)| entry(n, t, v.clone())))).unwrap();
        want.iter_mut().zip(v).for_each(|(w, v)| w.push((t, v)));
    }
    let block = cut(&[shard.view()], 100_000, dir.path()).unwrap();
    assert_eq!((block.meta().stats.num_histogram_samples, block.meta().stats.num_float_samples), (200, 0));
    for (n, kind) in [(0, Encoding::Histogram), (1, Encoding::FloatHistogram)] {
        let series =
            block.select(&[], 0, i64::MAX).unwrap().into_iter().find(|s| s.labels == labels(n)).unwrap();
        assert!(series.chunks.iter().all(|c| c.encoding == kind));
        let got = series.read(i64::MIN, i64::MAX).unwrap();
        assert!((0..100).all(|i| same(&got, i, &want[n][i].1)));
    }
    shard.truncate(100_000).unwrap();
    want.iter_mut().for_each(|w| drop(w.drain(..100)));
    check(&shard, &want);
    shard.truncate(150_500).unwrap();
    want.iter_mut().for_each(|w| drop(w.drain(..51)));
    check(&shard, &want);
    drop(shard);
    let (mut shard, report) = open(dir.path());
    assert!(report.checkpoint_series == 2 && !report.lost_data(), "{report:?}");
    check(&shard, &want);
    let again = shard.append(&batch([entry(0, 199_000, int(199)), entry(0, 199_000, int(1))])).unwrap();
    assert_eq!(again.rejected, [(1, RejectReason::Duplicate)]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Any mixture of sample kinds in any batches: all accepted samples are there, before and after a restart.
    #[test]
    fn kinds_mix_freely(
        batches in proptest::collection::vec(
            proptest::collection::vec((0usize..3, 0u8..4, 0i64..3, 0i64..6), 1..12), 1..12),
        checkpoint in any::<bool>(),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let (mut shard, _) = open(dir.path());
        let mut want: Vec<Vec<(i64, HeadValue)>> = vec![Vec::new(); 3];
        let mut clock = 1000;
        for items in &batches {
            let mut entries = Vec::new();
            let mut expected = Vec::new();
            for &(n, kind, step, v) in items {
                clock += step;
                let v = value(kind, v);
                let is_repeated = want[n].last().is_some_and(|(t, _)| *t == clock);
                if !is_repeated {
                    want[n].push((clock, v.clone()));
                }
                expected.push(is_repeated);
                entries.push(entry(n, clock, v));
            }
            let got = shard.append(&batch(entries)).unwrap();
            for (i, _) in got.rejected {
                prop_assert!(expected[i], "sample {} was refused", i);
            }
        }
        check(&shard, &want);
        if checkpoint {
            shard.begin_checkpoint().unwrap().run().unwrap();
        }
        drop(shard);
        check(&open(dir.path()).0, &want);
    }
}
