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

use koios_model::Clock;

use super::Row;
use super::process::{ChildProcess, TempDir, dir_bytes, find, free_port};
use super::queries::{QUERIES, QueryRound, measure_query};
use super::targets::BenchTargets;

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
) -> Result<PeerComparison, String> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|e| e.to_string())?;
    runtime.block_on(compare(clock, series, length))
}

async fn compare(
    clock: &Arc<dyn Clock>,
    series: usize,
    length: BenchDuration,
) -> Result<PeerComparison, String> {
    let scratch = TempDir::new("duel").map_err(|e| e.to_string())?;
    let targets = BenchTargets::start(clock, series).await?;
    let client = reqwest::Client::new();
    let mut rivals = vec![koios(scratch.path(), &targets, length.interval)?];
    let mut peers = Vec::new();
    if let Some(program) = find("prometheus") {
        peers.push(version(&program, 2, "prometheus"));
        rivals.push(prometheus(&program, scratch.path(), &targets, length.interval)?);
    }
    if let Some(program) = find("victoria-metrics") {
        peers.push("victoria-metrics".to_owned());
        rivals.push(victoria(&program, scratch.path(), &targets, length.interval)?);
    }
    for rival in &mut rivals {
        rival.ready(&client, TIMEOUT).await?;
    }
    tokio::time::sleep(SETTLE).await;
    let empty: Vec<ResourceUsage> = rivals.iter().map(|r| r.measure(&targets)).collect();
    targets.open();
    wait_for_all(&rivals, &targets, series as u64, length.interval).await?;
    tokio::time::sleep(SETTLE).await;

    let (from, before) = (clock.now_ms(), rivals.iter().map(|r| r.measure(&targets)).collect::<Vec<_>>());
    tokio::time::sleep(Duration::from_secs(length.seconds)).await;
    let (until, after) = (clock.now_ms(), rivals.iter().map(|r| r.measure(&targets)).collect::<Vec<_>>());

    let mut rows = resources(series, &empty, &before, &after);
    let bases: Vec<String> = rivals.iter().map(|r| r.base.clone()).collect();
    for question in &QUERIES {
        let (expr, range) = (question.text(length.interval), question.range);
        let round = QueryRound { expr, range, span: (from, until) };
        let times = measure_query(&**clock, &client, &bases, &round).await?;
        let kind = if range { "range" } else { "instant" };
        let what = format!("{kind} {}", round.expr);
        rows.push(Row::beside(what, "ms p50", &times));
    }
    let mut restarts = Vec::new();
    for rival in &mut rivals {
        restarts.push(rival.restart(clock, &client).await?);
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
    async fn restart(&mut self, clock: &Arc<dyn Clock>, client: &reqwest::Client) -> Result<f64, String> {
        self.process.kill();
        let start = clock.mono_ns();
        self.process = ChildProcess::start(&self.program, &self.args)?;
        self.ready(client, RESTART_TIMEOUT).await?;
        let took = clock.mono_ns() - start;
        self.process.kill();
        Ok(took as f64 / 1e6)
    }

    async fn ready(&mut self, client: &reqwest::Client, timeout: Duration) -> Result<(), String> {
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
        if waited.await.unwrap_or(false) { Ok(()) } else { Err(format!("{url} is not ready in time")) }
    }
}

async fn wait_for_all(
    rivals: &[BenchServer],
    targets: &BenchTargets,
    series: u64,
    interval: u64,
) -> Result<(), String> {
    let timeout = TIMEOUT + 4 * Duration::from_secs(interval);
    let waited = tokio::time::timeout(timeout, async {
        while rivals.iter().any(|r| targets.served(r.path) < 2 * series) {
            tokio::time::sleep(PAUSE).await;
        }
    });
    waited.await.map_err(|_| format!("not all targets were scraped within {timeout:?}"))
}

/// Configuration that scrapes the targets on a separate path for each server.
fn config(dir: &Path, path: &str, targets: &BenchTargets, interval: u64) -> Result<PathBuf, String> {
    let list: Vec<String> = targets.addrs.iter().map(|a| format!("'{a}'")).collect();
    let text = format!(
        "global: {{scrape_interval: {interval}s, scrape_timeout: {interval}s}}\n\
         scrape_configs:\n- job_name: bench\n  metrics_path: {path}\n  static_configs: [{{targets: [{}]}}]\n",
        list.join(", ")
    );
    let file = dir.join(format!("{}.yml", path.trim_start_matches('/')));
    std::fs::write(&file, text).map_err(|e| format!("{}: {e}", file.display()))?;
    Ok(file)
}

fn koios(dir: &Path, targets: &BenchTargets, interval: u64) -> Result<BenchServer, String> {
    let (path, storage) = ("/koios", dir.join("koios"));
    let file = config(dir, path, targets, interval)?;
    let port = || free_port().map_err(|e| e.to_string());
    let (web, grpc, cluster) = (port()?, port()?, port()?);
    let args = vec![
        format!("--web.listen-address=127.0.0.1:{web}"),
        format!("--grpc.listen-address=127.0.0.1:{grpc}"),
        format!("--cluster.listen-address=127.0.0.1:{cluster}"),
        format!("--storage.path={}", storage.display()),
        format!("--config.file={}", file.display()),
    ];
    let own = std::env::current_exe().map_err(|e| e.to_string())?;
    start_peer(path, web, own, args, storage.join("head"))
}

fn start_peer(
    path: &'static str,
    web: u16,
    program: PathBuf,
    args: Vec<String>,
    wal: PathBuf,
) -> Result<BenchServer, String> {
    let process = ChildProcess::start(&program, &args)?;
    Ok(BenchServer { path, base: format!("http://127.0.0.1:{web}"), program, args, process, wal })
}

fn prometheus(
    program: &Path,
    dir: &Path,
    targets: &BenchTargets,
    interval: u64,
) -> Result<BenchServer, String> {
    let (path, storage) = ("/prometheus", dir.join("prometheus"));
    let file = config(dir, path, targets, interval)?;
    let web = free_port().map_err(|e| e.to_string())?;
    let args = vec![
        format!("--web.listen-address=127.0.0.1:{web}"),
        format!("--storage.tsdb.path={}", storage.display()),
        format!("--config.file={}", file.display()),
    ];
    start_peer(path, web, program.to_path_buf(), args, storage.join("wal"))
}

fn victoria(
    program: &Path,
    dir: &Path,
    targets: &BenchTargets,
    interval: u64,
) -> Result<BenchServer, String> {
    let (path, storage) = ("/victoria", dir.join("victoria"));
    let file = config(dir, path, targets, interval)?;
    let web = free_port().map_err(|e| e.to_string())?;
    let args = vec![
        format!("-httpListenAddr=127.0.0.1:{web}"),
        format!("-storageDataPath={}", storage.display()),
        format!("-promscrape.config={}", file.display()),
        // For a fair comparison: no cached results, and fresh samples are visible immediately.
        "-search.disableCache".to_owned(),
        "-search.latencyOffset=0s".to_owned(),
        // By default, it rejects queries over more than 300,000 series.
        "-search.maxUniqueTimeseries=10000000".to_owned(),
        // By default, it aborts queries after 30 s.
        "-search.maxQueryDuration=120s".to_owned(),
    ];
    start_peer(path, web, program.to_path_buf(), args, storage)
}

/// The `word`th word of the program's version output, after a name.
fn version(program: &Path, word: usize, name: &str) -> String {
    let out = Command::new(program).arg("--version").output();
    let text =
        out.map(|o| String::from_utf8_lossy(&[o.stdout, o.stderr].concat()).into_owned()).unwrap_or_default();
    // "prometheus, version 2.42.0+ds (branch: ...)"
    let found = text.split_whitespace().nth(word).unwrap_or_default();
    format!("{name} {found}").trim().to_owned()
}
