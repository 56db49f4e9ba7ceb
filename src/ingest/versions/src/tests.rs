//! The registers and the exchange of lists. The simulator tests the decisions, in `job_changes`.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_cluster::document::Document;

use crate::{ListEntry, Registers, Subject, TargetList, TargetMark};

const JOB: u64 = 1;

/// A node takes the registers of the `cluster`, gets a version of the job or loses the job, and tells the cluster.
fn change(node: &mut Registers, cluster: &mut Registers, digest: Option<u64>, by_reload: bool, now_ms: i64) {
    node.take(cluster.shared(), now_ms);
    node.record(
        Subject::Scraping,
        &digest.map(|digest| (JOB, digest)).into_iter().collect(),
        by_reload,
        now_ms,
    );
    cluster.take(node.shared(), now_ms);
}

fn in_force(cluster: &Registers) -> Vec<u64> {
    (1..100).filter(|digest| cluster.is_in_force(cluster.version(Subject::Scraping, JOB, *digest))).collect()
}

#[test]
fn a_replaced_version_wins_by_a_reload_and_not_by_a_start() {
    let [mut a, mut b, mut new, mut cluster] = <[Registers; 4]>::default();
    change(&mut b, &mut cluster, Some(1), false, 10);
    [1, 2, 3].into_iter().for_each(|digest| change(&mut a, &mut cluster, Some(digest), true, 20));
    change(&mut b, &mut cluster, Some(1), true, 30);
    assert_eq!(in_force(&cluster), [3], "a reload that changes nothing");
    change(&mut b, &mut cluster, Some(2), false, 40);
    assert_eq!(in_force(&cluster), [3], "a start with a version in between");
    change(&mut b, &mut cluster, Some(1), true, 5);
    assert_eq!(in_force(&cluster), [1], "a rollback under a slow clock");
    change(&mut new, &mut cluster, Some(4), false, 50);
    assert_eq!(in_force(&cluster), [4], "a new node with a new version");
    change(&mut a, &mut cluster, None, true, 60);
    assert_eq!(in_force(&cluster), [0; 0], "a removal");
}

#[test]
fn a_version_stays_in_force_when_another_node_gives_it_a_higher_rank() {
    let [mut a, mut b, mut cluster] = <[Registers; 3]>::default();
    let mut versions = Vec::new();
    for (digest, now_ms) in [(1, 10), (2, 20)] {
        b.record(Subject::Scraping, &[(JOB, digest)].into(), true, now_ms + 1);
        change(&mut a, &mut cluster, Some(digest), true, now_ms);
        versions.push(a.version(Subject::Scraping, JOB, digest));
        cluster.take(b.shared(), now_ms);
        assert_eq!(cluster.highest_rank(JOB), now_ms + 1);
        let in_force = versions.iter().filter(|version| cluster.is_in_force(**version));
        assert_eq!(Vec::from_iter(in_force.map(|version| version.rank)), [now_ms]);
    }
}

#[test]
fn a_version_that_the_register_has_forgotten_does_not_win_by_a_restart() {
    let [mut a, mut b, mut cluster] = <[Registers; 3]>::default();
    change(&mut b, &mut cluster, Some(1), false, 1);
    (2..=50).for_each(|digest| change(&mut a, &mut cluster, Some(digest), true, 10));
    change(&mut b, &mut cluster, Some(1), false, 100);
    assert_eq!(in_force(&cluster), [50]);
    assert_eq!(cluster.shared()[&JOB].len(), 16);
}

#[test]
fn registers_of_what_was_removed_have_a_bound() {
    let mut node = Registers::default();
    let many = BTreeMap::from_iter((0..10_000).map(|register| (register, 1)));
    node.record(Subject::Scraping, &many, false, 1);
    node.record(Subject::Scraping, &[(7, 1)].into(), true, 2);
    assert_eq!(node.shared().len(), 4_097);
    assert_eq!(node.highest_rank(7), 1);
}

#[test]
fn only_the_parts_that_differ_travel() {
    let entry = |key| ListEntry {
        mark: TargetMark { key, ..TargetMark::default() },
        begin_ms: None,
        is_wanted: true,
        is_alone: false,
        end: None,
    };
    let old = Arc::new(TargetList::new((0..100_000).map(entry), &TargetList::default()));
    let new = TargetList::new((1..100_002).map(entry), &old);
    assert!(new.beyond(&old).count() <= 3 * 25);
    let known = [old];
    let received = new.changes(&TargetList::request(&known)).apply(&known).expect("a list");
    assert!(received.digest() == new.digest() && received.entries().eq(new.entries()));
    assert!(new.changes(&TargetList::request(&known)).apply(&[]).is_none());
}
