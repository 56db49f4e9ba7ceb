//! Time until everything has two copies again after one of three nodes lost its disk, and queries meanwhile.
//!
//! `KOIOS_BIN=<release binary> cargo bench -p koios-cluster-tests --bench second_copies`. The nodes have no shared
//! bucket. `KOIOS_BENCH_MB` (2000) is the size of the blocks that the lost node had; each of the others has the second
//! copy of half of them. Needs twice that much disk space.

use std::path::Path;
use std::time::{Duration, Instant};

use koios_block::meta::ThanosMeta;
use koios_block::{BlockMetaExtras, BlockWriter};
use koios_chunk::encode_xor;
use koios_cluster_tests::api::now;
use koios_cluster_tests::push::ms;
use koios_cluster_tests::{Api, Node, NodeSpec, scratch, until};
use koios_model::{BlockId, Labels, SampleColumns};

const TIMEOUT: Duration = Duration::from_secs(900);
/// The largest blocks that the default retention allows, so that nothing is compacted.
const RANGE_MS: i64 = 18 * 3_600_000;
const BLOCKS: i64 = 16;

/// Writes a block of about this size.
fn write_block(bucket: &Path, mint: i64, bytes: usize) -> BlockId {
    let mut samples = SampleColumns::default();
    (0..RANGE_MS / 15_000).for_each(|k| samples.push(mint + k * 15_000, (k * k % 1009) as f64));
    let (chunks, id) = (encode_xor(&samples, 120), BlockId::from_parts(mint as u64, 1));
    std::fs::create_dir_all(bucket).expect("directory");
    let mut writer = BlockWriter::create(bucket, id).expect("block writer");
    for n in 0..bytes / chunks.iter().map(|c| c.data.len()).sum::<usize>() {
        let labels = Labels::from_pairs([("__name__", "load"), ("n", &format!("{n:06}"))]);
        writer.add_series(&labels, &chunks).expect("series");
    }
    let labels = [("replica".to_owned(), "0".to_owned())].into();
    let thanos = Some(ThanosMeta { labels, source: "test".into(), ..ThanosMeta::default() });
    writer.finish(mint, mint + RANGE_MS, BlockMetaExtras { thanos, ..Default::default() }).expect("a block");
    id
}

/// Runs a query for the present and one over all blocks in turn until `is_done`, and prints their durations.
async fn measure(when: &str, api: &Api, is_done: impl Fn() -> bool) {
    let queries = ["count(up) or vector(0)", "sum(avg_over_time(load{n=~\"00000.\"}[14d]))"];
    let (begun, mut durations) = (Instant::now(), [Vec::new(), Vec::new()]);
    while !is_done() {
        assert!(begun.elapsed() < TIMEOUT, "it does not end");
        for (query, durations) in queries.iter().zip(&mut durations) {
            let asked = Instant::now();
            api.number(query, now()).await.expect("a complete result");
            durations.push(asked.elapsed());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    for (query, mut all) in queries.into_iter().zip(durations) {
        all.sort();
        println!(
            "{when:14} {query:46} p50 {:8.1?} p99 {:8.1?}",
            all[all.len() / 2],
            all[all.len() * 99 / 100]
        );
    }
}

#[tokio::main]
async fn main() {
    let megabytes: usize = std::env::var("KOIOS_BENCH_MB").map_or(2000, |n| n.parse().expect("a number"));
    let dir = scratch();
    let first = NodeSpec::new("n0", dir.path()).without_block_checks();
    let next = |name| NodeSpec::new(name, dir.path()).without_block_checks().join(&first);
    let specs = [first.clone(), next("n1"), next("n2")];
    let bucket = |node: usize| specs[node].dir.join("bucket");
    let mut blocks = Vec::new();
    for n in 0..BLOCKS {
        let (mint, bytes) = ((ms() / RANGE_MS - 2 - n) * RANGE_MS, megabytes * 1_000_000 / BLOCKS as usize);
        write_block(&bucket(2), mint, bytes);
        blocks.push(write_block(&bucket(n as usize % 2), mint, bytes));
    }
    let mut nodes: Vec<Node> = specs.iter().map(NodeSpec::start).collect();
    let api = nodes[0].api();
    until("three ready nodes", TIMEOUT, || api.all_ready(3)).await;
    until("two copies", TIMEOUT, || api.has_two_copies()).await;
    let begun = Instant::now();
    measure("before", &api, || begun.elapsed().as_secs() > 15).await;

    nodes[2].kill();
    std::fs::remove_dir_all(&specs[2].dir).expect("its disk");
    let copies =
        |id: &BlockId| (0..3).filter(|n| bucket(*n).join(format!("{id}/meta.json")).exists()).count();
    assert!(blocks.iter().all(|id| copies(id) == 1));
    nodes[2] = specs[2].start();
    let begun = Instant::now();
    measure("while copying", &api, || blocks.iter().all(|id| copies(id) > 1)).await;
    let seconds = begun.elapsed().as_secs_f64();
    println!("{megabytes} MB have two copies after {seconds:.0} s: {:.0} MB/s", megabytes as f64 / seconds);
}
