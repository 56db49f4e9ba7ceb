//! Plans the next compaction step of a bucket from metadata and marks. Pure.
//!
//! The order is that of Thanos: mark superseded blocks, merge until nothing is left to merge, downsample, mark blocks
//! beyond the retention, and delete blocks that were marked long enough ago. A group has the blocks of one resolution
//! with the same external labels, replica labels aside. A failure in one group stops no other. Ranges: 2 h, 8 h, 2 d,
//! 14 d. Invariants: no step takes a block whose marks forbid it, and every step changes the bucket, so planning ends.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_block::meta::DEDUPED;
use koios_model::duration::format_duration;
use koios_model::{BlockId, Matcher, ReplicaSlot};
use koios_tenant::{BLOCK_LABEL, TenantRetention};

use crate::compaction_plan::{CompactionReason, hint_class};
use crate::coordination::cleanup::find_replacement;
use crate::coordination::group::GroupLabels;
use crate::downsample::{FIVE_MINUTES, HOUR, source_resolution};
use crate::merge::DedupMode;
use crate::series_changes::{SeriesMarks, SeriesPlanner, SeriesPolicy, level_of};

const HOURS: i64 = 3_600_000;
/// Block lengths of the levels. The first is shorter than a block that is cut from the head.
const RANGES: [i64; 5] = [HOURS, 2 * HOURS, 8 * HOURS, 48 * HOURS, 336 * HOURS];
/// Resolutions of downsampled blocks.
const COARSE: [i64; 2] = [FIVE_MINUTES, HOUR];
/// Minimum length of a block for downsampling, as in Thanos. Its windows then fill several chunks.
const SPANS: [i64; 2] = [40 * HOURS, 240 * HOURS];
/// Largest index of a merged block, Thanos' bound: 64 GiB less a twentieth.
const INDEX_BYTES_MAX: u64 = (64 << 30) / 20 * 19;

/// A block with this many times the samples of those that overlap it waits for more of them.
const LARGE_FACTOR: u64 = 4;

/// A block with its marks.
#[derive(Clone, Debug)]
pub struct BlockState {
    /// Its `meta.json`.
    pub meta: Arc<BlockMeta>,
    /// When it was marked for deletion, milliseconds.
    pub deletion_ms: Option<i64>,
    /// Must not be merged.
    pub no_compact: bool,
    /// Must not be downsampled.
    pub no_downsample: bool,
    /// Whether one of these two marks was set because a step failed.
    pub is_set_aside: bool,
    /// Must neither be merged nor deleted.
    pub held: bool,
    /// Its marks for retention by series and for rewrites.
    pub series: SeriesMarks,
    /// Which steps leave it out for now. It still replaces other blocks.
    pub postponed: Postponed,
}

/// The steps that wait because one has failed, although the block may be sound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Postponed {
    /// No step has failed.
    Nothing,
    /// Those that read the block. It can still expire.
    Reading,
    /// Also those that mark or delete it.
    Everything,
}

/// Settings of the planner.
#[derive(Clone, Debug)]
pub struct CompactionPolicy {
    /// External labels that distinguish replicas. Blocks that differ only in these are merged.
    pub replica_labels: Vec<String>,
    /// How replicas of other producers are deduplicated. Koios' own are always merged by timestamp.
    pub how: DedupMode,
    /// Whether blocks are merged.
    pub merge: bool,
    /// How long the result of a merge is not merged with much smaller blocks of its time, milliseconds.
    pub merge_pause_ms: i64,
    /// Whether every block with tombstones is rewritten, not only those with many.
    pub clean: bool,
    /// Whether downsampled blocks are made.
    pub downsample: bool,
    /// Minimum length of a block for downsampling to five minutes and to an hour, milliseconds.
    pub spans_ms: [i64; 2],
    /// How long blocks are kept after their end, milliseconds: raw, five minutes, an hour. 0 keeps them.
    pub retention_ms: [i64; 3],
    /// The same for blocks whose external labels satisfy all matchers; the first that does counts.
    pub retention_of: Vec<(Vec<Matcher>, [i64; 3])>,
    /// Deletes the blocks of a tenant earlier than these.
    pub tenant_retention: TenantRetention,
    /// Rewrites, and the retention by series, which takes the place of these retentions while there is one.
    pub series: SeriesPolicy,
    /// Keeps these retentions from deleting while the nodes do not agree on them.
    pub hold: koios_model::Reloadable<crate::retention::RetentionHold>,
    /// How long a block stays after it was marked for deletion, milliseconds.
    pub delete_delay_ms: i64,
    /// Largest index of a merged block, bytes. A larger output is split by series.
    pub index_bytes_max: u64,
    /// Block lengths of the levels, ascending, milliseconds. The first is shorter than a block that is cut from the
    /// head.
    pub ranges_ms: Vec<i64>,
}

impl Default for CompactionPolicy {
    fn default() -> Self {
        Self {
            replica_labels: Vec::new(),
            how: DedupMode::Exact,
            merge: true,
            merge_pause_ms: 0,
            clean: false,
            downsample: true,
            spans_ms: SPANS,
            retention_ms: [0; 3],
            retention_of: Vec::new(),
            tenant_retention: TenantRetention::default(),
            hold: Default::default(),
            series: SeriesPolicy::default(),
            delete_delay_ms: 48 * HOURS,
            index_bytes_max: INDEX_BYTES_MAX,
            ranges_ms: RANGES.to_vec(),
        }
    }
}

/// The lengths of levels where heads are cut every `cut_ms`: in the proportions of the usual ones.
pub fn scaled_ranges(cut_ms: i64) -> Vec<i64> {
    let cut = cut_ms.clamp(2, RANGES[4]);
    RANGES.iter().map(|r| (i128::from(*r) * i128::from(cut) / i128::from(RANGES[1])) as i64).collect()
}

/// One change to a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompactionStep {
    /// Merge several blocks into one.
    Merge {
        /// The source blocks, oldest first.
        blocks: Vec<BlockId>,
        /// External labels of the result.
        labels: BTreeMap<String, String>,
        /// How replicas are deduplicated.
        how: DedupMode,
        /// The rule that chose these blocks.
        reason: CompactionReason,
    },
    /// A block is written again at another resolution.
    Downsample {
        /// The source block.
        block: BlockId,
        /// Milliseconds between samples.
        to: i64,
    },
    /// Exclude a block from merges. For downsampled blocks that overlap.
    ExcludeFromMerge {
        /// The block to which the step applies.
        block: BlockId,
    },
    /// Keep a block from programs that know no retention by series, and take back their deletion mark.
    Guard {
        /// The block to which the step applies.
        block: BlockId,
    },
    /// A block is marked for deletion.
    Mark {
        /// The block to which the step applies.
        block: BlockId,
        /// Whether another block has its samples.
        why: MarkReason,
    },
    /// Delete the files of a block.
    Delete {
        /// The block to which the step applies.
        block: BlockId,
    },
}

/// Why a block is marked for deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MarkReason {
    /// These blocks have everything that is in it: one, or all parts of one that was too large.
    Superseded(Vec<BlockId>),
    /// It is older than the retention of its resolution.
    Expired,
}

impl fmt::Display for CompactionStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids = |blocks: &[BlockId]| blocks.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        match self {
            Self::Merge { blocks, how, reason, .. } => {
                let reason = match reason {
                    CompactionReason::Overlap => "they overlap",
                    CompactionReason::Level => "next level",
                    CompactionReason::Tombstones => "much is deleted",
                    CompactionReason::Retention => "series have expired",
                    CompactionReason::Rewrite => "series are rewritten",
                };
                let how = if *how == DedupMode::Penalty { ", deduplication by penalty" } else { "" };
                write!(f, "compact ({reason}{how}) {}", ids(blocks))
            }
            Self::Downsample { block, to } => write!(f, "downsample {block} to {}m resolution", to / 60_000),
            Self::ExcludeFromMerge { block } => write!(f, "mark {block} as no-compact"),
            Self::Mark { block, why: MarkReason::Superseded(by) } => {
                let has = if by.len() == 1 { "has" } else { "have" };
                write!(f, "mark for deletion {block}: {} {has} it all", ids(by))
            }
            Self::Mark { block, why: MarkReason::Expired } => write!(f, "mark for deletion {block}: too old"),
            Self::Guard { block } => write!(f, "guard {block} for the retention by series"),
            Self::Delete { block } => write!(f, "delete {block}"),
        }
    }
}

impl CompactionStep {
    /// The blocks that the step reads.
    pub fn sources(&self) -> &[BlockId] {
        match self {
            Self::Merge { blocks, .. } => blocks,
            Self::Downsample { block, .. } => std::slice::from_ref(block),
            _ => &[],
        }
    }

    /// Has the plan go on without this step.
    pub fn postpone(&self, blocks: &mut BTreeMap<BlockId, BlockState>) {
        let (ids, postponed) = match self {
            Self::Merge { .. } | Self::Downsample { .. } => (self.sources(), Postponed::Reading),
            Self::ExcludeFromMerge { block }
            | Self::Mark { block, .. }
            | Self::Guard { block }
            | Self::Delete { block } => (std::slice::from_ref(block), Postponed::Everything),
        };
        for id in ids {
            blocks.get_mut(id).into_iter().for_each(|s| s.postponed = s.postponed.max(postponed));
        }
    }

    /// What the bucket would look like after the step, whose output would have the id `id`. Sizes are not known.
    pub fn simulate(&self, blocks: &mut BTreeMap<BlockId, BlockState>, id: BlockId, now_ms: i64) {
        match self {
            Self::Merge { blocks: from, labels, .. } => {
                let metas: Vec<&BlockMeta> =
                    from.iter().filter_map(|b| Some(&*blocks.get(b)?.meta)).collect();
                let meta = crate::merge::merged_meta(&metas, id, Some(labels));
                for block in from {
                    blocks.get_mut(block).into_iter().for_each(|s| s.deletion_ms = Some(now_ms));
                }
                blocks.insert(id, BlockState::unmarked(meta.into()));
            }
            Self::Downsample { block, to } => {
                let Some(state) = blocks.get(block) else { return };
                let mut meta = (*state.meta).clone();
                meta.ulid = id;
                meta.thanos.get_or_insert_default().downsample.resolution = *to;
                blocks.insert(id, BlockState::unmarked(meta.into()));
            }
            Self::ExcludeFromMerge { block } => {
                blocks.get_mut(block).into_iter().for_each(|s| s.no_compact = true);
            }
            Self::Mark { block, .. } => {
                blocks.get_mut(block).into_iter().for_each(|s| s.deletion_ms = Some(now_ms));
            }
            Self::Guard { block } => blocks.get_mut(block).into_iter().for_each(|s| {
                (s.deletion_ms, s.series.is_guarded, s.series.is_marked_by_age) = (None, true, false);
            }),
            Self::Delete { block } => drop(blocks.remove(block)),
        }
    }
}

impl BlockState {
    /// A block without marks.
    pub fn unmarked(meta: Arc<BlockMeta>) -> Self {
        Self {
            meta,
            deletion_ms: None,
            no_compact: false,
            no_downsample: false,
            is_set_aside: false,
            held: false,
            series: SeriesMarks::default(),
            postponed: Postponed::Nothing,
        }
    }

    /// Whether no step has failed on the block, in this run or in an earlier one.
    pub(crate) fn is_sound(&self, failed: &BTreeSet<BlockId>) -> bool {
        !self.is_set_aside && self.may_be_read(failed)
    }

    pub(crate) fn may_be_read(&self, failed: &BTreeSet<BlockId>) -> bool {
        self.postponed == Postponed::Nothing && !failed.contains(&self.meta.ulid)
    }

    fn may_be_marked(&self) -> bool {
        self.postponed < Postponed::Everything
    }
}

/// What blocks that may be merged have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    resolution: i64,
    group: GroupLabels,
    hints: Vec<bool>,
}

/// The retention of a resolution ends before its blocks are downsampled.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "koios.compact.retention_{resolution} or --retention.resolution-{resolution} is shorter than {span}, so blocks would be \
     deleted before they are downsampled to {next_resolution}. Set at least {span}, or turn downsampling off with \
     `downsampling: false` or --downsampling.disable",
    span = format_duration(*.span_ms)
)]
pub struct RetentionTooShort {
    resolution: &'static str,
    next_resolution: &'static str,
    span_ms: i64,
}

impl CompactionPolicy {
    /// Rejects a retention that would delete samples before they are downsampled.
    ///
    /// # Errors
    /// The flag and its minimum.
    pub fn validate(&self) -> Result<(), RetentionTooShort> {
        let all = std::iter::once(&self.retention_ms).chain(self.retention_of.iter().map(|(_, keep)| keep));
        let each =
            all.flat_map(|keep| self.spans_ms.iter().zip(keep.iter().zip([["raw", "5m"], ["5m", "1h"]])));
        for (span, (keep, [flag, to])) in each {
            if self.downsample && *keep > 0 && keep < span {
                return Err(RetentionTooShort { resolution: flag, next_resolution: to, span_ms: *span });
            }
        }
        Ok(())
    }

    /// External labels after deduplication.
    pub(crate) fn group_labels(&self, meta: &BlockMeta) -> BTreeMap<String, String> {
        let mut labels = meta.external_labels();
        if meta.copied_tenant().is_some() {
            labels.remove(meta.slot_label());
            return labels;
        }
        let had = labels.len();
        let Some(first) = self.replica_labels.first() else { return labels };
        let slot_label = (!meta.is_foreign()).then(|| meta.slot_label());
        labels.retain(|name, _| !self.replica_labels.contains(name) && Some(name.as_str()) != slot_label);
        if labels.is_empty() && had > 0 {
            // A block needs a label. A slot number marks it as Koios' own, any other value as that of another producer.
            let (name, value) = slot_label.map_or((first.as_str(), DEDUPED), |name| (name, "0"));
            labels.insert(name.to_owned(), value.to_owned());
        }
        labels
    }

    fn key(&self, meta: &BlockMeta) -> GroupKey {
        GroupKey { resolution: meta.resolution(), group: self.group_of(meta), hints: hint_class(meta) }
    }

    /// The next step, or `None` when nothing is left to do. `failed` are the blocks on which a step has failed.
    pub fn next_step(
        &self,
        blocks: &BTreeMap<BlockId, BlockState>,
        failed: &BTreeSet<BlockId>,
        now_ms: i64,
    ) -> Option<CompactionStep> {
        let mut groups: BTreeMap<GroupKey, Vec<&BlockState>> = BTreeMap::new();
        for state in blocks.values().filter(|s| s.deletion_ms.is_none()) {
            groups.entry(self.key(&state.meta)).or_default().push(state);
        }
        groups.values_mut().for_each(|g| g.sort_by_key(|s| (s.meta.min_time, s.meta.ulid)));
        let series = SeriesPlanner::new(self, blocks, failed, now_ms);
        let all = || groups.values().flatten().filter(|s| s.may_be_marked());
        blocks
            .values()
            .find_map(|s| series.next_guard(s))
            .or_else(|| groups.values().find_map(|g| next_superseded(g, failed)))
            .or_else(|| all().find_map(|s| series.next_expired(s)))
            .or_else(|| all().find_map(|s| series.next_rewrite(s)))
            .or_else(|| groups.iter().find_map(|(key, g)| self.next_merge(key, g, failed, &series, now_ms)))
            .or_else(|| self.next_downsample(&groups, failed, &series))
            .or_else(|| all().find_map(|s| series.next_removal(s)))
            .or_else(|| all().find_map(|s| self.next_expired(s, &series, now_ms)))
            .or_else(|| {
                let agreed_ms = self.hold.get().limit_time(now_ms);
                let due = |t: i64| agreed_ms.saturating_sub(t) >= self.delete_delay_ms;
                let gone = blocks
                    .values()
                    .filter(|s| s.may_be_marked())
                    .find(|s| s.deletion_ms.is_some_and(due) && !s.held && !failed.contains(&s.meta.ulid));
                gone.map(|s| CompactionStep::Delete { block: s.meta.ulid })
            })
    }

    fn next_merge(
        &self,
        key: &GroupKey,
        group: &[&BlockState],
        failed: &BTreeSet<BlockId>,
        series: &SeriesPlanner<'_>,
        now_ms: i64,
    ) -> Option<CompactionStep> {
        if self.clean {
            let has_deletions =
                |s: &&&BlockState| s.meta.stats.num_tombstones > 0 && !s.held && s.may_be_read(failed);
            if let Some(state) = group.iter().find(has_deletions) {
                let (blocks, labels) = (vec![state.meta.ulid], state.meta.external_labels());
                return Some(CompactionStep::Merge {
                    blocks,
                    labels,
                    how: DedupMode::Exact,
                    reason: CompactionReason::Tombstones,
                });
            }
        }
        if !self.merge {
            return None;
        }
        let left: BTreeSet<BlockId> = group
            .iter()
            .filter(|s| s.no_compact || s.held || !s.may_be_read(failed) || series.awaits_rewrite(s))
            .chain(group.iter().filter(|s| self.awaits_small_blocks(&s.meta, group, now_ms)))
            .map(|s| s.meta.ulid)
            .collect();
        let metas: Vec<&BlockMeta> = group.iter().map(|s| &*s.meta).collect();
        let stays = |m: &BlockMeta| {
            left.contains(&m.ulid) || m.compaction.failed || self.awaits_other_slots(m, now_ms)
        };
        let plan = series.plan_merge(&metas, &stays)?;
        if key.resolution > 0 && plan.reason == CompactionReason::Overlap {
            // Two aggregates of one window may include the same samples, which a merge would count twice.
            return Some(CompactionStep::ExcludeFromMerge { block: plan.blocks[0] });
        }
        let how = if key.group.foreign { self.how } else { DedupMode::Exact };
        Some(CompactionStep::Merge {
            blocks: plan.blocks,
            labels: key.group.labels.clone(),
            how,
            reason: plan.reason,
        })
    }

    /// Whether a block was merged a short while ago, and would be written again for little. Repairs bring one small block
    /// after the other.
    fn awaits_small_blocks(&self, meta: &BlockMeta, group: &[&BlockState], now_ms: i64) -> bool {
        let age_ms = now_ms.abs_diff(meta.ulid.timestamp_ms() as i64);
        if meta.compaction.level < 2 || age_ms >= self.merge_pause_ms.unsigned_abs() {
            return false;
        }
        let is_beside = |m: &BlockMeta| m.ulid != meta.ulid && m.overlaps(meta.min_time, meta.max_time - 1);
        let samples: u64 =
            group.iter().filter(|s| is_beside(&s.meta)).map(|s| s.meta.stats.num_samples).sum();
        (1..meta.stats.num_samples / LARGE_FACTOR).contains(&samples)
    }

    /// Whether a merge would take its slot from a block while heads may still have other scrapes of its time. Slots 0 and 1
    /// keep their order without waiting (`ReplicaSlot::MERGED`).
    fn awaits_other_slots(&self, meta: &BlockMeta, now_ms: i64) -> bool {
        let cut_ms = self.ranges_ms.get(1).copied().unwrap_or(0);
        !self.replica_labels.is_empty()
            && !meta.is_foreign()
            && meta.slot() > ReplicaSlot(1)
            && now_ms < meta.max_time.saturating_add(2 * cut_ms)
    }

    fn next_downsample(
        &self,
        groups: &BTreeMap<GroupKey, Vec<&BlockState>>,
        failed: &BTreeSet<BlockId>,
        series: &SeriesPlanner<'_>,
    ) -> Option<CompactionStep> {
        for (to, span) in COARSE.into_iter().zip(self.spans_ms).filter(|_| self.downsample) {
            for (key, group) in groups.iter().filter(|(key, _)| key.resolution == source_resolution(to)) {
                let coarse =
                    groups.iter().filter(|(other, _)| other.resolution == to && other.group == key.group);
                let of = |m: &BlockMeta| {
                    let part = m.part();
                    m.compaction.sources.iter().map(move |s| (part, *s)).collect::<Vec<_>>()
                };
                let covered: BTreeSet<_> = coarse.flat_map(|(_, g)| g).flat_map(|s| of(&s.meta)).collect();
                let wanted = |s: &&&BlockState| {
                    !s.no_downsample
                        && s.may_be_read(failed)
                        && of(&s.meta).iter().any(|source| !covered.contains(source))
                        && series.is_ready_for_downsampling(s, span)
                };
                if let Some(state) = group.iter().find(wanted) {
                    return Some(CompactionStep::Downsample { block: state.meta.ulid, to });
                }
            }
        }
        None
    }

    /// `retention_ms` for blocks with these external labels.
    pub fn retention_for(&self, labels: &BTreeMap<String, String>) -> &[i64; 3] {
        let all = |(set, _): &&(Vec<Matcher>, _)| {
            set.iter().all(|m| m.matches(labels.get(&m.name).map_or("", String::as_str)))
        };
        self.retention_of.iter().find(all).map_or(&self.retention_ms, |(_, kept)| kept)
    }

    fn next_expired(
        &self,
        state: &BlockState,
        series: &SeriesPlanner<'_>,
        now_ms: i64,
    ) -> Option<CompactionStep> {
        let labels = state.meta.external_labels();
        let hold = self.hold.get();
        let age_ms = hold.limit_time(now_ms).saturating_sub(state.meta.max_time);
        let tenant = labels.get(BLOCK_LABEL).map(String::as_str);
        let (kept, has_passed) =
            (&self.retention_for(&labels)[level_of(&state.meta)..], |keep: &i64| (1..age_ms).contains(keep));
        // After a failure, the block is all that is left for the retentions of the coarser resolutions.
        let is_old =
            has_passed(&kept[0]) && (kept.iter().all(has_passed) || !series.has_failed_downsampling(state));
        let over = !state.held && (is_old || self.tenant_retention.has_expired(tenant, age_ms));
        let is_agreed = !hold.keeps_resolutions;
        (over && is_agreed && series.allows_block_retention(state))
            .then_some(CompactionStep::Mark { block: state.meta.ulid, why: MarkReason::Expired })
    }
}

/// A block that others of its group supersede. A block on which a step has failed supersedes none.
fn next_superseded(group: &[&BlockState], failed: &BTreeSet<BlockId>) -> Option<CompactionStep> {
    let mut holders: BTreeMap<BlockId, Vec<&BlockMeta>> = BTreeMap::new();
    for state in group.iter().filter(|s| !failed.contains(&s.meta.ulid)) {
        state.meta.compaction.sources.iter().for_each(|s| holders.entry(*s).or_default().push(&state.meta));
    }
    group.iter().filter(|s| s.may_be_marked()).find_map(|state| {
        // A block that has all sources of another one has its first source.
        let holders = holders.get(state.meta.compaction.sources.first()?)?;
        let by = find_replacement(&state.meta, holders.iter().copied())?;
        Some(CompactionStep::Mark { block: state.meta.ulid, why: MarkReason::Superseded(by) })
    })
}

#[cfg(test)]
mod tests;
