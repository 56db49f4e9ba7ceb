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

#[test]
fn the_data_that_is_visited_is_that_which_is_read() {
    let mut s = SeriesState::default();
    for i in 0..300 {
        s.begin_batch(i as u64 + 1, u64::MAX);
        s.append(i * 15_000, i as f64, 0, RULE);
    }
    for sees in [VisibleBatches::ALL, VisibleBatches::upto(299)] {
        for (from, to) in [(0, 299), (130, 140), (239, 240), (290, 400), (300, 400)] {
            let (range, mut read, mut visited) = ((from * 15_000, to * 15_000), Vec::new(), Vec::new());
            s.read(range.0, range.1, sees, RULE, &mut read).unwrap();
            s.visit_data(range, sees, RULE, &mut Vec::new(), |data| visited.push(data.to_vec())).unwrap();
            assert_eq!(visited, Vec::from_iter(read.iter().map(|chunk| chunk.data.to_vec())));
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
