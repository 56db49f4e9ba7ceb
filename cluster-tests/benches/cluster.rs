//! Cost of a cluster compared with one node: CPU time and traffic of replicated samples, and the latency of small
//! queries.
//!
//! `KOIOS_BIN=<release binary> cargo bench -p koios-cluster-tests --bench cluster`. `KOIOS_BENCH_SERIES` (default 5000)
//! and `KOIOS_BENCH_PUSHES` (60) set the amount of writes, `KOIOS_BENCH_QUESTIONS` (400) the number of queries. All
//! nodes are processes on this machine and share its cores, so wall times of a cluster are those of a busy machine; CPU
//! time is the relevant figure. CPU time is user and system time of all threads of all nodes, minus what the same nodes
//! use when nothing is pushed. Traffic between nodes is counted by their gRPC listeners.
//!
//! With the argument `zones`, it compares the zone policies instead, on three nodes of which two share a zone.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use koios_cluster_tests::api::now;
use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::{Api, Node, NodeSpec, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(60);
/// How long an idle cluster is measured.
const IDLE: Duration = Duration::from_secs(10);
/// Samples per series in a push.
const BATCH: i64 = 4;

/// Starts nodes that scrape nothing.
async fn start(dir: &Path, nodes: usize, koios: &str, flags: impl Fn(NodeSpec) -> NodeSpec) -> Vec<Node> {
    std::fs::create_dir_all(dir).expect("directory");
    let config = dir.join("nodes.yml");
    let text = format!("scrape_configs: []\nkoios: {{{koios}}}\n");
    std::fs::write(&config, text).expect("configuration");
    let first = NodeSpec::new("n0", dir).config(&config);
    let rest = (1..nodes).map(|i| NodeSpec::new(&format!("n{i}"), dir).config(&config).join(&first));
    let specs: Vec<NodeSpec> = std::iter::once(first.clone()).chain(rest).collect();
    let running: Vec<Node> = specs.into_iter().map(|s| flags(s).without_block_checks().start()).collect();
    for node in &running {
        let api = node.api();
        until("all nodes are ready", TIMEOUT, || api.all_ready(nodes)).await;
    }
    running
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

/// Bytes counted by the nodes' gRPC listeners so far.
async fn peer_bytes(nodes: &[Node]) -> f64 {
    let mut sum = 0.0;
    for node in nodes {
        let (_, text) = node.api().get("/metrics", &[]).await.expect("metrics");
        let lines = text.lines().filter(|l| l.starts_with("koios_peer_bytes_total"));
        sum += lines.filter_map(|l| l.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>();
    }
    sum
}

fn number(name: &str, default: usize) -> usize {
    let text = std::env::var(name).unwrap_or_else(|_| default.to_string());
    text.parse().unwrap_or_else(|_| panic!("{name}: {text:?} is not a number"))
}

/// Pushes a batch with samples of every series `pushes` times, to the nodes in turn. Returns the CPU time in
/// microseconds and the traffic between nodes in bytes, both per sample, and the duration in seconds.
async fn write(nodes: &[Node], count: usize, pushes: usize, pause: Duration) -> (f64, f64, f64) {
    let names: Vec<(String, String)> =
        (0..count).map(|i| (format!("host{}:9100", i / 50), format!("/{}/items", i % 50))).collect();
    let body = |first: i64| {
        let samples = |i: usize| -> Vec<(i64, f64)> {
            (0..BATCH)
                .map(|k| (first + k * 15_000, ((first / 15_000 + k) * (i as i64 % 90 + 1)) as f64))
                .collect()
        };
        let one = |(i, (host, path)): (usize, &(String, String))| {
            let labels = [("__name__", "bench_total"), ("instance", host), ("job", "bench"), ("path", path)];
            series(&labels, &samples(i))
        };
        Push::v1(names.iter().enumerate().map(one).collect())
    };
    let start = ms() / 15_000 * 15_000 - (pushes as i64 + 2) * BATCH * 15_000;
    // Create the series first, so that only samples are measured.
    for node in nodes {
        assert_eq!(body(start).to(node.spec.http()).await.expect("an answer").status / 100, 2);
    }
    let idle = (cpu_s(nodes), Instant::now());
    tokio::time::sleep(pause).await;
    let idle_per_s = (cpu_s(nodes) - idle.0) / idle.1.elapsed().as_secs_f64();
    let (cpu, bytes, begun) = (cpu_s(nodes), peer_bytes(nodes).await, Instant::now());
    for n in 0..pushes {
        let push = body(start + (n as i64 + 1) * BATCH * 15_000);
        let reply = push.to(nodes[n % nodes.len()].spec.http()).await.expect("an answer");
        assert_eq!(reply.status / 100, 2, "{}", reply.body);
    }
    let took = begun.elapsed().as_secs_f64();
    let samples = (pushes * count) as f64 * BATCH as f64;
    let cpu = cpu_s(nodes) - cpu - idle_per_s * took;
    (cpu * 1e6 / samples, (peer_bytes(nodes).await - bytes) / samples, took)
}

/// Median and 99th percentile of the response time of one query, in milliseconds.
async fn latency(api: &Api, path: &str, params: &[(&str, &str)], questions: usize) -> (f64, f64) {
    let mut took = Vec::with_capacity(questions);
    for i in 0..questions + questions / 10 {
        let begun = Instant::now();
        let data = api.data(path, params).await.expect("an answer");
        assert!(data["result"].as_array().is_some_and(|r| r.len() == 1), "{data}");
        // The first tenth is a warmup.
        if i >= questions / 10 {
            took.push(begun.elapsed().as_secs_f64() * 1000.0);
        }
    }
    took.sort_by(f64::total_cmp);
    (took[took.len() / 2], took[took.len() * 99 / 100])
}

async fn run() {
    let dir = scratch();
    let (count, pushes) = (number("KOIOS_BENCH_SERIES", 5000), number("KOIOS_BENCH_PUSHES", 60));
    let questions = number("KOIOS_BENCH_QUESTIONS", 400);
    println!("{count} series, {pushes} pushes of {BATCH} samples each; {questions} questions");
    println!("{:34} {:>10} {:>12} {:>8}", "writing", "us/sample", "bytes/sample", "s");
    for (name, nodes, koios) in [
        ("one node", 1, ""),
        ("three nodes, replication 3", 3, "query: {hedging: false}"),
        ("three nodes, replication 3, hedging", 3, ""),
    ] {
        let nodes = start(&dir.path().join(name), nodes, koios, |spec| spec).await;
        let (cpu, bytes, took) = write(&nodes, count, pushes, IDLE).await;
        println!("{name:34} {cpu:10.3} {bytes:12.2} {took:8.1}");
        let (time, begin) = (format!("{:.0}", now() - 60.0), format!("{:.0}", now() - 960.0));
        let query = "bench_total{instance=\"host1:9100\",path=\"/7/items\"}";
        let at = [("query", query), ("time", time.as_str())];
        let over = [("query", query), ("start", &begin), ("end", &time), ("step", "15")];
        for (what, path, params) in
            [("instant", "/api/v1/query", &at[..]), ("range of 15 min", "/api/v1/query_range", &over[..])]
        {
            let (p50, p99) = latency(&nodes[0].api().uncached(), path, params, questions).await;
            println!("    {what:30} p50 {p50:7.2} ms   p99 {p99:7.2} ms");
        }
    }
}

async fn zones() {
    let dir = scratch();
    let (count, pushes) = (number("KOIOS_BENCH_SERIES", 5000), number("KOIOS_BENCH_PUSHES", 60));
    let made =
        Command::new(koios_cluster_tests::binary::koios()).args(["certs", "init"]).current_dir(&dir).output();
    assert!(made.expect("koios runs").status.success());
    println!("{count} series, {pushes} pushes of {BATCH} samples each, replication 3");
    println!("{:16} {:>10} {:>12}", "between nodes", "us/sample", "bytes/sample");
    for (name, policy) in [
        ("no certificates", ""),
        ("plain", "zones: {same: plain, other: plain}"),
        ("mixed", "zones: {same: plain, other: mtls}"),
        ("mtls", "zones: {same: mtls, other: mtls}"),
    ] {
        let flags = |spec: NodeSpec| {
            let zone = if spec.name == "n2" { "--zone=b" } else { "--zone=a" };
            let spec = spec.arg(zone).arg("--cluster.secret-file=../koios-ca/cluster-secret");
            if policy.is_empty() { spec } else { spec.arg("--cluster.ca-dir=../koios-ca") }
        };
        let nodes = start(&dir.path().join(name), 3, &format!("security: {{{policy}}}"), flags).await;
        let (cpu, bytes, _) = write(&nodes, count, pushes, IDLE / 5).await;
        println!("{name:16} {cpu:10.3} {bytes:12.2}");
    }
}

#[tokio::main]
async fn main() {
    if std::env::args().any(|arg| arg == "zones") { zones().await } else { run().await }
}
