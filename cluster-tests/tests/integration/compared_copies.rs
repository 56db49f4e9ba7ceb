//! Nodes compare what they hold and copy what differs, however it came to differ, and no more than that. Afterwards a
//! node can be lost without a warning.

use std::path::Path;
use std::time::Duration;

use koios_block::{BlockMeta, list_blocks};
use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::test_blocks::write_block_at;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Exporter, Node, NodeSpec, scratch, until};
use koios_model::{Labels, SampleColumns};

const TIMEOUT: Duration = Duration::from_secs(120);
const SERIES: u64 = 200;
/// The pushed and the imported samples are this old, milliseconds.
const AGE_MS: i64 = 600_000;

async fn push(node: &Node, name: &str, t: i64) {
    let one = |n: u64| series(&[("__name__", name), ("n", &n.to_string())], &[(t, 1.0)]);
    until("the write", TIMEOUT, || async {
        let reply = Push::v1((0..SERIES).map(one).collect()).to(node.spec.http()).await?;
        if reply.status == 204 { Ok(()) } else { Err(reply.body) }
    })
    .await;
}

/// The blocks with the time `t` that no other block replaces.
fn blocks_on_disk(node: &Node, t: i64) -> Vec<BlockMeta> {
    let blocks = list_blocks(&node.spec.dir.join("bucket")).unwrap_or_default();
    let metas: Vec<BlockMeta> = blocks.iter().filter_map(|b| BlockMeta::read(&b.path).ok()).collect();
    let counts = |m: &&BlockMeta| m.overlaps(t, t) && !metas.iter().any(|other| other.supersedes(m));
    metas.iter().filter(counts).cloned().collect()
}

async fn settle(nodes: &[Node]) {
    for api in nodes.iter().map(Node::api) {
        until("all are ready", TIMEOUT, || api.all_ready(nodes.len())).await;
    }
    for api in nodes.iter().map(Node::api) {
        until("everything has two copies", TIMEOUT, || api.has_two_copies()).await;
    }
}

/// Nodes that each have a directory of their own for this configuration.
fn specs(dir: &Path, count: usize, config: &str) -> Vec<NodeSpec> {
    let spec = |n: usize| {
        let file = dir.join(format!("config{n}/koios.yml"));
        std::fs::create_dir(file.parent().expect("a directory")).expect("a directory");
        std::fs::write(&file, config).expect("configuration");
        // The checker expects that the samples of a block stay in its bucket.
        NodeSpec::new(&format!("n{n}"), dir).config(&file).without_block_checks()
    };
    let first = spec(0);
    [first.clone()].into_iter().chain((1..count).map(|n| spec(n).join(&first))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_disk_adds_no_copies_of_what_two_nodes_have() {
    let dir = scratch();
    let config = "{scrape_configs: [], koios: {storage: {block_range: 10s, out_of_order_window: 5s}}}";
    let mut nodes = Vec::from_iter(specs(dir.path(), 5, config).iter().map(NodeSpec::start));
    // A node that is ready before its peers counts as the only holder of that time, until it has compared it.
    settle(&nodes).await;
    let t = ms() - AGE_MS;
    push(&nodes[0], "orders", t).await;
    nodes[4].kill();
    std::fs::remove_dir_all(&nodes[4].spec.dir).expect("its disk");
    nodes[4] = nodes[4].spec.start();
    until("the heads are compared", TIMEOUT, || async {
        let has_compared = |node: &Node| node.log().contains("is gone for good");
        nodes[..4].iter().all(has_compared).then_some(()).ok_or_else(String::new)
    })
    .await;
    settle(&nodes).await;
    // Later samples let the nodes cut their heads.
    push(&nodes[0], "later", ms()).await;
    until("the blocks have two or three copies", TIMEOUT, || async {
        let samples: u64 =
            nodes.iter().flat_map(|node| blocks_on_disk(node, t)).map(|m| m.stats.num_samples).sum();
        if (2 * SERIES..=3 * SERIES).contains(&samples) { Ok(()) } else { Err(format!("{samples} samples")) }
    })
    .await;
    nodes[1].kill();
    let found = nodes[0].api().number("sum(count_over_time(orders[5m]))", t as f64 / 1000.0 + 1.0).await;
    assert_eq!(found, Ok(SERIES as f64));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_is_copied_however_it_came_and_again_when_its_copy_is_gone() {
    let (dir, t) = (scratch(), ms() - 100 * AGE_MS);
    let specs = specs(dir.path(), 3, "scrape_configs: []");
    let mut samples = SampleColumns::default();
    samples.push(t, 7.0);
    let series = [(Labels::from_pairs([("__name__", "orders")]), samples)];
    write_block_at(&specs[0].dir.join("bucket"), (t, t + 1), series);
    let mut nodes = vec![specs[0].start()];
    let first = nodes[0].api();
    until("the block counts as having one copy", TIMEOUT, || async {
        (first.metric("koios_single_copy_bytes").await? > 0.0).then_some(()).ok_or_else(String::new)
    })
    .await;
    nodes.extend(specs[1..].iter().map(NodeSpec::start));
    settle(&nodes).await;
    let copies =
        |nodes: &[Node]| Vec::from_iter((1..3).filter(|n| !blocks_on_disk(&nodes[*n], t).is_empty()));
    let [holder] = copies(&nodes)[..] else { panic!("copies on {:?}", copies(&nodes)) };

    nodes[holder].kill();
    let id = blocks_on_disk(&nodes[holder], t)[0].ulid;
    std::fs::remove_dir_all(specs[holder].dir.join("bucket").join(id.to_string())).expect("the copy");
    nodes[holder] = specs[holder].start();
    until("another copy", TIMEOUT, || async { copies(&nodes).first().map(drop).ok_or_else(String::new) })
        .await;
    settle(&nodes).await;
    nodes[0].kill();
    assert_eq!(nodes[1].api().number("orders", t as f64 / 1000.0 + 1.0).await, Ok(7.0));
}

/// Starts two nodes that both have a block at each of the times. Also returns where a node receives each block.
async fn with_copied_blocks(specs: &[NodeSpec], times: [i64; 2]) -> (Vec<Node>, [String; 2]) {
    let bucket = specs[0].dir.join("bucket");
    for t in times {
        let mut samples = SampleColumns::default();
        samples.push(t, 7.0);
        write_block_at(&bucket, (t, t + 1), [(Labels::from_pairs([("__name__", "orders")]), samples)]);
    }
    let blocks = koios_block::list_blocks(&bucket).unwrap();
    let nodes = vec![specs[0].start(), specs[1].start()];
    settle(&nodes).await;
    (nodes, [0, 1].map(|n| format!("copies/{}", blocks[n].id)))
}

fn lose_disk(node: &mut Node) {
    node.kill();
    std::fs::remove_dir_all(&node.spec.dir).expect("its disk");
}

/// Puts a file where the copy of a block needs a directory.
fn refuse_copy(spec: &NodeSpec, place: &str) {
    std::fs::create_dir_all(spec.dir.join("copies")).unwrap();
    std::fs::write(spec.dir.join(place), "").unwrap();
}

async fn gets_block(node: &Node, t: i64) {
    until("a copy of the block", TIMEOUT, || async { blocks_on_disk(node, t).pop().ok_or_else(String::new) })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_that_is_refused_holds_up_no_older_one_and_is_not_forgotten() {
    let (dir, old, new) = (scratch(), ms() - 900 * AGE_MS, ms() - 100 * AGE_MS);
    let specs = specs(dir.path(), 2, "scrape_configs: []");
    let (mut nodes, [_, of_new]) = with_copied_blocks(&specs, [old, new]).await;
    lose_disk(&mut nodes[1]);
    refuse_copy(&specs[1], &of_new);
    nodes[1] = specs[1].start();
    gets_block(&nodes[1], old).await;
    assert!(blocks_on_disk(&nodes[1], new).is_empty() && nodes[0].api().has_two_copies().await.is_err());
    nodes[0].kill();
    std::fs::remove_file(specs[1].dir.join(of_new)).unwrap();
    nodes[0] = specs[0].start();
    gets_block(&nodes[1], new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_is_copied_again_if_its_new_holder_is_lost_during_the_repair() {
    let (dir, old, new) = (scratch(), ms() - 900 * AGE_MS, ms() - 100 * AGE_MS);
    let specs = specs(dir.path(), 3, "scrape_configs: []");
    let (mut nodes, [of_old, of_new]) = with_copied_blocks(&specs, [old, new]).await;
    nodes.push(specs[2].clone().arg("--storage.tsdb.retention.time=15d").start());
    settle(&nodes).await;
    // Only one node takes the new block. The repair does not end while the other one hangs on the old block.
    let (holder, arriving) =
        (specs[1].clone().arg("--storage.tsdb.retention.time=3d"), specs[2].dir.join(of_old));
    refuse_copy(&specs[2], &of_new);
    std::fs::create_dir(&arriving).unwrap();
    crate::hanging_disk::hang_at(&arriving.join("index")).await;
    lose_disk(&mut nodes[1]);
    nodes[1] = holder.start();
    gets_block(&nodes[1], new).await;
    until_equal(true, async || Ok(arriving.join("chunks").exists())).await;
    let removals = |node: &Node| node.log().matches("is gone for good").count();
    let before = removals(&nodes[0]);
    lose_disk(&mut nodes[1]);
    nodes[1] = holder.start();
    until_equal(true, async || Ok(removals(&nodes[0]) > before)).await;
    let _reader = std::fs::File::options().read(true).write(true).open(arriving.join("index")).unwrap();
    gets_block(&nodes[1], new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scrapes_that_the_other_holder_does_not_store_are_reported_and_copied() {
    let (dir, target) = (scratch(), Exporter::start("t", Behaviour::Series(10)).await);
    let specs = specs(dir.path(), 2, "scrape_configs: []");
    let write = |targets: &str| {
        for (node, limit) in [(0, 0), (1, 3)] {
            let text = format!(
                "{{global: {{scrape_interval: 1s}}, koios: {{storage: {{max_series_per_metric: {limit}}}}}, \
                 scrape_configs: [{{job_name: probe, static_configs: [{{targets: [{targets}]}}]}}]}}"
            );
            std::fs::write(dir.path().join(format!("config{node}/koios.yml")), text).unwrap();
        }
    };
    write("");
    let mut nodes = Vec::from_iter(specs.iter().map(NodeSpec::start));
    settle(&nodes).await;

    let set_targets = |targets: &str| {
        write(targets);
        nodes.iter().for_each(|node| node.signal("-HUP"));
    };
    let (begun, survivor) = (now(), nodes[1].api());
    set_targets(&format!("'{}'", target.addr));
    until("the first node says that it has the only copy", TIMEOUT, || async {
        let is_said = target.scrapes() >= 5 && survivor.has_two_copies().await.is_err();
        is_said.then_some(()).ok_or_else(String::new)
    })
    .await;
    set_targets("");
    until_equal(0.0, async || survivor.number("count(up) or vector(0)", now()).await).await;
    settle(&nodes).await;
    let (end, query) =
        (now(), |what: &str| format!("sum(count_over_time({what}[{:.0}s]))", now() - begun + 9.0));
    let samples = survivor.number(&query("probe_value"), end).await.unwrap();
    assert!(samples > 3.0 * survivor.number(&query("up"), end).await.unwrap(), "{samples}");
    nodes[0].kill();
    assert_eq!(survivor.number(&query("probe_value"), end).await, Ok(samples));
}
