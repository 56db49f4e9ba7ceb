//! Tests of one series: its chunks, and what readers see of them.

use super::*;
use koios_model::SampleColumns;

const RULE: ChunkRule = ChunkRule { range_ms: 7_200_000, samples: 120, xor2: false, histograms_st: false };

fn chunks(s: &SeriesState, upto: u64) -> Vec<Chunk> {
    let upto = VisibleBatches::upto(upto);
    let mut out = Vec::new();
    s.read(i64::MIN, i64::MAX, upto, RULE, &mut out).unwrap();
    out
}

#[test]
fn chunks_are_even_and_end_with_the_range() {
    let mut s = SeriesState::default();
    let opened: usize = (0..960).map(|i| s.append(i * 15_000, i as f64, 0, RULE)).sum();
    let all = chunks(&s, u64::MAX);
    assert_eq!((opened, all.len(), s.chunk_count()), (8, 8, 8));
    let counts: Vec<_> = all.iter().map(|c| c.sample_count().unwrap()).collect();
    assert_eq!(counts, [120; 8]);
    assert!(all.iter().all(|c| c.min_time.div_euclid(7_200_000) == c.max_time.div_euclid(7_200_000)));
}

#[test]
fn dense_or_large_chunks_are_cut() {
    let mut dense = SeriesState::default();
    (0..500).for_each(|i| {
        dense.append(i, 0.0, 0, RULE);
    });
    assert!(chunks(&dense, u64::MAX).iter().all(|c| c.sample_count().unwrap() <= 240));
    let mut large = SeriesState::default();
    (0..500u64).for_each(|i| {
        large.append(i as i64 * 30_000, f64::from_bits(i.wrapping_mul(0x9e37_79b9_7f4a_7c15)), 0, RULE);
    });
    assert!(chunks(&large, u64::MAX).iter().all(|c| c.data.len() < 1005 + 30));
}

#[test]
fn batches_hide_until_committed() {
    let mut s = SeriesState::default();
    s.reset(1);
    for batch in 1..=5u64 {
        s.begin_batch(batch, 2);
        s.append(batch as i64 * 10, 1.0, 0, RULE);
        s.append(batch as i64 * 10 + 1, 1.0, 0, RULE);
    }
    for upto in [2, 3, 4, 5, u64::MAX] {
        let times: Vec<i64> = chunks(&s, upto).last().map(|c| c.max_time).into_iter().collect();
        assert_eq!(times, [(upto.min(5) as i64) * 10 + 1], "reader of {upto}");
    }
    assert_eq!(s.older.as_ref().unwrap().len(), 2);
    s.begin_batch(6, u64::MAX);
    assert!(s.older.is_none());
}

/// The samples from 0 to `count`, each in a batch of its own. That with the number `odd` has another value.
fn counting(count: i64, odd: i64) -> SeriesState {
    let mut s = SeriesState::default();
    for i in 0..count {
        s.begin_batch(i as u64 + 1, u64::MAX);
        s.append(i * 15_000, if i == odd { -1.0 } else { i as f64 }, 0, RULE);
    }
    s
}

#[test]
fn digests_are_equal_where_the_same_chunks_are_read() {
    let restored = |count| {
        let (whole, mut s, mut chunks, mut state) =
            (counting(count, -1), SeriesState::default(), Vec::new(), Vec::new());
        whole.put_open_state(&mut state);
        let next_at = whole.all_chunks(&mut chunks);
        s.restore(chunks, next_at, &state, RULE, None).unwrap();
        s
    };
    let (mut asked, mut never_asked) = (restored(299), restored(299));
    asked.digest(0, i64::MAX, VisibleBatches::ALL, RULE).unwrap();
    for s in [&mut asked, &mut never_asked] {
        s.append(299 * 15_000, 299.0, 0, RULE);
    }
    let all = VisibleBatches::ALL;
    let mut copies = vec![(asked, all), (never_asked, all), (counting(301, -1), VisibleBatches::upto(300))];
    copies.extend(
        [(299, -1), (300, -1), (300, 135), (300, 250), (300, 299)].map(|(n, odd)| (counting(n, odd), all)),
    );
    for (from, to) in [(0, 299), (130, 140), (239, 240), (290, 400), (300, 400)] {
        let seen = Vec::from_iter(copies.iter().map(|(s, sees)| {
            let (mint, maxt, mut read) = (from * 15_000, to * 15_000, Vec::new());
            s.read(mint, maxt, *sees, RULE, &mut read).unwrap();
            read.retain(|chunk| chunk.overlaps(mint, maxt));
            (s.digest(mint, maxt, *sees, RULE).unwrap(), read)
        }));
        for (n, (digest, read)) in seen.iter().enumerate().filter(|(_, (_, read))| !read.is_empty()) {
            assert_eq!(*digest == seen[0].0, *read == seen[0].1, "copy {n} from {from} to {to}");
        }
    }
}

#[test]
fn truncates_inside_chunks() {
    let mut s = SeriesState::default();
    (0..300).for_each(|i| {
        s.append(i * 15_000, i as f64, 0, RULE);
    });
    assert!(s.truncate(130 * 15_000, RULE).unwrap());
    assert_eq!(s.first_time(), Some(130 * 15_000));
    let mut columns = SampleColumns::default();
    for c in chunks(&s, u64::MAX) {
        c.read(i64::MIN, i64::MAX, &mut columns).unwrap();
    }
    assert_eq!(columns.values, (130..300).map(f64::from).collect::<Vec<_>>());
    assert!(s.truncate(299 * 15_000, RULE).unwrap());
    assert_eq!(
        (s.first_time(), s.last()),
        (Some(299 * 15_000), Some((299 * 15_000, HeadValue::Float(299.0))))
    );
    assert!(!s.truncate(300 * 15_000, RULE).unwrap());
    assert_eq!(s.chunk_count(), 0);
}
