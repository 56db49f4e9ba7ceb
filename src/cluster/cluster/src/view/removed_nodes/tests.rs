//! Removing nodes step by step, in views of three nodes.

use super::*;
use crate::testing::{member, view_of};

const NOW: i64 = 1_800_000_000_000;
const AFTER: i64 = 600_000;

fn view(me: &str, members: &[Member]) -> ClusterView {
    view_of(me, members.to_vec())
}

fn node(name: &str) -> Member {
    let mut m = member(name, "z", 1);
    (m.generation, m.record.head.min_time) = (1_799_000_000_000_000_000, Some(NOW - 7_200_000));
    m
}

fn dead(name: &str, since: i64) -> Member {
    Member { liveness: Liveness::Dead { since }, ..node(name) }
}

fn listing(name: &str, removed: &[RemovedNode]) -> Member {
    let mut m = node(name);
    m.record.copies = Some(CopyRecord { removed: removed.to_vec(), ..CopyRecord::default() });
    m
}

/// On a node that trusts its clock.
fn due(view: &ClusterView, own: &[RemovedNode], now_ms: i64, after_ms: i64) -> Vec<RemovedNode> {
    super::due(view, own, now_ms, after_ms, i64::MAX)
}

#[test]
fn a_node_that_hears_nobody_removes_nobody_by_its_clock() {
    let all = view("a", &[node("a"), dead("b", NOW - DEAD_MS_MAX), dead("c", NOW - DEAD_MS_MAX)]);
    let (clock, verdict) =
        (koios_model::ManualClock::at(NOW), crate::join::clock_verdict::ClockVerdict::default());
    let removed = |passed_ms: i64| {
        clock.advance_ms(passed_ms as u64);
        super::due(&all, &[], NOW, AFTER, verdict.dead_ms_max(&all, &*clock)).len()
    };
    assert_eq!([removed(0), removed(DEAD_MS_MAX - 1), removed(1)], [0, 0, 2]);
}

#[test]
fn records_round_trip_and_the_longest_fits() {
    let mut list = Vec::new();
    for i in 0..20 {
        let m = dead(&format!("node-{i}"), NOW - i * 1_000);
        add(&mut list, RemovedNode::from_dead(&m, NOW + i), NOW);
    }
    assert_eq!(list.len(), REMOVED_MAX);
    let backlog = Some(CopyBacklog { bytes: u64::MAX, seconds: u64::MAX });
    let mut record = CopyRecord { removed: list, backlog, uploaded: None };
    record.add_upload(BlockId::from_parts(1, 2), TimeRange { from: i64::MIN, until: NOW });
    let text = record.to_text();
    assert!(text.len() <= crate::gossip::gossip_keys::VALUE_BYTES_MAX, "{}", text.len());
    let fields: Vec<&str> = text.split('|').skip(1).collect();
    assert_eq!(CopyRecord::from_fields(&fields), record);
    assert_eq!(CopyRecord::from_fields(&["x,1.2,1.2.3.zz", "?"]), CopyRecord::default());
}

#[test]
fn a_dead_node_is_removed_by_one_node_when_all_others_are_there() {
    let all = [node("a"), node("b"), dead("c", NOW - AFTER)];
    assert_eq!(due(&view("a", &all), &[], NOW - 1, AFTER), []);
    assert_eq!(due(&view("b", &all), &[], NOW, AFTER), [], "a begins");
    let removed = due(&view("a", &all), &[], NOW, AFTER);
    assert_eq!(removed, [RemovedNode::from_dead(&all[2], NOW)]);
    assert!(removed[0].from <= NOW - 7_200_000 && removed[0].until == NOW);
    assert_eq!(
        due(&view("a", &[node("a"), dead("b", NOW - AFTER), dead("c", NOW - AFTER)]), &[], NOW, AFTER),
        [],
        "b may hold it too"
    );
    let mut alone = all.clone();
    alone[2].record.head.unreplicated = vec![TimeRange { from: 5, until: 6 }];
    assert_eq!(due(&view("a", &alone), &[], NOW, AFTER), [], "nobody else has what it held alone");
}

#[test]
fn others_follow_unless_they_see_the_node_alive() {
    let removed = RemovedNode::from_dead(&dead("c", NOW - 5), NOW);
    let a = listing("a", &[removed]);
    assert_eq!(listed_by_others(&view("b", &[a.clone(), node("b"), dead("c", NOW)]), &[], NOW), [removed]);
    assert_eq!(listed_by_others(&view("b", &[a.clone(), node("b")]), &[removed], NOW), []);
    assert_eq!(listed_by_others(&view("b", &[a.clone(), node("b"), node("c")]), &[], NOW), []);
    let again = Member { generation: removed.generation + 1, ..node("c") };
    assert_eq!(listed_by_others(&view("b", &[a, node("b"), again]), &[], NOW), [removed]);
}

#[test]
fn a_node_that_has_not_followed_counts_as_the_only_holder() {
    let c = dead("c", NOW - 5);
    let removed = RemovedNode::from_dead(&c, NOW);
    let applied = |b: Member| {
        let mut members = view("a", &[listing("a", &[removed]), b, c.clone()]).members;
        apply(&[removed], &mut members, "a");
        assert!(!members.contains_key("c"));
        members["b"].record.head.unreplicated.clone()
    };
    assert_eq!(applied(dead("b", NOW)), [TimeRange { from: removed.from, until: removed.until }]);
    assert_eq!(applied(listing("b", &[removed])), []);
    let mut back = view("a", &[Member { generation: removed.generation + 1, ..c.clone() }]).members;
    apply(&[removed], &mut back, "a");
    assert!(back.contains_key("c"), "a later process is not removed");
}

#[test]
fn a_lost_disk_is_taken_over_once_and_then_no_longer_missing() {
    let mut c = node("c");
    c.record.head.lost = vec![TimeRange { from: NOW - 9_000_000, until: NOW - 60_000 }];
    c.record.head.lost_unreplicated = vec![TimeRange { from: NOW - 70_000, until: NOW - 60_000 }];
    let removed = due(&view("a", &[node("a"), node("b"), c.clone()]), &[], NOW, AFTER);
    assert_eq!(removed.len(), 1);
    let again = Member { generation: c.generation + 7, ..c.clone() };
    assert_eq!(
        due(&view("a", &[node("a"), node("b"), again]), &removed, NOW, AFTER),
        [],
        "already taken over"
    );
    let holes = |b: Member| {
        let mut members = view("a", &[listing("a", &removed), b, c.clone()]).members;
        apply(&removed, &mut members, "a");
        members["c"].record.head.lost.clone()
    };
    assert_eq!(holes(node("b")), c.record.head.lost);
    assert_eq!(holes(listing("b", &removed)), c.record.head.lost_unreplicated);
}

#[test]
fn a_lost_disk_is_taken_over_while_another_node_is_dead_which_then_stays() {
    let mut c = node("c");
    c.record.head.lost = vec![TimeRange { from: NOW - 9_000_000, until: NOW - DISK_WAIT_MS }];
    let all = [node("a"), dead("b", NOW - AFTER), c.clone(), node("d")];
    let removed = [RemovedNode::from_lost_disk(&c).unwrap()];
    for me in ["a", "d"] {
        assert_eq!(due(&view(me, &all), &[], NOW - 1, AFTER), []);
        assert_eq!(due(&view(me, &all), &[], NOW, AFTER), removed);
        assert_eq!(due(&view(me, &all), &removed, NOW, AFTER), [], "b may have the last copy");
    }
    let newer =
        Vec::from_iter((0..REMOVED_MAX).map(|n| RemovedNode::from_dead(&dead(&n.to_string(), NOW), NOW)));
    assert_eq!(due(&view("a", &all), &newer, NOW, AFTER), [], "it could not be listed");
}

#[test]
fn nodes_that_nobody_removes_are_taken_over_before_their_records_expire() {
    let all = [node("a"), dead("b", NOW - DEAD_MS_MAX), dead("c", NOW - DEAD_MS_MAX), node("d")];
    assert_eq!(due(&view("a", &all), &[], NOW - 1, AFTER), []);
    assert_eq!(
        due(&view("d", &all), &[], NOW, AFTER),
        [1, 2].map(|at| RemovedNode::from_dead(&all[at], NOW))
    );
}
