//! Start timestamps in the head: stored only when asked for, and then kept by replay, checkpoint, deletion and cut.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use koios_chunk::{IntHistogram, pack_buckets};
use koios_model::{Labels, Matcher};
use koios_tsdb::{HeadEncodings, HeadValue, SeriesChunks, Shard, ShardOptions};

use crate::common::{batch, cut, entry, far_clock, labels, options};

/// Value and start timestamp by series and time.
type Samples = BTreeMap<(Labels, i64), (f64, i64)>;

fn encodings(start_timestamps: bool, histograms_st: bool) -> HeadEncodings {
    let mut out = HeadEncodings::default();
    (out.start_timestamps, out.histograms_st) = (start_timestamps, histograms_st);
    out
}

fn open(dir: &Path, encodings: HeadEncodings) -> Shard {
    let options = ShardOptions { encodings, out_of_order_window_ms: 100_000, ..options(dir) };
    let (shard, report) = Shard::open(options, far_clock()).unwrap();
    assert_eq!((report.damaged, report.unknown_records), (Vec::new(), 0));
    shard
}

/// Appends one batch. Series 0 to 2 have one kind of value each, series 3 changes its kind. Histograms gain buckets.
fn append(shard: &mut Shard, steps: impl Iterator<Item = i64>, all: &mut Samples) {
    let mut entries = Vec::new();
    for (i, n) in steps.flat_map(|i| (0..4).map(move |n| (i, n))) {
        let (t, sum, buckets) = (i * 100, i as f64 / 3.0, i as i32 / 20 + 1);
        let (positive_spans, positive) = pack_buckets((0..buckets).map(|b| (b, 1)));
        let h = IntHistogram { count: buckets as u64, sum, positive_spans, positive, ..Default::default() };
        let v = match if n == 3 { i / 5 % 3 } else { n } {
            0 => HeadValue::Float(sum),
            1 => HeadValue::Histogram(Arc::new(h)),
            _ => HeadValue::FloatHistogram(Arc::new(h.to_float())),
        };
        let start = if (i + n) % 7 == 0 { 0 } else { i / 10 * 1000 - n };
        all.insert((labels(n as usize), t), (sum, start));
        entries.push(entry(n as usize, t, v.with_start(start)));
    }
    assert_eq!(shard.append(&batch(entries)).unwrap().rejected, []);
}

fn head(shard: &Shard) -> Vec<SeriesChunks> {
    shard.view().select(&[], i64::MIN, i64::MAX).unwrap()
}

fn samples(series: &[SeriesChunks]) -> Samples {
    let mut all = Samples::new();
    for s in series {
        let columns = s.read(i64::MIN, i64::MAX).unwrap();
        all.extend(
            columns.iter().enumerate().map(|(i, x)| ((s.labels.clone(), x.t), (x.v, columns.start(i)))),
        );
    }
    all
}

#[test]
fn they_survive_replay_checkpoint_deletion_and_cut() {
    let (dir, mut want) = (tempfile::tempdir().unwrap(), Samples::new());
    let mut shard = open(dir.path(), encodings(true, true));
    append(&mut shard, (0..=100).step_by(2), &mut want);
    append(&mut shard, (1..100).step_by(2), &mut want);
    assert_eq!(samples(&head(&shard)), want);
    drop(shard);
    let mut shard = open(dir.path(), HeadEncodings::default());
    assert_eq!(samples(&head(&shard)), want, "what is stored is read without the settings");
    shard.begin_checkpoint().unwrap().run().unwrap();
    drop(shard);
    let mut shard = open(dir.path(), encodings(true, true));
    (101..130).for_each(|i| append(&mut shard, i..=i, &mut want));
    shard.delete(&[vec![Matcher::equal("__name__", "metric")]], 9_500, 10_300).unwrap();
    want.retain(|(_, t), _| !(9_500..=10_300).contains(t));
    drop(shard);
    let shard = open(dir.path(), encodings(true, true));
    assert_eq!(samples(&head(&shard)), want);
    let block = cut(&[shard.view()], 12_550, dir.path()).unwrap();
    want.retain(|(_, t), _| *t < 12_550);
    assert_eq!(samples(&block.select(&[], i64::MIN, i64::MAX).unwrap()), want);
    let report = block.verify().unwrap();
    assert_eq!((report.samples, report.opaque_chunks), (want.len() as u64, 0));
}

#[test]
fn newer_encodings_are_written_only_when_asked_for() {
    for (starts, histograms, xor2, want) in [
        (false, false, false, &[1, 2, 3][..]),
        (false, false, true, &[2, 3, 4]),
        (false, true, false, &[1, 5, 6]),
        (true, false, false, &[1, 2, 3, 4]),
        (true, true, true, &[4, 5, 6]),
    ] {
        let (dir, settings) = (tempfile::tempdir().unwrap(), encodings(starts, histograms));
        let mut shard = open(dir.path(), settings.clone());
        settings.set_xor2(xor2);
        append(&mut shard, (0..30).filter(|i| *i != 15).chain([15]), &mut Samples::new());
        let written = head(&shard);
        drop(shard);
        for series in [written, head(&open(dir.path(), settings))] {
            let got: BTreeSet<u8> = series.iter().flat_map(|s| &s.chunks).map(|c| c.encoding as u8).collect();
            assert_eq!(Vec::from_iter(got), want);
            assert_eq!(samples(&series).values().any(|(_, start)| *start != 0), starts);
        }
    }
}

#[test]
fn each_new_start_timestamp_becomes_one_sample_of_zero() {
    let (dir, mut encodings) = (tempfile::tempdir().unwrap(), HeadEncodings::default());
    encodings.start_zeros = true;
    let mut shard = open(dir.path(), encodings.clone());
    let h = IntHistogram { count: 1, zero_count: 1, sum: 5.0, ..Default::default() };
    let values = [
        HeadValue::Float(5.0),
        HeadValue::FloatHistogram(h.to_float().into()),
        HeadValue::Histogram(h.into()),
    ];
    for (t, start) in [(20, 10), (20, 10), (30, 10), (40, 25), (50, 45), (60, 60)] {
        let entries = values.iter().enumerate().map(|(n, v)| entry(n, t, v.clone().with_start(start)));
        assert_eq!(shard.append(&batch(Vec::from_iter(entries))).unwrap().rejected, []);
    }
    let each = [(10, 0.0), (20, 5.0), (30, 5.0), (40, 5.0), (45, 0.0), (50, 5.0), (60, 5.0)];
    let want = Samples::from_iter((0..3).flat_map(|n| each.map(|(t, v)| ((labels(n), t), (v, 0)))));
    assert_eq!(samples(&head(&shard)), want);
    drop(shard);
    assert_eq!(samples(&head(&open(dir.path(), encodings))), want);
}
