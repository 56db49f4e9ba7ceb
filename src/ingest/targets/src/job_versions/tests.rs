//! Tests of the history of jobs, and of the choice of successors.

use std::collections::BTreeMap;

use koios_model::Labels;
use proptest::prelude::*;

use super::history::{JobDigest, JobHistory};
use super::{TargetNames, take_successions};

const JOB: &str = "api";

/// Gives a node the job with these settings, or removes it.
fn change(node: &mut JobHistory, settings: Option<u64>, peers: &[&JobHistory], now_ms: i64) {
    let jobs = BTreeMap::from_iter(settings.map(|settings| (JOB, JobDigest { settings, lists: 1 })));
    node.record(&jobs, peers, now_ms);
}

fn names_of(labels: &Labels, url: &str) -> TargetNames {
    TargetNames::of_all([(labels, url)].into_iter())[0]
}

fn node(settings: u64) -> JobHistory {
    let mut node = JobHistory::default();
    change(&mut node, Some(settings), &[], 0);
    node
}

#[test]
fn jobs_that_have_always_differed_do_not_replace_each_other() {
    let mut a = node(1);
    let b = node(2);
    change(&mut a, Some(3), &[&b], 1_000);
    assert!(!a.replaces(&b, JOB) && !b.replaces(&a, JOB));
}

#[test]
fn a_version_stays_replaced_after_the_node_that_replaced_it_has_left() {
    let mut first = node(1);
    let returning = node(1);
    change(&mut first, Some(2), &[], 1_000);
    let mut joined = node(2);
    assert!(!joined.replaces(&returning, JOB));
    joined.learn(&first);
    assert!(joined.replaces(&returning, JOB));
}

#[test]
fn a_changed_target_file_does_not_bring_earlier_settings_back() {
    let mut new = node(1);
    let mut old = node(1);
    change(&mut new, Some(2), &[&old], 1_000);
    old.record(&[(JOB, JobDigest { settings: 1, lists: 2 })].into(), &[&new], 2_000);
    assert!(new.replaces(&old, JOB) && !old.replaces(&new, JOB));
}

#[test]
fn a_removed_job_does_not_take_the_successor_of_a_changed_one() {
    let target = |job, team| {
        let labels = Labels::from_pairs([("instance", "a"), ("job", job), ("team", team)]);
        (job, names_of(&labels, "a/metrics"))
    };
    let mut ended = vec![target("removed", "x"), target(JOB, "x")];
    take_successions(&mut ended, &mut vec![target(JOB, "y")], |(_, names)| *names);
    assert_eq!(ended, [target("removed", "x")]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_last_change_wins_whatever_the_clocks_say(
        clocks in [-60_000..60_000i64, -60_000..60_000i64, -60_000..60_000i64],
        steps in proptest::collection::vec((0..3usize, proptest::option::of(1..5u64)), 1..40),
    ) {
        let mut nodes = [1, 1, 1].map(node);
        let mut versions = [Some(1); 3];
        for (now_ms, (at, version)) in (100_000..).step_by(10_000).zip(steps) {
            if std::mem::replace(&mut versions[at], version) == version {
                continue;
            }
            let before = nodes.clone();
            change(&mut nodes[at], version, &Vec::from_iter(&before), now_ms + clocks[at]);
            let told = nodes.clone();
            nodes.iter_mut().for_each(|node| told.iter().for_each(|peer| node.learn(peer)));
            for other in 0..3 {
                prop_assert_eq!(nodes[at].replaces(&nodes[other], JOB), versions[other] != version);
                prop_assert!(!nodes[other].replaces(&nodes[at], JOB));
            }
        }
    }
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
