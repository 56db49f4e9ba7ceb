//! For which times there is data, and in how many copies. Pure.
//!
//! The last hours are divided into columns of equal width. A column is `Covered` if all nodes that a query would ask
//! for it are there; `SingleCopy` if the loss of one more node could lose data; `Missing` if a query would report
//! missing data; `Empty` if nobody ever stored anything for that time. The worst moment of a column counts. The rules
//! are those of `completeness`.

use std::sync::Arc;

use koios_block::BlockMeta;
use koios_cluster::{Member, TimeRange};
use koios_store::CatalogueView;

use super::{StatusInput, second_copies};
use koios_query::coordinator::completeness::missing_ranges;
use koios_query::coordinator::unread_bucket::{blocks_without_meta, unread_bucket};
use koios_query::request::missing_range::{MissingRange, Remedy, join_ranges};

/// Maximum number of columns.
pub const COLUMNS_MAX: usize = 500;

/// How well a time range is covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CoverageLevel {
    /// Nothing was stored.
    Empty,
    /// There is another copy, or it is in the bucket.
    Covered,
    /// Only one node has it.
    SingleCopy,
    /// Some of it may be missing.
    Missing,
}

impl CoverageLevel {
    /// Name in the API: `none`, `covered`, `single` or `missing`.
    pub fn as_str(self) -> &'static str {
        match self {
            CoverageLevel::Empty => "none",
            CoverageLevel::Covered => "covered",
            CoverageLevel::SingleCopy => "single",
            CoverageLevel::Missing => "missing",
        }
    }

    /// Character for text output.
    pub fn glyph(self) -> char {
        match self {
            CoverageLevel::Empty => '·',
            CoverageLevel::Covered => '█',
            CoverageLevel::SingleCopy => '▄',
            CoverageLevel::Missing => '✖',
        }
    }
}

/// One column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoverageInterval {
    /// First millisecond.
    pub from: i64,
    /// Last millisecond.
    pub until: i64,
    /// How well it is covered.
    pub cover: CoverageLevel,
}

/// A time range that is not covered, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncoveredRange {
    /// First millisecond.
    pub from: i64,
    /// Last millisecond.
    pub until: i64,
    /// `SingleCopy` or `Missing`.
    pub cover: CoverageLevel,
    /// The cause, as text.
    pub cause: String,
}

/// The result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    /// In time order, without gaps between them.
    pub columns: Vec<CoverageInterval>,
    /// The time ranges that are not covered: the missing ones first, then in time order.
    pub weak: Vec<UncoveredRange>,
}

/// Blocks in use that cannot be read, as missing ranges. A downsampled one counts where no finer one is left.
pub(super) fn unreadable_blocks(catalogue: &CatalogueView) -> Vec<MissingRange> {
    let finest = std::cell::LazyCell::new(|| catalogue.covering_blocks(i64::MIN, i64::MAX));
    let unreadable = |m: &Arc<BlockMeta>| {
        let (damaged, silent) = (catalogue.damaged_blocks(), catalogue.silent_blocks());
        let (reason, remedy) = match (damaged.get(&m.ulid), silent.get(&m.ulid)) {
            (Some(why), _) => (format!("is corrupted: {why}"), Remedy::RestoreBlock),
            (None, Some(why)) => (format!("cannot be read: {why}"), Remedy::CheckStore),
            (None, None) => return None,
        };
        let holders = vec![format!("block {}", m.ulid)];
        let is_finest = m.resolution() == 0 || finest.binary_search(&m.ulid).is_ok();
        is_finest.then_some(MissingRange {
            from: m.min_time,
            until: m.max_time - 1,
            holders,
            reason,
            remedy,
            ..MissingRange::default()
        })
    };
    let listed = catalogue.active_blocks().filter_map(unreadable);
    join_ranges(listed.chain(blocks_without_meta(catalogue, (i64::MIN, i64::MAX))).collect())
}

/// The last `window_ms` milliseconds in `columns` columns (at least one, at most `COLUMNS_MAX`).
pub fn compute(input: &StatusInput<'_>, window_ms: i64, columns: usize) -> Coverage {
    let columns = columns.clamp(1, COLUMNS_MAX) as i64;
    let step = (window_ms / columns).max(1);
    // Aligned to the step, so that columns do not move until the next one begins.
    let end = input.now_ms.div_euclid(step).saturating_add(1).saturating_mul(step);
    let start = end.saturating_sub(step * columns);
    let stored = stored_ranges(input);
    let weak = uncovered_ranges(input, (start, input.now_ms), &stored);
    let column = |i: i64| {
        let (from, until) = (start + i * step, start + (i + 1) * step - 1);
        let worst = weak.iter().filter(|w| w.from <= until && w.until >= from).map(|w| w.cover).max();
        let any = stored.iter().any(|(f, u)| *f <= until && *u >= from);
        let cover = worst.unwrap_or(if any { CoverageLevel::Covered } else { CoverageLevel::Empty });
        CoverageInterval { from, until, cover }
    };
    Coverage { columns: (0..columns).map(column).collect(), weak }
}

/// The time ranges that are not covered within `range`: the missing ones first.
pub(crate) fn uncovered(input: &StatusInput<'_>, range: (i64, i64)) -> Vec<UncoveredRange> {
    uncovered_ranges(input, range, &stored_ranges(input))
}

/// Time ranges for which any node or the bucket claims to have data.
fn stored_ranges(input: &StatusInput<'_>) -> Vec<(i64, i64)> {
    let blocks = input.catalogue.active_blocks().map(|m| (m.min_time, m.max_time - 1));
    let heads =
        input.view.members.values().filter_map(|m| Some((m.record.head.min_time?, last_held(input, m))));
    blocks.chain(heads).collect()
}

fn last_held(input: &StatusInput<'_>, m: &Member) -> i64 {
    match m.liveness {
        koios_cluster::Liveness::Alive => input.now_ms,
        koios_cluster::Liveness::Dead { since } => since,
    }
}

fn uncovered_ranges(
    input: &StatusInput<'_>,
    (mint, maxt): (i64, i64),
    stored: &[(i64, i64)],
) -> Vec<UncoveredRange> {
    // Where nothing was stored no copy is missing, whatever an absent node may have had.
    let first = stored.iter().map(|s| s.0).min().unwrap_or(i64::MAX).max(mint);
    let mut out = Vec::new();
    let absent = input.absent();
    let mut missing = missing_ranges(&absent, mint, maxt);
    missing
        .extend(unreadable_blocks(input.catalogue).into_iter().filter(|g| g.from <= maxt && g.until >= mint));
    missing.extend(unread_bucket(input.view, input.catalogue, (mint, maxt), &|m| input.is_unreached(m)));
    for gap in missing {
        let cause = gap.reason_text();
        push(
            &mut out,
            UncoveredRange { from: gap.from, until: gap.until, cover: CoverageLevel::Missing, cause },
        );
    }
    for a in &absent {
        let Some(from) = a.from else { continue };
        let (from, until) = (from.max(first), a.until.min(maxt));
        if from <= until {
            let cause = format!("{} {}", a.name, a.reason);
            push(&mut out, UncoveredRange { from, until, cover: CoverageLevel::SingleCopy, cause });
        }
    }
    for m in input.view.members.values().filter(|m| m.can_answer()) {
        for r in &m.record.head.unreplicated {
            let Some(mut w) = single_copy_range(m, r, mint, maxt) else { continue };
            w.cause.push_str(&second_copies::outlook(input, m));
            push(&mut out, w);
        }
    }
    out.sort_by(|a, b| b.cover.cmp(&a.cover).then(a.from.cmp(&b.from)).then(a.cause.cmp(&b.cause)));
    out
}

/// A time range that may be on one living node only, without the part before all of that node's data.
fn single_copy_range(m: &Member, r: &TimeRange, mint: i64, maxt: i64) -> Option<UncoveredRange> {
    m.record.may_hold_from()?;
    let (from, until) = (r.from.max(m.record.head.min_time?).max(mint), r.until.min(maxt));
    let cause = format!("only {} holds it", m.name);
    (from <= until).then_some(UncoveredRange { from, until, cover: CoverageLevel::SingleCopy, cause })
}

fn push(out: &mut Vec<UncoveredRange>, w: UncoveredRange) {
    if !out.contains(&w) {
        out.push(w);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_downsampled_block_is_missing_once_the_raw_one_is_gone() {
        let [first, id] = [1, 2].map(|n| koios_model::BlockId::from_parts(n, 1));
        let raw = BlockMeta::new(first, 0, 10, Default::default());
        let mut coarse = BlockMeta { ulid: id, ..raw.clone() };
        coarse.thanos.get_or_insert_default().downsample.resolution = 300_000;
        let both = CatalogueView::new(
            [(first, raw.into()), (id, coarse.into())].into(),
            [(id, String::new())].into(),
        );
        assert_eq!(unreadable_blocks(&both), []);
        assert_eq!(unreadable_blocks(&both.without_blocks(&[first].into(), [].into())).len(), 1);
    }
}
