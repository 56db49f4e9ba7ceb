//! Cost of aggregations over many recent series, on one node and on three nodes that hold each series twice.
//!
//! `KOIOS_BIN=<release binary> cargo bench -p koios-cluster-tests --bench aggregations`. `KOIOS_BENCH_SERIES`
//! (10000,100000,300000) lists the numbers of series. Ten targets are scraped every 5 s. Queries start when the owners
//! of the targets have been the same for more than a minute. They run one after the other on the node that joined last.
//! CPU time is that of all threads of all nodes over at least one scrape interval, minus what the same nodes use
//! without queries. As many series again are pushed once, for the queries of `written_total`; three nodes hold these three
//! times.

use std::fmt::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use koios_cluster_tests::push::{self, Push};
use koios_cluster_tests::{Node, NodeSpec, scratch, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const TIMEOUT: Duration = Duration::from_secs(120);
const TARGETS: usize = 10;
const INTERVAL: Duration = Duration::from_secs(5);
/// How long the owners of targets must have been the same before queries start.
const SETTLED: Duration = Duration::from_secs(80);
const QUERIES: [&str; 6] = [
    "count by (__name__) ({__name__=~\"bench_.*\"})",
    "sum(rate(bench_total[1m]))",
    "topk(5, bench_total)",
    "avg by (region) (bench_total)",
    "count(written_total)",
    "sum(rate(written_total[5m]))",
];

/// A target with `count` counters, which all grow with each scrape.
async fn target(count: usize) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("its address").port();
    tokio::spawn(async move {
        let mut scrape = 0;
        while let Ok((mut stream, _)) = listener.accept().await {
            scrape += 1;
            let mut body = String::new();
            for i in 0..count {
                let v = scrape * (i % 90 + 1);
                writeln!(body, "bench_total{{customer=\"c{i}\",region=\"r{}\",code=\"200\"}} {v}", i % 9)
                    .expect("text");
            }
            let head = format!(
                "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(head.as_bytes()).await;
            let _ = stream.write_all(body.as_bytes()).await;
        }
    });
    port
}

async fn start(dir: &Path, nodes: usize, series: usize) -> Vec<Node> {
    std::fs::create_dir_all(dir).expect("directory");
    let mut text = format!("global: {{scrape_interval: {}s}}\nscrape_configs:\n", INTERVAL.as_secs());
    text += "- job_name: bench\n  static_configs:\n";
    for _ in 0..TARGETS {
        let port = target(series / TARGETS).await;
        writeln!(text, "  - targets: ['127.0.0.1:{port}']").expect("text");
    }
    let config = dir.join("nodes.yml");
    std::fs::write(&config, text).expect("configuration");
    let first = NodeSpec::new("n0", dir).config(&config);
    let mut running = vec![first.clone().without_block_checks().start()];
    for i in 1..nodes {
        let next = NodeSpec::new(&format!("n{i}"), dir).config(&config).join(&first);
        running.push(next.without_block_checks().start());
    }
    for node in &running {
        let api = node.api();
        until("all nodes are ready", TIMEOUT, || api.all_ready(nodes)).await;
    }
    running
}

/// Pushes `count` counters with a minute of samples.
async fn write(node: &Node, count: usize) {
    let end = push::ms();
    let one = |i: usize| {
        let samples: Vec<_> =
            (1..=12).map(|k| (end - (12 - k) * 5000, (k as usize * (i % 90 + 1)) as f64)).collect();
        let (customer, region) = (format!("c{i}"), format!("r{}", i % 9));
        push::series(
            &[("__name__", "written_total"), ("code", "200"), ("customer", &customer), ("region", &region)],
            &samples,
        )
    };
    for first in (0..count).step_by(2000) {
        let reply = Push::v1((first..count.min(first + 2000)).map(one).collect()).to(node.spec.http()).await;
        assert_eq!(reply.map(|r| r.status), Ok(204));
    }
}

/// CPU time of all threads so far, in seconds.
fn cpu_s(nodes: &[Node]) -> f64 {
    let one = |node: &Node| {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", node.pid())).into_iter().flatten().flatten();
        let ns = tasks.filter_map(|t| {
            let text = std::fs::read_to_string(t.path().join("schedstat")).ok()?;
            text.split_whitespace().next()?.parse::<f64>().ok()
        });
        ns.sum::<f64>() / 1e9
    };
    nodes.iter().map(one).sum()
}

/// Runs a query. Returns its CPU time and response time in milliseconds, and the result.
async fn ask(nodes: &[Node], query: &str, idle_s: f64) -> (f64, f64, String) {
    let (api, begun, cpu) = (nodes[nodes.len() - 1].api(), Instant::now(), cpu_s(nodes));
    let (mut waits, mut said) = (Vec::new(), String::new());
    while begun.elapsed() < INTERVAL {
        let asked = Instant::now();
        let data = api.data("/api/v1/query", &[("query", query)]).await.expect("an answer");
        waits.push(asked.elapsed().as_secs_f64() * 1000.0);
        said = data["result"][0]["value"][1].to_string();
    }
    let idle = idle_s * begun.elapsed().as_secs_f64();
    let cpu = (cpu_s(nodes) - cpu - idle) * 1000.0 / waits.len() as f64;
    waits.sort_by(f64::total_cmp);
    (cpu, waits[waits.len() / 2], said)
}

async fn run() {
    let sizes = std::env::var("KOIOS_BENCH_SERIES").unwrap_or_else(|_| "10000,100000,300000".to_owned());
    println!("{:>8} {:>5}  {:50} {:>8} {:>8}", "series", "nodes", "query", "CPU ms", "time ms");
    for size in sizes.split(',') {
        let series: usize = size.trim().parse().expect("numbers of series, separated by commas");
        for count in [1, 3] {
            let dir = scratch();
            let nodes = start(dir.path(), count, series).await;
            tokio::time::sleep(SETTLED).await;
            write(&nodes[0], series).await;
            let (cpu, begun) = (cpu_s(&nodes), Instant::now());
            tokio::time::sleep(2 * INTERVAL).await;
            let idle_s = (cpu_s(&nodes) - cpu) / begun.elapsed().as_secs_f64();
            for query in QUERIES {
                let (cpu, wait, said) = ask(&nodes, query, idle_s).await;
                println!("{series:8} {count:5}  {query:50} {cpu:8.1} {wait:8.1}  {said}");
            }
        }
    }
}

fn main() {
    tokio::runtime::Runtime::new().expect("runtime").block_on(run());
}
