//! The groups of blocks that are compacted independently, and their names.
//!
//! A group has the blocks of one kind of producer with the same external labels, replica labels aside, in all
//! resolutions.

use std::collections::BTreeMap;

use koios_block::BlockMeta;
use koios_model::{BlockId, Labels};

use crate::bucket_plan::{BlockState, CompactionPolicy};

/// The external labels and the kind of producer that a group's blocks have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupLabels {
    /// External labels without those of replicas.
    pub labels: BTreeMap<String, String>,
    /// Whether another program made the blocks.
    pub foreign: bool,
}

impl GroupLabels {
    /// Its name in keys: letters and digits.
    pub fn id(&self) -> String {
        let of = if self.foreign { "others" } else { "own" };
        let pairs = self.labels.iter().map(|(n, v)| (n.as_str(), v.as_str()));
        format!("{:016x}{of}", Labels::from_pairs(pairs).hash64())
    }

    /// The labels for display.
    pub fn text(&self) -> String {
        let pairs: Vec<String> = self.labels.iter().map(|(n, v)| format!("{n}={v:?}")).collect();
        format!("{{{}}}{}", pairs.join(", "), if self.foreign { " of another producer" } else { "" })
    }
}

impl CompactionPolicy {
    /// The group of a block.
    pub fn group_of(&self, meta: &BlockMeta) -> GroupLabels {
        GroupLabels { labels: self.group_labels(meta), foreign: meta.is_foreign() }
    }

    /// Divides blocks into the groups that are compacted independently.
    pub fn groups(
        &self,
        blocks: impl IntoIterator<Item = BlockState>,
    ) -> BTreeMap<GroupLabels, BTreeMap<BlockId, BlockState>> {
        let mut all: BTreeMap<GroupLabels, BTreeMap<BlockId, BlockState>> = BTreeMap::new();
        for seen in blocks {
            all.entry(self.group_of(&seen.meta)).or_default().insert(seen.meta.ulid, seen);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_have_names_for_keys_and_for_people() {
        let of = |foreign| GroupLabels {
            labels: [("zone".to_owned(), "a/b \"c\"".to_owned())].into_iter().collect(),
            foreign,
        };
        assert!(of(true).id().chars().all(|c| c.is_ascii_alphanumeric()));
        assert_ne!(of(true).id(), of(false).id());
        assert_eq!(of(false).text(), r#"{zone="a/b \"c\""}"#);
    }
}
