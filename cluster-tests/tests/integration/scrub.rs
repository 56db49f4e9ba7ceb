//! The scrub finds a damaged block without a query, and a cluster replaces it.

use std::path::PathBuf;

use koios_cluster_tests::api::now;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Node, NodeSpec, scratch};

use super::cluster_settings::{page_says, write_history};

/// Flips a bit in the last chunk of the node's only block. Returns the file and its sound content.
fn damage(spec: &NodeSpec) -> (PathBuf, Vec<u8>) {
    let block = koios_block::list_blocks(&spec.dir.join("bucket")).unwrap().remove(0);
    let segment = block.path.join("chunks/000001");
    let sound = std::fs::read(&segment).unwrap();
    let mut bytes = sound.clone();
    bytes[sound.len() - 6] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    (segment, sound)
}

/// A damaged block is set aside only if the ledger says that it had a copy. That is saved after the node says so.
async fn comparison_is_saved(spec: &NodeSpec) {
    let ledger = spec.dir.join("cluster/ledger.jsonl");
    until_equal(true, async || {
        Ok(std::fs::read_to_string(&ledger).unwrap_or_default().contains("\"Compared\""))
    })
    .await;
}

#[tokio::test]
async fn a_damaged_block_is_reported_until_it_has_a_replacement() {
    let dir = scratch();
    // Without a file the nodes would scrape themselves, and have further blocks.
    let file = dir.path().join("empty.yml");
    std::fs::write(&file, "{}").unwrap();
    let first = NodeSpec::new("a", dir.path()).config(&file).without_block_checks();
    write_history(&first, &[5]);
    let (segment, sound) = damage(&first);
    let mut a = first.start();
    page_says(&a, "is corrupted").await;
    assert_eq!(a.api().metric("koios_bucket_blocks_damaged").await, Ok(1.0));
    a.kill();
    std::fs::write(&segment, &sound).unwrap();

    let (mut a, mut b) = (first.start(), NodeSpec::new("b", dir.path()).join(&first).start());
    b.ready().await;
    until_equal(1.0, async || b.api().metric("koios_bucket_blocks").await).await;
    until_equal((), async || a.api().has_two_copies().await).await;
    comparison_is_saved(&first).await;
    a.kill();
    damage(&first);
    let a = first.start();
    until_equal(1, async || Ok(std::fs::read_dir(first.dir.join("quarantine")).map_or(0, Iterator::count)))
        .await;
    until_equal(Some(sound), async || Ok(std::fs::read(&segment).ok())).await;
    until_equal(0.0, async || a.api().metric("koios_bucket_blocks_damaged").await).await;
    page_says(&a, "healthy").await;
    // The sender counts as the only holder until its copy is confirmed, and the receiver must hear of that.
    for node in [&b, &a] {
        until_equal((), async || node.api().has_two_copies().await).await;
    }
    b.kill();
    until_equal(7.0, async || a.api().number("last_over_time(orders[1d])", now() - 3600.0).await).await;
}

#[tokio::test]
async fn a_damaged_block_stays_if_its_copy_was_lost_with_a_disk() {
    let dir = scratch();
    let file = dir.path().join("empty.yml");
    std::fs::write(&file, "{}").unwrap();
    let spec = |name| NodeSpec::new(name, dir.path()).config(&file).without_block_checks();
    let first = spec("a");
    write_history(&first, &[5]);
    let (a, mut b) = (first.start(), spec("b").join(&first).start());
    until_equal(1.0, async || b.api().metric("koios_bucket_blocks").await).await;
    until_equal((), async || a.api().has_two_copies().await).await;
    b.kill();
    std::fs::remove_dir_all(&b.spec.dir).unwrap();
    damage(&first);
    let _b = b.spec.start();
    page_says(&a, "is corrupted").await;
    // The repair ends with the damaged block as the only data with one copy.
    let block = koios_block::list_blocks(&first.dir.join("bucket")).unwrap().remove(0);
    let block = koios_block::Block::open(&block.path).unwrap().meta().clone();
    let times = serde_json::json!({"from": block.min_time, "until": block.max_time});
    until_equal([vec![times], vec![]], async || {
        let all = a.api().data("/api/v1/cluster/nodes", &[]).await?;
        let ranges =
            |n: usize, list: &str| all["nodes"][n]["head"][list].as_array().cloned().unwrap_or_default();
        Ok(["singleCopyRanges", "lostRanges"].map(|list| [ranges(0, list), ranges(1, list)].concat()))
    })
    .await;
    // The scrubs of both nodes take three rounds of 2 s to agree on a block.
    let end = now() + 10.0;
    while now() < end {
        assert!(!first.dir.join("quarantine").exists());
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    page_says(&a, "is corrupted").await;
    assert!(a.api().has_two_copies().await.is_err());
}

#[tokio::test]
async fn a_block_with_a_damaged_meta_is_missing_until_it_is_replaced_or_given_up() {
    let dir = scratch();
    let file = dir.path().join("empty.yml");
    std::fs::write(&file, "{}").unwrap();
    let spec = |name| NodeSpec::new(name, dir.path()).config(&file).without_block_checks();
    let first = spec("a");
    write_history(&first, &[50, 5]);
    let blocks = koios_block::list_blocks(&first.dir.join("bucket")).unwrap();
    let cut_off = |n: usize| std::fs::write(blocks[n].path.join("meta.json"), "{").unwrap();
    cut_off(0);
    let (mut a, b) = (first.start(), spec("b").join(&first).start());
    page_says(&a, "cannot be read: meta.json").await;
    let count =
        async |api: &Api, range| api.number(&format!("sum(count_over_time(orders[{range}]))"), now()).await;
    for api in [a.api(), b.api()] {
        until_equal((), async || api.all_ready(2).await).await;
        until_equal(1.0, async || count(&api, "1d").await).await;
        let found = count(&api, "3d").await;
        assert!(found.as_ref().is_err_and(|why| why.contains(&blocks[0].id.to_string())), "{found:?}");
    }
    std::fs::write(blocks[0].path.join("deletion-mark.json"), r#"{"version":1,"deletion_time":1}"#).unwrap();
    until_equal(1.0, async || count(&b.api(), "3d").await).await;

    comparison_is_saved(&first).await;
    a.kill();
    cut_off(1);
    let a = first.start();
    until_equal(true, async || Ok(koios_block::Block::open(&blocks[1].path).is_ok())).await;
    until_equal(1.0, async || count(&a.api(), "3d").await).await;
    page_says(&a, "healthy").await;
}

#[tokio::test]
async fn a_damaged_block_is_in_a_snapshot() {
    let dir = scratch();
    let spec = NodeSpec::new("a", dir.path()).arg("--web.enable-admin-api").without_block_checks();
    write_history(&spec, &[5]);
    let (segment, _) = damage(&spec);
    let a = spec.start();
    page_says(&a, "is corrupted").await;
    let (status, body) = a.api().post_form("/api/v1/admin/tsdb/snapshot", "").await.unwrap();
    assert_eq!(status, 200, "{body}");
    let snapshot = std::fs::read_dir(spec.dir.join("snapshots")).unwrap().next().unwrap().unwrap().path();
    assert!(snapshot.join(segment.strip_prefix(spec.dir.join("bucket")).unwrap()).exists());
}

async fn may_not_stop(node: &Node, restart: &str, reason: &str) {
    until_equal((), async || match node.api().get("/-/safe-to-stop", &[("restart", restart)]).await? {
        (409, why) if why.contains(reason) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

/// Damages a file of a block without a copy, and stops its node. The other node must then miss that block.
async fn is_missed_without_its_node(file: &str, stop: fn(&mut Node)) {
    let dir = scratch();
    let spec = NodeSpec::new("a", dir.path()).without_block_checks();
    write_history(&spec, &[50, 5]);
    let block = koios_block::list_blocks(&spec.dir.join("bucket")).unwrap().remove(0);
    std::fs::write(block.path.join(file), "{").unwrap();
    let mut a = spec.start();
    page_says(&a, &block.id.to_string()).await;
    let b = NodeSpec::new("b", dir.path()).join(&spec).start();
    comparison_is_saved(&spec).await;
    until_equal((), async || b.api().all_ready(2).await).await;
    for restart in ["false", "true"] {
        may_not_stop(&a, restart, &format!("block {} cannot be copied", block.id)).await;
    }
    stop(&mut a);
    let found = b.api().vector("last_over_time(orders[1d])", now() - 40.0 * 3600.0).await;
    assert!(found.as_ref().is_err_and(|why| why.contains("may be missing")), "{found:?}");
}

#[tokio::test]
async fn a_damaged_block_is_missed_after_its_node_has_left() {
    is_missed_without_its_node("index", |node| {
        node.terminate();
        node.wait(std::time::Duration::from_secs(120)).expect("the node stops");
        assert!(node.log().contains("no other node has 1 block"), "{}", node.log());
    })
    .await;
}

#[tokio::test]
async fn a_block_with_a_damaged_meta_is_missed_after_its_node_was_killed() {
    is_missed_without_its_node("meta.json", |node| node.kill()).await;
}

#[tokio::test]
async fn a_damaged_block_of_a_former_bucket_is_missed_after_its_node_has_left() {
    let dir = scratch();
    let (spec, store) = (NodeSpec::new("a", dir.path()).without_block_checks(), dir.path().join("store"));
    write_history(&spec, &[5]);
    damage(&spec);
    std::fs::rename(spec.dir.join("bucket"), &store).unwrap();
    let config = serde_json::json!({"type": "FILESYSTEM", "config": {"directory": store}});
    let mut a = spec.clone().arg(format!("--objstore.config={config}")).start();
    page_says(&a, "is corrupted").await;
    a.kill();
    let mut a = spec.start();
    let b = NodeSpec::new("b", dir.path()).join(&spec).start();
    until_equal((), async || b.api().all_ready(2).await).await;
    for restart in ["true", "false"] {
        may_not_stop(&a, restart, "former bucket").await;
    }
    a.terminate();
    a.wait(std::time::Duration::from_secs(120)).expect("the node stops");
    let found = b.api().vector("last_over_time(orders[1d])", now() - 4.0 * 3600.0).await;
    assert!(found.as_ref().is_err_and(|why| why.contains("may be missing")), "{found:?}");
}
