//! The targets of a job. Only those target groups are relabelled that have changed.
//!
//! In Kubernetes many jobs see the same thousands of groups and drop nearly all, and a few change every second. A source keeps the
//! `Arc` of an unchanged group, and its address is the key here. Memory: 16 bytes for each group, and the targets that are kept.

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use koios_config::ScrapeConfig;
use koios_model::Labels;
use xxhash_rust::xxh3::Xxh3;

use crate::target::{Target, TargetError, TargetGroup, discovered, job_labels, relabel, shown};

/// Most dropped targets that a job shows.
const DROPPED_MAX: u64 = 100_000;

/// The groups of one source. It stays the same `Arc` while none of them changes.
pub type GroupList = Arc<[Arc<TargetGroup>]>;

/// Makes a list of groups. Those that the `last` list of the source has too keep their `Arc`.
pub fn group_list(groups: impl IntoIterator<Item = TargetGroup>, last: &[Arc<TargetGroup>]) -> GroupList {
    let known: HashSet<_> = last.iter().cloned().collect();
    groups.into_iter().map(|group| known.get(&group).cloned().unwrap_or_else(|| Arc::new(group))).collect()
}

/// A target that is not dropped, after its position in its group.
type KeptTarget = (usize, Result<Target, (Labels, TargetError)>);

#[derive(Clone)]
struct RelabelledGroup {
    group: Arc<TargetGroup>,
    kept: Option<Arc<Vec<KeptTarget>>>,
}

/// Its addresses may have passwords.
impl fmt::Debug for RelabelledGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.group.source)
    }
}

impl RelabelledGroup {
    fn new(group: &Arc<TargetGroup>, job: &ScrapeConfig, job_labels: &Labels) -> Self {
        let mut kept = Vec::new();
        for (at, target) in group.targets.iter().enumerate() {
            let labels = || discovered(target, &group.labels, job_labels);
            let result = relabel(&labels, job).map_err(|e| (shown(labels()), e));
            kept.extend(result.transpose().map(|result| (at, result)));
        }
        kept.shrink_to_fit();
        Self { group: group.clone(), kept: (!kept.is_empty()).then(|| Arc::new(kept)) }
    }

    fn kept(&self) -> &[KeptTarget] {
        self.kept.as_deref().map_or(&[], Vec::as_slice)
    }
}

/// The targets of one job, with those that are dropped or invalid.
#[derive(Clone, Debug, Default)]
pub struct TargetSet {
    /// Targets to scrape in discovery order, without duplicates.
    pub active: Vec<Target>,
    /// Number of targets that relabelling dropped.
    pub dropped_count: usize,
    /// Targets that cannot be scraped, with the reason.
    pub errors: Vec<(Labels, TargetError)>,
    /// Error when the job has too many targets. Then none is scraped, and each shows this error.
    pub limit_error: Option<String>,
    groups: Arc<[RelabelledGroup]>,
    job_labels: Labels,
    dropped_max: usize,
}

impl TargetSet {
    /// Converts all groups of a job to targets and removes duplicates.
    pub fn from_groups(job: &ScrapeConfig, groups: &[TargetGroup]) -> Self {
        TargetCache::default().update(job, &[group_list(groups.iter().cloned(), &[])])
    }

    /// Discovered labels of the dropped targets, at most as many as the job keeps.
    pub fn dropped(&self) -> impl Iterator<Item = Labels> {
        self.dropped_parts().map(|(target, group)| shown(discovered(target, group, &self.job_labels)))
    }

    /// A digest of `dropped`.
    pub fn dropped_digest(&self) -> u64 {
        let mut hasher = Xxh3::new();
        self.job_labels.hash(&mut hasher);
        self.dropped_parts().for_each(|parts| parts.hash(&mut hasher));
        hasher.digest()
    }

    /// The labels of each of `dropped`, and those of its group.
    fn dropped_parts(&self) -> impl Iterator<Item = (&Labels, &Labels)> {
        let all = self.groups.iter().flat_map(|one| {
            let is_dropped = |at: &usize| one.kept().binary_search_by_key(at, |kept| kept.0).is_err();
            (0..one.group.targets.len())
                .filter(is_dropped)
                .map(|at| (&one.group.targets[at], &one.group.labels))
        });
        all.take(self.dropped_max)
    }
}

/// The targets of each group, for one configuration of a job.
#[derive(Default)]
pub struct TargetCache(Arc<[RelabelledGroup]>);

impl TargetCache {
    /// As `TargetSet::from_groups`.
    pub fn update(&mut self, job: &ScrapeConfig, lists: &[GroupList]) -> TargetSet {
        let known: HashMap<_, _> = self.0.iter().map(|one| (Arc::as_ptr(&one.group), one)).collect();
        let dropped_max = match job.limits.keep_dropped_targets {
            0 => DROPPED_MAX,
            limit => limit.min(DROPPED_MAX),
        } as usize;
        let mut all = TargetSet { job_labels: job_labels(job), dropped_max, ..TargetSet::default() };
        let (mut groups, mut seen) = (Vec::with_capacity(self.0.len()), HashSet::new());
        for group in lists.iter().flat_map(|list| list.iter()) {
            let known = known.get(&Arc::as_ptr(group)).copied().cloned();
            let one = known.unwrap_or_else(|| RelabelledGroup::new(group, job, &all.job_labels));
            for (_, result) in one.kept() {
                match result {
                    Ok(target) => all.active.extend(seen.insert(target.key).then(|| target.clone())),
                    Err(invalid) => all.errors.push(invalid.clone()),
                }
            }
            all.dropped_count += group.targets.len() - one.kept().len();
            groups.push(one);
        }
        drop(known);
        self.0 = groups.into();
        let (count, limit) = (all.active.len() as u64, job.limits.targets);
        let limit_error = (limit > 0 && count > limit)
            .then(|| format!("target_limit exceeded (number of targets: {count}, limit: {limit})"));
        TargetSet { limit_error, groups: self.0.clone(), ..all }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::target::ADDRESS;

    #[test]
    fn every_selection_of_groups_gives_the_targets_of_a_full_run() {
        let text = "scrape_configs: [{job_name: a, keep_dropped_targets: 2, target_limit: 2, \
                    relabel_configs: [{action: drop, source_labels: [__address__], regex: 'x.'}], \
                    static_configs: [{targets: [a, in/valid, x1]}, {targets: [x2, x3, a]}, {targets: [b, c, x4]}]}]";
        let job = koios_config::parse(text, "").unwrap().scrape_configs.remove(0);
        let (groups, mut cache, mut list) =
            (crate::static_groups(&job), TargetCache::default(), GroupList::default());
        let (mut digests, mut first) = (HashMap::new(), None);
        for mask in (0..8).chain([7, 5, 1, 6, 3]) {
            let plain = Vec::from_iter((0..3).filter(|i| (mask >> i) & 1 == 1).map(|i| groups[i].clone()));
            list = group_list(plain.clone(), &list);
            let (set, full) =
                (cache.update(&job, std::slice::from_ref(&list)), TargetSet::from_groups(&job, &plain));
            assert_eq!((&set.active, &set.limit_error), (&full.active, &full.limit_error));
            assert_eq!(set.errors.len(), mask & 1);
            let before = std::mem::replace(
                &mut first,
                set.groups.first().filter(|_| mask & 1 == 1).and_then(|one| one.kept.clone()),
            );
            assert!(before.zip(first.as_ref()).is_none_or(|(a, b)| Arc::ptr_eq(&a, b)), "relabelled again");

            let address = |labels: Labels| labels.value(ADDRESS).to_owned();
            let all = plain.into_iter().flat_map(|group| group.targets).map(address);
            let mut dropped = Vec::from_iter(all.filter(|address| address.starts_with('x')));
            assert_eq!(set.dropped_count, dropped.len());
            dropped.truncate(2);
            assert_eq!(Vec::from_iter(set.dropped().map(address)), dropped);
            assert_eq!(set.dropped_digest(), full.dropped_digest());
            assert_eq!(*digests.entry(set.dropped_digest()).or_insert(dropped.clone()), dropped);
        }
    }
}
