//! The flags, the summary and the exit status of `koios compare`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use koios_import_export::GivenTime;
use koios_import_export::compare::{CompareCounts, CompareOptions, Comparison, Times};
use koios_model::SystemClock;
use koios_model::duration::parse_duration;

use super::{Terminal, address, given_time, name_and_value};
use crate::ToolResult;

/// The exit status if answers differ, and if not all are known to be equal. They are those of `diff`.
const DIFFERENT: u8 = 1;
const NOT_COMPARED: u8 = 2;
/// How long before now the range ends by default, milliseconds. Both servers have all samples of that time.
const SETTLED_MS: i64 = 300_000;
const RANGE_MS: i64 = 3_600_000;
/// The default step is a multiple of this, milliseconds, and gives at most `STEPS` steps.
const STEP_UNIT_MS: i64 = 15_000;
const STEPS: i64 = 240;

#[derive(Args, Debug)]
pub struct CompareArgs {
    /// URL of the server whose answers are expected.
    old: String,
    /// URL of the server that is to replace it.
    new: String,
    /// Rule files, dashboards of Grafana, query logs, or directories with YAML and JSON files.
    #[arg(value_name = "FILE", required_unless_present = "queries")]
    files: Vec<PathBuf>,
    /// A further query. Repeatable.
    #[arg(long = "query", value_name = "PROMQL", allow_hyphen_values = true)]
    queries: Vec<String>,
    /// First time: seconds, RFC 3339, or a duration before now like 7d. Default: an hour before the last.
    #[arg(long, value_name = "TIME", value_parser = given_time, allow_hyphen_values = true)]
    start: Option<GivenTime>,
    /// Last time. Default: 5 minutes ago, and for the queries of a log their own time.
    #[arg(long, value_name = "TIME", value_parser = given_time, allow_hyphen_values = true)]
    end: Option<GivenTime>,
    /// Step of range queries. Default: one that gives at most 240 steps.
    #[arg(long, value_name = "DURATION", value_parser = positive_duration)]
    step: Option<i64>,
    /// The scrape interval from which $__rate_interval is computed.
    #[arg(long, value_name = "DURATION", value_parser = positive_duration, default_value = "15s")]
    scrape_interval: i64,
    /// The value of a dashboard variable. Repeatable, also for several values of one variable.
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = name_and_value)]
    variables: Vec<(String, String)>,
    /// Remove this label from both answers. Repeatable.
    #[arg(long = "ignore-label", value_name = "NAME")]
    ignored_labels: Vec<String>,
    /// Two values are equal if they differ by at most this share of the greater one.
    #[arg(long, value_name = "SHARE", value_parser = share, default_value = "1e-9")]
    tolerance: f64,
    /// Number of queries at a time.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=64))]
    concurrency: u8,
    /// File with credentials and TLS settings for OLD, as for promtool.
    #[arg(long = "old.http.config.file", value_name = "FILE")]
    old_config: Option<PathBuf>,
    /// The same for NEW.
    #[arg(
        long = "new.http.config.file",
        alias = "http.config.file",
        env = "KOIOS_HTTP_CONFIG_FILE",
        value_name = "FILE"
    )]
    new_config: Option<PathBuf>,
    /// The tenant in OLD.
    #[arg(long = "old.tenant", value_name = "NAME")]
    old_tenant: Option<String>,
    /// The tenant in NEW.
    #[arg(long = "new.tenant", value_name = "NAME")]
    new_tenant: Option<String>,
}

fn positive_duration(text: &str) -> Result<i64, String> {
    let ms = parse_duration(text)
        .ok()
        .or_else(|| text.parse::<u32>().ok().map(|seconds| i64::from(seconds) * 1000));
    ms.filter(|ms| *ms > 0).ok_or_else(|| "write a duration like 30s".to_owned())
}

fn share(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..1.0).contains(share));
    share.ok_or_else(|| "write a number from 0 to below 1, like 0.01 for one percent".to_owned())
}

impl CompareArgs {
    pub(crate) fn run(self) -> ExitCode {
        let Ok(counts) = self.compare().inspect_err(|why| eprintln!("koios: {why}")) else {
            return NOT_COMPARED.into();
        };
        let CompareCounts { equal, empty, different, not_compared } = counts;
        let summary = format!(
            "{equal} equal ({empty} of them empty), {different} different, {not_compared} not compared"
        );
        println!("{summary}");
        match (different, not_compared) {
            (0, 0) => ExitCode::SUCCESS,
            (0, _) => NOT_COMPARED.into(),
            _ => DIFFERENT.into(),
        }
    }

    fn compare(self) -> ToolResult<CompareCounts> {
        let end = self.end.as_ref().map_or(SystemClock::shared().now_ms() - SETTLED_MS, |end| end.ms);
        let start = self.start.map_or(end.saturating_sub(RANGE_MS), |start| start.ms);
        let range_ms = end.checked_sub(start).filter(|ms| *ms >= 0);
        let range_ms =
            range_ms.ok_or("--start must not be after --end, which is 5 minutes ago by default")?;
        let step = self.step.unwrap_or(((range_ms - 1) / (STEPS * STEP_UNIT_MS) + 1) * STEP_UNIT_MS);
        let comparison = Comparison {
            servers: [
                address(&self.old, self.old_config.as_deref(), "--old.http.config.file", self.old_tenant)?,
                address(&self.new, self.new_config.as_deref(), "--new.http.config.file", self.new_tenant)?,
            ],
            files: self.files,
            queries: self.queries,
            options: CompareOptions {
                times: Times { start, end, step },
                moves_logged_queries: self.end.is_some(),
                scrape_interval_ms: self.scrape_interval,
                variables: self.variables,
                ignored_labels: self.ignored_labels,
                tolerance: self.tolerance,
            },
            concurrency: self.concurrency.into(),
        };
        let terminal = Terminal::default();
        let print =
            |lines: &str| terminal.0.borrow().iter().for_each(|progress| progress.print_result(lines));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(comparison.run(&terminal, print))?)
    }
}
