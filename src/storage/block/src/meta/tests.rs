//! Reading and writing `meta.json`, and the lineage of blocks.

use super::*;

const SAMPLE: &str = r#"{
    "ulid": "01M81QHP9VF6A7YYX6M33ADK4B", "minTime": 10, "maxTime": 21, "future": {"a": [1]},
    "stats": {"numSamples": 7, "numSeries": 2, "numChunks": 3, "numWhatever": 4},
    "compaction": {"level": 2, "sources": ["01M81QAH3VPD5DQA8SHFWPCKEB"],
        "parents": [{"ulid": "01M81QAJSGRTD1EGRWZZV9Q71M", "minTime": 10, "maxTime": 21}], "odd": true},
    "version": 1,
    "thanos": {"version": 1, "labels": {"cluster": "eu1", "replica": "1"}, "downsample": {"resolution": 300000},
        "source": "compactor", "files": [{"rel_path": "index", "size_bytes": 9, "hash": {"func": "x"}}, {"rel_path": "meta.json"}],
        "index_stats": {"series_max_size": 64}, "upload_time": "2026-11-22T13:36:21Z"}
}"#;

#[test]
fn keeps_every_field_it_does_not_know() {
    let meta = BlockMeta::parse(SAMPLE.as_bytes()).unwrap();
    assert_eq!((meta.slot(), meta.resolution(), meta.stats.num_samples), (ReplicaSlot::FOREIGN, 300_000, 7));
    let back: Value = serde_json::from_slice(&meta.to_json()).unwrap();
    assert_eq!(back, serde_json::from_str::<Value>(SAMPLE).unwrap());
}

#[test]
fn what_others_made_has_no_slot_of_ours() {
    let slot = |source: &str, labels: &[(&str, &str)]| {
        let mut meta = BlockMeta::parse(SAMPLE.as_bytes()).unwrap();
        meta.thanos = Some(ThanosMeta::new(source, labels.iter().copied()));
        meta.slot()
    };
    assert_eq!(slot(KOIOS_SOURCE, &[("replica", "1")]), ReplicaSlot(1));
    assert_eq!(slot("", &[("cluster", "eu1")]), ReplicaSlot(0));
    assert_eq!(slot("sidecar", &[]), ReplicaSlot(0), "nothing tells it from what we moved in");
    assert_eq!(slot("sidecar", &[("replica", "1")]), ReplicaSlot::FOREIGN);
    assert_eq!(slot("compactor", &[("cluster", "eu1")]), ReplicaSlot::FOREIGN);
    assert_eq!(
        slot(KOIOS_SOURCE, &[("replica", "a")]),
        ReplicaSlot::FOREIGN,
        "compacted by us, scraped by others"
    );
    assert_eq!(slot(KOIOS_SOURCE, &[("replica", "200")]), ReplicaSlot::FOREIGN);
}

#[test]
fn a_block_names_its_cluster_and_its_part() {
    let mut meta = BlockMeta::parse(SAMPLE.as_bytes()).unwrap();
    assert!(!meta.is_from_koios() && meta.cluster().is_none());
    let thanos = meta.thanos.as_mut().unwrap();
    thanos.source = KOIOS_SOURCE.to_owned();
    thanos.set_cluster("c1");
    meta.set_part(0, 2);
    let meta = BlockMeta::parse(&meta.to_json()).unwrap();
    assert!(meta.is_from_koios());
    assert_eq!((meta.cluster(), meta.part()), (Some("c1"), Some((0, 2))));
}

#[test]
fn says_what_is_wrong() {
    for (from, to, want) in [
        ("\"version\": 1,\n", "\"version\": 2,\n", "version 2 is not supported"),
        ("\"maxTime\": 21, \"future", "\"maxTime\": 9, \"future", "is after maxTime"),
        ("01M81QHP9VF6A7YYX6M33ADK4B", "../../etc", "not a block id"),
        ("\"minTime\": 10, \"maxTime\": 21, \"f", "\"f", "minTime"),
    ] {
        let text = SAMPLE.replacen(from, to, 1);
        assert_ne!(text, SAMPLE);
        let err = BlockMeta::parse(text.as_bytes()).unwrap_err().to_string();
        assert!(err.contains(want), "{err}");
    }
}

#[test]
fn lineage_is_a_total_order_of_copies() {
    let make = |random: u128, level: u32, sources: &[u128]| {
        let mut m = BlockMeta::parse(SAMPLE.as_bytes()).unwrap();
        m.ulid = BlockId::from_parts(1, random);
        m.compaction.level = level;
        m.compaction.sources = sources.iter().map(|s| BlockId::from_parts(0, *s)).collect();
        m
    };
    let (a, b, ab) = (make(1, 1, &[1]), make(2, 1, &[2]), make(3, 2, &[1, 2]));
    assert!(ab.supersedes(&a) && ab.supersedes(&b) && !a.supersedes(&ab) && !a.supersedes(&b));
    let (again, rewritten) = (make(4, 2, &[2, 1]), make(5, 3, &[1, 2]));
    assert!(ab.supersedes(&again) && !again.supersedes(&ab) && !ab.supersedes(&ab));
    assert!(rewritten.supersedes(&ab) && rewritten.supersedes(&again) && !ab.supersedes(&rewritten));
    let mut coarse = ab.clone();
    coarse.thanos.as_mut().unwrap().downsample.resolution = 3_600_000;
    let mut elsewhere = ab.clone();
    elsewhere.thanos.as_mut().unwrap().labels = [("cluster".to_owned(), "c2".to_owned())].into();
    assert!(!coarse.supersedes(&a) && !elsewhere.supersedes(&a));
    let mut parts = [ab.clone(), ab.clone()];
    parts.iter_mut().enumerate().for_each(|(n, p)| p.set_part(n as u64, 2));
    assert_eq!((parts[1].part(), ab.part()), (Some((1, 2)), None));
    assert!(!parts[0].supersedes(&parts[1]) && !parts[0].supersedes(&a) && !ab.supersedes(&parts[0]));
    let mut deduplicated = ab.clone();
    deduplicated.thanos.as_mut().unwrap().labels.remove("replica");
    assert!(deduplicated.supersedes(&a) && !a.supersedes(&deduplicated));
    let slot = |m: &BlockMeta, replica: &str| {
        let mut m = m.clone();
        m.thanos.as_mut().unwrap().source = KOIOS_SOURCE.to_owned();
        m.thanos.as_mut().unwrap().labels = [("replica".to_owned(), replica.to_owned())].into();
        m
    };
    assert!(slot(&ab, "0").supersedes(&slot(&b, "1")), "two slots became one");
    assert!(!slot(&ab, "1").supersedes(&slot(&b, "0")));
    assert!(!ab.supersedes(&make(9, 1, &[])), "a block without lineage is never thrown away for it");
}

#[test]
fn range_is_half_open() {
    let meta = BlockMeta::parse(SAMPLE.as_bytes()).unwrap();
    assert!(meta.overlaps(20, 30) && !meta.overlaps(21, 30) && meta.overlaps(0, 10) && !meta.overlaps(0, 9));
}
