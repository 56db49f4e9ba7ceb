//! Chooses which holder reads which group of copies, from their summaries. Pure.

use super::copy_choice::Wishes;
use crate::request::copies::{CopyBits, CopyGroups};

/// What the holders do with their groups.
#[derive(Debug, Default)]
pub(super) struct GroupChoice {
    /// For each holder the groups that it reads, and those whose copies it has to list.
    pub read: Vec<CopyBits>,
    pub differing: Vec<CopyBits>,
    /// The groups that any holder reads.
    pub taken: CopyBits,
    /// Whether these are targets.
    pub by_target: bool,
}

impl GroupChoice {
    /// Gives each group that is equal on all holders that have any of it to one of them.
    pub(super) fn new(summaries: &[CopyGroups], wishes: &Wishes) -> Self {
        let any =
            |by_target: bool| summaries.iter().any(|s| s.by_target == by_target && !s.groups.is_empty());
        let (by_target, none) = (any(true), vec![CopyBits::default(); summaries.len()]);
        let mut choice = Self { read: none.clone(), differing: none, by_target, ..Self::default() };
        let (is_comparable, mut all) = (!(by_target && any(false)), Vec::new());
        for (holder, summary) in summaries.iter().enumerate() {
            all.extend(summary.groups.iter().map(|group| (holder, *group)));
        }
        all.sort_unstable_by_key(|(holder, summary)| (summary.group, *holder));
        for holders in all.chunk_by(|a, b| a.1.group == b.1.group) {
            let first = holders[0].1;
            let readers = holders.iter().map(|(holder, _)| *holder);
            let is_equal = first.digest != 0 && holders.iter().all(|(_, s)| s.digest == first.digest);
            match wishes.pick(readers, first.group).filter(|_| is_comparable && is_equal) {
                Some(reader) => {
                    choice.read[reader].set(first.group.into());
                    choice.taken.set(first.group.into());
                }
                None => {
                    holders.iter().for_each(|(holder, _)| choice.differing[*holder].set(first.group.into()))
                }
            }
        }
        choice
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::request::copies::GroupSummary;

    fn evenly() -> Wishes {
        Wishes { evaluators: vec![0, 1, 2], ..Wishes::default() }
    }

    /// The groups that each holder reads, and then those that it lists.
    fn chosen(summaries: &[CopyGroups], wishes: &Wishes) -> String {
        let GroupChoice { read, differing, .. } = GroupChoice::new(summaries, wishes);
        let positions = |bits: &CopyBits| Vec::from_iter((0..8).filter(|at| bits.has(*at)));
        [read, differing].map(|sets| format!("{:?}", Vec::from_iter(sets.iter().map(positions)))).join(" ")
    }

    /// Each group has a digest.
    fn summary(by_target: bool, groups: &[u64]) -> CopyGroups {
        let summary = |(group, &digest)| GroupSummary { group, copies: 2, digest };
        CopyGroups { by_target, groups: (0..).zip(groups).map(summary).collect() }
    }

    #[test]
    fn groups_are_read_once_where_all_their_holders_agree() {
        let all = [&[7, 8, 9][..], &[], &[7, 8, 5, 4]].map(|g| summary(false, g));
        assert_eq!(chosen(&all, &evenly()), "[[0], [], [1, 3]] [[2], [], [2]]");
        for wishes in [Wishes { preferred: Some(0), ..evenly() }, Wishes { spared: Some(2), ..evenly() }] {
            assert_eq!(chosen(&all, &wishes), "[[0, 1], [], [3]] [[2], [], [2]]");
        }
        assert_eq!(
            chosen(&all, &Wishes { evaluators: vec![0], ..evenly() }),
            "[[0, 1], [], []] [[2], [], [2, 3]]"
        );
    }

    #[test]
    fn groups_without_a_digest_or_of_another_kind_are_listed() {
        let targets = summary(true, &[7, 0]);
        assert_eq!(chosen(&[targets.clone(), targets.clone()], &evenly()), "[[0], []] [[1], [1]]");
        assert_eq!(chosen(&[targets, summary(false, &[7])], &evenly()), "[[], []] [[0, 1], [0]]");
    }
}
