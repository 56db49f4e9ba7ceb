//! Records on their way through gossip keys.

use super::*;
use std::collections::HashMap;

pub(crate) fn record() -> NodeRecord {
    NodeRecord {
        version: "1.2.3".into(),
        revision: "0123abcd".into(),
        format_version: 7,
        born: 99,
        resumed_ms: Some(12),
        trouble: Some(Trouble::Disk),
        roles: NodeRoles::parse("scrape,query").unwrap(),
        weight: 3,
        sidecar: Some(vec![Labels::from_pairs([("site", "a|\\|\"é")])]),
        zone: "a".into(),
        rpc: "10.0.0.1:10901".parse().unwrap(),
        http: "[::1]:9090".parse().unwrap(),
        protection: Protection { has_logins: true, requires_certificates: true, ..Protection::default() },
        state: NodeState::Draining,
        since: 17,
        head: HeadSummary {
            min_time: Some(-5),
            unreplicated: vec![TimeRange { from: 1, until: 9 }, TimeRange { from: 20, until: i64::MAX }],
            zone_unreplicated: vec![TimeRange { from: 1, until: 30 }],
            series_log2: 12,
            lost: vec![TimeRange { from: i64::MIN, until: 30 }],
            lost_unreplicated: vec![TimeRange { from: 3, until: 4 }],
            unstored: Some(TimeRange { from: 40, until: i64::MAX }),
        },
        bucket: "01ARZ3NDEKTSV4RRFFQ69G5FAV".into(),
        catalogue: 7,
        stored_blocks: Some(TimeRange { from: i64::MIN, until: 8 }),
        warming: true,
        ring_hash: 0xdead_beef,
        load: Some(1234),
        configuration: Some(ConfigurationRecord { digest: 5, since: 9, ..Default::default() }),
        targets: Some(0xbeef),
        departure: Departure::Copies { done: 3, total: 4 },
        copies: Some(CopyRecord::default()),
    }
}

#[test]
fn only_who_has_the_duty_and_stays_takes_samples() {
    let takes = |roles: &str, state| {
        let roles = NodeRoles::parse(roles).unwrap();
        NodeRecord { roles, state, ..record() }.takes_samples()
    };
    assert!(takes("receive", NodeState::Ready) && takes("scrape,store", NodeState::Starting));
    assert!(!takes("store,query", NodeState::Ready) && !takes("receive", NodeState::Draining));
}

#[test]
fn records_round_trip_within_bounds() {
    let pairs = record().encode();
    assert!(pairs.len() <= KEYS_MAX);
    assert!(pairs.iter().map(|(k, v)| k.len() + v.len()).sum::<usize>() <= 2048);
    let map: HashMap<_, _> = pairs.iter().map(|(k, v)| (*k, v.as_str())).collect();
    assert_eq!(NodeRecord::decode(|k| map.get(k).copied()), Some(record()));
}

#[test]
fn a_sidecar_with_long_labels_stays_a_sidecar() {
    let sidecar = Some(vec![Labels::from_pairs([("site", &*"a".repeat(VALUE_BYTES_MAX))])]);
    let pairs: HashMap<_, _> = NodeRecord { sidecar, ..record() }.encode().into_iter().collect();
    assert_eq!(NodeRecord::decode(|k| pairs.get(k).map(String::as_str)).unwrap().sidecar, Some(Vec::new()));
}

#[test]
fn the_longest_summary_still_fits_into_its_value() {
    let wide: Vec<_> = (0..8).map(|i| TimeRange { from: i64::MIN + i, until: i64::MAX - 9 + i }).collect();
    let head = HeadSummary {
        min_time: Some(i64::MIN),
        unreplicated: wide.clone(),
        zone_unreplicated: wide.clone(),
        series_log2: 255,
        lost: wide.clone(),
        unstored: Some(wide[0]),
        lost_unreplicated: wide,
    };
    let pairs = NodeRecord { head, ..record() }.encode();
    assert_eq!(drop_oversized(pairs.clone()), (pairs.clone(), 0));
    let map: HashMap<_, _> = pairs.iter().map(|(k, v)| (*k, v.as_str())).collect();
    let read = NodeRecord::decode(|k| map.get(k).copied()).unwrap().head;
    assert_eq!((read.unreplicated[0].from, read.lost[0].from), (i64::MIN, i64::MIN));
    assert_eq!(read.zone_unreplicated[0].from, i64::MIN);
}

#[test]
fn what_is_too_long_or_too_much_is_kept_back() {
    let mut pairs = vec![("a", "x".repeat(VALUE_BYTES_MAX)), ("b", "x".repeat(66_000))];
    pairs.extend((0..KEYS_MAX).map(|_| ("c", String::new())));
    let (kept, blocked) = drop_oversized(pairs);
    assert_eq!((kept.len(), blocked), (KEYS_MAX, 2));
    assert!(kept.iter().all(|(k, _)| *k != "b"));
}

#[test]
fn a_head_that_was_not_heard_may_hold_anything() {
    let mut map: HashMap<&str, String> = record().encode().into_iter().collect();
    map.remove("h");
    let head = NodeRecord::decode(|k| map.get(k).map(String::as_str)).unwrap().head;
    assert_eq!((head.min_time, head.zone_unreplicated), (Some(0), record().head.zone_unreplicated));
    map.remove("o");
    let head = NodeRecord::decode(|k| map.get(k).map(String::as_str)).unwrap().head;
    assert_eq!(
        head.zone_unreplicated,
        [TimeRange::EVER],
        "one that does not say it may have everything in one zone"
    );
    assert_eq!(record().from_peer_book().head.zone_unreplicated, [TimeRange::EVER]);
    assert_eq!(parse_process(&process_pair(17).1), Some(17));
    assert_eq!((parse_process("2|1"), parse_process("1|x"), parse_process("")), (None, None, None));
}

#[test]
fn a_head_that_is_not_understood_may_have_no_second_copy() {
    let mut map: HashMap<&str, String> = record().encode().into_iter().collect();
    map.remove("x");
    for unknown in [None, Some("2|7||3"), Some("1|7|soon|3"), Some("1|7||3|soon")] {
        let get = |key: &str| if key == "h" { unknown } else { map.get(key).map(String::as_str) };
        let head = NodeRecord::decode(get).unwrap().head;
        assert_eq!(head.unreplicated, [TimeRange::EVER], "{unknown:?}");
        assert!(head.lost.is_empty() && head.lost_unreplicated.is_empty(), "nothing is known to be lost");
    }
}

#[test]
fn unknown_fields_are_ignored_and_bad_ones_hide_the_node() {
    let mut map: HashMap<&str, String> = record().encode().into_iter().collect();
    map.insert("s", "1|ready|5|future|fields".into());
    map.insert("h", "1|7||3".into());
    let older = NodeRecord::decode(|k| map.get(k).map(String::as_str)).unwrap().head;
    assert_eq!((older.min_time, older.lost.len()), (Some(7), 0));
    map.remove("x");
    map.insert("h", "1|7|5-9|3|1-8".into());
    let older = NodeRecord::decode(|k| map.get(k).map(String::as_str)).unwrap().head;
    assert_eq!(older.lost_unreplicated, older.unreplicated, "one that mixed them");
    assert_eq!(NodeRecord::decode(|k| map.get(k).map(String::as_str)).unwrap().state, NodeState::Ready);
    for bad in ["", "2|ready|5", "1|confused|5", "1|ready|x"] {
        map.insert("s", bad.into());
        assert_eq!(NodeRecord::decode(|k| map.get(k).map(String::as_str)), None, "{bad}");
    }
    assert!(NodeRoles::parse("scrape,cook").is_err());
}

#[test]
fn the_oldest_sample_is_a_bound_for_those_to_come() {
    assert_eq!(HeadSummary::min_time_bound(None, 1_000_000, 60_000, 10_000), 940_000);
    assert_eq!(HeadSummary::min_time_bound(Some(999_000), 1_000_000, 60_000, 10_000), 940_000);
    assert_eq!(HeadSummary::min_time_bound(Some(-5), 1_000_000, 60_000, 10_000), -10_000);
}

#[test]
fn sole_ranges_are_merged_towards_claiming_more() {
    let many: Vec<_> = (0..20).map(|i| TimeRange { from: i * 10, until: i * 10 + 5 }).collect();
    let few = limit_ranges(&many, SOLE_RANGES_MAX);
    assert_eq!(few.len(), SOLE_RANGES_MAX);
    assert_eq!(few[0].from, 0);
    assert!(many.iter().all(|m| few.iter().any(|f| f.from <= m.from && f.until >= m.until)));
}
