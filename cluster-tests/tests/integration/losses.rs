//! A disk, a file of a block or a bucket is lost. Answers are right, or refused for the time that is missing.

use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::recorded::copy;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, scratch, until};

use super::cluster_settings::{page_says, write_history};

const TIMEOUT: Duration = Duration::from_secs(60);
const HOUR_S: f64 = 3600.0;

fn store_flag(store: &Path) -> String {
    format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}", store.display())
}

/// A node that scrapes nothing, with its bucket in `store` below `root`.
fn with_store(root: &Path, archive_interval: &str) -> NodeSpec {
    let file = root.join("koios.yml");
    std::fs::write(&file, format!("koios: {{storage: {{wal_archive_interval: {archive_interval}}}}}"))
        .unwrap();
    NodeSpec::new("a", root).config(&file).arg(store_flag(&root.join("store")))
}

async fn started(spec: &NodeSpec) -> Node {
    let node = spec.start();
    node.ready().await;
    node
}

async fn push(node: &Node, name: &str) {
    let reply = Push::v1(vec![named(name, &[(ms(), 1.0)])]).to(node.spec.http()).await.unwrap();
    assert_eq!(reply.status, 204, "{}", reply.body);
}

/// Pushes a sample, and waits until the archive says that nothing has followed it.
async fn push_and_pause(node: &Node, name: &str) {
    push(node, name).await;
    node.api().until_archived(TIMEOUT).await;
}

/// The number of samples of the `hours` before `time`, or the refusal.
async fn count(node: &Node, hours: u32, time: f64) -> Result<u32, String> {
    let query = format!(r#"sum(count_over_time({{__name__="orders"}}[{hours}h])) or vector(0)"#);
    let params = [("query", &*query), ("time", &*format!("{time:.3}")), ("partial_response", "false")];
    let data = node.api().uncached().data("/api/v1/query", &params).await?;
    Ok(data["result"][0]["value"][1].as_str().unwrap().parse().unwrap())
}

/// The first count of the last hour that is not refused.
async fn first_answer(node: &Node) -> u32 {
    until("an answer", TIMEOUT, async || count(node, 1, now() + 1.0).await).await
}

fn lose_disk(mut node: Node) {
    node.kill();
    std::fs::remove_dir_all(&node.spec.dir).unwrap();
}

#[tokio::test]
async fn a_disk_from_an_earlier_copy_gets_the_rest_from_the_wal_archive() {
    let dir = scratch();
    let (spec, snapshot) = (with_store(dir.path(), "200ms"), dir.path().join("snapshot"));
    let node = started(&spec).await;
    push_and_pause(&node, "orders").await;
    node.signal("-STOP");
    copy(&spec.dir, &snapshot);
    node.signal("-CONT");
    push_and_pause(&node, "orders").await;
    lose_disk(node);

    std::fs::rename(&snapshot, &spec.dir).unwrap();
    let node = started(&spec).await;
    assert_eq!(first_answer(&node).await, 2);
    push_and_pause(&node, "orders").await;
    lose_disk(node);
    assert_eq!(first_answer(&started(&spec).await).await, 3, "the restored disk has an archive of its own");
}

#[tokio::test]
async fn pushes_after_the_last_archived_object_are_missing_until_the_loss_is_accepted() {
    let dir = scratch();
    let spec = with_store(dir.path(), "5m").arg("--web.enable-lifecycle");
    let node = started(&spec).await;
    push(&node, "orders").await;
    let api = node.api();
    until_equal(true, async || Ok(api.metric("koios_wal_archived_bytes_total").await? > 0.0)).await;
    push(&node, "other").await;
    lose_disk(node);

    let mut node = started(&spec).await;
    until_equal(1.0, async || api.metric("koios_wal_recoveries_total").await).await;
    node.kill();
    let node = started(&spec).await;
    let refusal = count(&node, 1, now()).await.unwrap_err();
    assert!(refusal.contains("koios cluster forget a --lost-data"), "{refusal}");
    assert_eq!(count(&node, 1, now() - HOUR_S).await, Ok(0), "earlier times are complete");
    page_says(&node, "a lost a part of its data").await;
    assert_eq!(api.post_form("/api/v1/cluster/forget_loss?name=a", "").await.unwrap().0, 200);
    assert_eq!(first_answer(&node).await, 1);
    page_says(&node, "healthy").await;
}

#[tokio::test]
async fn a_restart_without_the_bucket_misses_only_the_times_of_its_blocks() {
    let dir = scratch();
    let (spec, store) = (with_store(dir.path(), "200ms"), dir.path().join("store"));
    write_history(&spec, &[30]);
    std::fs::rename(spec.dir.join("bucket"), &store).unwrap();
    let mut node = started(&spec).await;
    push(&node, "orders").await;
    assert_eq!(count(&node, 48, now() + 1.0).await, Ok(2));
    node.kill();
    std::fs::rename(&store, dir.path().join("away")).unwrap();
    let node = started(&spec).await;
    assert_eq!(count(&node, 24, now() + 1.0).await, Ok(1));
    assert!(count(&node, 48, now() + 1.0).await.is_err_and(|why| why.contains("missing")));
}

#[tokio::test]
async fn a_block_gets_back_the_meta_and_the_tombstones_that_it_has_lost() {
    let dir = scratch();
    let spec = NodeSpec::new("a", dir.path()).arg("--web.enable-admin-api").without_block_checks();
    write_history(&spec, &[50, 5]);
    let blocks = koios_block::list_blocks(&spec.dir.join("bucket")).unwrap();
    let mut node = started(&spec).await;
    // Compaction would apply the tombstones.
    std::fs::write(blocks[0].path.join("no-compact-mark.json"), r#"{"version":1,"reason":"manual"}"#)
        .unwrap();
    let deletion = format!("match[]=orders&end={:.0}", now() - 24.0 * HOUR_S);
    assert_eq!(node.api().post_form("/api/v1/admin/tsdb/delete_series", &deletion).await.unwrap().0, 204);
    node.kill();
    for file in [blocks[0].path.join("tombstones"), blocks[1].path.join("meta.json")] {
        std::fs::remove_file(file).unwrap();
    }
    let node = started(&spec).await;
    assert_eq!(count(&node, 24, now()).await, Ok(1), "the sample of the block without meta.json");
    assert_eq!(count(&node, 48, now() - 24.0 * HOUR_S).await, Ok(0), "the deleted sample");
    assert!(koios_block::Block::open(&blocks[1].path).is_ok());
}

#[tokio::test]
async fn old_blocks_of_a_removed_store_are_missed_after_their_last_reader_has_left() {
    let dir = scratch();
    let (spec, store) = (NodeSpec::new("a", dir.path()).without_block_checks(), dir.path().join("store"));
    write_history(&spec, &[40 * 24]);
    std::fs::rename(spec.dir.join("bucket"), &store).unwrap();
    started(&spec.clone().arg(store_flag(&store))).await.kill();
    let (mut a, b) = (spec.start(), NodeSpec::new("b", dir.path()).join(&spec).start());
    page_says(&a, "only this node can read 1 block in its former bucket").await;
    let then = now() - 39.0 * 24.0 * HOUR_S;
    until_equal(1, async || count(&b, 48, then).await).await;
    assert_eq!(a.api().get("/-/safe-to-stop", &[]).await.unwrap().0, 409);
    a.terminate();
    a.wait(2 * TIMEOUT).expect("the node stops");
    assert!(count(&b, 48, then).await.is_err_and(|why| why.contains("missing")));
}

#[tokio::test]
async fn the_history_of_a_single_node_waits_for_no_copy() {
    let dir = scratch();
    let spec = NodeSpec::new("a", dir.path()).without_block_checks();
    write_history(&spec, &[5]);
    let node = started(&spec).await;
    assert_eq!(count(&node, 6, now()).await, Ok(1));
    page_says(&node, "the only node is ready").await;
}

#[tokio::test]
async fn a_node_that_was_away_misses_what_its_only_peer_may_have_confirmed() {
    let dir = scratch();
    let mut a = started(&NodeSpec::new("a", dir.path())).await;
    let mut b = started(&NodeSpec::new("b", dir.path()).join(&a.spec)).await;
    for api in [a.api(), b.api()] {
        until("everything has two copies", TIMEOUT, || api.has_two_copies()).await;
    }
    a.kill();
    push(&b, "orders").await;
    b.kill();
    let a = started(&a.spec).await;
    assert!(count(&a, 1, now()).await.is_err_and(|why| why.contains("koios cluster forget b")));
    assert_eq!(Push::v1(vec![named("m", &[(ms(), 1.0)])]).to(a.spec.http()).await.unwrap().status, 503);
    let _b = started(&b.spec).await;
    assert_eq!(first_answer(&a).await, 1);
}
