//! A bucket with 10,000 small blocks: the node is ready soon, and sooner the second time; it uses little memory and
//! opens only the blocks that it needs.

use std::path::Path;
use std::time::{Duration, Instant};

use koios_block::meta::{BlockMeta, ThanosMeta};
use koios_block::{BlockMetaExtras, BlockWriter};
use koios_chunk::encode_xor;
use koios_cluster_tests::peers::S3_SECRET;
use koios_cluster_tests::recorded::on_object_store;
use koios_cluster_tests::test_blocks::serving;
use koios_cluster_tests::{peers, scratch};
use koios_model::{BlockId, Labels, SampleColumns};
use koios_objstore::{Bucket, BucketConfig, block_transfer};
use koios_testing::require;

const BLOCKS: i64 = 10_000;
const RANGE_MS: i64 = 7_200_000;
const START_MS: i64 = 1_600_000_000_000 / RANGE_MS * RANGE_MS;
/// Number of blocks per day.
const DAY: i64 = 12;
const PEAK_BYTES: u64 = 300 << 20;

/// Writes block `n` with this many series `small{n="10"..}` and this many samples each. A single sample is in the
/// middle of the block.
fn write(dir: &Path, n: i64, series: i64, samples: i64) -> BlockId {
    std::fs::create_dir_all(dir).expect("a directory");
    let mint = START_MS + n * RANGE_MS;
    let id = BlockId::from_parts(mint as u64, n as u128);
    let mut w = BlockWriter::create(dir, id).expect("block writer");
    for i in 10..10 + series {
        let mut columns = SampleColumns::default();
        (0..samples)
            .for_each(|k| columns.push(mint + (2 * k + 1) * RANGE_MS / (2 * samples), (n * k * i) as f64));
        let labels = Labels::from_pairs([("__name__", "small"), ("n", &i.to_string())]);
        w.add_series(&labels, &encode_xor(&columns, 120)).expect("series");
    }
    let labels = [("replica".to_owned(), "0".to_owned())].into();
    let thanos = ThanosMeta { labels, source: "test".into(), ..ThanosMeta::default() };
    let extras = BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() };
    w.finish(mint, mint + RANGE_MS, extras).expect("finished block");
    id
}

/// Fills a bucket in which every block has a sample in the middle. The blocks of one day are complete; the others are
/// only a `meta.json`. If a query opened one of those, its result would have a warning.
fn fill(bucket: &Path, day: i64) {
    std::fs::create_dir_all(bucket).expect("bucket");
    let mut template: Option<BlockMeta> = None;
    for n in 0..BLOCKS {
        let (id, mint) =
            (BlockId::from_parts((START_MS + n * RANGE_MS) as u64, n as u128), START_MS + n * RANGE_MS);
        let dir = bucket.join(id.to_string());
        match &template {
            Some(meta) if !(day..day + DAY).contains(&n) => {
                let mut meta = meta.clone();
                (meta.ulid, meta.min_time, meta.max_time) = (id, mint, mint + RANGE_MS);
                meta.compaction.sources = vec![id];
                std::fs::create_dir_all(&dir).expect("directory");
                std::fs::write(dir.join("meta.json"), meta.to_json()).expect("meta.json");
            }
            _ => {
                write(bucket, n, 1, 1);
                let meta = std::fs::read(dir.join("meta.json")).expect("meta.json");
                template.get_or_insert(BlockMeta::parse(&meta).expect("a description"));
            }
        }
    }
}

#[tokio::test]
async fn ten_thousand_blocks_are_listed_and_not_opened() {
    let dir = scratch();
    let (bucket, day) = (dir.path().join("shared"), 5000);
    fill(&bucket, day);
    let spec = serving(dir.path(), &bucket, "cluster: {name: many}");
    let mut took = Vec::new();
    for _ in 0..2 {
        let begun = Instant::now();
        let mut node = spec.start();
        node.ready().await;
        took.push(begun.elapsed());
        let metric = async |name: &str| node.api().metric(name).await.expect("a metric");
        // A node waits ten seconds for the bucket, which is not always enough beside other tests.
        if begun.elapsed().as_secs() >= 10 {
            koios_cluster_tests::wait::until_equal(BLOCKS as f64, async || {
                Ok(metric("koios_bucket_blocks").await)
            })
            .await;
        }
        assert_eq!(metric("koios_bucket_blocks").await, BLOCKS as f64, "ready is: the bucket was read");
        assert_eq!(metric("thanos_bucket_store_block_loads_total").await, 0.0, "nobody asked for one");
        let end = (START_MS + (day + DAY) * RANGE_MS) as f64 / 1000.0 - 1.0;
        let found = async || node.api().number("count_over_time(small[86390s])", end).await;
        if begun.elapsed().as_secs() >= 10 {
            // The WAL archive is read after the blocks, which say whose the bucket is.
            koios_cluster_tests::wait::until_equal(DAY as f64, found).await;
        }
        assert_eq!(found().await, Ok(DAY as f64));
        let opened = metric("thanos_bucket_store_block_loads_total").await;
        assert!(
            (DAY as f64..=DAY as f64 + 1.0).contains(&opened),
            "{opened} blocks opened for a day of {DAY}"
        );
        let peak = node.peak_memory();
        eprintln!("ready after {:?}, peak {} MiB", took.last(), peak >> 20);
        assert!(peak < PEAK_BYTES, "{} MiB", peak >> 20);
        node.kill();
    }
    let (cold, warm) = (took[0], took[1]);
    assert!(cold < COLD && warm < WARM, "ready after {cold:?}, again after {warm:?}");
}

/// Blocks in an object store: a query over one of ten days fetches little more than it needs.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs moto_server"]
async fn of_an_object_store_little_more_is_fetched_than_is_needed() {
    require(&["moto_server"]);
    let (dir, server) = (scratch(), peers::s3().await);
    let yaml = peers::s3_yaml(server.port, "many");
    let env = |name: &str| (name == S3_SECRET.0).then(|| S3_SECRET.1.to_owned());
    let config = BucketConfig::parse(&yaml, Path::new("."), &env).expect("a good file");
    let bucket = Bucket::open(&config, BlockId::from_parts(1, 1)).await.expect("the bucket opens");
    let made = dir.path().join("made");
    for n in 0..10 * DAY {
        let id = write(&made, n, 60, 240);
        block_transfer::upload_block(&bucket, &made.join(id.to_string()), id).await.expect("uploaded");
    }
    let node = on_object_store("n", dir.path(), &yaml).start_with(&[(S3_SECRET.0, S3_SECRET.1.to_owned())]);
    node.ready().await;
    let end = (START_MS + 5 * DAY * RANGE_MS) as f64 / 1000.0 - 1.0;
    let found = node.api().number("sum(count_over_time(small{n=~\"1.\"}[86390s]))", end).await;
    assert_eq!(found, Ok((10 * 240 * DAY) as f64));
    let all = node.api().metrics().await.expect("metrics");
    let sum = |name: &str| -> f64 { all.iter().filter(|(n, _)| n.starts_with(name)).map(|(_, v)| v).sum() };
    let (requests, fetched, needed) = (
        sum("koios_store_bucket_requests_total{"),
        sum("koios_store_series_data_size_fetched_bytes_total{"),
        sum("koios_store_series_data_size_touched_bytes_total{"),
    );
    let opened = sum("thanos_bucket_store_block_loads_total");
    eprintln!(
        "{opened} blocks, {requests} ranges, {fetched} bytes of {needed} needed: {:.3}",
        fetched / needed
    );
    assert!((DAY as f64..=DAY as f64 + 1.0).contains(&opened), "{opened} blocks opened for a day of {DAY}");
    assert!(fetched <= 1.3 * needed, "{fetched} bytes fetched, {needed} needed");
}

/// The limits promised for a release build; more for a development build on a busy machine.
const COLD: Duration = Duration::from_secs(if cfg!(debug_assertions) { 40 } else { 10 });
const WARM: Duration = Duration::from_secs(if cfg!(debug_assertions) { 20 } else { 2 });
