//! `koios bench`: measures the cost of samples, series and queries on this machine.
//!
//! There are two parts. `engines` measures parts of the engine inside this process. `peers` starts this
//! binary and, if they are installed, Debian's `prometheus` and `victoria-metrics`. All of them scrape the
//! same targets at the same time and get the same queries in turn. Then they are killed and restarted. CPU
//! time and memory are measured from outside. The last line of the output has the numbers of the table as
//! JSON. There are no target values: compare only numbers of the same run. Every step has a time limit, and
//! all processes and directories are removed at the end.

mod data;
mod engines;
mod peers;
mod process;
mod queries;
mod targets;

use std::process::ExitCode;

use clap::Args;
use koios_model::SystemClock;
use serde_json::{Value, json};

use crate::ToolResult;
use crate::output::layout::wrap;
use crate::progress::ProgressLine;

/// Minimum and maximum number of series. They limit duration and memory of a run.
const SERIES: std::ops::RangeInclusive<usize> = 1000..=1_000_000;
/// Maximum samples per series in the in-process benchmark: one block.
const SAMPLES_MAX: usize = 480;
const SECONDS: std::ops::RangeInclusive<u64> = 5..=1800;
const INTERVAL: std::ops::RangeInclusive<u64> = 1..=60;

/// Flags of `koios bench`.
#[derive(Args, Debug)]
pub struct BenchArgs {
    /// Number of series, a multiple of 1000.
    #[arg(long, default_value_t = 10_000)]
    pub series: usize,
    /// Samples per series in the in-process benchmark, at most 480.
    #[arg(long, default_value_t = 480)]
    pub samples: usize,
    /// Duration of the scrape benchmark.
    #[arg(long, default_value_t = 30)]
    pub seconds: u64,
    /// Seconds between scrapes.
    #[arg(long, default_value_t = 1)]
    pub interval: u64,
}

/// One line of the table.
struct Row {
    what: String,
    unit: &'static str,
    koios: f64,
    /// Figures of the other servers, in the order of their names.
    peers: Vec<f64>,
}

impl Row {
    fn new(what: impl Into<String>, unit: &'static str, koios: f64) -> Self {
        Self { what: what.into(), unit, koios, peers: Vec::new() }
    }

    /// Creates a row from figures. The first one is Koios'.
    fn beside(what: impl Into<String>, unit: &'static str, figures: &[f64]) -> Self {
        let (koios, peers) = figures.split_first().map_or((f64::NAN, &[][..]), |(k, p)| (*k, p));
        Self { what: what.into(), unit, koios, peers: peers.to_vec() }
    }

    /// Koios' figure divided by the lowest figure of the other servers.
    fn ratio(&self) -> Option<f64> {
        let best = self.peers.iter().copied().fold(f64::INFINITY, f64::min);
        (best.is_finite() && best > 0.0).then(|| self.koios / best)
    }

    fn print(&self) {
        let figures = std::iter::once(self.koios).chain(self.peers.iter().copied()).chain(self.ratio());
        print_row(&format!("{}, {}", self.what, self.unit), figures.map(number));
    }

    fn json(&self) -> Value {
        json!({ "what": self.what, "unit": self.unit, "koios": self.koios, "peers": self.peers, "ratio": self.ratio() })
    }
}

/// With two peers and the ratio, a row has 80 columns.
fn print_row(what: &str, cells: impl Iterator<Item = String>) {
    let mut cells = String::from_iter(cells.map(|cell| format!(" {cell:>10.10}")));
    for line in wrap(what, 32).replace('\n', "\n  ").lines() {
        println!("  {}", format!("{line:<34}{}", std::mem::take(&mut cells)).trim_end());
    }
}

/// Formats with three significant digits. A dash stands for a value that could not be measured.
fn number(v: f64) -> String {
    match v.abs() {
        a if a.is_nan() => "-".to_owned(),
        a if a >= 100.0 => format!("{v:.0}"),
        a if a >= 10.0 => format!("{v:.1}"),
        _ => format!("{v:.2}"),
    }
}

/// Runs the benchmark and prints the results.
pub fn run(args: &BenchArgs, version: &str) -> ExitCode {
    let series = args.series.clamp(*SERIES.start(), *SERIES.end()).next_multiple_of(data::TARGET);
    let samples = args.samples.clamp(2, SAMPLES_MAX);
    let seconds = args.seconds.clamp(*SECONDS.start(), *SECONDS.end());
    let interval = args.interval.clamp(*INTERVAL.start(), *INTERVAL.end());
    match measure(version, series, samples, peers::BenchDuration { seconds, interval }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("koios bench: {why}");
            ExitCode::FAILURE
        }
    }
}

fn measure(version: &str, series: usize, samples: usize, length: peers::BenchDuration) -> ToolResult {
    let clock = SystemClock::shared();
    let profile = if cfg!(debug_assertions) { " (debug build: slow, do not compare)" } else { "" };
    println!("koios {version}{profile}\n{series} series of Kubernetes pods with 10 labels: 30 % constant,");
    println!("50 % counters, 10 % whole gauges, 10 % noisy floats. Smaller is better everywhere.\n");
    let progress = ProgressLine::new("measuring the engines", None);
    let inside = engines::measure(&*clock, series, samples)?;
    drop(progress);
    println!("one process, one thread, {samples} samples per series");
    inside.iter().for_each(Row::print);

    let peers::BenchDuration { seconds, interval } = length;
    let progress = ProgressLine::new("measuring whole processes", None);
    let beside = peers::run(&clock, series, length)?;
    drop(progress);
    let peers = if beside.peers.is_empty() {
        "Prometheus is not installed".to_owned()
    } else {
        beside.peers.join(", ")
    };
    println!("\nwhole processes, a scrape every {interval} s for {seconds} s\ncompared with: {peers}");
    print_row("", ["koios".to_owned()].into_iter().chain(beside.peers.clone()).chain(["ratio".to_owned()]));
    beside.rows.iter().for_each(Row::print);
    let rows: Vec<Value> = inside.iter().chain(&beside.rows).map(Row::json).collect();
    println!(
        "\n{}",
        json!({
            "version": version, "debug": cfg!(debug_assertions), "series": series,
            "samples": samples, "seconds": seconds, "interval": interval, "peers": beside.peers, "rows": rows,
        })
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_three_digits() {
        assert_eq!(
            [number(1234.5), number(99.94), number(0.123), number(f64::NAN)],
            ["1234", "99.9", "0.12", "-"]
        );
        let row = Row::beside("x", "ns", &[3.0, 4.0, 2.0]);
        assert_eq!((row.json()["ratio"].clone(), row.peers.len()), (json!(1.5), 2));
        assert_eq!(Row::new("x", "ns", 3.0).json()["ratio"], Value::Null);
    }
}
