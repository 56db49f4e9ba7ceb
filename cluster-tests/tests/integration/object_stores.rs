//! Buckets in real object stores: an S3 server (moto) and an Azure one (azurite).
//!
//! The same tests for each: exactly one of eight concurrent creates succeeds; lists, ranges, large uploads and
//! deletions work as in a directory; two nodes that share the bucket return each other's blocks in query results, and
//! compact it.

use std::path::Path;
use std::time::Duration;

use koios_block::list_blocks;
use koios_cluster_tests::api::now;
use koios_cluster_tests::peers::{S3_SECRET, s3_yaml};
use koios_cluster_tests::recorded::raw_groups;
use koios_cluster_tests::{NodeSpec, bucket_content, peers, scratch, until};
use koios_model::{BlockId, failpoint};
use koios_objstore::{Bucket, BucketConfig, ObjstoreError, block_transfer};
use koios_testing::require;
use tokio::task::JoinHandle;

const TIMEOUT: Duration = Duration::from_secs(60);

fn azure_yaml(port: u16, prefix: &str) -> String {
    let (account, key) = peers::AZURE_ACCOUNT;
    format!(
        "type: AZURE\nprefix: {prefix}\nconfig:\n  container: koios\n  storage_connection_string: 'DefaultEndpointsProtocol=http;AccountName={account};AccountKey={key};BlobEndpoint=http://127.0.0.1:{port}/{account};'\n"
    )
}

fn id(n: u64) -> BlockId {
    BlockId::from_parts(n, 3)
}

pub async fn open(yaml: &str, fresh: u64) -> Bucket {
    let env = |name: &str| (name == S3_SECRET.0).then(|| S3_SECRET.1.to_owned());
    let config = BucketConfig::parse(yaml, Path::new("."), &env).expect("a good file");
    Bucket::open(&config, id(fresh)).await.expect("the bucket opens")
}

async fn joined<T: 'static>(tasks: impl Iterator<Item = JoinHandle<T>>) -> Vec<T> {
    let (tasks, mut ends): (Vec<_>, Vec<T>) = (tasks.collect(), Vec::new());
    for task in tasks {
        ends.push(task.await.expect("no panic"));
    }
    ends
}

pub async fn does_what_a_bucket_does(yaml: &str) {
    let bucket = open(yaml, 1).await;
    assert!(bucket.is_conditional() && bucket.local_root().is_none());
    assert_eq!(open(yaml, 2).await.id(), bucket.id(), "who opens it later finds the same bucket");

    let tries = (0..8u8).map(|n| {
        let bucket = bucket.clone();
        tokio::spawn(async move { bucket.create_if_absent("_koios/once", vec![n]).await })
    });
    let tries = joined(tries).await;
    let won: Vec<u8> = (0..8u8).filter(|n| tries[usize::from(*n)].is_ok()).collect();
    assert_eq!(won.len(), 1, "{tries:?}");
    assert_eq!(bucket.get("_koios/once").await.expect("it is there"), won);
    assert!(matches!(bucket.create_if_absent("_koios/once", vec![99]).await, Err(ObjstoreError::Exists(_))));
    transfers_a_block(bucket).await;
}

pub async fn transfers_a_block(bucket: Bucket) {
    let dir = scratch();
    let block = dir.path().join("block");
    std::fs::create_dir_all(block.join("chunks")).expect("directory");
    let big: Vec<u8> = (0..9_500_000u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    std::fs::write(block.join("chunks/000001"), &big).expect("file");
    std::fs::write(block.join("index"), b"index").expect("file");
    std::fs::write(block.join("meta.json"), b"{}").expect("file");
    block_transfer::upload_block(&bucket, &block, id(5)).await.expect("uploaded in parts");
    assert_eq!(bucket.list_blocks().await.expect("list"), [id(5)]);
    let chunks = format!("{}/chunks/000001", id(5));
    assert_eq!(
        bucket.get_range(&chunks, 8_388_600..8_388_700).await.expect("range"),
        big[8_388_600..8_388_700]
    );
    assert!(bucket.get_range(&chunks, 9_499_990..9_500_010).await.is_err(), "past the end");
    let back = block_transfer::fetch_block(&bucket, dir.path(), id(5)).await.expect("fetched");
    assert!(std::fs::read(back.join("chunks/000001")).expect("file") == big);
    block_transfer::delete_block(&bucket, id(5)).await.expect("removed");
    assert!(bucket.list(&id(5).to_string()).await.expect("list").is_empty());
    assert!(matches!(bucket.get(&chunks).await, Err(ObjstoreError::NotFound(_))));
    bucket.delete(&chunks).await.expect("what is gone may be removed again");
}

/// Samples are pushed to one node, which is then drained. Another node returns them from the bucket.
async fn two_nodes_share_it(yaml: &str) {
    let dir = scratch();
    let file = dir.path().join("bucket.yml");
    std::fs::write(&file, yaml).expect("file");
    let flag = format!("--objstore.config-file={}", file.display());
    let secret = [(S3_SECRET.0, S3_SECRET.1.to_owned())];
    let first = NodeSpec::new("first", dir.path()).arg(&flag);
    let second = NodeSpec::new("second", dir.path()).arg(&flag).arg("--roles=query,store");
    let mut one = first.start_with(&secret);
    one.ready().await;
    let counted = format!("sum(count_over_time(up{{instance=\"{}\"}}[5m]))", first.http());
    let least =
        until("it scraped itself", TIMEOUT, || async { one.api().number(&counted, now()).await }).await;
    one.terminate();
    assert!(one.wait(TIMEOUT).is_some_and(|s| s.success()), "{}", one.log());

    let two = second.start_with(&secret);
    two.ready().await;
    until("the second answers from the bucket", TIMEOUT, || async {
        let got = two.api().number(&counted, now()).await?;
        if got >= least { Ok(()) } else { Err(format!("{got} of {least}")) }
    })
    .await;
}

/// Blocks are compacted in the store itself: read by ranges and uploaded while they are written. The first node is
/// stopped in the middle, and another one repeats the merge and deletes the remains.
async fn is_compacted(yaml: &str) {
    let dir = scratch();
    raw_groups(dir.path(), 1, 9);
    let before = bucket_content::read(&dir.path().join("bucket")).expect("sound blocks");
    let bucket = open(yaml, 7).await;
    for block in list_blocks(&dir.path().join("bucket")).expect("a directory") {
        block_transfer::upload_block(&bucket, &block.path, block.id).await.expect("uploaded");
    }
    let (config, store) = (dir.path().join("koios.yml"), dir.path().join("bucket.yml"));
    std::fs::write(&store, yaml).expect("file");
    let text = "scrape_configs: []\nkoios:\n  compact: {include_thanos_blocks: true, lease: 1s, consistency_delay: 0s, delete_delay: 0s, segment_size: 16KiB, partial_upload_delete_delay: 10s}\n";
    std::fs::write(&config, text).expect("file");
    let spec = |name: &str| {
        let flag = format!("--objstore.config-file={}", store.display());
        NodeSpec::new(name, dir.path()).config(&config).arg(flag)
    };
    let secret = (S3_SECRET.0, S3_SECRET.1.to_owned());
    let crash = (failpoint::VARIABLE, "compaction segment uploaded:2".to_owned());
    let mut first = spec("first").start_with(&[secret.clone(), crash]);
    assert!(first.wait(TIMEOUT).is_some(), "{}", first.log());
    let second = spec("second").start_with(&[secret]);
    second.ready().await;
    until("sources are gone", TIMEOUT, || async {
        let jobs = second.api().data("/api/v1/cluster/compactions", &[]).await?["compactions"].clone();
        let left = bucket.list_blocks().await.map_err(|e| e.to_string())?.len();
        let whole = bucket.blocks_with_files(&["meta.json"]).await.map_err(|e| e.to_string())?.len();
        let is_done = jobs == serde_json::json!([]) && left < 9 && whole == left;
        if is_done { Ok(()) } else { Err(format!("{whole} of {left} blocks are whole, {jobs}")) }
    })
    .await;
    let after = dir.path().join("after");
    // The node may still be deleting the last sources.
    until("all blocks are fetched", TIMEOUT, || async {
        let _ = std::fs::remove_dir_all(&after);
        for id in bucket.list_blocks().await.map_err(|e| e.to_string())? {
            block_transfer::fetch_block(&bucket, &after, id).await.map_err(|e| e.to_string())?;
        }
        Ok(())
    })
    .await;
    assert!(bucket_content::read(&after).expect("sound blocks") == before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ../shared, moto_server, a debug build"]
async fn a_bucket_in_s3() {
    require(&["moto_server"]);
    let server = peers::s3().await;
    does_what_a_bucket_does(&s3_yaml(server.port, "")).await;
    does_what_a_bucket_does(&s3_yaml(server.port, "a/b")).await;
    two_nodes_share_it(&s3_yaml(server.port, "nodes")).await;
    is_compacted(&s3_yaml(server.port, "raw")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ../shared, azurite-blob, python3, a debug build"]
async fn a_bucket_in_azure() {
    require(&["azurite-blob"]);
    let dir = scratch();
    let server = peers::azure(dir.path()).await;
    does_what_a_bucket_does(&azure_yaml(server.port, "")).await;
    two_nodes_share_it(&azure_yaml(server.port, "nodes")).await;
    is_compacted(&azure_yaml(server.port, "raw")).await;
}
