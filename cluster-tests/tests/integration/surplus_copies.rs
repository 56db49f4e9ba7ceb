//! Nodes with their own buckets keep three copies of a pushed sample: a lost disk adds none, and surplus ones go.

use std::path::Path;
use std::time::Duration;

use koios_block::{BlockMeta, list_blocks};
use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::{Node, NodeSpec, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(120);
const SERIES: u64 = 200;
/// The samples that are counted are this old, milliseconds.
const AGE_MS: i64 = 600_000;

async fn push(node: &Node, name: &str, t: i64) {
    let one = |n: u64| series(&[("__name__", name), ("n", &n.to_string())], &[(t, 1.0)]);
    until("the write", TIMEOUT, || async {
        let reply = Push::v1((0..SERIES).map(one).collect()).to(node.spec.http()).await?;
        if reply.status == 204 { Ok(()) } else { Err(reply.body) }
    })
    .await;
}

/// Number of samples in the blocks with the time `t` that no other block replaces.
fn samples_on_disk(node: &Node, t: i64) -> u64 {
    let blocks = list_blocks(&node.spec.dir.join("bucket")).unwrap_or_default();
    let metas: Vec<BlockMeta> = blocks.iter().filter_map(|b| BlockMeta::read(&b.path).ok()).collect();
    let counts = |m: &&BlockMeta| m.overlaps(t, t) && !metas.iter().any(|other| other.supersedes(m));
    metas.iter().filter(counts).map(|m| m.stats.num_samples).sum()
}

async fn settle(nodes: &[Node]) {
    for api in nodes.iter().map(Node::api) {
        until("all are ready", TIMEOUT, || api.all_ready(nodes.len())).await;
    }
    for api in nodes.iter().map(Node::api) {
        until("everything has two copies", TIMEOUT, || api.has_two_copies()).await;
    }
}

fn spec(name: &str, dir: &Path) -> NodeSpec {
    // Files of replaced blocks are kept for as long as a query may take.
    let spec = NodeSpec::new(name, dir).config(&dir.join("koios.yml")).arg("--query.timeout=5s");
    // The checker expects that the samples of a block stay in its bucket.
    spec.without_block_checks()
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_of_a_head_go_when_three_other_nodes_have_the_series() {
    let dir = scratch();
    let config = "{scrape_configs: [], koios: {storage: {block_range: 10s, out_of_order_window: 5s}}}";
    std::fs::write(dir.path().join("koios.yml"), config).expect("configuration");
    let first = spec("n0", dir.path());
    let mut nodes = vec![first.start()];
    nodes.extend((1..5).map(|n| spec(&format!("n{n}"), dir.path()).join(&first).start()));
    for api in nodes.iter().map(Node::api) {
        until("all are ready", TIMEOUT, || api.all_ready(5)).await;
    }
    let t = ms() - AGE_MS;
    push(&nodes[0], "orders", t).await;
    // The samples are still in the heads, which are copied whole when a disk is lost.
    nodes[4].kill();
    std::fs::remove_dir_all(&nodes[4].spec.dir).expect("its disk");
    nodes[4] = nodes[4].spec.start();
    let total = |nodes: &[Node]| nodes.iter().map(|node| samples_on_disk(node, t)).sum::<u64>();
    until("the heads are copied", TIMEOUT, || async {
        (total(&nodes) > 0).then_some(()).ok_or_else(String::new)
    })
    .await;
    settle(&nodes).await;
    // Later samples let the nodes cut their heads.
    push(&nodes[0], "later", ms()).await;
    until("surplus copies are removed", TIMEOUT, || async {
        let has_removed = nodes.iter().any(|node| node.log().contains("have enough copies"));
        let samples = total(&nodes);
        let is_done = has_removed && (2 * SERIES..=SERIES * 31 / 10).contains(&samples);
        if is_done { Ok(()) } else { Err(format!("{samples} samples")) }
    })
    .await;
    nodes[1].kill();
    let found = nodes[0].api().number("sum(count_over_time(orders[5m]))", t as f64 / 1000.0 + 1.0).await;
    assert_eq!(found, Ok(SERIES as f64));
}
