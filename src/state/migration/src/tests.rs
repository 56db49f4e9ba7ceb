//! The steps, on files in the forms of each release.

use std::collections::BTreeMap;
use std::fs;

use koios_cluster::gossip::gossip_keys::HeadSummary;
use koios_cluster::{Membership, MembershipFile, TimeRange};
use koios_ledger::SharedLedger;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

const NOW_MS: i64 = 1000;
const BLOCK: &str = "01MAQ8HWB0KTN02FW9FG3FYQRA";

/// A directory with samples and these files in `cluster`.
fn directory(files: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    ["head", "cluster"].iter().for_each(|name| fs::create_dir(dir.path().join(name)).unwrap());
    files.iter().for_each(|(name, text)| fs::write(dir.path().join("cluster").join(name), text).unwrap());
    dir
}

fn migrated(files: &[(&str, &str)]) -> TempDir {
    let dir = directory(files);
    migrate(dir.path(), NOW_MS).unwrap();
    dir
}

fn files(dir: &TempDir) -> BTreeMap<String, String> {
    let entries = fs::read_dir(dir.path().join("cluster")).unwrap().map(|entry| entry.unwrap());
    entries.map(|e| (e.file_name().into_string().unwrap(), fs::read_to_string(e.path()).unwrap())).collect()
}

/// The ranges of the node and the zone, the lost ones, and those of them without a copy.
fn ranges(dir: &TempDir) -> [Vec<(i64, i64)>; 4] {
    let mut head = HeadSummary::default();
    SharedLedger::open(&dir.path().join("cluster"), NOW_MS).lock().describe(&mut head);
    [head.unreplicated, head.zone_unreplicated, head.lost, head.lost_unreplicated]
        .map(|ranges| ranges.iter().map(|TimeRange { from, until }| (*from, *until)).collect())
}

fn ledger_files(blocks: &str) -> [(&str, &str); 6] {
    [
        ("holes.json", r#"[{"from":0,"until":100}]"#),
        ("lost-alone.json", r#"[{"from":5,"until":6}]"#),
        ("sole.json", r#"[{"from":90,"until":200}]"#),
        ("zone-sole.json", r#"[{"from":1,"until":2}]"#),
        ("block-copies.json", blocks),
        ("scrapes-compared", "77"),
    ]
}

fn blocks_of_0_3() -> String {
    let entry =
        json!({"times": {"from": 300, "until": 400}, "source": BLOCK, "sources": 1, "copies": "Single"});
    json!({"entries": {BLOCK: entry}, "expected": [], "lost": []}).to_string()
}

#[test]
fn the_ledger_has_all_six_files_also_after_a_crash_among_their_removals() {
    let blocks = blocks_of_0_3();
    let old = ledger_files(&blocks);
    let dir = migrated(&old);
    assert_eq!(ranges(&dir), [vec![(90, 200), (300, 400)], vec![(1, 2)], vec![(0, 100)], vec![(5, 6)]]);
    assert_eq!(SharedLedger::open(&dir.path().join("cluster"), NOW_MS).lock().scrapes_compared(), Some(77));
    let done = files(&dir);
    assert_eq!(Vec::from_iter(done.keys()), ["cluster-id", "format-version", "ledger.jsonl"]);
    for removed in 0..=old.len() {
        let left = [&old[removed..], &[("ledger.jsonl", &done["ledger.jsonl"])]].concat();
        assert_eq!(files(&migrated(&left)), done, "{removed} were removed");
    }
}

#[test]
fn what_the_old_files_do_not_say_counts_as_unreplicated_and_lost() {
    assert_eq!(ranges(&migrated(&[])), [vec![], vec![(i64::MIN, NOW_MS)], vec![], vec![]]);
    let old = ledger_files("");
    assert_eq!(ranges(&migrated(&[old[0], old[2]]))[3], [(90, 100)]);
    let damaged = migrated(&old.map(|(name, _)| (name, "{")));
    assert_eq!(ranges(&damaged), [i64::MAX, i64::MAX, NOW_MS, NOW_MS].map(|until| vec![(0, until)]));
    assert_eq!(files(&damaged).keys().filter(|name| name.ends_with(".unreadable")).count(), 6);
}

#[test]
fn a_new_directory_gets_only_the_version() {
    let dir = tempfile::tempdir().unwrap();
    migrate(dir.path(), NOW_MS).unwrap();
    assert_eq!(Vec::from_iter(files(&dir).keys()), ["cluster-id", "format-version"]);
    assert_eq!(MembershipFile::new(&dir.path().join("cluster")).read().unwrap(), None);
}

#[test]
fn the_notice_comes_first_and_keeps_the_cluster() {
    let dir = directory(&[("cluster-id", "1-00000002-00000000 alone")]);
    fs::create_dir(dir.path().join("cluster/ledger.tmp")).unwrap();
    assert!(migrate(dir.path(), NOW_MS).unwrap_err().to_string().contains("ledger.jsonl"));
    let file = MembershipFile::new(&dir.path().join("cluster"));
    assert_eq!(fs::read_to_string(file.path()).unwrap().split(' ').next(), Some(FORMAT_NOTICE));
    assert_eq!(file.read().unwrap(), Some(Membership::Alone("1-00000002-00000000".parse().unwrap())));
    assert_eq!(check_version(dir.path()).unwrap(), None);
}

#[test]
fn what_an_earlier_release_wrote_after_the_notice_was_deleted_is_added() {
    let dir = migrated(&ledger_files(&blocks_of_0_3())[..4]);
    fs::write(dir.path().join("cluster/cluster-id"), "1-00000002-00000000").unwrap();
    fs::write(dir.path().join("cluster/sole.json"), r#"[{"from":500,"until":600}]"#).unwrap();
    migrate(dir.path(), NOW_MS).unwrap();
    assert_eq!(ranges(&dir), [vec![(90, 200), (500, 600)], vec![(1, 2)], vec![(0, 100)], vec![(5, 6)]]);
}

#[test]
fn a_later_or_damaged_version_is_refused_and_nothing_changes() {
    for (version, message) in [("3\n", "has format version 3"), ("", "has no number")] {
        let dir = directory(&[("format-version", version), ("sole.json", "[]")]);
        let before = files(&dir);
        assert!(migrate(dir.path(), NOW_MS).unwrap_err().to_string().contains(message));
        assert_eq!(files(&dir), before);
    }
}

#[test]
fn refused_deletions_are_dropped_and_a_log_is_not_replaced() {
    let list = ("deletions.json", r#"[{"id":"a","done":true},{"id":"b","done":false}]"#);
    let after = files(&migrated(&[list]));
    let log: Value = serde_json::from_str(&after["deletion-log.json"]).unwrap();
    assert_eq!(log, json!({"forgotten_until_ms": 0, "entries": [{"id": "a", "done": true}]}));
    assert!(!after.contains_key("deletions.json"));
    assert_eq!(files(&migrated(&[list, ("deletion-log.json", "later")]))["deletion-log.json"], "later");
}

#[test]
fn each_cut_block_gets_its_range() {
    let new = format!("1 A {} {}\n2 B 10 20\n", i64::MIN, i64::MAX);
    for text in ["1 A\n2 B\nrange B 10 20\n", &new] {
        assert_eq!(files(&migrated(&[("moved", text)]))["moved"], new);
    }
}

#[test]
fn missing_fields_are_added_once() {
    let (plan, full) =
        (json!({"rules": "r"}), json!({"rules": "r", "external_labels": {}, "tenant_limits": 0}));
    let identity = json!({"position": u64::MAX, "destination": null, "details": [0, 0, 0]});
    for (name, old, new) in [
        (
            "cluster/retention.json",
            json!({"present": plan, "earlier": [[{"rules": "r", "external_labels": null}, 5]]}),
            json!({"present": full, "earlier": [[full, 5]], "grace_ms": 0}),
        ),
        (
            "cluster/load.json",
            json!({"points": [[7, [1, 2, 3, 4, 5, 6]]]}),
            json!({"points": [[7, [1, 2, 3, 4, 5, 6, 0.0, 0.0, 0.0, 0.0]]], "week": []}),
        ),
        (
            "remote-write.json",
            json!({"queues": {u64::MAX.to_string(): {"unsent": [[1, 2]]}}}),
            json!({"queues": {u64::MAX.to_string(): {"identity": identity, "unsent": [[1, 2]]}}}),
        ),
        ("cluster/retention.json", json!({"present": 3}), json!({"present": 3})),
    ] {
        for before in [&old, &new] {
            let dir = directory(&[]);
            fs::write(dir.path().join(name), before.to_string()).unwrap();
            migrate(dir.path(), NOW_MS).unwrap();
            assert_eq!(
                serde_json::from_slice::<Value>(&fs::read(dir.path().join(name)).unwrap()).unwrap(),
                new
            );
        }
    }
}
