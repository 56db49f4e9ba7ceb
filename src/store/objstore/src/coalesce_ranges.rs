//! Combines wanted byte ranges into requests.
//!
//! Pure. A request costs a round trip, however few bytes it returns, and unwanted bytes cost too. Gaps up to a size
//! that the caller names are fetched with their neighbours. So are larger ones, while all gaps together stay below a
//! fraction of the wanted bytes. If there would still be too many requests, more gaps are included, the smallest first.
//! Invariant: every wanted byte is in exactly one of the resulting ranges.

use std::ops::Range;

/// A gap that costs no more than a request, in bytes. A request takes as much CPU time as receiving and storing a few
/// hundred KiB, and a store in a cloud sends more than this during one round trip.
pub const CHEAP_GAP_BYTES: u64 = 512 << 10;
/// The unwanted bytes may be this fraction (1/n) of the wanted ones.
const WASTE_SHARE: u64 = 10;
/// Maximum number of requests that are kept separate because of gaps.
pub const REQUESTS_MAX: usize = 512;
/// Maximum size of one request, in bytes.
pub const REQUEST_BYTES_MAX: u64 = 4 << 20;

/// The ranges to request, ascending, for `wanted` in any order. Gaps of up to `gap_bytes` are always included.
pub fn coalesce(mut wanted: Vec<Range<u64>>, gap_bytes: u64) -> Vec<Range<u64>> {
    wanted.retain(|r| !r.is_empty());
    wanted.sort_unstable_by_key(|r| (r.start, r.end));
    let mut apart: Vec<Range<u64>> = Vec::with_capacity(wanted.len());
    for r in wanted {
        match apart.last_mut().filter(|last| last.end >= r.start) {
            Some(last) => last.end = last.end.max(r.end),
            None => apart.push(r),
        }
    }
    let mut gaps: Vec<(u64, usize)> =
        apart.windows(2).enumerate().map(|(i, w)| (w[1].start - w[0].end, i)).collect();
    gaps.sort_unstable();
    let mut allowance = apart.iter().map(|r| r.end - r.start).sum::<u64>() / WASTE_SHARE;
    let mut left = apart.len();
    let mut closed = vec![false; gaps.len()];
    for (gap, i) in gaps {
        if gap > allowance.max(gap_bytes) && left <= REQUESTS_MAX {
            break;
        }
        allowance = allowance.saturating_sub(gap);
        left -= 1;
        closed[i] = true;
    }
    let mut out: Vec<Range<u64>> = Vec::with_capacity(left);
    for (i, r) in apart.into_iter().enumerate() {
        match out.last_mut().filter(|_| i > 0 && closed[i - 1]) {
            Some(last) => last.end = r.end,
            None => out.push(r),
        }
    }
    out.into_iter().flat_map(parts).collect()
}

/// Splits a range into parts for one request each.
fn parts(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let count = (range.end - range.start).div_ceil(REQUEST_BYTES_MAX);
    (0..count).map(move |i| {
        let start = range.start + i * REQUEST_BYTES_MAX;
        start..range.end.min(start + REQUEST_BYTES_MAX)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn small_gaps_are_closed_and_large_ones_are_not() {
        assert_eq!(coalesce(vec![1000..2000, 0..990, 5000..5100], 0), [0..2000, 5000..5100]);
        assert_eq!(coalesce(vec![0..10, 20..30], 0), [0..10, 20..30], "a gap as large as what is wanted");
        assert_eq!(coalesce(vec![0..10, 20..30, 41..50], 10), [0..30, 41..50]);
        let large = coalesce(vec![5..5, 0..REQUEST_BYTES_MAX + 1], 0);
        assert_eq!(large, [0..REQUEST_BYTES_MAX, REQUEST_BYTES_MAX..REQUEST_BYTES_MAX + 1]);
        let many = coalesce((0..10_000u64).map(|i| i * 100..i * 100 + 10).collect(), 0);
        assert_eq!(many.len(), REQUESTS_MAX);
    }

    proptest! {
        #[test]
        fn all_is_there_and_little_else(wanted in proptest::collection::vec((0u64..100_000, 0u64..500), 0..60)) {
            let wanted: Vec<_> = wanted.into_iter().map(|(s, l)| s..s + l).collect();
            let got = coalesce(wanted.clone(), 0);
            prop_assert!(got.windows(2).all(|w| w[0].end <= w[1].start));
            let mut bytes = std::collections::BTreeSet::new();
            for r in wanted {
                prop_assert!(r.is_empty() || got.iter().any(|g| g.start <= r.start && r.end <= g.end));
                bytes.extend(r);
            }
            let fetched: u64 = got.iter().map(|r| r.end - r.start).sum();
            prop_assert!(fetched <= bytes.len() as u64 + bytes.len() as u64 / WASTE_SHARE);
        }
    }
}
