//! Selects the blocks that a query reads where there are several resolutions.
//!
//! Pure. A request names a resolution in milliseconds between samples. The coarsest blocks that it allows come first,
//! then finer ones, as a Thanos store gateway fills gaps. Time that these do not cover is read from the finest of the
//! other blocks. A block hides only blocks with the same history: data that arrived after downsampling is still read.
//! Invariants: a complete block and its coarser copy are not both read, and no time is left out that a block covers.

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashMap;
use koios_block::BlockMeta;
use koios_model::BlockId;

/// The resolution of a request for raw samples that takes downsampled ones where no raw ones are left. A request with 0
/// gets raw samples only: its sender may be unable to read others.
pub const PREFER_RAW: i64 = 1;

/// Blocks, each with the inclusive time ranges to read.
pub type BlockRanges = BTreeMap<BlockId, Vec<(i64, i64)>>;

/// Covers the inclusive `range` with `blocks`, of which none may supersede another. Those that are `is_last_resort` are
/// taken only for time that no other one covers. Before its `coarser_until`, a block has lost some series to the retention,
/// so the coarser ones are read beside it. Blocks that are not `is_wanted` are left out, and still hide others.
pub fn select_block_ranges<'a>(
    blocks: impl Iterator<Item = &'a Arc<BlockMeta>>,
    range: (i64, i64),
    resolution_max: i64,
    is_wanted: impl Fn(&BlockMeta) -> bool,
    is_last_resort: impl Fn(&BlockMeta) -> bool,
    coarser_until: impl Fn(&BlockMeta) -> Option<i64>,
) -> BlockRanges {
    let mut levels: BTreeMap<_, Vec<&BlockMeta>> = BTreeMap::new();
    for m in blocks.filter(|m| m.overlaps(range.0, range.1) && (resolution_max > 0 || m.resolution() == 0)) {
        let is_coarser = m.resolution() > resolution_max;
        let order = if is_coarser { m.resolution() } else { -m.resolution() };
        levels.entry((is_last_resort(m), is_coarser, order)).or_default().push(m);
    }
    let mut cover = BlockRanges::new();
    let (mut better, mut by_first_source) = (Vec::<&BlockMeta>::new(), HashMap::new());
    for ((_, is_coarser, _), level) in levels {
        for m in level.iter().filter(|m| is_wanted(m)) {
            let mut open = vec![range];
            // Most blocks are hidden by their own version in another resolution, which spares the search among all.
            let likely = by_first_source.get(&m.compaction.sources.first());
            for other in
                likely.into_iter().chain(&better).filter(|other| has_samples_of(other, m, is_coarser))
            {
                let from = is_coarser.then(|| coarser_until(other)).flatten().unwrap_or(other.min_time);
                if from < other.max_time {
                    subtract(&mut open, (from, other.max_time - 1));
                }
                open.retain(|(from, until)| m.overlaps(*from, *until));
                if open.is_empty() {
                    break;
                }
            }
            // A chunk begins with the end of its first window, and an instant selector needs the window that it is in.
            if let Some(last) = open.last_mut().filter(|last| is_coarser && last.1 == range.1) {
                last.1 = last.1.saturating_add(m.resolution());
            }
            cover.extend((!open.is_empty()).then_some((m.ulid, open)));
        }
        by_first_source.extend(level.iter().map(|m| (m.compaction.sources.first(), *m)));
        better.extend(level);
    }
    cover
}

/// Whether `a` has the samples of `b` for the time that they share. `is_coarser`: `b` is coarser than the request. Then
/// `a` may also have other external labels, as after the deduplication of replicas.
fn has_samples_of(a: &BlockMeta, b: &BlockMeta, is_coarser: bool) -> bool {
    if !a.overlaps(b.min_time, b.max_time.saturating_sub(1)) {
        return false;
    }
    let has_same_labels = a.thanos.as_ref().map(|t| &t.labels) == b.thanos.as_ref().map(|t| &t.labels);
    let (ours, theirs) = (&a.compaction.sources, &b.compaction.sources);
    let Some((our_first, their_first)) = ours.first().zip(theirs.first()) else { return has_same_labels };
    let is_related = (has_same_labels || is_coarser)
        && a.part().is_none_or(|part| b.part() == Some(part))
        && (ours.contains(their_first) || (has_same_labels && theirs.contains(our_first)));
    // Further sources of `b` are late data, or lie in its further time. Which of the two is not known, so a block that was
    // asked for is read as well, unless it is one of Thanos, which would not read it.
    let is_longer = b.min_time < a.min_time || b.max_time > a.max_time;
    is_related
        && ((is_longer && (is_coarser || b.is_foreign()))
            || ours == theirs
            || theirs.iter().all(|id| ours.contains(id)))
}

/// Removes the inclusive range `covered` from inclusive ranges.
pub fn subtract(open: &mut Vec<(i64, i64)>, covered: (i64, i64)) {
    let parts = std::mem::take(open).into_iter().flat_map(|(from, until)| {
        let before = covered.0.checked_sub(1).map(|end| (from, until.min(end)));
        let after = covered.1.checked_add(1).map(|start| (from.max(start), until));
        [before, after]
    });
    *open = parts.flatten().filter(|(from, until)| from <= until).collect();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{derived, meta};
    use proptest::prelude::*;

    fn block(n: u64, range: (i64, i64), resolution: i64, replica: &str) -> Arc<BlockMeta> {
        derived(meta(n, range, "", &[("replica", replica)]), &[], resolution)
    }

    fn covered(blocks: &[Arc<BlockMeta>], range: (i64, i64), max: i64) -> Vec<(u64, Vec<(i64, i64)>)> {
        let cover = select_block_ranges(blocks.iter(), range, max, |_| true, |_| false, |_| None);
        cover.into_iter().map(|(id, ranges)| (id.timestamp_ms(), ranges)).collect()
    }

    #[test]
    fn coarse_first_and_gaps_from_finer_ones() {
        let blocks = [
            block(1, (0, 100), 0, "a"),
            block(2, (100, 200), 0, "a"),
            block(3, (0, 100), 300_000, "a"),
            block(4, (0, 50), 3_600_000, "a"),
            block(5, (0, 200), 0, "b"),
        ];
        let all = (0, 199);
        assert_eq!(covered(&blocks, all, 0), [(1, vec![all]), (2, vec![all]), (5, vec![all])]);
        assert_eq!(covered(&blocks, all, 299_999), covered(&blocks, all, 0), "no block of that resolution");
        assert_eq!(covered(&blocks, all, 300_000), [(2, vec![all]), (3, vec![all]), (5, vec![all])]);
        let hour = [(2, vec![all]), (3, vec![(50, 199)]), (4, vec![all]), (5, vec![all])];
        assert_eq!(covered(&blocks, all, 3_600_000), hour);
        assert_eq!(covered(&blocks, (120, 130), 3_600_000), [(2, vec![(120, 130)]), (5, vec![(120, 130)])]);
        let around = [block(1, (0, 100), 0, "a"), block(2, (40, 60), 300_000, "a")];
        assert_eq!(covered(&around, (0, 99), 300_000), [(1, vec![(0, 39), (60, 99)]), (2, vec![(0, 99)])]);
    }

    #[test]
    fn coarser_blocks_answer_where_no_others_are_left() {
        let blocks = [
            block(1, (100, 200), 0, "a"),
            block(2, (50, 200), 300_000, "a"),
            block(3, (0, 200), 3_600_000, "a"),
        ];
        let found = [(1, vec![(0, 199)]), (2, vec![(0, 99)]), (3, vec![(0, 49)])];
        assert_eq!(covered(&blocks, (0, 199), PREFER_RAW), found);
        assert_eq!(covered(&blocks, (0, 199), 0), found[..1]);
        assert_eq!(covered(&blocks, (60, 70), PREFER_RAW), [(2, vec![(60, 300_070)])]);
    }

    #[test]
    fn a_block_hides_only_blocks_with_its_history() {
        let of = |n, resolution, replica, sources: &[u64]| {
            derived(meta(n, (0, 100), "", &[("replica", replica)]), sources, resolution)
        };
        let ids =
            |blocks: &[_], max| Vec::from_iter(covered(blocks, (0, 99), max).into_iter().map(|(id, _)| id));
        let late = [of(1, 0, "a", &[1]), of(2, 300_000, "a", &[1]), of(3, 0, "a", &[3])];
        assert_eq!((ids(&late, 300_000), ids(&late[1..], PREFER_RAW)), (vec![2, 3], vec![2, 3]));
        let merged = [of(2, 300_000, "a", &[1]), of(4, 0, "a", &[1, 3])];
        assert_eq!((ids(&merged, 300_000), ids(&merged, PREFER_RAW)), (vec![2, 4], vec![4]));
        let deduplicated = [of(3, 0, "deduped", &[1, 2]), of(4, 300_000, "a", &[1])];
        assert_eq!(ids(&deduplicated, PREFER_RAW), [3]);
    }

    proptest! {
        /// All time that a block covers is read, at exactly one resolution.
        #[test]
        fn nothing_twice_and_no_gap(
            made in proptest::collection::vec((0i64..40, 1i64..20, 0usize..3), 1..12),
            range in (0i64..50, 0i64..50),
            max in 0usize..3,
        ) {
            let resolutions = [0, 300_000, 3_600_000];
            let range = (range.0.min(range.1), range.0.max(range.1));
            let blocks: Vec<_> = made.iter().zip(1..)
                .map(|((from, len, r), n)| block(n, (*from, from + len), resolutions[*r], "a"))
                .collect();
            let cover = select_block_ranges(blocks.iter(), range, resolutions[max].max(PREFER_RAW), |_| true, |_| false, |_| None);
            for t in range.0..=range.1 {
                let holding = |m: &&Arc<BlockMeta>| m.overlaps(t, t);
                let reads = |m: &&Arc<BlockMeta>| {
                    let ranges = cover.get(&m.ulid).into_iter().flatten();
                    ranges.filter(|r| r.0 <= t && t <= r.1).count()
                };
                let held = || blocks.iter().filter(holding).map(|m| m.resolution());
                let best = held().filter(|r| *r <= resolutions[max]).max().or(held().min());
                for m in blocks.iter().filter(holding) {
                    let expected = usize::from(Some(m.resolution()) == best);
                    prop_assert_eq!(reads(&m), expected, "at {} of {}", t, m.ulid);
                }
            }
        }
    }
}
