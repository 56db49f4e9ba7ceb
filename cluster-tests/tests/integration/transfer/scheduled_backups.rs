//! Backups that a cluster takes by itself, and those of a cluster that has lost data.

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, scratch, until};

use super::*;

const LAST: &str = "koios_backup_last_success_timestamp_seconds";

async fn has_backup_after(node: &Node, time: f64) {
    until_equal(true, async || Ok(node.api().metric(LAST).await? > time)).await;
}

async fn shows(node: &Node, words: &str) {
    until(words, TIMEOUT, || async {
        let page = node.api().get("/cluster", &[]).await?.1;
        if page.contains(words) { Ok(()) } else { Err(page) }
    })
    .await;
}

#[tokio::test]
async fn one_node_takes_them_and_another_when_it_dies() {
    let root = scratch();
    let (dir, config) = (root.path(), "koios: {backup: {directory: backups, interval: 2s, keep: 2}}");
    let without_admin_api = |name: &str| {
        let mut spec = spec(name, dir, config).without_block_checks();
        spec.args.retain(|arg| !arg.contains("admin-api"));
        spec
    };
    let first = without_admin_api("n0");
    let mut nodes = vec![
        first.start(),
        without_admin_api("n1").join(&first).start(),
        without_admin_api("n2").join(&first).start(),
    ];
    all_ready(&nodes).await;
    assert_eq!(Push::v1(vec![named("orders", &[(ms(), 1.0)])]).to(first.http()).await.unwrap().status, 204);
    let written = now();
    for node in &nodes {
        has_backup_after(node, written).await;
        shows(node, "the last complete backup is of").await;
        until("two copies", TIMEOUT, || async { node.api().has_two_copies().await }).await;
    }
    let last_line =
        |node: &Node| node.log().lines().rfind(|line| line.contains("backup complete")).map(str::to_owned);
    let worker = (0..3).max_by_key(|at| last_line(&nodes[*at])).unwrap();
    nodes.remove(worker);
    let killed = now();
    has_backup_after(&nodes[0], killed + 2.0).await;
    drop(nodes);
    let list = run(dir, "restore backups --list", 0);
    let last = list.lines().rfind(|line| line.contains("  complete")).unwrap().split(' ').next().unwrap();
    assert_has(
        &run(dir, &format!("restore backups --backup={last} --output=trial"), 0),
        &["1 block restored"],
    );
}

#[tokio::test]
async fn a_place_that_cannot_be_written_is_shown() {
    let root = scratch();
    std::fs::write(root.path().join("backups"), "a file").unwrap();
    let node = spec("n", root.path(), "koios: {backup: {directory: backups, interval: 1s}}").start();
    node.ready().await;
    shows(&node, "the last backup is not complete").await;
    assert_eq!(node.api().metric(LAST).await, Ok(0.0));
    std::fs::remove_file(root.path().join("backups")).unwrap();
    has_backup_after(&node, 0.0).await;
}

#[tokio::test]
async fn the_backup_with_lost_samples_stays_until_they_are_restored() {
    let root = scratch();
    let (dir, old_s) = (root.path(), now() as i64 - 30_000);
    let spec = spec("n", dir, "").without_block_checks();
    let (node, url) = (spec.start(), format!("--url={}", spec.http()));
    node.ready().await;
    std::fs::write(dir.join("orders.om"), format!("orders 1 {old_s}\n# EOF\n")).unwrap();
    run(dir, &format!("import orders.om {url}"), 0);
    let backup = format!("backup backups --keep=1 {url}");
    run(dir, &backup, 0);
    let first = run(dir, "restore backups --list", 0);
    drop(node);
    // Nothing records this loss.
    koios_block::list_blocks(&spec.dir.join("bucket"))
        .unwrap()
        .iter()
        .for_each(|block| std::fs::remove_dir_all(&block.path).unwrap());
    let node = spec.start();
    node.ready().await;
    let said = until("a complete backup", TIMEOUT, || async {
        node.api().post_form("/api/v1/cluster/forget_loss", "name=n").await?;
        let output = command(dir, &backup).output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    })
    .await;
    assert_has(&said, &["stays, because the cluster lacks samples"]);
    run(dir, &format!("restore backups --backup={} {url}", first.split(' ').next().unwrap()), 0);
    run(dir, &backup, 0);
    assert_eq!(run(dir, "restore backups --list", 0).lines().count(), 1);
}
