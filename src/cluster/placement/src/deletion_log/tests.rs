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

fn unfinished(dir: &Path) -> Vec<String> {
    DeletionLog::open(dir, 0).unfinished().into_iter().map(|e| e.deletion.id).collect()
}

#[test]
fn what_was_missed_is_applied_once_over_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = DeletionLog::open(dir.path(), 2);
    log.learn(vec![deletion(3), deletion(2), deletion(1)], 10).unwrap();
    assert_eq!(unfinished(dir.path()), ["d2", "d3"], "the node had no data at the first");
    assert_eq!(log.unfinished()[0].maxt(), 2);
    log.finish("d2").unwrap();
    log.learn(vec![deletion(1), deletion(2)], 10).unwrap();
    assert_eq!(unfinished(dir.path()), ["d3"]);
    std::fs::write(dir.path().join(FILE), "{").unwrap();
    assert_eq!(DeletionLog::open(dir.path(), 0).all().count(), 0);
}

#[test]
fn a_deletion_that_cannot_be_saved_leaves_no_trace() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut log = DeletionLog::open(file.path(), 0);
    assert!(log.begin(DeletionEntry::new(deletion(1), Some(1)), 0).is_err());
    assert_eq!(log.all().count(), 0);
}

#[test]
fn refused_deletions_of_an_earlier_version_are_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let entry =
        |n, done| format!(r#"{{"id":"d{n}","at":{n},"match":["a"],"mint":0,"maxt":9,"done":{done}}}"#);
    std::fs::write(dir.path().join(EARLIER_FILE), format!("[{},{}]", entry(1, true), entry(2, false)))
        .unwrap();
    assert_eq!(Vec::from_iter(DeletionLog::open(dir.path(), 0).all().map(|d| d.at)), [1]);
}

#[test]
fn a_deletion_during_a_copy_is_applied_to_the_block() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = DeletionLog::open(dir.path(), 10);
    log.learn(vec![deletion(1), deletion(5), deletion(6)], 10).unwrap();
    assert_eq!(log.missed_by_copy(&["d5".to_owned()].into(), COPY_MS + 2), [deletion(6)]);
}

#[test]
fn only_what_all_nodes_have_applied_makes_room() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = DeletionLog::open(dir.path(), i64::MAX);
    let all = Vec::from_iter((1..=DELETIONS_MAX as i64).map(deletion));
    log.learn(all.clone(), 2000).unwrap();
    let away = AppliedDeletions::default();
    assert!(!log.has_room(&deletion(3000), log.settled_until(std::slice::from_ref(&away))));
    assert!(log.has_room(&deletion(1 + KEPT_MS), 0), "the first has expired");

    let behind = AppliedDeletions { ids: ["d2".to_owned(), "d4".to_owned()].into(), until_ms: 1 };
    assert_eq!(log.settled_until(&[log.applied(), behind]), 2);
    let long = KnownDeletion { selectors: vec!["x".repeat(2 * BYTES_MAX)], ..deletion(3000) };
    assert!(!log.has_room(&long, 2) && log.has_room(&long, log.settled_until(&[])));
    log.begin(DeletionEntry::new(deletion(3000), Some(3000)), 2).unwrap();
    log.learn(all, 3000).unwrap();
    assert_eq!((log.all().count(), log.all().next().map(|d| d.at)), (DELETIONS_MAX, Some(2)));
}

#[test]
fn deletions_that_are_still_needed_take_half_of_the_room_for_one_tenant() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = DeletionLog::open(dir.path(), 0);
    log.learn((1..=600).map(deletion).collect(), 600).unwrap();
    let has_share = |settled_until_ms, is_own| log.has_share(&deletion(601), settled_until_ms, |_| is_own);
    assert_eq!([has_share(0, true), has_share(0, false), has_share(200, true)], [false, true, true]);
}
