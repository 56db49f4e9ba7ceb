//! Buckets that are away when a node starts, that come later, or that are replaced.
//!
//! A node starts with what there is. It never takes an empty directory for the bucket that it knows, and
//! answers from the buckets that it used before until their blocks are in the current one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::peers::{S3_SECRET, s3_yaml};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::{Node, NodeSpec, binary, free_ports, peers, scratch, until};
use koios_testing::require;

const TIMEOUT: Duration = Duration::from_secs(40);

/// A node that scrapes nothing.
fn spec(root: &Path) -> NodeSpec {
    let config = root.join("koios.yml");
    std::fs::write(&config, "scrape_configs: []\n").expect("configuration");
    // The block checks expect the bucket to stay where it is.
    NodeSpec::new("n", root).config(&config).without_block_checks()
}

/// The node with this bucket configuration.
fn with_bucket(spec: &NodeSpec, yaml: &str) -> NodeSpec {
    let file = spec.dir.with_extension("yml");
    std::fs::write(&file, yaml).expect("bucket configuration");
    spec.clone().arg(format!("--objstore.config-file={}", file.display()))
}

fn directory(dir: &Path) -> String {
    format!("type: FILESYSTEM\nconfig: {{directory: {}}}\n", dir.display())
}

async fn push(node: &Node, name: &str) {
    let pushed = Push::v1(vec![named(name, &[(ms(), 1.0)])]).to(node.spec.http()).await.expect("an answer");
    assert_eq!(pushed.status, 204, "{}", pushed.body);
}

async fn stop(mut node: Node) {
    node.terminate();
    assert!(node.wait(TIMEOUT).is_some_and(|s| s.success()), "{}", node.log());
}

/// The one sample of each name is found, without a warning.
async fn has(node: &Node, names: &[&str]) {
    for name in names {
        until(&format!("{name} is complete"), TIMEOUT, || async {
            let n = node.api().number(&format!("count_over_time({name}[1h])"), now() + 1.0).await?;
            if n == 1.0 { Ok(()) } else { Err(format!("{n} samples")) }
        })
        .await;
    }
}

/// Recent data is answered, whatever is missing before it, once series with a long interval have had their turn.
async fn has_now(node: &Node, name: &str) {
    let api = node.api();
    until("recent data is complete", TIMEOUT, || api.number(name, now() + 150.0)).await;
}

async fn status(node: &Node) -> String {
    node.api().get("/cluster", &[]).await.expect("the status page").1
}

/// Number of blocks that were cut from a head. Whether they are compacted by now depends on the time of day.
fn blocks(dir: &Path) -> usize {
    let entries = koios_block::list_blocks(dir).unwrap_or_default();
    let metas = entries.iter().filter_map(|e| koios_block::BlockMeta::read(&e.path).ok());
    metas.flat_map(|m| m.compaction.sources).collect::<std::collections::BTreeSet<_>>().len()
}

#[tokio::test]
async fn a_bucket_that_is_not_mounted_is_not_made_anew() {
    let root = scratch();
    let own = spec(root.path());
    let elsewhere = root.path().join("shared");
    for (spec, bucket) in
        [(own.clone(), own.dir.join("bucket")), (with_bucket(&own, &directory(&elsewhere)), elsewhere)]
    {
        let _ = std::fs::remove_dir_all(&spec.dir);
        let node = spec.start();
        node.ready().await;
        push(&node, "before").await;
        stop(node).await;
        let disk = root.path().join("disk");
        std::fs::rename(&bucket, &disk).expect("it goes");
        std::fs::create_dir(&bucket).expect("the mount point");

        let node = spec.start();
        node.ready().await;
        push(&node, "between").await;
        has_now(&node, "between").await;
        let page = status(&node).await;
        assert!(
            page.contains("broken") && page.contains("mounted") && page.contains("bucket accept"),
            "{page}"
        );
        stop(node).await;
        assert_eq!(
            std::fs::read_dir(&bucket).expect("the mount point").count(),
            0,
            "nothing was written there"
        );

        let node = spec.start();
        node.ready().await;
        std::fs::remove_dir(&bucket).expect("empty");
        std::fs::rename(&disk, &bucket).expect("it comes while the node runs");
        has(&node, &["before", "between"]).await;
        until("the node is healthy again", TIMEOUT, || async {
            let page = status(&node).await;
            if page.contains("healthy") { Ok(()) } else { Err(page) }
        })
        .await;
        stop(node).await;
    }
}

#[tokio::test]
async fn a_wrong_prefix_is_no_new_bucket() {
    let root = scratch();
    let (own, shared) = (spec(root.path()), root.path().join("shared"));
    let mut names = Vec::new();
    for (prefix, name) in [("right", "before"), ("wrong", "between"), ("right", "after")] {
        let node = with_bucket(&own, &format!("{}prefix: {prefix}\n", directory(&shared))).start();
        node.ready().await;
        push(&node, name).await;
        names.push(name);
        has(&node, &names).await;
        stop(node).await;
    }
    assert!(!shared.join("wrong").exists(), "nothing was written there");
}

#[tokio::test]
async fn an_operator_accepts_a_new_bucket() {
    let root = scratch();
    let spec = with_bucket(&spec(root.path()), &directory(&root.path().join("shared")));
    let node = spec.start();
    node.ready().await;
    stop(node).await;
    std::fs::remove_dir_all(root.path().join("shared")).expect("lost");
    let accepted = std::process::Command::new(binary::koios())
        .args(["bucket", "accept", &format!("--storage.path={}", spec.dir.display())])
        .status();
    assert!(accepted.expect("koios").success());
    let node = spec.start();
    node.ready().await;
    push(&node, "now").await;
    stop(node).await;
    assert_eq!(blocks(&root.path().join("shared")), 1);
}

#[tokio::test]
async fn what_a_node_kept_comes_with_it_from_bucket_to_bucket() {
    let root = scratch();
    let own = spec(root.path());
    let [a, b] = ["a", "b"].map(|name| root.path().join(name));
    let (own_dir, named) = (own.dir.join("bucket"), |dir: &PathBuf| with_bucket(&own, &directory(dir)));
    let mut names = Vec::new();
    for (name, dir) in [("first", &own_dir), ("second", &a), ("third", &b), ("fourth", &own_dir)] {
        // The configuration is written before each start, because all buckets have the same file.
        let spec = if *dir == own_dir { own.clone() } else { named(dir) };
        let node = spec.start();
        node.ready().await;
        push(&node, name).await;
        names.push(name);
        has(&node, &names).await;
        until("all blocks are in the new bucket", TIMEOUT, || async {
            if blocks(dir) + 1 == names.len() {
                Ok(())
            } else {
                Err(format!("{} blocks\n{}", blocks(dir), status(&node).await))
            }
        })
        .await;
        has(&node, &names).await;
        stop(node).await;
    }
}

#[tokio::test]
#[ignore = "needs moto_server"]
async fn an_object_store_that_is_away_at_the_start_comes_later() {
    require(&["moto_server"]);
    let root = scratch();
    let [port] = free_ports();
    let secret = [(S3_SECRET.0, S3_SECRET.1.to_owned())];
    let spec = with_bucket(&spec(root.path()), &s3_yaml(port, "late"));
    let node = spec.start_with(&secret);
    node.ready().await;
    push(&node, "early").await;
    has_now(&node, "early").await;
    let page = status(&node).await;
    assert!(page.contains("s3://") && page.contains("cannot be read"), "{page}");
    let _store = peers::s3_at(port).await;
    until("the bucket is in use", TIMEOUT, || async {
        let page = status(&node).await;
        if page.contains("healthy") { Ok(()) } else { Err(page) }
    })
    .await;
    stop(node).await;
    let node = spec.start_with(&secret);
    node.ready().await;
    has(&node, &["early"]).await;
}

#[tokio::test]
async fn unfinished_blocks_are_removed_before_anything_is_copied_into_the_bucket() {
    let root = scratch();
    let spec = spec(root.path());
    let unfinished = spec.dir.join("bucket/01MAPAX7T2RCHE8VCRVN2ZHTPS.tmp-for-creation");
    std::fs::create_dir_all(unfinished.join("chunks")).expect("a directory");
    let node = spec.start();
    node.ready().await;
    assert!(!unfinished.exists());
}
