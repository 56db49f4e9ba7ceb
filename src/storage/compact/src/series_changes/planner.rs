//! The part of the compaction plan that concerns single series. Pure.
//!
//! Invariants: a sample that a coarser resolution keeps is removed only when a block of that resolution has it. A block
//! that lacks such samples is never downsampled again, because the output would replace the block that has them. A block
//! is neither merged nor downsampled before its rewrites, so each sample is rewritten once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_model::BlockId;

use super::retention::{COARSEST, level_of};
use super::{AppliedChanges, BlockExpiry, DownsampledSources, RetentionPlan, SeriesMarks, SeriesRewrite};
use crate::bucket_plan::{BlockState, CompactionPolicy, CompactionStep, MarkReason};
use crate::compaction_plan::{MergePlan, plan_group};
use crate::merge::merged_meta;
use crate::{CompactionReason, DedupMode, level_ranges};

const DAY_MS: i64 = 86_400_000;
/// A block is usually merged before it is this many times as old as it is long. It needs no pass of its own until then.
const MERGE_WAIT_FACTOR: i64 = 6;

/// Answers for one state of a bucket.
pub struct SeriesPlanner<'a> {
    policy: &'a CompactionPolicy,
    blocks: &'a BTreeMap<BlockId, BlockState>,
    failed: &'a BTreeSet<BlockId>,
    now_ms: i64,
    plans: Vec<Arc<RetentionPlan>>,
    rewrites: Vec<Arc<SeriesRewrite>>,
    downsampled: DownsampledSources,
}

/// Whether samples may have been removed from a block that a coarser resolution keeps.
pub fn lacks_samples(meta: &BlockMeta) -> bool {
    AppliedChanges::of(meta).coarser_until.is_some()
}

impl<'a> SeriesPlanner<'a> {
    /// The arguments are those of `CompactionPolicy::next_step`.
    pub fn new(
        policy: &'a CompactionPolicy,
        blocks: &'a BTreeMap<BlockId, BlockState>,
        failed: &'a BTreeSet<BlockId>,
        now_ms: i64,
    ) -> Self {
        let sound = blocks.values().filter(|s| s.deletion_ms.is_none() && s.is_sound(failed));
        let downsampled = DownsampledSources::of(sound.map(|s| &*s.meta));
        Self {
            policy,
            blocks,
            failed,
            now_ms,
            plans: policy.series.retention.get(),
            rewrites: policy.series.rewrites.get(),
            downsampled,
        }
    }

    /// Whether a retention by series is in force.
    pub fn has_retention(&self) -> bool {
        !self.plans.is_empty()
    }

    /// Whether no sound block has its samples at a coarser resolution, and damage may be the cause: in the block, in its
    /// downsampled one, or in a neighbour without which it stays too short.
    pub(crate) fn has_failed_downsampling(&self, state: &BlockState) -> bool {
        let (meta, level, policy) = (&state.meta, level_of(&state.meta), self.policy);
        let Some(span_ms) = policy.spans_ms.get(level) else { return false };
        let lacking_ms = span_ms.saturating_sub(meta.max_time.saturating_sub(meta.min_time)).max(0);
        let is_near = |other: &BlockMeta| {
            other.min_time < meta.max_time.saturating_add(lacking_ms)
                && meta.min_time.saturating_sub(lacking_ms) < other.max_time
                && policy.group_of(other) == policy.group_of(meta)
        };
        // Downsampling may be left to another program or command.
        (policy.downsample || self.blocks.values().any(|other| other.meta.resolution() > 0))
            && !(level + 1..=COARSEST).any(|coarser| self.downsampled.has(meta, coarser))
            && self.blocks.values().any(|other| !other.is_sound(self.failed) && is_near(&other.meta))
    }

    /// What may be removed of a block. `None` without a retention by series, or while the nodes do not agree.
    fn removable(&self, meta: &BlockMeta) -> Option<BlockExpiry> {
        let (hold, present) = (self.policy.hold.get(), self.plans.first()?);
        if hold.keeps_resolutions || (1..hold.time_ms).contains(&present.local_ms) {
            return None;
        }
        // A no-downsample mark is not enough, because a failure sets one too.
        let level =
            if self.policy.downsample { self.downsampled.retention_level(meta) } else { level_of(meta) };
        Some(BlockExpiry::new(&self.plans, meta, level, hold.limit_time(self.now_ms)))
    }

    /// What a step leaves out of its output.
    pub fn removed_by(&self, step: &CompactionStep) -> Option<BlockExpiry> {
        let sources = Vec::from_iter(step.sources().iter().filter_map(|id| self.blocks.get(id)));
        let first = sources.first().filter(|_| self.has_retention())?;
        match step {
            // The retention of a renamed series is that of its new name.
            CompactionStep::Merge { reason: CompactionReason::Rewrite, .. } => None,
            CompactionStep::Merge { labels, .. } if sources.len() > 1 => {
                let metas = Vec::from_iter(sources.iter().map(|s| &*s.meta));
                self.removable(&merged_meta(&metas, first.meta.ulid, Some(labels)))
            }
            CompactionStep::Downsample { to, .. } => {
                let mut output = (*first.meta).clone();
                output.thanos.get_or_insert_default().downsample.resolution = *to;
                self.removable(&output)
            }
            _ => self.removable(&first.meta),
        }
    }

    /// Whether the output of a step needs a guard.
    pub fn guards_output(&self, step: &CompactionStep) -> bool {
        if self.policy.series.owns_guards {
            return self.has_retention();
        }
        step.sources().iter().any(|id| self.blocks.get(id).is_some_and(|s| s.series.is_guarded))
    }

    pub(crate) fn next_guard(&self, state: &BlockState) -> Option<CompactionStep> {
        let is_exposed = if state.deletion_ms.is_some() {
            state.series.is_marked_by_age
        } else {
            !state.series.is_guarded
        };
        let is_due =
            self.policy.series.owns_guards && self.has_retention() && is_exposed && self.may_change(state);
        is_due.then_some(CompactionStep::Guard { block: state.meta.ulid })
    }

    /// Whether the retentions of whole blocks apply.
    pub(crate) fn allows_block_retention(&self, state: &BlockState) -> bool {
        !self.has_retention() && (self.policy.series.owns_guards || !state.series.is_guarded)
    }

    pub(crate) fn next_expired(&self, state: &BlockState) -> Option<CompactionStep> {
        let expiry = self.removable(&state.meta)?.series?;
        (!state.held && expiry.earliest() >= state.meta.max_time)
            .then_some(CompactionStep::Mark { block: state.meta.ulid, why: MarkReason::Expired })
    }

    fn may_change(&self, state: &BlockState) -> bool {
        !state.held && state.may_be_read(self.failed)
    }

    fn single_pass(&self, state: &BlockState, reason: CompactionReason) -> Option<CompactionStep> {
        let (blocks, labels) = (vec![state.meta.ulid], state.meta.external_labels());
        (self.may_change(state) && !state.series.has(SeriesMarks::UNREADABLE))
            .then_some(CompactionStep::Merge { blocks, labels, how: DedupMode::Exact, reason })
    }

    pub(crate) fn next_removal(&self, state: &BlockState) -> Option<CompactionStep> {
        let (meta, expiry) = (&state.meta, self.removable(&state.meta)?);
        let wait_ms =
            meta.max_time.saturating_sub(meta.min_time).saturating_mul(MERGE_WAIT_FACTOR).min(DAY_MS);
        let is_done = expiry.series.is_none()
            || state.series.has(&expiry.stage)
            || AppliedChanges::of(meta).retention == expiry.stage;
        let is_due =
            !is_done && self.now_ms.saturating_sub(meta.max_time) >= wait_ms && !self.awaits_rewrite(state);
        is_due.then(|| self.single_pass(state, CompactionReason::Retention))?
    }

    /// The next rewrite of a block, and the record of its output. That has the earlier rewrites too, which must not be
    /// applied to the result of a later one.
    pub fn pending_rewrite(&self, state: &BlockState) -> Option<(Arc<SeriesRewrite>, AppliedChanges)> {
        let at = self.rewrites.iter().position(|rewrite| rewrite.is_pending(state))?;
        let rewrites = self.rewrites[..=at].iter().map(|rewrite| rewrite.id.clone()).collect();
        Some((self.rewrites[at].clone(), AppliedChanges { rewrites, ..Default::default() }))
    }

    pub(crate) fn next_rewrite(&self, state: &BlockState) -> Option<CompactionStep> {
        self.pending_rewrite(state).and_then(|_| self.single_pass(state, CompactionReason::Rewrite))
    }

    /// Also true for a block with a recent rewrite that is not known here: its neighbours may still need that.
    pub(crate) fn awaits_rewrite(&self, state: &BlockState) -> bool {
        let is_recent = |id: BlockId| self.now_ms - (id.timestamp_ms() as i64) < DAY_MS;
        let is_unknown = |id: &String| {
            id.parse().is_ok_and(is_recent) && self.rewrites.iter().all(|known| known.id != *id)
        };
        self.pending_rewrite(state).is_some()
            || AppliedChanges::of(&state.meta).rewrites.iter().any(is_unknown)
    }

    /// Whether a block is `span_ms` long, or queries already need its next resolution.
    pub(crate) fn is_ready_for_downsampling(&self, state: &BlockState, span_ms: i64) -> bool {
        let meta = &state.meta;
        let is_needed =
            |plan| BlockExpiry::hidden(plan, meta, level_of(meta), self.now_ms).coarser_until.is_some();
        (meta.max_time - meta.min_time >= span_ms || self.plans.first().is_some_and(is_needed))
            && !lacks_samples(meta)
            && !self.awaits_rewrite(state)
    }

    /// As `plan_group`. The blocks that outlast a local retention grow longer than that would allow.
    pub(crate) fn plan_merge(
        &self,
        group: &[&BlockMeta],
        is_left: &dyn Fn(&BlockMeta) -> bool,
    ) -> Option<MergePlan> {
        let lacking = BTreeSet::from_iter(group.iter().filter(|m| lacks_samples(m)).map(|m| m.ulid));
        let plan = |group: &[&BlockMeta], ranges: &[i64]| {
            plan_group(group, ranges, &|m| is_left(m) || lacking.contains(&m.ulid)).or_else(|| {
                lacking.first()?;
                let is_done =
                    |m: &BlockMeta| lacking.contains(&m.ulid) || self.downsampled.has(m, level_of(m) + 1);
                plan_group(group, ranges, &|m| is_left(m) || !is_done(m))
            })
        };
        plan(group, &self.policy.ranges_ms).or_else(|| {
            let local_ms = Some(self.plans.first()?.local_ms).filter(|ms| *ms > 0)?;
            let old = group.iter().take_while(|m| self.now_ms.saturating_sub(m.max_time) > local_ms).count();
            plan(&group[..old], &level_ranges(*self.policy.ranges_ms.first()?, 31 * DAY_MS))
        })
    }
}
