//! Finds the target that takes the place of another one in a new version of the jobs. Pure.

use std::collections::HashMap;

use koios_model::Labels;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const NAME_KINDS: usize = 5;

/// Digests of what a successor may have in common with a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetNames {
    /// The most certain first: its labels; URL, `job` and `instance`; URL and `instance`; `job` and `instance`; or its URL.
    kinds: [u64; NAME_KINDS],
    /// The label values that tell it from other targets with its `job` and `instance`. It decides between candidates of
    /// one kind. Without the label names, so that it outlasts their change.
    own_values: u64,
}

fn job_and_instance(labels: &Labels) -> (&str, &str) {
    (labels.value("job"), labels.value("instance"))
}

impl TargetNames {
    /// Those of the targets of one version, each given by its labels and its URL.
    pub fn of_all<'a>(targets: impl Iterator<Item = (&'a Labels, &'a str)> + Clone) -> Vec<Self> {
        let mut common: HashMap<_, Vec<(&str, &str)>> = HashMap::new();
        for (labels, _) in targets.clone() {
            common
                .entry(job_and_instance(labels))
                .and_modify(|pairs| pairs.retain(|(name, value)| labels.get(name) == Some(*value)))
                .or_insert_with(|| labels.iter().collect());
        }
        targets.map(|(labels, url)| Self::of(labels, url, &common[&job_and_instance(labels)])).collect()
    }

    /// `common` has the labels of all targets with the same `job` and `instance`, in order.
    fn of(labels: &Labels, url: &str, common: &[(&str, &str)]) -> Self {
        let url = xxh3_64(url.as_bytes());
        let instance = |seed| xxh3_64_with_seed(labels.value("instance").as_bytes(), seed);
        let job = xxh3_64(labels.value("job").as_bytes());
        let own = labels.iter().filter(|pair| common.binary_search(pair).is_err());
        Self {
            kinds: [labels.hash64(), instance(url ^ job), instance(url), instance(job), url],
            own_values: own.fold(0, |seed, (_, value)| xxh3_64_with_seed(value.as_bytes(), seed)),
        }
    }

    pub(super) fn has_labels_of(&self, other: &Self) -> bool {
        self.kinds[0] == other.kinds[0]
    }
}

/// Takes the targets that have `ended` and their successors among those that have `begun` out of both lists.
pub fn take_successions<T>(
    ended: &mut Vec<T>,
    begun: &mut Vec<T>,
    names: impl Fn(&T) -> TargetNames,
) -> Vec<(T, T)> {
    let mut left = Vec::from_iter(begun.drain(..).map(Some));
    let mut pairs = Vec::new();
    for (kind, with_own_values) in (0..NAME_KINDS).flat_map(|kind| [(kind, true), (kind, false)]) {
        let name = |one: &T| {
            let names = names(one);
            (names.kinds[kind], with_own_values.then_some(names.own_values))
        };
        let mut by_name: HashMap<_, Vec<usize>> = HashMap::new();
        for (at, one) in left.iter().enumerate().filter_map(|(at, one)| Some((at, one.as_ref()?))) {
            by_name.entry(name(one)).or_default().push(at);
        }
        for one in std::mem::take(ended) {
            match by_name.get_mut(&name(&one)).and_then(Vec::pop).and_then(|at| left[at].take()) {
                Some(successor) => pairs.push((one, successor)),
                None => ended.push(one),
            }
        }
    }
    begun.extend(left.into_iter().flatten());
    pairs
}
