//! Compares whole processes: this binary, and `prometheus` and `victoria-metrics` if they are installed.
//!
//! All scrape the same targets with the same interval at the same time on the same machine, each with its
//! default settings. Memory is the growth of the resident set since before the first sample. CPU time is all
//! that the process used while it scraped, including its other work. Koios syncs its WAL to disk before a
//! scrape counts as stored. Prometheus leaves that to the operating system. VictoriaMetrics has no WAL and
//! writes its parts every few seconds. At the end each process is killed and restarted; the time until it is
//! ready is wall-clock time.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use koios_compact::disk_usage::dir_bytes;
use koios_model::Clock;
use tempfile::TempDir;

use super::Row;
use super::process::{ChildProcess, find, free_port};
use super::queries::{QUERIES, QueryRound, measure_query};
use super::targets::BenchTargets;
use crate::ToolResult;

/// Timeout for a server to become ready, or to scrape all targets once.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Wait after the first scrape: series are created and buffers have grown.
const SETTLE: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(100);

/// Timeout for the restart after a kill, which includes the WAL replay.
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

/// Duration of the benchmark and scrape interval.
#[derive(Clone, Copy)]
pub struct BenchDuration {
    /// Measured time, seconds.
    pub seconds: u64,
    /// Scrape interval, seconds.
    pub interval: u64,
}

/// Result of the comparison.
pub struct PeerComparison {
    /// Names and versions of the other servers.
    pub peers: Vec<String>,
    /// Rows of the result table.
    pub rows: Vec<Row>,
}

struct BenchServer {
    path: &'static str,
    base: String,
    program: PathBuf,
    args: Vec<String>,
    process: ChildProcess,
    wal: PathBuf,
}

/// Resource usage of a server at one moment.
#[derive(Clone, Copy)]
struct ResourceUsage {
    cpu_ns: u64,
    memory: u64,
    samples: u64,
    wal: u64,
}

/// Runs all servers for `seconds`, then sends queries to all.
///
/// # Errors
/// If a process does not start, or Koios returns no result.
pub(super) fn run(
    clock: &Arc<dyn Clock>,
    series: usize,
    length: BenchDuration,
) -> ToolResult<PeerComparison> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(compare(clock, series, length))
}

async fn compare(clock: &Arc<dyn Clock>, series: usize, length: BenchDuration) -> ToolResult<PeerComparison> {
    let scratch = TempDir::with_prefix("koios-bench-")?;
    let targets = BenchTargets::start(clock, series).await?;
    let client = reqwest::Client::new();
    let start = |kind: &ServerKind, program| kind.start(program, scratch.path(), &targets, length.interval);
    let (mut servers, mut peers) = (vec![start(&KOIOS, std::env::current_exe()?)?], Vec::new());
    if let Some(program) = find("prometheus") {
        peers.push(prometheus_version(&program));
        servers.push(start(&PROMETHEUS, program)?);
    }
    if let Some(program) = find("victoria-metrics") {
        peers.push("victoria-metrics".to_owned());
        servers.push(start(&VICTORIA, program)?);
    }
    for server in &mut servers {
        server.ready(&client, TIMEOUT).await?;
    }
    tokio::time::sleep(SETTLE).await;
    let empty: Vec<ResourceUsage> = servers.iter().map(|r| r.measure(&targets)).collect();
    targets.open();
    wait_for_all(&servers, &targets, series as u64, length.interval).await?;
    tokio::time::sleep(SETTLE).await;

    let (from, before) = (clock.now_ms(), servers.iter().map(|r| r.measure(&targets)).collect::<Vec<_>>());
    tokio::time::sleep(Duration::from_secs(length.seconds)).await;
    let (until, after) = (clock.now_ms(), servers.iter().map(|r| r.measure(&targets)).collect::<Vec<_>>());

    let mut rows = resources(series, &empty, &before, &after);
    let bases: Vec<String> = servers.iter().map(|r| r.base.clone()).collect();
    for query in &QUERIES {
        let (expr, range) = (query.text(length.interval), query.range);
        let round = QueryRound { expr, range, span: (from, until) };
        let times = measure_query(&**clock, &client, &bases, &round).await?;
        let kind = if range { "range" } else { "instant" };
        let what = format!("{kind} {}", round.expr);
        rows.push(Row::beside(what, "ms p50", &times));
    }
    let mut restarts = Vec::new();
    for server in &mut servers {
        restarts.push(server.restart(clock, &client).await?);
    }
    rows.push(Row::beside("restart after kill -9, until ready", "ms", &restarts));
    Ok(PeerComparison { peers, rows })
}

fn resources(
    series: usize,
    empty: &[ResourceUsage],
    before: &[ResourceUsage],
    after: &[ResourceUsage],
) -> Vec<Row> {
    let row = |what, unit, figure: &dyn Fn(usize) -> f64| {
        Row::beside(what, unit, &(0..after.len()).map(figure).collect::<Vec<f64>>())
    };
    let samples = |i: usize| (after[i].samples - before[i].samples).max(1) as f64;
    vec![
        row("samples scraped", "samples", &samples),
        row("processor time per scraped sample", "ns", &|i| {
            (after[i].cpu_ns - before[i].cpu_ns) as f64 / samples(i)
        }),
        row("WAL on disk per scraped sample", "bytes", &|i| {
            after[i].wal.saturating_sub(before[i].wal) as f64 / samples(i)
        }),
        row("memory grown per series", "bytes", &|i| {
            after[i].memory.saturating_sub(empty[i].memory) as f64 / series as f64
        }),
        row("total memory", "MiB", &|i| after[i].memory as f64 / f64::from(1 << 20)),
    ]
}

impl BenchServer {
    fn measure(&self, targets: &BenchTargets) -> ResourceUsage {
        ResourceUsage {
            cpu_ns: self.process.cpu_ns(),
            memory: self.process.resident_bytes(),
            samples: targets.served(self.path),
            wal: dir_bytes(&self.wal),
        }
    }

    /// Kills and restarts the server. Returns the milliseconds until it is ready. Then stops it for good, so
    /// that the next server has the machine to itself.
    async fn restart(&mut self, clock: &Arc<dyn Clock>, client: &reqwest::Client) -> ToolResult<f64> {
        self.process.kill();
        let start = clock.mono_ns();
        self.process = ChildProcess::start(&self.program, &self.args)?;
        self.ready(client, RESTART_TIMEOUT).await?;
        let took = clock.mono_ns() - start;
        self.process.kill();
        Ok(took as f64 / 1e6)
    }

    async fn ready(&mut self, client: &reqwest::Client, timeout: Duration) -> ToolResult {
        let url = format!("{}/-/ready", self.base);
        let waited = tokio::time::timeout(timeout, async {
            while self.process.runs() {
                let answer = client.get(&url).timeout(TIMEOUT).send().await;
                if answer.is_ok_and(|a| a.status().is_success()) {
                    return true;
                }
                tokio::time::sleep(PAUSE).await;
            }
            false
        });
        if waited.await.unwrap_or(false) { Ok(()) } else { Err(format!("{url} is not ready in time").into()) }
    }
}

async fn wait_for_all(
    servers: &[BenchServer],
    targets: &BenchTargets,
    series: u64,
    interval: u64,
) -> ToolResult {
    let timeout = TIMEOUT + 4 * Duration::from_secs(interval);
    let waited = tokio::time::timeout(timeout, async {
        while servers.iter().any(|r| targets.served(r.path) < 2 * series) {
            tokio::time::sleep(PAUSE).await;
        }
    });
    waited.await.map_err(|_| format!("not all targets were scraped within {timeout:?}").into())
}

/// How a server is started.
struct ServerKind {
    /// The path that it scrapes, by which the targets tell the servers apart.
    path: &'static str,
    /// Flags for the HTTP address and for further addresses.
    listen_flags: &'static [&'static str],
    storage_flag: &'static str,
    config_flag: &'static str,
    other_flags: &'static [&'static str],
    /// Directory of the WAL within the storage.
    wal: &'static str,
}

const KOIOS: ServerKind = ServerKind {
    path: "/koios",
    listen_flags: &["--web.listen-address", "--grpc.listen-address", "--cluster.listen-address"],
    storage_flag: "--storage.path",
    config_flag: "--config.file",
    other_flags: &[],
    wal: "head",
};

const PROMETHEUS: ServerKind = ServerKind {
    path: "/prometheus",
    listen_flags: &["--web.listen-address"],
    storage_flag: "--storage.tsdb.path",
    wal: "wal",
    ..KOIOS
};

const VICTORIA: ServerKind = ServerKind {
    path: "/victoria",
    listen_flags: &["-httpListenAddr"],
    storage_flag: "-storageDataPath",
    config_flag: "-promscrape.config",
    other_flags: &[
        // For a fair comparison: no cached results, and fresh samples are visible immediately.
        "-search.disableCache",
        "-search.latencyOffset=0s",
        // By default, it rejects queries over more than 300,000 series.
        "-search.maxUniqueTimeseries=10000000",
        // By default, it aborts queries after 30 s.
        "-search.maxQueryDuration=120s",
    ],
    wal: "",
};

impl ServerKind {
    fn start(
        &self,
        program: PathBuf,
        dir: &Path,
        targets: &BenchTargets,
        interval: u64,
    ) -> ToolResult<BenchServer> {
        let (path, list) =
            (self.path, Vec::from_iter(targets.addrs.iter().map(|a| format!("'{a}'"))).join(", "));
        let text = format!(
            "global: {{scrape_interval: {interval}s, scrape_timeout: {interval}s}}\n\
             scrape_configs:\n- job_name: bench\n  metrics_path: {path}\n  static_configs: [{{targets: [{list}]}}]\n"
        );
        let storage = dir.join(path.trim_start_matches('/'));
        let config = storage.with_extension("yml");
        std::fs::write(&config, text).map_err(|e| format!("{}: {e}", config.display()))?;
        let ports = self.listen_flags.iter().map(|_| free_port()).collect::<Result<Vec<_>, _>>()?;
        let mut args = Vec::from_iter(self.other_flags.iter().map(|flag| (*flag).to_owned()));
        args.extend(
            self.listen_flags.iter().zip(&ports).map(|(flag, port)| format!("{flag}=127.0.0.1:{port}")),
        );
        args.push(format!("{}={}", self.storage_flag, storage.display()));
        args.push(format!("{}={}", self.config_flag, config.display()));
        let (base, process) =
            (format!("http://127.0.0.1:{}", ports[0]), ChildProcess::start(&program, &args)?);
        Ok(BenchServer { path, base, program, args, process, wal: storage.join(self.wal) })
    }
}

/// Name and version, from "prometheus, version 2.42.0+ds (branch: ...)".
fn prometheus_version(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output().map(|o| [o.stdout, o.stderr].concat());
    let text = String::from_utf8_lossy(&output.unwrap_or_default()).into_owned();
    format!("prometheus {}", text.split_whitespace().nth(2).unwrap_or_default()).trim().to_owned()
}
