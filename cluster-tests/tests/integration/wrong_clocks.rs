//! A node whose clock is corrected goes on, and nodes that get other names keep their place. `retention/mistakes.rs` has
//! wrong clocks in a cluster.

use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::lab;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, scratch};

/// A node that scrapes itself each second, and whose clock has the offset in the file `offset`.
fn start(dir: &Path) -> Node {
    let spec = NodeSpec::new("n", dir).without_block_checks();
    let job =
        format!("{{job_name: own, scrape_interval: 1s, static_configs: [{{targets: ['{}']}}]}}", spec.http());
    std::fs::write(dir.join("koios.yml"), format!("scrape_configs: [{job}]")).unwrap();
    spec.config(&dir.join("koios.yml")).start_with(&[
        ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1".to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", dir.join("offset").display().to_string()),
        ("FAKETIME_CACHE_DURATION", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ])
}

async fn scrapes_at(node: &Node, offset_s: f64) {
    let recent = "count(count_over_time(up{job='own'}[5s]) > 2)";
    until_equal(1.0, async || node.api().number(recent, now() + offset_s).await).await;
}

#[tokio::test]
#[ignore = "needs faketime"]
async fn samples_of_the_present_are_stored_after_a_fast_clock() {
    koios_testing::require(&["faketime"]);
    for is_restarted in [false, true] {
        let dir = scratch();
        std::fs::write(dir.path().join("offset"), "+8h\n").unwrap();
        let mut node = start(dir.path());
        scrapes_at(&node, 8.0 * 3600.0).await;
        if is_restarted {
            node.terminate();
            node.wait(lab::TIMEOUT).expect("it stops");
        }
        koios_model::atomic_file::write(&dir.path().join("offset"), b"+0h\n").unwrap();
        if is_restarted {
            node = node.spec.start();
        }
        scrapes_at(&node, 0.0).await;
        let pushed = ms();
        assert_eq!(
            Push::v1(vec![named("orders", &[(pushed, 7.0)])]).to(node.spec.http()).await.unwrap().status,
            204
        );

        node.kill();
        let node = node.spec.start();
        until_equal(7.0, async || node.api().number("orders", pushed as f64 / 1000.0).await).await;
    }
}

#[tokio::test]
async fn a_node_keeps_the_name_by_which_its_peers_know_its_data() {
    let dir = scratch();
    let first = NodeSpec::new("a", dir.path());
    let mut nodes = vec![first.start(), NodeSpec::new("b", dir.path()).join(&first).start()];
    lab::all_ready(&nodes).await;
    nodes[1].terminate();
    nodes[1].wait(Duration::from_secs(60)).expect("it stops");
    let mut renamed = nodes[1].spec.clone();
    renamed.name = "b.example.org".to_owned();
    nodes[1] = renamed.start();
    lab::all_ready(&nodes).await;
    assert_eq!(Vec::from_iter(nodes[0].api().nodes().await.unwrap().into_keys()), ["a", "b"]);
    assert!(nodes[1].log().contains("keeps its earlier name"));
}
