//! Relabels only those target groups of a job that have changed.
//!
//! In Kubernetes a few of many thousand groups change every second. A source keeps the `Arc` of an unchanged group, and
//! its address is the key here. Bound: one entry for each current group, and the dropped targets that the job keeps.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use koios_config::ScrapeConfig;

use crate::target::{TargetGroup, TargetSet, dropped_max};

/// The groups of one source. It stays the same `Arc` while none of them changes.
pub type GroupList = Arc<[Arc<TargetGroup>]>;

/// Makes a list of new groups.
pub fn group_list(groups: impl IntoIterator<Item = TargetGroup>) -> GroupList {
    groups.into_iter().map(Arc::new).collect()
}

/// The targets of each group, for one configuration of a job.
#[derive(Default)]
pub struct TargetCache {
    /// The entry holds the group, so that no other group gets its address.
    groups: HashMap<usize, (Arc<TargetGroup>, TargetSet)>,
}

impl TargetCache {
    /// As `TargetSet::from_groups`, but `errors` has only those of new groups.
    pub fn update(&mut self, job: &ScrapeConfig, lists: &[GroupList]) -> TargetSet {
        let mut old = std::mem::take(&mut self.groups);
        let (mut all, mut seen) = (TargetSet::default(), HashSet::new());
        for group in lists.iter().flat_map(|list| list.iter()) {
            let (key, room) = (Arc::as_ptr(group).addr(), dropped_max(job) - all.dropped.len());
            let cached = old.remove(&key).map(|(_, set)| set);
            let mut set = cached
                .filter(|set| set.dropped.len() >= set.dropped_count.min(room))
                .unwrap_or_else(|| TargetSet::from_groups(job, std::slice::from_ref(group)));
            set.dropped.truncate(room);
            set.dropped.shrink_to_fit();
            set.active.shrink_to_fit();
            all.active.extend(set.active.iter().filter(|target| seen.insert(target.key)).cloned());
            all.dropped.extend_from_slice(&set.dropped);
            all.dropped_count += set.dropped_count;
            all.errors.append(&mut set.errors);
            self.groups.insert(key, (group.clone(), set));
        }
        all.check_limit(job);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_selection_of_groups_gives_the_targets_of_a_full_run() {
        let text = "scrape_configs: [{job_name: a, keep_dropped_targets: 2, target_limit: 2, \
                    relabel_configs: [{action: drop, source_labels: [__address__], regex: 'x.'}], \
                    static_configs: [{targets: [a, x1]}, {targets: [x2, x3, a]}, {targets: [b, c, x4]}]}]";
        let job = koios_config::parse(text, "").unwrap().scrape_configs.remove(0);
        let (groups, mut cache) = (group_list(crate::static_groups(&job)), TargetCache::default());
        for mask in (0..8).chain((0..8).rev()) {
            let list: GroupList =
                (0..3).filter(|i| (mask >> i) & 1 == 1).map(|i| groups[i].clone()).collect();
            let plain: Vec<_> = list.iter().map(|group| (**group).clone()).collect();
            assert_eq!(cache.update(&job, &[list]), TargetSet::from_groups(&job, &plain));
        }
    }
}
