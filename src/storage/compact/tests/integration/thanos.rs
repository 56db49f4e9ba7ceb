//! Beside what Thanos' compactor made of the same samples: downsampled blocks chunk by chunk.

use koios_block::Block;
use koios_chunk::{Aggregate, Chunk};
use koios_compact::downsample::{FIVE_MINUTES, HOUR, source_resolution};
use koios_compact::{MergeOptions, downsample_block};
use koios_model::{BlockId, SampleColumns};

use crate::common::{open, open_all};

fn samples(chunk: &Chunk, which: Aggregate) -> Vec<(i64, f64)> {
    let mut all = SampleColumns::default();
    match which {
        Aggregate::Counter => chunk.read_counter(&mut all).unwrap(),
        _ => {
            let part = chunk.aggregate(which).unwrap();
            part.into_iter().for_each(|p| p.read(i64::MIN, i64::MAX, &mut all).unwrap());
        }
    }
    all.times.into_iter().zip(all.values).collect()
}

#[test]
#[ignore = "needs ../shared"]
fn the_same_chunks_as_thanos() {
    let all = open_all(&koios_testing::shared("fixtures/thanos-bucket/bucket"));
    let scratch = tempfile::tempdir().unwrap();
    let mut compared = 0;
    for theirs in all.iter().filter(|b| b.meta().resolution() > 0) {
        let to = theirs.meta().resolution();
        let is_source = |b: &&Block| {
            let (a, b) = (b.meta(), theirs.meta());
            a.resolution() == source_resolution(to)
                && a.compaction.sources == b.compaction.sources
                && a.external_labels() == b.external_labels()
        };
        let source = all.iter().find(is_source).unwrap();
        let id = BlockId::from_parts(1, compared);
        let meta =
            downsample_block(source, to, &MergeOptions::new(scratch.path(), id, &|| false)).unwrap().unwrap();
        let ours = open(scratch.path(), id);
        let (a, b) = (&meta, theirs.meta());
        assert_eq!(
            (a.min_time, a.max_time, a.compaction.level),
            (b.min_time, b.max_time, b.compaction.level)
        );
        assert_eq!(
            (&a.compaction.sources, &a.compaction.parents),
            (&b.compaction.sources, &b.compaction.parents)
        );
        let stats =
            |m: &koios_block::BlockMeta| (m.stats.num_samples, m.stats.num_series, m.stats.num_chunks);
        assert_eq!(stats(a), stats(b));
        let numbers = (ours.index().select(&[]).unwrap(), theirs.index().select(&[]).unwrap());
        assert_eq!(numbers.0.len(), numbers.1.len());
        for (n, m) in numbers.0.into_iter().zip(numbers.1) {
            let ((labels, mine), (of, other)) =
                (ours.series_chunks(n).unwrap(), theirs.series_chunks(m).unwrap());
            assert_eq!(labels, of);
            assert_eq!(mine.len(), other.len(), "{labels}");
            for (x, y) in mine.iter().zip(&other) {
                for which in
                    [Aggregate::Count, Aggregate::Sum, Aggregate::Min, Aggregate::Max, Aggregate::Counter]
                {
                    let (got, want) = (samples(x, which), samples(y, which));
                    let differs = got
                        .iter()
                        .zip(&want)
                        .find(|(a, b)| a.0 != b.0 || (a.1 != b.1 && !(a.1.is_nan() && b.1.is_nan())));
                    assert_eq!((got.len(), None), (want.len(), differs), "{labels} {which:?} of {to}");
                }
                assert_eq!((x.min_time, x.max_time, &x.data), (y.min_time, y.max_time, &y.data), "{labels}");
            }
        }
        compared += 1;
    }
    assert_eq!(compared, 12);
    assert_eq!((source_resolution(FIVE_MINUTES), source_resolution(HOUR)), (0, FIVE_MINUTES));
}
