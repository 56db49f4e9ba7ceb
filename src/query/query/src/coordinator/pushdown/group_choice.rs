//! Chooses which holder reads which group of copies, from their summaries. Pure.

use super::copy_choice::Wishes;
use crate::request::copies::CopyBits;
use crate::request::copy_summary::{CopyGroups, GroupSummary};

/// What the holders do with their groups.
#[derive(Debug)]
pub(super) struct GroupChoice {
    /// For each holder the groups that it reads.
    pub read: Vec<CopyBits>,
    /// Number of the copies in these.
    pub copies: u64,
    /// The groups whose copies have to be listed.
    pub differing: CopyBits,
}

impl GroupChoice {
    /// Gives each group that is equal on all holders that have any of it to one of them.
    pub(super) fn new(summaries: &[CopyGroups], wishes: Wishes) -> Self {
        let any =
            |by_target: bool| summaries.iter().any(|s| s.by_target == by_target && !s.groups.is_empty());
        let by_target = any(true);
        if by_target && any(false) {
            return Self::all_listed(summaries);
        }
        let (mut choice, mut all, mut readers) = (Self::none(summaries), with_holders(summaries), Vec::new());
        all.sort_by_key(|(_, summary)| summary.group);
        for holders in all.chunk_by(|a, b| a.1.group == b.1.group) {
            let (first, lowest) = (holders[0].1, holders.iter().map(|(_, s)| s.slot).min().flatten());
            let is_equal = holders.iter().all(|(_, s)| (s.copies, s.digest) == (first.copies, first.digest));
            readers.clear();
            readers.extend(holders.iter().filter(|(_, s)| s.slot == lowest).map(|(holder, _)| *holder));
            // Within one slot, times do not tell whose values count.
            if !is_equal || lowest.is_none() || (by_target && readers.len() > 1) {
                choice.differing.set(first.group.into());
                continue;
            }
            let preferred = wishes.preferred.filter(|own| readers.contains(own));
            if let Some(at) =
                readers.iter().position(|holder| Some(*holder) == wishes.spared && readers.len() > 1)
            {
                readers.remove(at);
            }
            choice.add(preferred.unwrap_or(readers[usize::from(first.group) % readers.len()]), first);
        }
        choice
    }

    /// For groups that cannot be compared.
    pub(super) fn all_listed(summaries: &[CopyGroups]) -> Self {
        let differing = with_holders(summaries).iter().map(|(_, summary)| summary.group.into()).collect();
        Self { differing, ..Self::none(summaries) }
    }

    /// For holders that have no series in common.
    pub(super) fn all_read(summaries: &[CopyGroups]) -> Self {
        let mut choice = Self::none(summaries);
        with_holders(summaries).into_iter().for_each(|(holder, summary)| choice.add(holder, summary));
        choice
    }

    fn none(summaries: &[CopyGroups]) -> Self {
        Self { read: vec![CopyBits::default(); summaries.len()], copies: 0, differing: CopyBits::default() }
    }

    fn add(&mut self, holder: usize, summary: &GroupSummary) {
        if summary.copies > 0 {
            self.read[holder].set(summary.group.into());
            self.copies += u64::from(summary.copies);
        }
    }
}

fn with_holders(summaries: &[CopyGroups]) -> Vec<(usize, &GroupSummary)> {
    let all = summaries.iter().enumerate();
    all.flat_map(|(holder, summary)| summary.groups.iter().map(move |group| (holder, group))).collect()
}

#[cfg(test)]
mod tests {
    use koios_chunk::{SeriesCopy, Times, Window};
    use koios_model::ReplicaSlot;

    use super::*;
    use crate::request::copy_summary::TargetGroups;

    const EVENLY: Wishes = Wishes { preferred: None, spared: None, gathers: true };

    /// The groups that each holder reads, and then those that differ.
    fn chosen(summaries: &[CopyGroups], wishes: Wishes) -> String {
        let GroupChoice { read, differing, .. } = GroupChoice::new(summaries, wishes);
        let positions = |bits: &CopyBits| Vec::from_iter((0..8).filter(|at| bits.has(*at)));
        format!("{:?} {:?}", Vec::from_iter(read.iter().map(positions)), positions(&differing))
    }

    fn pushed(digests: &[u64]) -> CopyGroups {
        let summary =
            |(group, &digest)| GroupSummary { group, copies: 2, digest, slot: Some(ReplicaSlot::PUSHED) };
        CopyGroups { has_head: true, by_target: false, groups: (0..).zip(digests).map(summary).collect() }
    }

    /// Each target has a slot, the series `up`, and one with samples until a time.
    fn scraped(targets: [(u8, i64); 4]) -> CopyGroups {
        let (window, mut groups) = (Window { mint: 0, maxt: 100, newest_at: None }, TargetGroups::default());
        for (target, (slot, last)) in (1..).zip(targets) {
            for (hash, times) in
                (0..).zip([Times::Unknown, Times::Regular { first: 0, last, step: 10, more: false }])
            {
                groups.add(
                    &window,
                    target,
                    &SeriesCopy { hash, slot: ReplicaSlot(slot), times, digest: None },
                );
            }
        }
        groups.finish()
    }

    #[test]
    fn groups_are_read_once_where_all_their_holders_agree() {
        let all = [pushed(&[7, 8, 9]), CopyGroups::default(), pushed(&[7, 8, 5, 4])];
        assert_eq!(chosen(&all, EVENLY), "[[0], [], [1, 3]] [2]");
        for wishes in [Wishes { preferred: Some(0), ..EVENLY }, Wishes { spared: Some(2), ..EVENLY }] {
            assert_eq!(chosen(&all, wishes), "[[0, 1], [], [3]] [2]");
        }
    }

    #[test]
    fn a_target_is_read_in_its_lowest_slot_if_the_others_have_the_same_times() {
        let a = scraped([(0, 100), (2, 100), (0, 90), (1, 100)]);
        let b = scraped([(1, 100), (1, 100), (1, 100), (1, 100)]);
        assert_eq!(chosen(&[a.clone(), b, CopyGroups::default()], EVENLY), "[[1], [2], []] [0, 3, 4]");
        assert_eq!(chosen(&[a, pushed(&[1])], EVENLY), "[[], []] [0, 1, 2, 3, 4]", "other groups");
    }
}
