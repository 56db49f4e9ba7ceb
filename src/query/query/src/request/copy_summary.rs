//! What a holder tells of the groups of its copies. Pure.
//!
//! Pushed copies are equal if their samples are. The slots of a scraped series never have equal samples, but the lowest one
//! is enough if the others have samples at the same times. A node has the series of one target in one slot, so they are
//! a group.

use std::num::NonZeroU64;

use hashbrown::HashMap;
use koios_chunk::{SeriesCopy, Times, Window};
use koios_model::ReplicaSlot;
use xxhash_rust::xxh3::xxh3_64;

/// The group of the scraped copies whose times are not all known, such as those of a series that ended. It is always listed.
const IRREGULAR: u16 = 0;

/// A summary of all copies of a holder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyGroups {
    /// Whether any of them is in the head.
    pub has_head: bool,
    /// Whether the groups are targets, and their digests are of times.
    pub by_target: bool,
    /// Those of which the holder has anything, ascending.
    pub groups: Vec<GroupSummary>,
}

/// What a holder has of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupSummary {
    pub group: u16,
    pub copies: u32,
    /// The sum of a hash of each copy.
    pub digest: u64,
    /// `None` if the copies have to be listed.
    pub slot: Option<ReplicaSlot>,
}

impl GroupSummary {
    pub(crate) fn empty(group: u16, slot: Option<ReplicaSlot>) -> Self {
        Self { group, copies: 0, digest: 0, slot }
    }

    /// Adds a copy by its slot and its samples.
    #[inline]
    pub(crate) fn add_samples(&mut self, copy: &SeriesCopy) {
        self.add([copy.hash, copy.digest.map_or(0, NonZeroU64::get), copy.slot.0.into()]);
    }

    #[inline]
    fn add<const N: usize>(&mut self, words: [u64; N]) {
        self.copies += 1;
        self.digest = self.digest.wrapping_add(xxh3_64(words.map(u64::to_le_bytes).as_flattened()));
    }
}

/// The groups of scraped copies, while these are added.
#[derive(Default)]
pub(crate) struct TargetGroups(HashMap<u16, GroupSummary>);

impl TargetGroups {
    /// Returns the group that the copy is in. `target` is any function of its labels.
    #[inline]
    pub(crate) fn add(&mut self, window: &Window, target: u16, copy: &SeriesCopy) -> u16 {
        let (group, slot) = (target.max(IRREGULAR + 1), Some(copy.slot));
        // An irregular copy also counts here. Otherwise its series could be read once more with the group of another holder.
        let summary = self.0.entry(group).or_insert(GroupSummary::empty(group, slot));
        summary.slot = summary.slot.filter(|_| summary.slot == slot);
        match copy.times {
            Times::Regular { first, last, step, more }
                if !more || window.newest_at.is_some_and(|t| first <= t) =>
            {
                summary.add([copy.hash, first as u64, last as u64, step.into()]);
                group
            }
            _ => {
                self.0.entry(IRREGULAR).or_insert(GroupSummary::empty(IRREGULAR, None)).copies += 1;
                IRREGULAR
            }
        }
    }

    pub(crate) fn finish(self) -> CopyGroups {
        let mut groups = Vec::from_iter(self.0.into_values());
        groups.sort_unstable_by_key(|summary| summary.group);
        CopyGroups { has_head: !groups.is_empty(), by_target: true, groups }
    }
}
