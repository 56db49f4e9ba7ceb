//! Dashboards on Koios with and without its cache, and on Debian's Prometheus; small dashboards beside a heavy one; how
//! soon a stopped query ends.
//!
//! `KOIOS_BIN=<release binary> cargo bench -p koios-cluster-tests --bench dashboards`. Settings: `KOIOS_BENCH_HOSTS` (16,
//! with 64 series each), `KOIOS_BENCH_DAYS` (30), `KOIOS_BENCH_VIEWERS` (20), `KOIOS_BENCH_SECONDS` (20 for each phase) and
//! `KOIOS_BENCH_ONLY` (`refresh`, `fair` or `stop`). New samples arrive all the time. Responses are not compressed.

mod data;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use data::{HOUR, INTERVAL, Panel};
use koios_cluster_tests::peers::prometheus_at;
use koios_cluster_tests::push::ms;
use koios_cluster_tests::test_blocks::serving;
use koios_cluster_tests::{Api, NodeSpec, free_ports, scratch, until};
use koios_model::Labels;
use koios_testing::is_installed;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(60);
const REFRESH: Duration = Duration::from_secs(10);
/// Requests that a browser sends at a time.
const CONNECTIONS: usize = 6;

fn setting(name: &str, default: i64) -> i64 {
    std::env::var(format!("KOIOS_BENCH_{name}")).map_or(default, |text| text.parse().expect("a number"))
}

/// Durations of answered requests, milliseconds.
type Latencies = Arc<Mutex<Vec<f64>>>;

#[derive(Clone)]
struct Server {
    address: SocketAddr,
    client: reqwest::Client,
}

impl Server {
    /// Fills the head from `head_from` on, and goes on sending samples while the returned tasks live.
    async fn fill(address: SocketAddr, all: &[Labels], head_from: i64) -> (Self, JoinSet<()>) {
        let (api, all, mut sent, mut tasks) =
            (Api::new(address), all.to_vec(), ms() / INTERVAL * INTERVAL, JoinSet::new());
        until("it has the blocks", TIMEOUT, || api.number("count(node_load1)", head_from as f64 / 1000.0))
            .await;
        data::push(address, &all, (head_from, sent)).await;
        tasks.spawn(async move {
            loop {
                sleep(Duration::from_millis((sent - ms()).max(0) as u64)).await;
                data::push(address, &all, (sent, sent + INTERVAL)).await;
                sent += INTERVAL;
            }
        });
        (
            Self {
                address,
                client: reqwest::Client::builder().no_proxy().no_gzip().build().expect("HTTP client"),
            },
            tasks,
        )
    }

    /// Start and end are multiples of the step, as Grafana sends them. Returns whether there was a result.
    async fn ask(&self, (query, range, step): &Panel, dashboard: &str) -> bool {
        let end = ms() / step * step;
        let [start, end, step] = [end - range, end, *step].map(|ms| (ms / 1000).to_string());
        let params = [("query", query), ("start", &start), ("end", &end), ("step", &step)];
        let url =
            reqwest::Url::parse_with_params(&format!("http://{}/api/v1/query_range", self.address), params)
                .expect("URL");
        let caching = if dashboard == "heavy" { "no-store" } else { "" };
        let request =
            self.client.get(url).header("X-Dashboard-Uid", dashboard).header("Cache-Control", caching);
        let response = request.send().await.expect("an answer");
        response.status().is_success() && response.bytes().await.is_ok()
    }

    async fn refresh(&self, panels: &[Panel], dashboard: &str, latencies: &Latencies) {
        let (left, mut connections) = (Arc::new(Mutex::new(panels.to_vec())), JoinSet::new());
        for _ in 0..CONNECTIONS {
            let (server, left, dashboard, latencies) =
                (self.clone(), left.clone(), dashboard.to_owned(), latencies.clone());
            connections.spawn(async move {
                for panel in std::iter::from_fn(|| left.lock().pop()) {
                    let begun = Instant::now();
                    assert!(server.ask(&panel, &dashboard).await, "{panel:?}");
                    latencies.lock().push(begun.elapsed().as_secs_f64() * 1000.0);
                }
            });
        }
        connections.join_all().await;
    }

    /// Viewers refresh their panels for one phase, evenly spread over `every`.
    async fn view(&self, viewers: Vec<(String, Vec<Panel>)>, every: Duration, latencies: &Latencies) {
        let (count, mut tasks) = (viewers.len() as u32, JoinSet::<()>::new());
        for ((dashboard, panels), n) in viewers.into_iter().zip(0..) {
            let (server, latencies) = (self.clone(), latencies.clone());
            tasks.spawn(async move {
                sleep(every * n / count).await;
                loop {
                    tokio::join!(server.refresh(&panels, &dashboard, &latencies), sleep(every));
                }
            });
        }
        let phase = Duration::from_secs(setting("SECONDS", 20) as u64);
        assert!(tokio::time::timeout(phase, tasks.join_next()).await.is_err(), "a viewer failed");
    }

    /// Prints what the work costs. Returns CPU seconds and the 99th percentile.
    async fn measure(&self, name: &str, work: impl AsyncFnOnce(&Latencies)) -> (f64, f64) {
        let (api, latencies) = (Api::new(self.address), Latencies::default());
        let before = api.metrics().await.expect("metrics");
        work(&latencies).await;
        let after = api.metrics().await.expect("metrics");
        let grown = |name: &str| after.get(name).map_or(f64::NAN, |value| value - before[name]);
        let (cpu, mb) =
            (grown("process_cpu_seconds_total"), grown("koios_query_frontend_fetched_bytes_total") / 1e6);
        let mut all = latencies.lock().clone();
        all.sort_by(f64::total_cmp);
        let [median, p99] = [50, 99].map(|p| all.get(all.len() * p / 100).copied().unwrap_or(f64::NAN));
        println!(
            "{name:<36} {:6} answers {cpu:7.2} s CPU {mb:9.1} MB fetched, median {median:8.1} ms, p99 {p99:8.1} ms",
            all.len()
        );
        (cpu, p99)
    }
}

async fn refreshes(name: &str, server: &Server) {
    let panels = data::panels();
    let once = async |latencies: &Latencies| server.refresh(&panels, "all", latencies).await;
    let (title, viewers) = (format!("{name}, first refresh"), setting("VIEWERS", 20));
    let ((first, _), ()) = tokio::join!(server.measure(&title, once), sleep(REFRESH));
    let (second, _) = server.measure(&format!("{name}, second refresh"), once).await;
    println!("{name}: the first takes {:.1} times the CPU of the second", first / second);
    let all = (0..viewers).map(|n| (n.to_string(), panels.clone())).collect();
    server.measure(&format!("{name}, {viewers} viewers"), async |l| server.view(all, REFRESH, l).await).await;
}

/// Each small dashboard has ten panels over an hour, and is refreshed every second. Nothing is cached.
async fn fairness(server: &Server) {
    let hourly: Vec<Panel> = data::panels().into_iter().step_by(3).collect();
    let small = async |latencies: &Latencies| {
        let viewers = (0..20).map(|n| (n.to_string(), hourly[2 * n..2 * n + 10].to_vec())).collect();
        server.view(viewers, REFRESH / 10, latencies).await;
    };
    let (_, alone) = server.measure("20 small dashboards", small).await;
    let heavy = vec![("sum by (mode) (rate(node_cpu_seconds_total[1h]))".to_owned(), 720 * HOUR, HOUR); 6];
    let answered = Latencies::default();
    let load = server.view(vec![("heavy".to_owned(), heavy); 4], Duration::ZERO, &answered);
    let ((_, beside), ()) = tokio::join!(server.measure("beside 24 heavy panels", small), load);
    println!("p99 grows by {:.0} %; {} heavy answers", (beside / alone - 1.0) * 100.0, answered.lock().len());
}

/// A query that is pushed down to two nodes is stopped at the one that does not coordinate it.
async fn stopping(root: &Path, first: NodeSpec, all: &[Labels], head_from: i64) {
    let second = NodeSpec { args: first.args.clone(), ..NodeSpec::new("second", root) }
        .without_block_checks()
        .join(&first);
    let nodes = [first.start(), second.start()];
    let apis = [nodes[0].api(), nodes[1].api()];
    until("both are ready", TIMEOUT, || apis[0].all_ready(2)).await;
    let (server, _pushing) = Server::fill(first.http(), all, head_from).await;
    let watch = async |when: &str| {
        let cpu = async |n: usize| apis[n].metric("process_cpu_seconds_total").await.expect("metrics");
        let before = [cpu(0).await, cpu(1).await];
        sleep(Duration::from_millis(500)).await;
        for (n, node) in nodes.iter().enumerate() {
            println!(
                "{when:<28} node {n}: {:3.0} % CPU, {:4} MiB",
                (cpu(n).await - before[n]) * 200.0,
                node.own_memory() >> 20
            );
        }
    };
    sleep(REFRESH / 2).await;
    watch("before the query").await;
    let stop = async {
        sleep(REFRESH / 5).await;
        watch("while it runs").await;
        let running = apis[1].data("/api/v1/cluster/queries", &[]).await.expect("queries");
        let path =
            format!("/api/v1/cluster/queries/{}", running["queries"][0]["id"].as_str().expect("it runs"));
        apis[1].request("DELETE", &path, &[], &[]).await.expect("an answer");
        watch("0 to 0.5 s after the stop").await;
        watch("0.5 to 1 s after the stop").await;
    };
    let panel = ("max(mad_over_time(node_cpu_seconds_total[20d] offset 6h))".to_owned(), 240 * HOUR, 120_000);
    assert!(!tokio::join!(server.ask(&panel, "heavy"), stop).0, "it was stopped");
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (dir, all, head_from) = (scratch(), data::all_series(setting("HOSTS", 16)), (ms() / HOUR - 1) * HOUR);
    let (root, bucket) = (dir.path(), dir.path().join("bucket"));
    data::write_blocks(&bucket, &all, setting("DAYS", 30), head_from);
    println!("{} series, a sample every {} s", all.len(), INTERVAL / 1000);
    let wanted = |part: &str| std::env::var("KOIOS_BENCH_ONLY").ok().is_none_or(|only| only == part);
    let koios = |name: &str| {
        let spec = serving(root, &bucket, "compact: {enabled: false}, storage: {wal_archive: never}");
        NodeSpec { dir: root.join(name), ..spec.without_block_checks() }
    };
    for (part, name, size) in
        [("refresh", "koios", "128MiB"), ("refresh", "koios without cache", "0"), ("fair", "fair", "0")]
    {
        if wanted(part) {
            let node = koios(name).arg(format!("--query.cache-size={size}")).start();
            let (server, _pushing) = Server::fill(node.spec.http(), &all, head_from).await;
            if part == "fair" { fairness(&server).await } else { refreshes(name, &server).await }
        }
    }
    if wanted("stop") {
        stopping(root, koios("first"), &all, head_from).await;
    }
    if wanted("refresh") && is_installed("prometheus") {
        let ([port], config) = (free_ports(), root.join("prometheus.yml"));
        std::fs::write(&config, "global: {}\n").expect("configuration");
        let _process = prometheus_at(port, &bucket, &config, &["--web.enable-remote-write-receiver"]);
        let (server, _pushing) = Server::fill(([127, 0, 0, 1], port).into(), &all, head_from).await;
        refreshes("prometheus", &server).await;
    }
}
