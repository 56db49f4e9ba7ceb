//! What a holder tells the coordinator of its copies: a summary of each group, or a list.

use std::num::NonZeroU64;

use hashbrown::HashMap;
use koios_chunk::{CopyDetail, SeriesCopy};
use koios_model::{ReplicaSlot, cooperative};

use crate::leaf::head_copies::{HeldCopies, declined};
use crate::request::copies::{CopyBits, CopyKind, CopyList, ListedCopy};
use crate::request::copy_groups::Grouping;
use crate::request::copy_summary::{CopyGroups, GroupSummary, TargetGroups};
use crate::request::error::QueryError;

/// Memory that listing a copy takes, bytes.
const LISTED_BYTES: u64 = 80;

impl HeldCopies {
    /// As `FoundSeries::describe`, for all copies.
    fn describe(
        &self,
        wanted: &dyn Fn(usize) -> bool,
        detail: CopyDetail,
        visit: &mut dyn FnMut(usize, SeriesCopy),
    ) {
        self.found.describe(wanted, detail, visit);
        let in_blocks = (self.in_head()..).zip(&self.block_copies);
        in_blocks.filter(|(at, _)| wanted(*at)).for_each(|(at, copy)| visit(at, *copy));
    }

    /// Summarizes all copies, which must have digests.
    pub(super) fn summarize(&mut self, grouping: &Grouping) -> Result<CopyGroups, QueryError> {
        let mut groups =
            grouping.groups(self.found.hashes(), |key, class_of| self.found.classes(key, class_of));
        groups
            .extend(grouping.compute_groups(&Vec::from_iter(self.block_copies.iter().map(|copy| copy.hash))));
        let empty = |group: u16| GroupSummary::empty(group, Some(ReplicaSlot::PUSHED));
        let all = (0..=u16::MAX).take(1 << grouping.bits()).map(empty).collect();
        let mut summary = CopyGroups { groups: all, ..CopyGroups::default() };
        let (in_head, mut is_damaged, mut summarized) = (self.in_head(), false, vec![None; groups.len()]);
        self.describe(&|_| true, CopyDetail::Digest, &mut |at, copy| {
            summary.groups[usize::from(groups[at])].add_samples(&copy);
            summarized[at] = Some(groups[at]);
            summary.has_head |= at < in_head;
            is_damaged |= copy.digest.is_none();
        });
        self.groups = summarized;
        summary.groups.retain(|group| group.copies > 0);
        if is_damaged { Err(declined("a chunk of the head does not decode")) } else { Ok(summary) }
    }

    /// Summarizes the copies in the head by their targets and times. There must be no others.
    pub(super) fn summarize_targets(&mut self) -> Result<CopyGroups, QueryError> {
        let (targets, window, mut summary) = (self.found.targets(), self.window(), TargetGroups::default());
        self.groups = vec![None; targets.len()];
        self.found.describe(&|_| true, CopyDetail::Times, &mut |at, copy| {
            self.groups[at] = Some(summary.add(&window, targets[at], &copy));
        });
        let summary = summary.finish();
        check_slots(summary.groups.iter().filter_map(|group| group.slot))?;
        Ok(summary)
    }

    /// Whether the copy at a position was summarized in one of these groups.
    #[inline]
    pub(super) fn is_in(&self, groups: &CopyBits, at: usize) -> bool {
        self.groups.get(at).copied().flatten().is_some_and(|group| groups.has(group.into()))
    }

    /// Lists the copies of some groups, or all.
    pub(super) fn list(&mut self, groups: Option<&CopyBits>) -> Result<CopyList, QueryError> {
        let (mut kinds, mut numbers) = (Vec::<CopyKind>::new(), HashMap::new());
        let (in_head, mut number) = (self.in_head(), 0);
        let is_wanted = |at: usize| groups.is_none_or(|set| self.is_in(set, at));
        let count = (0..self.len()).filter(|at| is_wanted(*at)).count();
        self.memory.add(LISTED_BYTES * count as u64)?;
        let mut all = Vec::with_capacity(count);
        self.describe(&is_wanted, CopyDetail::All, &mut |at, copy| {
            let kind = CopyKind { slot: copy.slot, times: copy.times, is_in_blocks: at >= in_head };
            // The series of one target are usually next to each other.
            if kinds.get(number as usize) != Some(&kind) {
                number = *numbers.entry(kind).or_insert_with(|| {
                    kinds.push(kind);
                    kinds.len() as u32 - 1
                });
            }
            all.push((copy.hash, copy.digest.map_or(0, NonZeroU64::get), number, at as u32));
        });
        check_slots(kinds.iter().map(|kind| kind.slot))?;
        cooperative::yield_now();
        all.sort_unstable_by_key(|copy| copy.0);
        self.listed = all.iter().map(|copy| copy.3).collect();
        let copies =
            all.into_iter().map(|(hash, digest, kind, _)| ListedCopy { hash, digest, kind }).collect();
        Ok(CopyList { copies, kinds })
    }
}

/// Fails if another producer wrote any of the slots.
pub(super) fn check_slots(mut slots: impl Iterator<Item = ReplicaSlot>) -> Result<(), QueryError> {
    if slots.any(ReplicaSlot::is_foreign) {
        Err(declined("another producer wrote some of it"))
    } else {
        Ok(())
    }
}
