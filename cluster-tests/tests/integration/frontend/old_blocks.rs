//! Cached steps over downsampled blocks, of Koios and of another producer.

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockMetaExtras, BlockWriter};
use koios_cluster_tests::scratch;
use koios_compact::{MergeOptions, downsample_block};
use koios_model::BlockId;

use super::*;

/// Four blocks of 12 hours. Only the last one is not downsampled.
fn write_blocks(root: &Path, (source, label): (&str, &str)) {
    let bucket = &root.join("store");
    std::fs::create_dir_all(bucket).unwrap();
    // Names, numbers of series, and the value in each minute. The first begins again after a gap.
    type ValueAt = fn(i64) -> Option<i64>;
    let metrics: [(&str, i64, ValueAt); 4] = [
        ("back_total", 1, |k| (!(1200..1800).contains(&k)).then_some(k % 1800)),
        ("gauge", 1, |k| Some(k * k % 97)),
        ("many_total", 110, |k| Some(k % 1438)),
        ("steady_total", 2, |k| Some(k * k)),
    ];
    for n in 0..4 {
        let (start, minutes) = (START_MS + n * 12 * HOUR, n * 720..(n + 1) * 720);
        let ids = [0, 1, 2].map(|level| BlockId::from_parts(start as u64, level));
        let mut writer = BlockWriter::create(bucket, ids[0]).unwrap();
        for (name, count, value) in metrics {
            let mut columns = SampleColumns::default();
            for (k, v) in minutes.clone().step_by(2).filter_map(|k| Some((k, value(k)?))) {
                columns.push(START_MS + k * MINUTE + 7000, v as f64);
            }
            let chunks = koios_chunk::encode(&columns, 120);
            for host in 0..count {
                let labels = Labels::from_pairs([("__name__", name), ("host", &format!("{host:03}"))]);
                writer.add_series(&labels, &chunks).unwrap();
            }
        }
        let labels = [(label.to_owned(), "0".to_owned())].into();
        let thanos = Some(ThanosMeta { labels, source: source.into(), ..ThanosMeta::default() });
        writer.finish(start, start + 12 * HOUR, BlockMetaExtras { thanos, ..Default::default() }).unwrap();
        for (level, to) in [5 * MINUTE, HOUR].into_iter().enumerate().filter(|_| n < 3) {
            let finer = Block::open(&bucket.join(ids[level].to_string())).unwrap();
            downsample_block(&finer, to, &MergeOptions::new(bucket, ids[level + 1], &|| false)).unwrap();
        }
    }
}

/// Moves a range over the blocks and back, and checks each answer. Returns the share of the steps that were cached.
async fn cached_share(node: &Node, query: &str, resolution: &str, moves: &[i64]) -> f64 {
    let (path, before) =
        (format!("query_range?max_source_resolution={resolution}"), counter(node, "cached_steps").await);
    for hour in moves {
        // Steps lie between the first sample of a block and the end of its window. Every other range ends after that.
        let start = START_MS + hour * HOUR + MINUTE;
        let panel = Panel(query, start, start + 20 * HOUR + hour / 4 % 2 * 10 * MINUTE, HOUR);
        let answer = panel.send(node, &path, &[]).await.unwrap();
        assert!(answer["data"]["result"][0].is_object(), "{answer}");
        assert_eq!(answer, panel.send(node, &path, &NO_STORE).await.unwrap(), "{panel:?} {resolution}");
    }
    (counter(node, "cached_steps").await - before) as f64 / (21 * moves.len()) as f64
}

async fn check(producer: (&str, &str)) {
    let dir = scratch();
    write_blocks(dir.path(), producer);
    let a = started(&over_blocks("a", dir.path())).await;
    let b = started(&over_blocks("b", dir.path()).join(&a.spec)).await;
    all_ready(&[&a, &b]).await;
    Panel("gauge", START_MS, START_MS + HOUR, HOUR).until_cached(&a).await;
    let moves = [2, 4, 5, 9, 10, 11, 12, 16, 17, 20, 23, 26, 27, 24, 18];
    for resolution in ["0s", "5m", "1h"] {
        for query in ["gauge", "avg_over_time(gauge[2h])", "sum(rate(steady_total[2h]))"] {
            let share = cached_share(&a, query, resolution, &moves).await;
            assert!(share > 0.4, "{query} {resolution}: {share}");
        }
        cached_share(&a, "increase(back_total[2h])", resolution, &moves).await;
        // These are pushed down.
        cached_share(&a, "sum(increase(many_total[3h] offset 5m))", resolution, &[2, 20, 26, 27, 28]).await;
    }
}

#[tokio::test]
async fn steps_over_own_blocks_are_reused_where_they_stay_the_same() {
    check(("test", "replica")).await;
}

#[tokio::test]
async fn steps_over_blocks_of_thanos_are_reused_where_they_stay_the_same() {
    check(("sidecar", "site")).await;
}
