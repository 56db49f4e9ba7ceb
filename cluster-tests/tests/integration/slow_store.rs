//! An object store that is slow or does not answer for one block: queries over old blocks are answered in time, and say
//! what is missing.

use std::path::Path;
use std::time::{Duration, Instant};

use koios_block::meta::ThanosMeta;
use koios_block::{BlockMetaExtras, BlockWriter};
use koios_chunk::encode_xor;
use koios_cluster_tests::peers::{PeerProcess, S3_SECRET, s3_yaml};
use koios_cluster_tests::recorded::on_object_store;
use koios_cluster_tests::store_api_client::{StoreApiClient, matcher};
use koios_cluster_tests::store_proxy::{StoreBehaviour, StoreProxy};
use koios_cluster_tests::{Node, peers, scratch, until};
use koios_model::{BlockId, Labels, SampleColumns};
use koios_objstore::{Bucket, BucketConfig, block_transfer};
use koios_proto::thanos::SeriesRequest;
use koios_proto::thanos::label_matcher::Type;
use koios_testing::require;
use serde_json::Value;

const RANGE_MS: i64 = 7_200_000;
const START_MS: i64 = 1_700_000_000_000 / RANGE_MS * RANGE_MS;
/// Samples of a series in a block: one a minute.
pub const SAMPLES: i64 = 120;

pub fn id(n: i64) -> BlockId {
    BlockId::from_parts((START_MS + n * RANGE_MS) as u64, 7)
}

/// Time of the last sample of the first blocks, in seconds.
pub fn end(blocks: i64) -> f64 {
    ((START_MS + blocks * RANGE_MS) / 1000 - 1) as f64
}

/// Uploads consecutive blocks with this many series `load{n="0010"..}`, whose values take 8 bytes each.
pub async fn upload(dir: &Path, yaml: &str, blocks: i64, series: i64) {
    let env = |name: &str| (name == S3_SECRET.0).then(|| S3_SECRET.1.to_owned());
    let config = BucketConfig::parse(yaml, dir, &env).expect("a good file");
    let bucket = Bucket::open(&config, id(0)).await.expect("the bucket opens");
    for n in 0..blocks {
        let mint = START_MS + n * RANGE_MS;
        let mut w = BlockWriter::create(dir, id(n)).expect("block writer");
        for i in 10..10 + series {
            let mut samples = SampleColumns::default();
            (0..SAMPLES).for_each(|k| samples.push(mint + k * 60_000, ((n * 7 + i * 1009 + k) as f64).sin()));
            let labels = Labels::from_pairs([("__name__", "load"), ("n", &format!("{i:04}"))]);
            w.add_series(&labels, &encode_xor(&samples, 120)).expect("series");
        }
        let labels = [("site".to_owned(), "a".to_owned())].into();
        let thanos = ThanosMeta { labels, source: "sidecar".into(), ..ThanosMeta::default() };
        let extras = BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() };
        w.finish(mint, mint + RANGE_MS, extras).expect("finished block");
        block_transfer::upload_block(&bucket, &dir.join(id(n).to_string()), id(n)).await.expect("uploaded");
    }
}

struct Bench {
    dir: tempfile::TempDir,
    proxy: StoreProxy,
    node: Node,
    blocks: i64,
    _store: PeerProcess,
}

impl Bench {
    /// A node whose object store has this many blocks, none of them open.
    async fn start(blocks: i64, flags: &[&str]) -> Self {
        let (dir, store) = (scratch(), peers::s3().await);
        upload(dir.path(), &s3_yaml(store.port, ""), blocks, 1).await;
        let proxy = StoreProxy::start(store.port).await;
        let spec = on_object_store("n", dir.path(), &s3_yaml(proxy.port, ""));
        let spec = flags.iter().fold(spec, |spec, flag| spec.arg(*flag));
        let node = spec.start_with(&[(S3_SECRET.0, S3_SECRET.1.to_owned())]);
        node.ready().await;
        Self { dir, proxy, node, blocks, _store: store }
    }

    /// Counts the samples of all blocks. Returns status, result, warnings and error text.
    async fn count(&self, more: &[(&str, &str)]) -> (u16, Option<f64>, String) {
        let end = end(self.blocks).to_string();
        let query = format!("count_over_time(load[{}h])", self.blocks * 2);
        let params = [&[("query", query.as_str()), ("time", end.as_str())], more].concat();
        let (status, body) = self.node.api().get("/api/v1/query", &params).await.expect("an answer");
        let json: Value = serde_json::from_str(&body).expect("JSON");
        let number = json["data"]["result"][0]["value"][1].as_str().and_then(|n| n.parse().ok());
        (status, number, format!("{} {}", json["warnings"], json["error"]))
    }
}

#[tokio::test]
#[ignore = "needs moto_server"]
async fn blocks_of_a_query_are_opened_side_by_side() {
    require(&["moto_server"]);
    let b = Bench::start(40, &[]).await;
    b.proxy.set(StoreBehaviour { delay: Duration::from_millis(100), ..StoreBehaviour::default() });
    let begun = Instant::now();
    assert_eq!(b.count(&[]).await, (200, Some((40 * SAMPLES) as f64), "null null".to_owned()));
    let took = begun.elapsed();
    assert!(took < Duration::from_secs(12), "{took:?}; one after the other they need 20 s");
    b.proxy.set(StoreBehaviour { hangs: Some("/koios".to_owned()), ..StoreBehaviour::default() });
    assert_eq!(b.count(&[]).await.1, Some((40 * SAMPLES) as f64), "nothing is read twice");
    drop(b.dir);
}

#[tokio::test]
#[ignore = "needs moto_server"]
async fn queries_that_wait_for_the_store_leave_slots_to_others() {
    require(&["moto_server"]);
    let b = Bench::start(2, &[]).await;
    // Not long enough to count as silence, so opening a block takes several times as long.
    b.proxy.set(StoreBehaviour { delay: Duration::from_secs(8), ..StoreBehaviour::default() });
    let (api, mut panels) = (b.node.api(), tokio::task::JoinSet::new());
    for api in vec![api.clone(); 30] {
        panels.spawn(async move { api.number("count(load)", end(2)).await });
    }
    until("the slots are taken", Duration::from_secs(10), || async {
        let running = api.data("/api/v1/cluster/queries", &[]).await?.to_string();
        if running.matches("\"state\":\"running\"").count() >= 18 { Ok(()) } else { Err(running) }
    })
    .await;
    for _ in 0..10 {
        api.data("/api/v1/query", &[("query", "load"), ("timeout", "5")]).await.expect("an answer");
    }
    assert!(panels.try_join_next().is_none());
}

/// As from two Queriers of Thanos with their default limits.
#[tokio::test]
#[ignore = "needs moto_server"]
async fn requests_of_the_store_api_wait_for_their_turn_but_heads_not_for_blocks() {
    require(&["moto_server"]);
    let b = Bench::start(1, &[]).await;
    b.proxy.set(StoreBehaviour { delay: Duration::from_secs(3), ..StoreBehaviour::default() });
    let (client, mut requests) =
        (std::sync::Arc::new(StoreApiClient::to(&b.node).await), tokio::task::JoinSet::new());
    for min_time in [START_MS; 160].into_iter().chain([koios_cluster_tests::push::ms()]) {
        let (client, matchers) = (client.clone(), vec![matcher(Type::Eq, "__name__", "load")]);
        let request = SeriesRequest { min_time, max_time: i64::MAX, matchers, ..Default::default() };
        requests.spawn(async move { client.series(request).await.expect("an answer").series.len() });
    }
    assert_eq!(requests.join_all().await, [&[0][..], &[1; 160]].concat(), "in the order of the answers");
}

#[tokio::test]
#[ignore = "needs moto_server"]
async fn what_a_short_query_began_serves_the_next() {
    require(&["moto_server"]);
    let b = Bench::start(12, &[]).await;
    b.proxy.set(StoreBehaviour { delay: Duration::from_millis(700), ..StoreBehaviour::default() });
    let (status, _, first) = b.count(&[("timeout", "1s")]).await;
    assert!(status == 503 && first.contains("has not sent it yet"), "{status} {first}");
    until("complete answers", Duration::from_secs(30), || async {
        match b.count(&[("timeout", "1s")]).await {
            (200, Some(n), _) if n == (12 * SAMPLES) as f64 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs moto_server"]
async fn a_block_that_does_not_come_costs_its_own_range() {
    require(&["moto_server"]);
    let b = Bench::start(6, &["--query.timeout=6s"]).await;
    let (whole, silent) = (Some((6 * SAMPLES) as f64), id(2).to_string());
    b.proxy.set(StoreBehaviour { hangs: Some(silent.clone()), ..StoreBehaviour::default() });
    let (most, partial) = (Some((5 * SAMPLES) as f64), [("partial_response", "true")]);
    for _ in 0..2 {
        let (status, number, said) = b.count(&partial).await;
        assert_eq!((status, number), (200, most), "{said}");
        for words in [silent.as_str(), "bucket koios at 127.0.0.1", "2023-11-"] {
            assert!(said.contains(words), "want {words:?} in {said}");
        }
    }
    let (status, _, said) = b.count(&[]).await;
    assert!(status == 503 && said.contains(&silent), "{status} {said}");
    until("the status page names the store", Duration::from_secs(20), || async {
        let _ = b.count(&[]).await;
        let health = b.node.api().data("/api/v1/cluster", &[]).await?["health"].to_string();
        if health.contains("does not answer") && health.contains("broken") { Ok(()) } else { Err(health) }
    })
    .await;
    b.proxy.set(StoreBehaviour { stalls: Some(silent), ..StoreBehaviour::default() });
    assert_eq!(b.count(&partial).await.1, most, "an answer that stops is none");
    b.proxy.set(StoreBehaviour::default());
    until("it answers again", Duration::from_secs(40), || async {
        let (_, number, said) = b.count(&[]).await;
        if number == whole { Ok(()) } else { Err(said) }
    })
    .await;
}
