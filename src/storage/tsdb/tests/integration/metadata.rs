//! Pushed metadata through the whole shard: changes only, WAL, checkpoint, limits.

use crate::common;

use common::{open, options};
use koios_model::metadata::{MetricKind, MetricMetadata};
use koios_tsdb::Shard;

fn metadata(help: &str) -> MetricMetadata {
    MetricMetadata { kind: MetricKind::Counter, help: help.to_owned(), unit: "seconds".to_owned() }
}

#[test]
fn the_last_word_counts_and_survives() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, _) = open(dir.path());
    let append = |shard: &mut Shard, families: &[(&str, &str)]| {
        let families: Vec<_> = families.iter().map(|(n, h)| ((*n).to_owned(), metadata(h))).collect();
        shard.append_metadata(&families).unwrap()
    };
    let (first, changed) = append(&mut shard, &[("a", "one"), ("b", "two"), ("a", "three"), ("", "no name")]);
    assert_eq!(changed, 2);
    assert_eq!(append(&mut shard, &[("a", "three"), ("b", "two")]), (first, 0), "nothing new is not written");
    assert_eq!(append(&mut shard, &[("b", "x"), ("b", "two")]), (first, 0));
    for step in 0..3 {
        let help = format!("step {step}");
        assert_eq!(append(&mut shard, &[("b", &help)]).1, 1);
        let want = vec![("a".to_owned(), metadata("three")), ("b".to_owned(), metadata(&help))];
        if step == 1 {
            shard.begin_checkpoint().unwrap().run().unwrap();
        }
        drop(shard);
        let report;
        (shard, report) = open(dir.path());
        assert!(!report.lost_data() && report.unknown_records == 0);
        assert_eq!(shard.view().metadata(None), want);
        assert_eq!(shard.view().metadata(Some("b")), want[1..]);
        assert!(shard.view().metadata(Some("c")).is_empty());
    }
}

#[test]
fn bounds_hold() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, _) = Shard::open(options(dir.path()), common::far_clock()).unwrap();
    let many: Vec<_> = (0..101_000).map(|i| (format!("f{i}"), MetricMetadata::default())).collect();
    assert!((100_000..100_200).contains(&shard.append_metadata(&many).unwrap().1));
    assert_eq!(
        shard.append_metadata(&[("f5".to_owned(), metadata("é".repeat(3000).as_str()))]).unwrap().1,
        1
    );
    assert_eq!(shard.view().metadata(Some("f5"))[0].1.help.len(), 4096);
    assert_eq!(shard.append_metadata(&[("other".to_owned(), metadata(""))]).unwrap().1, 1);
    assert_eq!(shard.view().metadata(Some("f5")).len(), 1, "what was sent last stays");
    assert!(shard.view().metadata(None).len() < 100_200);
    assert_eq!(shard.append_metadata(&[("n".repeat(4097), metadata(""))]).unwrap().1, 0);
}
