//! Chooses the next blocks of one group to merge. Pure.
//!
//! The rules are those of Prometheus' `LeveledCompactor.plan`. Overlapping blocks come first. Next is the oldest
//! complete aligned range of the next level; it never includes the newest block, so that this can be backed up as it
//! was cut. Last are blocks with many tombstones, newest first. A block that could not be compacted is skipped, and the
//! blocks on each side of it are merged separately. `bucket_plan` forms the groups.

use koios_block::BlockMeta;
use koios_chunk::replicas::overlap;
use koios_model::BlockId;

/// Ratio between the block lengths of two levels.
const FACTOR: i64 = 3;
/// Share of series with a deletion above which a block is written again.
const TOMBSTONES_SHARE: f64 = 0.05;
/// A block with one of these hints is merged only with blocks that have it too.
const CLASSES: [&str; 2] = ["from-stale-series", "from-selected-series"];

/// Why blocks are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionReason {
    /// They overlap in time.
    Overlap,
    /// They fill a range of the next level.
    Level,
    /// Much of the block is deleted.
    Tombstones,
    /// Series of the block may have expired.
    Retention,
    /// A rewrite may change series of the block.
    Rewrite,
}

/// Blocks to merge into one.
pub(crate) struct MergePlan {
    /// The source blocks, oldest first.
    pub blocks: Vec<BlockId>,
    /// The rule that chose these blocks.
    pub reason: CompactionReason,
}

/// The lengths of levels: `min_ms` (the length of a cut), three times that, and so on up to `max_ms`.
pub fn level_ranges(min_ms: i64, max_ms: i64) -> Vec<i64> {
    let mut ranges = vec![min_ms.max(1)];
    while let Some(next) = ranges.last().and_then(|r| r.checked_mul(FACTOR)).filter(|n| *n <= max_ms) {
        ranges.push(next);
    }
    ranges
}

/// Which of `CLASSES` a block has.
pub(crate) fn hint_class(meta: &BlockMeta) -> Vec<bool> {
    CLASSES.iter().map(|c| meta.compaction.hints.iter().any(|h| h == c)).collect()
}

/// The next merge in one group of blocks, which ascend by age. `ranges` are the lengths of levels; `bad` blocks stay as they are.
pub(crate) fn plan_group(group: &[&BlockMeta], ranges: &[i64], bad: IsBad<'_>) -> Option<MergePlan> {
    plan_overlap(group, bad).or_else(|| {
        let newest = group.last()?;
        let of_newest =
            group.iter().rev().take_while(|m| m.ulid == newest.ulid || siblings(m, newest)).count();
        let settled = &group[..group.len() - of_newest];
        plan_level(settled, ranges, bad).or_else(|| plan_tombstones(settled, ranges, bad))
    })
}

fn ids(blocks: &[&BlockMeta]) -> Vec<BlockId> {
    blocks.iter().map(|m| m.ulid).collect()
}

type IsBad<'a> = &'a dyn Fn(&BlockMeta) -> bool;

/// Whether two blocks are parts of one that was too large: they share their time and no series.
fn siblings(a: &BlockMeta, b: &BlockMeta) -> bool {
    a.part().is_some() && b.part().is_some() && a.compaction.sources == b.compaction.sources
}

fn plan_overlap(group: &[&BlockMeta], bad: IsBad<'_>) -> Option<MergePlan> {
    let sound: Vec<&BlockMeta> = group.iter().filter(|m| !bad(m)).copied().collect();
    let run = overlap::groups(&sound, |m| (m.min_time, m.max_time.saturating_sub(1))).find(is_several)?;
    Some(MergePlan { blocks: ids(run), reason: CompactionReason::Overlap })
}

/// Whether blocks are more than one block or its parts.
fn is_several(run: &&[&BlockMeta]) -> bool {
    run.len() > 1 && !run.iter().all(|m| siblings(m, run[0]))
}

fn plan_level(settled: &[&BlockMeta], ranges: &[i64], bad: IsBad<'_>) -> Option<MergePlan> {
    let newest = settled.last()?.min_time;
    for &range in ranges.iter().skip(1) {
        for part in split(settled, range) {
            let (Some(first), Some(last)) = (part.first(), part.last()) else { continue };
            // A range that may still get a block of the level below waits for it.
            let complete = last.max_time - first.min_time == range || last.max_time <= newest;
            if !complete {
                continue;
            }
            // Blocks on both sides of a skipped one are not merged: the result would overlap it.
            if let Some(run) = part.split(|m| bad(m)).find(is_several) {
                return Some(MergePlan { blocks: ids(run), reason: CompactionReason::Level });
            }
        }
    }
    None
}

/// Groups blocks by aligned intervals of length `range`. A block that crosses a boundary is left out.
fn split<'a, 'm>(blocks: &'a [&'m BlockMeta], range: i64) -> Vec<&'a [&'m BlockMeta]> {
    let mut parts = Vec::new();
    let mut from = 0;
    while from < blocks.len() {
        let end = blocks[from].min_time.div_euclid(range).saturating_add(1).saturating_mul(range);
        let fitting = blocks[from..].iter().take_while(|m| m.max_time <= end).count();
        if fitting > 0 {
            parts.push(&blocks[from..from + fitting]);
        }
        from += fitting.max(1);
    }
    parts
}

fn plan_tombstones(settled: &[&BlockMeta], ranges: &[i64], bad: IsBad<'_>) -> Option<MergePlan> {
    let long = ranges.get(ranges.len() / 2).copied().unwrap_or(0);
    for meta in settled.iter().rev().filter(|m| !bad(m)) {
        let (tombstones, series) = (meta.stats.num_tombstones, meta.stats.num_series);
        let plan = MergePlan { blocks: vec![meta.ulid], reason: CompactionReason::Tombstones };
        if meta.max_time - meta.min_time < long {
            // The whole block is probably deleted, so its size does not matter.
            return (tombstones > 0 && tombstones >= series).then_some(plan);
        }
        if tombstones as f64 / (series + 1) as f64 > TOMBSTONES_SHARE {
            return Some(plan);
        }
    }
    None
}

#[cfg(test)]
mod tests;
