//! Senders return after a long time, and deliver what they have kept.

use koios_cluster_tests::netns::lab;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, scratch};

const MINUTE: i64 = 60_000;

/// Tries again while a block is written, as senders do.
async fn send(node: &Node, name: &str, t: i64) {
    until_equal(204, async || {
        Ok(Push::v1(vec![named(name, &[(t, 1.0)])]).to(node.spec.http()).await?.status)
    })
    .await;
}

#[tokio::test]
async fn a_backlog_is_stored_also_for_times_that_are_in_blocks_and_in_the_cache() {
    let root = scratch();
    let file = root.path().join("koios.yml");
    std::fs::write(&file, "koios: {storage: {block_range: 4m}}").unwrap();
    let mut node = NodeSpec::new("a", root.path()).config(&file).start();
    node.ready().await;
    let begun = (ms() - 47 * 60 * MINUTE) / MINUTE * MINUTE;
    let counts = async |node: &Node, count: usize| {
        let (start, end) = ((begun / 1000 + 600).to_string(), (begun / 1000 + 660).to_string());
        let query = "sum(count_over_time(first[1h])) + (sum(count_over_time(second[1h])) or vector(0))";
        let params = [("query", query), ("start", &start), ("end", &end), ("step", "60")];
        let data = node.api().data("/api/v1/query_range", &params).await.unwrap();
        assert_eq!(data["result"][0]["values"][1][1], count.to_string(), "{data}");
    };
    send(&node, "present", ms()).await;
    for minute in 0..6 {
        send(&node, "first", begun + minute * MINUTE).await;
    }
    counts(&node, 6).await;
    until_equal(true, async || Ok(node.log().contains("head written to a block"))).await;
    counts(&node, 6).await;
    for minute in 0..3 {
        send(&node, "second", begun + minute * MINUTE).await;
    }
    counts(&node, 9).await;

    node.kill();
    let mut node = node.spec.start();
    node.ready().await;
    counts(&node, 9).await;
    node.terminate();
    node.wait(lab::TIMEOUT).expect("it stops");
    let node = node.spec.start();
    send(&node, "present", ms()).await;
    send(&node, "second", begun + 3 * MINUTE).await;
    counts(&node, 10).await;
    // Each shard of the head counts from its own newest sample.
    for number in 0..64 {
        send(&node, &format!("present_{number}"), ms()).await;
    }
    let older =
        Push::v1(vec![named("third", &[(begun - 120 * MINUTE, 1.0)])]).to(node.spec.http()).await.unwrap();
    assert!(older.body.contains("too old"), "{older:?}");
}
