//! Compares `ReplicaReader` with a model that takes one sample at a time.

use std::collections::BTreeMap;

use koios_model::stale_nan;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::encode_floats;
use crate::replicas::{CounterTotals, wins};

/// Scrapes every 15 s with some jitter, gaps, resets and staleness markers.
fn scrapes() -> impl Strategy<Value = Vec<Chunk>> {
    let step = prop_oneof![20 => Just(15_000), 1 => select(vec![7_500, 22_500, 30_000, 90_000])];
    let jitter = prop_oneof![12 => Just(0), 1 => -1i64..2];
    let start = select(vec![0, 0, 1, 3_000, 7_500, 300_000, 1_500_000i64]);
    (start, vec((step, jitter, 0u8..60), 1..60), 3usize..70).prop_map(|(mut t, steps, per_chunk)| {
        let mut total = 0.0;
        let samples = steps.into_iter().map(|(step, jitter, kind)| {
            (t, total) = (t + step, if kind == 0 { 0.0 } else { total + f64::from(kind % 3) / 3.0 });
            (t + jitter, if kind == 1 { stale_nan() } else { total })
        });
        encode_floats(samples, per_chunk)
    })
}

/// Adds a run with a column of start timestamps, so that no two of its samples are merged at once.
fn add_run(runs: &mut Runs, samples: impl Iterator<Item = (i64, f64)>) {
    let run = runs.add(ReplicaSlot(0));
    run.starts = Some(Vec::new());
    samples.for_each(|(t, v)| run.push(t, v));
}

fn decoded<'c>(chunks: impl Iterator<Item = &'c Chunk>) -> SampleColumns {
    let mut samples = SampleColumns::default();
    decode(chunks, ALL_TIME, &mut samples).unwrap();
    samples
}

fn own_model(copies: &[(Replica, Vec<Chunk>)], is_up: bool, options: &ReadOptions) -> SampleColumns {
    let mut observers: BTreeMap<u32, BTreeMap<i64, (ReplicaSlot, f64)>> = BTreeMap::new();
    for (replica, chunks) in copies {
        for sample in decoded(chunks.iter()).iter() {
            let new = (replica.slot, sample.v);
            let kept = observers.entry(replica.labels_hash).or_default().entry(sample.t).or_insert(new);
            *kept = if wins(new, *kept, is_up) { new } else { *kept };
        }
    }
    let (mut runs, mut out) = (Runs::default(), SampleColumns::default());
    observers.values().for_each(|all| add_run(&mut runs, all.iter().map(|(t, (_, v))| (*t, *v))));
    follow::follow(runs.all(), options.range, options.is_counter, &mut out);
    out
}

fn foreign_model(copies: &[(Replica, Vec<Chunk>)], options: &ReadOptions) -> SampleColumns {
    let mut chunks = Vec::from_iter(copies.iter().flat_map(|(_, chunks)| chunks));
    overlap::sort(&mut chunks);
    let (mut runs, mut out) = (Runs::default(), SampleColumns::default());
    for lane in overlap::lanes(chunks) {
        let samples = if options.is_counter && copies.len() > 1 {
            CounterTotals::of(&lane).unwrap().samples
        } else {
            decoded(lane.into_iter())
        };
        add_run(&mut runs, samples.iter().map(|s| (s.t, s.v)));
    }
    thanos::deduplicate(runs.all(), options, &mut out);
    out
}

proptest! {
    #[test]
    fn series_have_the_bits_of_the_model(
        series in vec((vec((0u32..2, 0u8..2, scrapes()), 1..5), any::<[bool; 4]>()), 1..4),
        range in (0i64..400_000, 400_000i64..3_000_000),
    ) {
        let series = Vec::from_iter(series.into_iter().map(|(copies, flags)| {
            let copies = copies.into_iter().zip(0..).map(|((hash, slot, chunks), number)| {
                let (labels_hash, slot) = if flags[0] { (number, ReplicaSlot::FOREIGN) } else { (hash, ReplicaSlot(slot)) };
                (Replica { labels_hash, slot }, chunks)
            });
            (Vec::from_iter(copies), flags)
        }));
        let mut reader = ReplicaReader::default();
        for (copies, flags) in &series {
            let [is_foreign, is_up, is_counter, repeats] = *flags;
            let aggregate = ChunkAggregate::Single(if is_counter { Aggregate::Counter } else { Aggregate::Max });
            let options = ReadOptions { aggregate, is_counter, range, ..ReadOptions::default() };
            let want = if is_foreign { foreign_model(copies, &options) } else { own_model(copies, is_up, &options) };
            let want = Vec::from_iter(want.iter().filter(|s| (range.0..=range.1).contains(&s.t)));
            let parts = copies.iter().flat_map(|(replica, chunks)| chunks.chunks(2).map(|part| (*replica, part)));
            let parts = parts.clone().rev().filter(|_| repeats).chain(parts);
            let mut got = SampleColumns::default();
            reader.read(parts, || is_up, &options, range.0, range.1, &mut got).unwrap();
            prop_assert_eq!(Vec::from_iter(got.iter()), want);
        }
    }
}
