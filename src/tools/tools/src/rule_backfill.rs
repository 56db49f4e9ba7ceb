//! `koios rules backfill`: has a running node evaluate recording rules for the past, two hours at a time.

use std::ops::Range;
use std::time::Duration;

use clap::{Args, Subcommand};
use koios_model::SystemClock;
use koios_model::duration::format_duration;
use koios_model::timestamp::rfc3339;
use koios_rules::backfill::PART_MS;
use serde_json::Value;

use crate::ToolResult;
use crate::client::{ClientArgs, ToolClient};
use crate::progress::ProgressLine;

/// Timeout for one part.
const PART_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Subcommand)]
pub enum RulesCommand {
    /// Fill the past of recording rules that the cluster has loaded.
    ///
    /// Prints an estimate first. Times that have a sample are left out, so it can be stopped and repeated. The node
    /// needs --web.enable-admin-api.
    Backfill(BackfillArgs),
    /// Show when an alert would have fired.
    ///
    /// It also shows how often it would have with other thresholds and durations.
    Backtest(crate::reports::backtest::BacktestArgs),
}

#[derive(Args, Debug)]
pub struct BackfillArgs {
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// First time: seconds, RFC 3339, or a duration before now like 30d.
    #[arg(long, value_parser = past_time, allow_hyphen_values = true)]
    start: i64,
    /// Last time.
    #[arg(long, value_parser = past_time, allow_hyphen_values = true, default_value = "0s")]
    end: i64,
    /// Only print the estimate.
    #[arg(long)]
    dry_run: bool,
    /// Names of recording rules, or rule files for all their recording rules. They are filled in this order, so name
    /// a rule after those that it reads.
    #[arg(required = true, value_name = "RULE")]
    rules: Vec<String>,
}

pub(crate) fn past_time(text: &str) -> Result<i64, String> {
    crate::times::time(text).map(|t| t.clamp(0, *crate::times::NOW_MS))
}

/// Runs the command.
pub(crate) async fn run(command: RulesCommand, client: &ClientArgs) -> ToolResult<bool> {
    match command {
        RulesCommand::Backfill(args) => args.backfill(client.open(true)?).await.map(|()| true),
        RulesCommand::Backtest(args) => args.run(client).await.map(|()| true),
    }
}

impl BackfillArgs {
    fn names(&self) -> ToolResult<Vec<String>> {
        let mut names = Vec::new();
        for given in &self.rules {
            if std::path::Path::new(given).is_file() {
                let groups = koios_rules::read_rule_file(given.as_ref())?;
                names.extend(
                    groups.iter().flat_map(|g| &g.rules).filter(|r| !r.alert).map(|r| r.name.clone()),
                );
            } else {
                names.push(given.clone());
            }
        }
        names.dedup();
        Ok(names)
    }

    async fn backfill(&self, client: ToolClient) -> ToolResult {
        if self.start >= self.end {
            return Err("--start must be before --end, and in the past".into());
        }
        let names = self.names()?;
        let clock = SystemClock::shared();
        let blocks = self.start / PART_MS..=(self.end - 1) / PART_MS;
        let parts =
            Vec::from_iter(blocks.map(|n| self.start.max(n * PART_MS)..self.end.min((n + 1) * PART_MS)));
        // The middle of the range stands for all of it.
        let sample = &parts[(self.start.midpoint(self.end) / PART_MS - self.start / PART_MS) as usize];
        for name in &names {
            let start_ns = clock.mono_ns();
            let (series, samples) = self.fill(&client, name, sample, true).await?;
            let samples =
                samples as f64 * (self.end - self.start) as f64 / (sample.end - sample.start) as f64;
            let seconds = ((clock.mono_ns() - start_ns) * parts.len() as u64).div_ceil(1_000_000_000);
            let time = format_duration(seconds as i64 * 1000);
            println!(
                "{name}: estimate: {series} series, {samples:.0} samples, {} blocks, {time} of queries",
                parts.len()
            );
        }
        for name in names.iter().filter(|_| !self.dry_run) {
            let (progress, mut written) = (ProgressLine::new(name, Some(parts.len() as u64)), 0);
            for part in &parts {
                progress.begin_step(format!("at {}, {written} samples written", rfc3339(part.start)));
                written += self.fill(&client, name, part, false).await?.1;
            }
            drop(progress);
            println!("{name}: until {}: {written} samples written", rfc3339(self.end));
        }
        Ok(())
    }

    /// Returns the numbers of series and samples.
    async fn fill(
        &self,
        client: &ToolClient,
        name: &str,
        part: &Range<i64>,
        dry_run: bool,
    ) -> ToolResult<(u64, u64)> {
        let params = [
            ("rule", name.to_owned()),
            ("start", rfc3339(part.start)),
            ("end", rfc3339(part.end)),
            ("dry_run", dry_run.to_string()),
        ];
        let path = "/api/v1/admin/rules/backfill";
        let (_, text) = client.request(reqwest::Method::POST, &self.url, path, &params, PART_TIMEOUT).await?;
        let response: Value = serde_json::from_str(&text).unwrap_or_default();
        let fix = "Give --url the HTTP address of a running node";
        let counts = response["data"]["series"].as_u64().zip(response["data"]["samples"].as_u64());
        counts.ok_or_else(|| {
            format!("{name}, from {}: {}", rfc3339(part.start), response["error"].as_str().unwrap_or(fix))
                .into()
        })
    }
}
