//! Tests of the list of deletions.

use super::*;

fn deletion(n: i64) -> KnownDeletion {
    KnownDeletion {
        id: format!("d{n}"),
        at: n,
        rewrite: None,
        selectors: vec!["{a=\"b\"}".into()],
        mint: 0,
        maxt: i64::MAX,
    }
}

fn born_at(born_ms: i64) -> DeletionLog {
    DeletionLog::default().born_at(born_ms)
}

fn unfinished_after_restart(log: &DeletionLog) -> Vec<String> {
    let saved: DeletionLog = serde_json::from_value(serde_json::json!(log)).unwrap();
    saved.unfinished().into_iter().map(|e| e.deletion.id).collect()
}

#[test]
fn what_was_missed_is_applied_once_over_restarts() {
    let mut log = born_at(2);
    log.take(vec![deletion(3), deletion(2), deletion(1)], 10);
    assert_eq!(unfinished_after_restart(&log), ["d2", "d3"], "the node had no data at the first");
    assert_eq!(log.unfinished()[0].maxt(), 2);
    log.finish("d2");
    log.take(vec![deletion(1), deletion(2)], 10);
    assert_eq!(unfinished_after_restart(&log), ["d3"]);
}

#[test]
fn logs_of_one_length_with_the_same_newest_deletion_may_differ() {
    let [one, other] = [1, 2].map(|first| {
        let mut log = born_at(0);
        log.take(vec![deletion(first), deletion(3)], 10);
        log.summary()
    });
    assert_ne!(one, other);
}

#[test]
fn a_node_that_only_learns_forgets_too_but_not_by_its_clock_alone() {
    let mut log = born_at(i64::MAX);
    log.take(vec![deletion(1)], 10);
    assert!(!log.take(Vec::new(), 2 * KEPT_MS));
    log.take(vec![deletion(2 * KEPT_MS)], 2 * KEPT_MS);
    assert_eq!(log.shared(), [deletion(2 * KEPT_MS)]);
}

#[test]
fn a_deletion_during_a_copy_is_applied_to_the_block() {
    let mut log = born_at(10);
    log.take(vec![deletion(1), deletion(5), deletion(6)], 10);
    assert_eq!(log.missed_by_copy(&["d5".to_owned()].into(), COPY_MS + 2), [deletion(6)]);
}

#[test]
fn only_what_all_nodes_have_applied_makes_room() {
    let mut log = born_at(i64::MAX);
    let all = Vec::from_iter((1..=DELETIONS_MAX as i64).map(deletion));
    log.take(all.clone(), 2000);
    let away = AppliedDeletions::default();
    assert!(!log.has_room(&deletion(3000), log.settled_until(std::slice::from_ref(&away))));
    assert!(log.has_room(&deletion(1 + KEPT_MS), 0), "the first has expired");

    let behind = AppliedDeletions { ids: ["d2".to_owned(), "d4".to_owned()].into(), until_ms: 1 };
    assert_eq!(log.settled_until(&[log.applied(), behind]), 2);
    let long = KnownDeletion { selectors: vec!["x".repeat(2 * BYTES_MAX)], ..deletion(3000) };
    assert!(!log.has_room(&long, 2) && log.has_room(&long, log.settled_until(&[])));
    log.begin(&DeletionEntry::new(deletion(3000), Some(3000)), 2);
    log.take(all, 3000);
    assert_eq!((log.all().count(), log.all().next().map(|d| d.at)), (DELETIONS_MAX, Some(2)));
}

#[test]
fn deletions_that_are_still_needed_take_half_of_the_room_for_one_tenant() {
    let mut log = born_at(0);
    log.take((1..=600).map(deletion).collect(), 600);
    let has_share = |settled_until_ms, is_own| log.has_share(&deletion(601), settled_until_ms, |_| is_own);
    assert_eq!([has_share(0, true), has_share(0, false), has_share(200, true)], [false, true, true]);
}
