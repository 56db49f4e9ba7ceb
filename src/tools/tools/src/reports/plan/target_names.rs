//! Finds the running target that a planned one is shown as a change of. Pure.

use std::collections::HashMap;

use koios_model::Labels;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const NAME_KINDS: usize = 5;

/// Digests of what a successor may have in common with a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: &str = "api";

    fn names_of(labels: &Labels, url: &str) -> TargetNames {
        TargetNames::of_all([(labels, url)].into_iter())[0]
    }

    #[test]
    fn a_successor_is_found_by_labels_then_by_instance_and_url() {
        let target = |name, instance, team, url| {
            let labels = Labels::from_pairs([("instance", instance), ("job", JOB), ("team", team)]);
            (name, names_of(&labels, url))
        };
        let mut ended = vec![
            target("old path", "a", "x", "a/1"),
            target("old label", "b", "x", "b/1"),
            target("gone", "c", "x", "c/1"),
        ];
        let mut begun = vec![
            target("new", "d", "x", "d/1"),
            target("new label", "b", "y", "b/1"),
            target("new path", "a", "x", "a/2"),
        ];
        let pairs = take_successions(&mut ended, &mut begun, |(_, names)| *names);
        let pairs = Vec::from_iter(pairs.iter().map(|(old, new)| (old.0, new.0)));
        assert_eq!(pairs, [("old path", "new path"), ("old label", "new label")]);
        assert_eq!((ended[0].0, begun[0].0, ended.len(), begun.len()), ("gone", "new", 1, 1));
    }

    /// Targets of one instance, by the number in their label `name`. All have the labels `others`.
    fn modules(
        numbers: &[u8],
        name: &str,
        others: &[(&str, &str)],
        url: fn(u8) -> String,
    ) -> Vec<(u8, TargetNames)> {
        let target = |number: &u8| {
            let own = [("instance", "a"), (name, &number.to_string())];
            (Labels::from_pairs(own.iter().chain(others).copied()), url(*number))
        };
        let targets = Vec::from_iter(numbers.iter().map(target));
        let names = TargetNames::of_all(targets.iter().map(|(labels, url)| (labels, url.as_str())));
        numbers.iter().copied().zip(names).collect()
    }

    #[test]
    fn targets_of_one_instance_find_their_successors_by_the_values_that_tell_them_apart() {
        let all = [0, 1, 2, 3, 4, 5];
        let job = ("job", JOB);
        let one_url: fn(u8) -> String = |_| "a/metrics".to_owned();
        let probe: fn(u8) -> String = |number| format!("a/probe?module={number}");
        let moved: fn(u8) -> String = |number| format!("a/v2/probe?module={number}");
        for (change, url, mut begun) in [
            ("a changed label", one_url, modules(&all, "module", &[job, ("team", "y")], one_url)),
            ("a removed label", one_url, modules(&all, "module", &[job], one_url)),
            ("a renamed label", one_url, modules(&all, "check", &[job, ("team", "x")], one_url)),
            ("a renamed job", one_url, modules(&all, "module", &[("job", "other"), ("team", "x")], one_url)),
            ("fewer targets", one_url, modules(&[0, 2, 5], "module", &[job, ("team", "y")], one_url)),
            ("a label and the URLs", probe, modules(&all, "module", &[job, ("team", "y")], moved)),
        ] {
            let wanted = Vec::from_iter(begun.iter().map(|(number, _)| (*number, *number)));
            let mut ended = modules(&all, "module", &[job, ("team", "x")], url);
            let pairs = take_successions(&mut ended, &mut begun, |(_, names)| *names);
            assert_eq!(Vec::from_iter(pairs.iter().map(|(old, new)| (old.0, new.0))), wanted, "{change}");
        }
    }
}
