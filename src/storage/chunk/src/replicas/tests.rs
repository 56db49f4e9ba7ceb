//! Examples and properties of single series. `cluster-tests` has the test over all ways out of a cluster.

use std::sync::Arc;

use koios_model::histogram::{CounterReset, FloatHistogram};
use koios_model::stale_nan;
use proptest::prelude::*;

use super::*;
use crate::{encode, encode_floats};

type Samples = Vec<(i64, f64)>;

const FOREIGN: ReplicaSlot = ReplicaSlot::FOREIGN;

fn raw(samples: &[(i64, f64)], per_chunk: usize) -> Vec<Chunk> {
    encode_floats(samples.iter().copied(), per_chunk)
}

fn downsampled(bounds: (i64, i64), aggregates: [&[(i64, f64)]; 5]) -> Chunk {
    Chunk::of_aggregates(bounds, &aggregates.map(|samples| raw(samples, 120).pop()))
}

/// Copies, each with the hash of its replica labels and its slot.
fn series(copies: impl IntoIterator<Item = (u32, ReplicaSlot, Vec<Chunk>)>) -> Replicas {
    let mut replicas = Replicas::default();
    copies
        .into_iter()
        .for_each(|(labels_hash, slot, chunks)| replicas.add(Replica { labels_hash, slot }, chunks));
    replicas.sort();
    replicas
}

fn pair(slot: ReplicaSlot, a: &[(i64, f64)], b: &[(i64, f64)]) -> Replicas {
    series([(1, slot, raw(a, 120)), (2, slot, raw(b, 120))])
}

fn columns(replicas: &Replicas, is_up: bool, options: &ReadOptions) -> SampleColumns {
    let mut out = SampleColumns::default();
    replicas.read(is_up, options, i64::MIN, i64::MAX, &mut out).unwrap();
    out
}

fn read(replicas: &Replicas, options: &ReadOptions) -> Samples {
    columns(replicas, false, options).iter().map(|s| (s.t, s.v)).collect()
}

fn stored(replicas: &Replicas) -> Samples {
    read(replicas, &ReadOptions::default())
}

fn of(aggregate: Aggregate) -> ReadOptions {
    let is_counter = aggregate == Aggregate::Counter;
    ReadOptions { aggregate: ChunkAggregate::Single(aggregate), is_counter, ..ReadOptions::default() }
}

#[test]
fn values_beat_stale_markers_and_lower_slots_win_except_for_up() {
    let slots = series([
        (0, ReplicaSlot(1), raw(&[(1, 11.0), (2, 20.0), (4, 40.0)], 2)),
        (0, ReplicaSlot(0), raw(&[(1, 10.0), (2, stale_nan()), (3, 31.0)], 2)),
    ]);
    assert_eq!(stored(&slots), [(1, 10.0), (2, 20.0), (3, 31.0), (4, 40.0)]);
    assert_eq!(columns(&slots, true, &ReadOptions::default()).values[0], 11.0);
}

#[test]
fn histograms_lose_their_hints_where_replicas_alternate() {
    let hints = |parts: &[&[i64]]| {
        let part = |(times, slot): (&&[i64], u8)| {
            let (mut c, h) =
                (SampleColumns::default(), |t| FloatHistogram { count: t as f64, ..Default::default() });
            times.iter().for_each(|&t| c.push_histogram(t, Arc::new(h(t))));
            (0, ReplicaSlot(slot), encode(&c, 100))
        };
        let out = columns(&series(parts.iter().zip(0..).map(part)), false, &ReadOptions::default());
        Vec::from_iter((0..out.len()).map(|i| out.histogram(i).unwrap().reset_hint))
    };
    let (unknown, not) = (CounterReset::Unknown, CounterReset::NotReset);
    assert_eq!(hints(&[&[1, 2, 3]]), [unknown, not, not]);
    assert_eq!(hints(&[&[1, 2, 5], &[1, 3, 4]]), [unknown, not, unknown, not, unknown]);
}

#[test]
fn chunks_are_whole_where_nothing_is_to_be_merged() {
    let rising: Samples = (0..6).map(|t| (t, t as f64)).collect();
    let whole = |parts: &[(ReplicaSlot, usize)], mint, maxt| {
        let replicas = series(parts.iter().map(|(slot, from)| (0, *slot, raw(&rising[*from..], 2))));
        replicas.only_run(mint, maxt).map(|run| Vec::from_iter(run.map(|c| c.min_time)))
    };
    assert_eq!(whole(&[(ReplicaSlot(1), 0)], 1, 2), Some(vec![0, 2]));
    assert_eq!(whole(&[(ReplicaSlot(0), 0), (ReplicaSlot(1), 0)], 0, 9), None, "two slots");
    assert_eq!(whole(&[(ReplicaSlot(0), 0), (ReplicaSlot(0), 1)], 0, 9), None, "overlaps");
    assert_eq!(whole(&[(FOREIGN, 0)], 0, 9), None, "another producer's");
}

#[test]
fn aggregates_are_read_beside_raw_chunks() {
    let (first, second) = (FIVE_MINUTES - 1, 2 * FIVE_MINUTES - 1);
    let two = |a, b| [(first, a), (second, b)];
    let counter = [(10, 1.0), (first, 4.0), (second, 7.0), (second, 3.0)];
    let old = downsampled(
        (first, second),
        [&two(2.0, 4.0), &two(6.0, 2.0), &two(1.0, -1.0), &two(5.0, 9.0), &counter],
    );
    let replicas =
        series([(0, ReplicaSlot(0), [vec![old], raw(&[(610_000, 4.0), (620_000, 1.0)], 9)].concat())]);
    let values = |options: &ReadOptions| columns(&replicas, false, options).values;
    assert_eq!(values(&ReadOptions::default()), [3.0, 0.5, 4.0, 1.0]);
    assert_eq!(values(&of(Aggregate::Max)), [5.0, 9.0, 4.0, 1.0]);
    // 1, 4 and 7; then the raw value was 3, rose to 4 and fell to 1.
    assert_eq!(values(&of(Aggregate::Counter)), [1.0, 4.0, 7.0, 8.0, 9.0]);
    let weighted = columns(&replicas, false, &ReadOptions { is_weighted: true, ..Default::default() });
    assert_eq!([0, 1, 2, 3].map(|i| weighted.weight(i)), [2.0, 4.0, 1.0, 1.0]);
    let instant = read(&replicas, &ReadOptions { lookback_ms: 60_000, ..Default::default() });
    assert!(
        instant[0].0 == 10 && instant.windows(2).all(|pair| pair[1].0 - pair[0].0 <= 60_000),
        "{instant:?}"
    );
}

#[test]
fn counters_of_replicas_lose_their_resets_and_no_number_is_no_sample() {
    let chunks = raw(&[(1, 5.0), (2, 7.0), (3, f64::NAN), (4, 2.0), (5, 3.0)], 2);
    let got = read(&series([(0, FOREIGN, chunks.clone()), (1, FOREIGN, chunks)]), &of(Aggregate::Counter));
    assert_eq!(got, [(1, 5.0), (2, 7.0), (4, 9.0), (5, 10.0)]);
}

#[test]
fn a_gap_is_filled_by_the_other_replica() {
    let a: Samples = [0, 30, 60, 90, 240, 270, 300].map(|s| (s * 1000, 1.0)).to_vec();
    let b: Samples = (0..11).map(|n| ((n * 30 + 3) * 1000, 2.0)).collect();
    let seconds = |slot| Vec::from_iter(stored(&pair(slot, &a, &b)).iter().map(|(t, _)| t / 1000));
    assert_eq!(seconds(FOREIGN), [0, 30, 60, 90, 153, 183, 213, 243, 273, 303], "Thanos skips a sample");
    assert_eq!(seconds(ReplicaSlot(0)), [0, 30, 60, 90, 123, 153, 183, 213, 243, 273, 303]);
}

#[test]
fn a_counter_does_not_fall_where_another_replica_goes_on() {
    let a = [(0, 100.0), (30_000, 110.0)];
    let b = [(3_000, 40.0), (33_000, 50.0), (123_000, 80.0), (153_000, 90.0)];
    let values = |slot| columns(&pair(slot, &a, &b), false, &of(Aggregate::Counter)).values;
    assert_eq!(values(FOREIGN), [100.0, 110.0, 110.0, 120.0]);
    assert_eq!(values(ReplicaSlot(0)), [100.0, 110.0, 141.0, 151.0]);
    assert_eq!(stored(&pair(FOREIGN, &a, &b))[2], (123_000, 80.0));
}

#[test]
fn a_staleness_marker_of_one_sender_does_not_end_the_series() {
    let a = [(0, 1.0), (30_000, 1.0), (40_000, stale_nan())];
    let b: Samples = (0..6).map(|n| (n * 30_000 + 3000, 1.0)).collect();
    let got = stored(&pair(ReplicaSlot(0), &a, &b));
    assert!(got.len() == 6 && got.iter().all(|(_, v)| *v == 1.0), "{got:?}");
}

#[test]
fn very_many_replicas_are_merged_in_turns() {
    let replica = |n: u32| (n, FOREIGN, raw(&[(n.into(), n.into()), (1_000_000 + i64::from(n), 1.0)], 9));
    assert_eq!(stored(&series((0..250).map(replica)))[0], (0, 0.0));
}

#[test]
fn one_prometheus_is_read_as_it_would_read_itself() {
    let (rate, whole) =
        (of(Aggregate::Counter), Vec::from_iter((0..240).map(|k| (k * 1000, (k % 100) as f64))));
    let with_block =
        |live| read(&series([(0, FOREIGN, raw(&whole[..120], 120)), (0, ReplicaSlot::LIVE, live)]), &rate);
    // A Prometheus cuts its first and last chunk to the requested range.
    assert_eq!(with_block(raw(&whole[30..], 90)), whole, "its resets stay");
    assert_eq!(with_block(raw(&whole[30..100], 120)), whole[..120]);
    assert_eq!(read(&series([(0, FOREIGN, raw(&whole, 120))]), &rate), whole, "also from blocks alone");
    let later: Samples = whole.iter().map(|(t, v)| (t + 300, *v)).collect();
    let both = with_block(raw(&later, 120));
    assert!(both.len() <= 240 && both.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1), "two replicas: {both:?}");
}

#[test]
fn counters_of_other_producers_keep_start_timestamps_and_stored_values() {
    let replica = |offset: i64| {
        let mut c = SampleColumns::default();
        for (t, v, start) in [(10_000, 5.0, 1), (20_000, 2.0, 15_000), (30_000, stale_nan(), 0)] {
            c.push(t + offset, v);
            c.set_start(start);
        }
        c
    };
    let both = series([(1, FOREIGN, encode(&replica(0), 120)), (2, FOREIGN, encode(&replica(100), 120))]);
    let got = columns(&both, false, &of(Aggregate::Counter));
    assert!(got.iter().eq(replica(0).iter()) && got.starts == replica(0).starts, "{got:?}");
}

proptest! {
    /// Any split of one observer over slots, nodes, producers and chunk sizes reads the same, in any order of arrival.
    #[test]
    fn arrival_order_and_copies_do_not_matter(
        samples in proptest::collection::btree_map(0i64..500, -3i64..3, 1..60),
        cut in 1usize..30,
        per_chunk in 1usize..9,
        turn in 0usize..4,
        first in proptest::sample::select(vec![ReplicaSlot(0), ReplicaSlot(1), FOREIGN]),
    ) {
        let all: Samples = samples.iter().map(|(t, v)| (*t, *v as f64)).collect();
        let cut = cut.min(all.len());
        let later = if first == FOREIGN { cut } else { cut / 2 };
        let mut copies = vec![
            (0, first, raw(&all[..cut], per_chunk)),
            (0, ReplicaSlot(0), raw(&all[later..], per_chunk + 1)),
            (0, ReplicaSlot(1), raw(&all[later..], 3)),
            (0, ReplicaSlot(1), raw(&all[later..], 3)),
        ];
        copies.rotate_left(turn);
        let replicas = series(copies);
        prop_assert_eq!(&stored(&replicas), &all);
        let united = series([(0, ReplicaSlot(0), replicas.unite(false, &[]).unwrap())]);
        prop_assert!(united.only_run(i64::MIN, i64::MAX).is_some());
        prop_assert_eq!(stored(&united), all);
    }

    /// Times ascend whatever is merged.
    #[test]
    fn time_ascends(
        replicas in proptest::collection::vec(proptest::collection::btree_map(0i64..500_000, -5i64..5, 1..40), 1..6),
        slot in proptest::sample::select(vec![ReplicaSlot(0), FOREIGN]),
        aggregate in proptest::sample::select(vec![Aggregate::Max, Aggregate::Counter]),
    ) {
        let chunks = replicas.iter().map(|r| raw(&Vec::from_iter(r.iter().map(|(t, v)| (*t, *v as f64))), 7));
        let got = read(&series(chunks.zip(0..).map(|(chunks, n)| (n, slot, chunks))), &of(aggregate));
        prop_assert!(!got.is_empty() && got.is_sorted_by(|a, b| a.0 < b.0));
    }
}

#[test]
fn a_coarser_copy_counts_only_where_the_raw_one_lacks_samples() {
    let all = Vec::from_iter((0..10).map(|minute| (minute * 60_000, 1.0)));
    let windows = |value: f64| [(299_999, value), (540_000, value)];
    let counter = [(0, 1.0), (299_999, 1.0), (540_000, 1.0), (540_000, 1.0)];
    let (five, one) = (windows(5.0), windows(1.0));
    let coarse = downsampled((299_999, 540_000), [&five, &five, &one, &one, &counter]);
    let left = |samples: &[(i64, f64)], resolution, range| {
        let mut copies =
            series([(0, ReplicaSlot(0), raw(samples, 4)), (0, ReplicaSlot(1), vec![coarse.clone()])]);
        copies.keep_finest(resolution, range).unwrap();
        super::downsampled::coarsest(copies.chunks()).unwrap()
    };
    let with_hole = [&all[..6], &all[7..]].concat();
    assert_eq!(left(&all, 1, ALL_TIME), 0);
    assert_eq!(left(&all, FIVE_MINUTES, ALL_TIME), FIVE_MINUTES, "it was asked for");
    assert_eq!(left(&with_hole, 1, ALL_TIME), FIVE_MINUTES);
    assert_eq!(left(&with_hole, 1, (0, 200_000)), 0, "the hole is in a later window");
    assert_eq!(left(&all[2..], 1, (150_000, 540_000)), 0, "the raw samples begin before the range");
    assert_eq!(left(&all[2..], 1, (60_000, 540_000)), FIVE_MINUTES);
    assert_eq!(left(&[], 1, (10_000, 20_000)), FIVE_MINUTES);
}
