//! Decides what a node copies next of the data that only it may hold. Pure.
//!
//! Newest data first: the part that is in the head, as a block made for the copy, then the blocks of the bucket. A time
//! range has a second copy when everything that this node holds of it was copied: the head and every block that
//! overlaps it. Each step returns one action, so the decision always uses the current state.

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_cluster::TimeRange;
use koios_model::BlockId;

/// A range that still grows is copied when its oldest sample is this old, milliseconds. Together with the time for late
/// scrapes and for the copy itself, no sample has one copy for longer than 30 s.
pub const AGE_MS: i64 = 15_000;
/// The same while no other node scrapes what this one scrapes, so that the range has no end in sight.
pub const OPEN_AGE_MS: i64 = 300_000;

/// Most time ranges into which a part of the head is split.
const RANGES_MAX: usize = 4;

/// The next action.
#[derive(Clone, Debug, PartialEq)]
pub enum CopyStep {
    /// Nothing to do.
    Wait,
    /// Copy this time range of the head.
    Head(TimeRange),
    /// Copy this block.
    Block(Arc<BlockMeta>),
    /// This time range has a second copy.
    Covered(TimeRange),
}

/// What was copied already.
#[derive(Clone, Debug, Default)]
pub struct CopyPass {
    /// Time range of the head that was copied last.
    pub head: Option<TimeRange>,
    /// Copied blocks.
    pub blocks: BTreeSet<BlockId>,
}

impl CopyPass {
    /// Whether everything in a block was copied, as this block or as the blocks that it was compacted from.
    pub fn has(&self, m: &BlockMeta) -> bool {
        let sources = &m.compaction.sources;
        self.blocks.contains(&m.ulid)
            || !sources.is_empty() && sources.iter().all(|id| self.blocks.contains(id))
    }
}

/// The ranges to copy now, up to `now_ms`. Samples may come `late_ms` after their timestamp. `shares`: each target is
/// meant to be scraped by several nodes; otherwise one copy is what the configuration asks for.
pub fn due_ranges(ranges: &[TimeRange], now_ms: i64, late_ms: i64, shares: bool) -> Vec<TimeRange> {
    let is_due = |r: &&TimeRange| {
        let age = now_ms.saturating_sub(r.from);
        match r.until {
            i64::MAX => shares && age >= OPEN_AGE_MS,
            until => until.saturating_add(late_ms) <= now_ms || age >= AGE_MS + late_ms,
        }
    };
    let until_now = |r: &TimeRange| TimeRange { until: r.until.min(now_ms), ..*r };
    ranges.iter().filter(is_due).map(until_now).collect()
}

/// The `due` ranges that one comparison serves. That of a range that may still get samples is repeated, so it leaves out the others.
pub fn compared_together(mut due: Vec<TimeRange>, now_ms: i64, late_ms: i64) -> Vec<TimeRange> {
    let may_get_samples = |r: &TimeRange| r.until.saturating_add(late_ms) > now_ms;
    if due.iter().any(may_get_samples) {
        due.retain(may_get_samples);
    }
    due
}

/// Splits a part of the head where blocks end, so that its copies merge with one block each. What is older than
/// `RANGES_MAX` blocks stays together.
pub fn split_at_blocks(part: TimeRange, block_range_ms: i64) -> Vec<TimeRange> {
    let (mut ranges, mut rest) = (Vec::new(), part);
    loop {
        let start = rest.until - rest.until.rem_euclid(block_range_ms);
        if start <= rest.from || ranges.len() + 1 == RANGES_MAX {
            ranges.push(rest);
            return ranges;
        }
        ranges.push(TimeRange { from: start, until: rest.until });
        rest.until = start - 1;
    }
}

/// The next action for the latest of the `due` ranges. `head` is the time range of the samples in the head, `blocks`
/// are those of this node's bucket.
pub fn next_step(
    due: &[TimeRange],
    head: Option<TimeRange>,
    blocks: &[Arc<BlockMeta>],
    pass: &CopyPass,
) -> CopyStep {
    let Some(range) = due.iter().max_by_key(|r| r.until) else { return CopyStep::Wait };
    let mut until = range.until;
    if let Some(held) = head.filter(|h| h.from <= range.until && h.until >= range.from) {
        let from = held.from.max(range.from);
        match pass.head.filter(|copied| copied.from <= from && copied.until >= from) {
            // Newer samples are part of a later range.
            Some(copied) => until = until.min(copied.until),
            None => {
                // A comparison visits all series however short its time is, so one serves all ranges.
                let first = due.iter().filter_map(|r| r.intersection(held)).map(|r| r.from).min();
                return CopyStep::Head(TimeRange { from: first.unwrap_or(from), until });
            }
        }
    }
    let overlaps = |m: &&Arc<BlockMeta>| m.min_time <= until && m.max_time > range.from && !pass.has(m);
    match blocks.iter().filter(overlaps).max_by_key(|m| m.max_time) {
        Some(m) if m.max_time > until => CopyStep::Block(m.clone()),
        // The end of a block is exclusive.
        Some(m) => CopyStep::Covered(TimeRange { from: m.max_time, until }),
        None => CopyStep::Covered(TimeRange { from: range.from, until }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(from: i64, until: i64) -> TimeRange {
        TimeRange { from, until }
    }

    fn block(n: u64, min_time: i64, max_time: i64) -> Arc<BlockMeta> {
        let text = format!(
            r#"{{"ulid":"{}","minTime":{min_time},"maxTime":{max_time},"stats":{{}},
               "compaction":{{"level":1,"sources":["{}"]}},"version":1}}"#,
            BlockId::from_parts(n, 1),
            BlockId::from_parts(n, 1)
        );
        Arc::new(serde_json::from_str(&text).unwrap())
    }

    #[test]
    fn ranges_are_due_when_they_end_or_get_old() {
        let due = |r: TimeRange, now| due_ranges(&[r], now, 2_000, true);
        assert_eq!(due(range(0, 5_000), 6_999), []);
        assert_eq!(due(range(0, 5_000), 7_000), [range(0, 5_000)]);
        assert_eq!(due(range(0, 90_000), 16_999), []);
        assert_eq!(due(range(0, 90_000), 17_000), [range(0, 17_000)]);
        assert_eq!(due(range(0, i64::MAX), 299_999), []);
        assert_eq!(due(range(i64::MIN, i64::MAX), 1), [range(i64::MIN, 1)]);
        assert_eq!(due_ranges(&[range(0, i64::MAX)], 900_000, 0, false), [], "one copy is wanted");
    }

    #[test]
    fn a_part_of_the_head_is_split_where_blocks_end() {
        assert_eq!(split_at_blocks(range(100, 199), 100), [range(100, 199)]);
        assert_eq!(split_at_blocks(range(90, 200), 100), [range(200, 200), range(100, 199), range(90, 99)]);
        assert_eq!(split_at_blocks(range(-5, 950), 100).last(), Some(&range(-5, 699)));
    }

    /// Carries out all steps. Returns the copied parts of the head and the blocks in order.
    fn all(mut due: Vec<TimeRange>, head: Option<TimeRange>, blocks: &[Arc<BlockMeta>]) -> Vec<(i64, i64)> {
        let (mut pass, mut copied) = (CopyPass::default(), Vec::new());
        for _ in 0..100 {
            match next_step(&due, head, blocks, &pass) {
                CopyStep::Wait => return copied,
                CopyStep::Head(r) => {
                    copied.push((r.from, r.until));
                    pass.head = Some(r);
                }
                CopyStep::Block(m) => {
                    copied.push((m.min_time, m.max_time));
                    pass.blocks.insert(m.ulid);
                }
                CopyStep::Covered(r) => {
                    let last = due.iter_mut().max_by_key(|d| d.until).unwrap();
                    assert!(last.from <= r.from && r.from <= r.until && r.until <= last.until, "{r:?}");
                    assert_eq!(r.until, last.until);
                    last.until = r.from - 1;
                    due.retain(|d| d.from <= d.until);
                }
            }
        }
        panic!("no end");
    }

    #[test]
    fn head_first_then_blocks_from_new_to_old() {
        let blocks = [block(1, 0, 100), block(2, 100, 200), block(3, 90, 110), block(4, 300, 400)];
        let head = Some(range(400, 470));
        assert_eq!(
            all(vec![range(50, 450)], head, &blocks),
            [(400, 450), (300, 400), (100, 200), (90, 110), (0, 100)]
        );
        assert_eq!(all(vec![range(210, 290)], head, &blocks), []);
        assert_eq!(all(vec![range(200, 299)], None, &blocks), [], "the end of a block is exclusive");
        assert_eq!(all(vec![range(10, 20), range(460, 465)], head, &blocks), [(460, 465), (0, 100)]);
    }

    #[test]
    fn the_head_is_compared_once_for_all_ranges() {
        let due = vec![range(10, 20), range(390, 410), range(420, 425), range(460, 465)];
        assert_eq!(all(due, Some(range(400, 470)), &[]), [(400, 465)]);
    }

    #[test]
    fn the_whole_head_is_not_compared_for_a_range_that_needs_another_comparison() {
        let step = |now_ms| {
            let due = compared_together(vec![range(0, 400), range(420, 465)], now_ms, 10);
            next_step(&due, Some(range(0, 470)), &[], &CopyPass::default())
        };
        assert_eq!([474, 475].map(step), [range(420, 465), range(0, 465)].map(CopyStep::Head));
    }

    #[test]
    fn blocks_beside_the_head_are_copied_before_the_range_is_covered() {
        assert_eq!(all(vec![range(0, 50)], Some(range(10, 60)), &[block(1, 0, 30)]), [(10, 50), (0, 30)]);
    }
}
