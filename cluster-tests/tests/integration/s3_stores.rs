//! The life of a cluster on SeaweedFS and on `rclone serve s3`, and a store that denies an operation.

use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::peers::{S3_SECRET, s3_yaml};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::store_proxy::{StoreBehaviour, StoreProxy};
use koios_cluster_tests::test_blocks::{START_MS, samples, write_block_at};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, peers, scratch, until};
use koios_model::{BlockId, Labels};
use koios_objstore::{Bucket, BucketConfig, block_transfer};

use super::object_stores::{does_what_a_bucket_does, open, transfers_a_block};

const TIMEOUT: Duration = Duration::from_secs(180);
const HOUR_MS: i64 = 3_600_000;

fn start(spec: &NodeSpec) -> Node {
    spec.start_with(&[(S3_SECRET.0, S3_SECRET.1.to_owned())])
}

async fn start_all(specs: &[NodeSpec]) -> Vec<Node> {
    let nodes = Vec::from_iter(specs.iter().map(start));
    until("all are ready", TIMEOUT, async || nodes[0].api().all_ready(specs.len()).await).await;
    nodes
}

/// Uploads a block with 100 samples.
async fn upload(bucket: &Bucket, dir: &Path, from_ms: i64) -> BlockId {
    let (id, mut columns) = (BlockId::from_parts(from_ms as u64, 42), samples(100, |_| 1.0));
    columns.times.iter_mut().for_each(|t| *t += from_ms - START_MS);
    write_block_at(
        dir,
        (from_ms, from_ms + 2 * HOUR_MS),
        [(Labels::from_pairs([("__name__", "old")]), columns)],
    );
    block_transfer::upload_block(bucket, &dir.join(id.to_string()), id).await.unwrap();
    id
}

async fn compacts_expires_and_survives_all_disks(yaml: &str, compact: &str) {
    let (dir, bucket) = (scratch(), open(yaml, 1).await);
    let day = ms() / (48 * HOUR_MS) * 48 * HOUR_MS - 96 * HOUR_MS;
    let mut replaced = Vec::new();
    // One is past the retention, four make a block of eight hours, and the newest ones stay.
    for hours in [-2400, 0, 2, 4, 6, 8, 10] {
        let id = upload(&bucket, dir.path(), day + hours * HOUR_MS).await;
        replaced.extend((hours < 8).then_some(id));
    }
    let config = dir.path().join("nodes.yml");
    let compact = format!(
        "{compact} include_thanos_blocks: true, lease: 5s, consistency_delay: 0s, delete_delay: 0s, downsampling: false, retention_raw: 30d"
    );
    std::fs::write(
        &config,
        format!("koios: {{storage: {{wal_archive_interval: 1s}}, compact: {{{compact}}}}}"),
    )
    .unwrap();
    let spec = |name| {
        NodeSpec::new(name, dir.path())
            .config(&config)
            .arg(format!("--objstore.config={yaml}"))
            .arg("--roles=receive,store,query,compact")
            .without_block_checks()
    };
    let first = spec("a");
    let specs = [first.clone(), spec("b").join(&first), spec("c").join(&first)];
    let nodes = start_all(&specs).await;
    let request = Push::v1(vec![named("fresh", &[(ms() - 1000, 1.0), (ms(), 2.0)])]);
    until_equal(204, async || Ok(request.clone().to(first.http()).await?.status)).await;
    for node in &nodes {
        node.api().until_archived(TIMEOUT).await;
    }
    until("the blocks are compacted or expired", TIMEOUT, async || {
        let objects = bucket.list("").await.map_err(|e| e.to_string())?;
        let has = |prefix: &str| objects.iter().any(|(path, _)| path.starts_with(prefix));
        let is_done = has("_koios/wal/a/") && !replaced.iter().any(|id| has(&id.to_string()));
        is_done.then_some(()).ok_or_else(|| format!("{objects:?}\n{}", nodes[0].log()))
    })
    .await;
    drop(nodes);
    specs.iter().for_each(|spec| std::fs::remove_dir_all(&spec.dir).unwrap());

    for node in &start_all(&specs).await {
        for (query, want) in [("sum(count_over_time(old[1y]))", 600.0), ("sum_over_time(fresh[1h])", 3.0)] {
            assert_eq!(
                until("the answer is whole", TIMEOUT, async || node.api().number(query, now()).await).await,
                want
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs weed"]
async fn a_cluster_on_seaweedfs() {
    let dir = scratch();
    let server = peers::seaweedfs(dir.path()).await;
    does_what_a_bucket_does(&s3_yaml(server.port, "plain")).await;
    let old = s3_yaml(server.port, "old")
        + "  signature_version2: true\n  list_objects_version: v1\n  put_user_metadata: {team: a}\n";
    transfers_a_block(open(&old, 1).await).await;
    let wrong_key =
        BucketConfig::parse(&old, dir.path(), &|name| (name == S3_SECRET.0).then(|| "wrong".to_owned()));
    assert!(Bucket::open(&wrong_key.unwrap(), BlockId::from_parts(1, 1)).await.is_err());
    compacts_expires_and_survives_all_disks(&s3_yaml(server.port, "nodes"), "").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs rclone"]
async fn a_cluster_on_rclone() {
    let dir = scratch();
    let server = peers::rclone(dir.path()).await;
    let bucket = open(&s3_yaml(server.port, "plain"), 1).await;
    let traits = bucket.test_operations("test").await.unwrap();
    assert!(traits.missing.is_empty() && traits.lacks_conditions, "{traits:?}");
    transfers_a_block(bucket).await;
    compacts_expires_and_survives_all_disks(&s3_yaml(server.port, "nodes"), "only_node: a,").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs rclone"]
async fn a_node_shows_what_its_bucket_lacks_while_it_does() {
    let (store, dir) = (scratch(), scratch());
    let server = peers::rclone(store.path()).await;
    let proxy = StoreProxy::start(server.port).await;
    proxy.set(StoreBehaviour { denies: Some("DELETE /".to_owned()), ..StoreBehaviour::default() });
    let flag = format!("--objstore.config={}", s3_yaml(proxy.port, ""));
    let node = start(&NodeSpec::new("n", dir.path()).arg(flag).without_block_checks());
    let shown = async || {
        let health = node.api().data("/api/v1/cluster", &[]).await?["health"].to_string();
        Ok(["n cannot delete", "s3:DeleteObject", "koios.compact.only_node"]
            .map(|text| health.contains(text)))
    };
    until_equal([true; 3], shown).await;
    proxy.set(StoreBehaviour::default());
    until_equal([false, false, true], shown).await;
    assert_eq!(node.log().matches("n cannot delete").count(), 2, "{}", node.log());
    assert_eq!(open(&s3_yaml(server.port, ""), 1).await.list("_koios/doctor").await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs rclone"]
async fn a_denied_meta_costs_only_its_block() {
    let (store, blocks, dir) = (scratch(), scratch(), scratch());
    let server = peers::rclone(store.path()).await;
    crate::slow_store::upload(blocks.path(), &s3_yaml(server.port, ""), 2, 1).await;
    let first = open(&s3_yaml(server.port, ""), 1).await.list_blocks().await.unwrap()[0];
    let proxy = StoreProxy::start(server.port).await;
    proxy.set(StoreBehaviour { denies: Some(format!("{first}/meta.json")), ..StoreBehaviour::default() });
    let flag = format!("--objstore.config={}", s3_yaml(proxy.port, ""));
    let node = start(&NodeSpec::new("n", dir.path()).arg(flag).without_block_checks());
    crate::hanging_disk::health_says(&node, &format!("block {first} cannot be read"), true).await;
    assert_eq!(node.api().metric("koios_bucket_blocks").await, Ok(1.0));
}
