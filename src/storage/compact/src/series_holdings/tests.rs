//! What is lacking, for blocks and against a model.

use std::collections::BTreeMap;

use koios_model::stale_nan;
use proptest::prelude::*;

use super::*;

fn block(dir: &Path, n: u64, series: &[(&str, &[(i64, f64)])]) -> Block {
    let id = BlockId::from_parts(n, 0);
    let mut writer = BlockWriter::create(dir, id).unwrap();
    for (name, samples) in series {
        let chunks = koios_chunk::encode_floats(samples.iter().copied(), 2);
        writer.add_series(&Labels::from_pairs([(METRIC_NAME, *name)]), &chunks).unwrap();
    }
    writer.finish(0, 10, BlockMetaExtras::default()).unwrap();
    Block::open(&dir.join(id.to_string())).unwrap()
}

fn lacking(own: &Block, others: &[Block]) -> Vec<Lacking> {
    let numbers: Vec<u32> = own.index().all_series().unwrap().collect();
    let NumberedBatch { batch, numbers: added, read: done } =
        SeriesBatch::of_block(own, &numbers, false).unwrap();
    assert_eq!((&added, done), (&numbers, numbers.len()));
    let batch: SeriesBatch = serde_json::from_str(&serde_json::to_string(&batch).unwrap()).unwrap();
    let mut lacking = LackingSamples::new(&batch);
    others.iter().for_each(|other| lacking.add_block(other).unwrap());
    lacking.finish()
}

#[test]
fn only_what_no_block_has_is_lacking_and_written() {
    let dir = tempfile::tempdir().unwrap();
    let all: &[(i64, f64)] = &[(2, 1.0), (3, 1.0), (4, 1.0)];
    let own = block(dir.path(), 1, &["a", "b", "c", "d", "e", "up"].map(|name| (name, all)));
    let failed: &[(i64, f64)] = &[(2, 1.0), (3, 0.0), (4, stale_nan())];
    let others = [
        block(
            dir.path(),
            2,
            &[("a", &[(1, 5.0), (2, 5.0), (3, 5.0), (4, 5.0)]), ("b", &[(2, 1.0), (4, 1.0)])],
        ),
        block(dir.path(), 3, &[("c", &all[..2]), ("e", failed), ("up", failed)]),
        block(dir.path(), 4, &[("c", &all[1..]), ("f", all)]),
    ];
    let (none, some) = (Some(Vec::new()), |times| Some(vec![times]));
    assert_eq!(lacking(&own, &others), [none.clone(), some((3, 3)), none, None, some((4, 4)), some((3, 4))]);

    let numbers: Vec<u32> = own.index().all_series().unwrap().collect();
    let id = BlockId::from_parts(9, 0);
    write_samples(&own, &[(numbers[1], (3, 3)), (numbers[5], (3, 4))], dir.path(), id).unwrap();
    let part = Block::open(&dir.path().join(id.to_string())).unwrap();
    let meta = part.meta();
    assert_eq!((&meta.compaction.sources[..], meta.min_time, meta.stats.num_samples), (&[id][..], 3, 3));
    assert_eq!(lacking(&own, &[part])[1], Some(vec![(2, 2), (4, 4)]));
}

fn samples() -> impl Strategy<Value = Vec<(i64, SampleRank)>> {
    let all = proptest::collection::btree_map(-20i64..40, (0u8..3).prop_map(SampleRank), 0..60);
    all.prop_map(|all| all.into_iter().collect())
}

proptest! {
    #[test]
    fn a_sample_is_lacking_unless_a_copy_has_it_with_its_rank(
        own in samples(),
        copies in proptest::collection::vec(samples(), 0..4),
    ) {
        let mut batch = SeriesBatch::default();
        prop_assume!(batch.add(7, &own));
        prop_assert_eq!(&Vec::from_iter(batch.samples(0)), &own);
        let mut lacking = LackingSamples::new(&batch);
        copies.iter().for_each(|copy| lacking.add_samples(7, copy));
        let ranges = lacking.finish().remove(0).unwrap_or(vec![(i64::MIN, i64::MAX)]);
        let copies: Vec<BTreeMap<_, _>> = copies.into_iter().map(BTreeMap::from_iter).collect();
        for (t, rank) in own {
            let is_held = copies.iter().any(|copy| copy.get(&t).is_some_and(|held| *held >= rank));
            prop_assert_eq!(ranges.iter().any(|r| r.0 <= t && t <= r.1), !is_held);
        }
    }
}
