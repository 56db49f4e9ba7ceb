//! `koios check service-discovery`, with the arguments and the JSON of promtool. It ends as soon as all sources have
//! answered, and fails if one of them does.

use std::path::PathBuf;
use std::time::Duration;

use koios_config::ScrapeConfig;
use koios_model::duration::format_duration;
use koios_model::{Labels, SystemClock};
use koios_scrape::{Target, TargetSet};
use koios_targets::sources::discover_once::discover_once;
use serde_json::{Value, json};

use crate::ToolResult;
use crate::progress::ProgressLine;

#[derive(clap::Args, Debug)]
pub struct DiscoveryArgs {
    /// Longest wait for a source of targets.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = crate::times::duration)]
    timeout: Duration,
    /// The configuration file.
    file: PathBuf,
    /// Name of the job.
    job: String,
}

pub(crate) async fn run(args: &DiscoveryArgs) -> ToolResult<bool> {
    let config = koios_config::load(&args.file).map_err(|errors| format!("{errors:#}"))?;
    let Some(job) = config.scrape_configs.iter().find(|job| job.job_name == args.job) else {
        let names = Vec::from_iter(config.scrape_configs.iter().map(|job| &job.job_name));
        return Err(
            format!("{} has no job {:?}. Its jobs are {names:?}", args.file.display(), args.job).into()
        );
    };
    let mut job = ScrapeConfig::clone(job);
    job.limits.keep_dropped_targets = 0;
    let progress = ProgressLine::new("waiting for targets", None);
    let (groups, problems) = discover_once(&job, &SystemClock::shared(), args.timeout).await;
    drop(progress);
    let found = TargetSet::from_groups(&job, &groups);
    let unscraped = |labels| json!({ "discoveredLabels": object(&labels), "labels": {} });
    let mut entries = Vec::from_iter(found.active.iter().map(active).chain(found.dropped().map(unscraped)));
    for (labels, why) in &found.errors {
        entries.push(json!({ "discoveredLabels": object(labels), "labels": {}, "error": why.to_string() }));
    }
    println!("{:#}", Value::from(entries));
    eprintln!(
        "targets: {} active, {} dropped, {} invalid",
        found.active.len(),
        found.dropped_count,
        found.errors.len()
    );
    found.limit_error.iter().for_each(|why| eprintln!("warning: {why}"));
    problems.iter().for_each(|why| eprintln!("error: {why}"));
    Ok(problems.is_empty())
}

fn object(labels: &Labels) -> Value {
    labels.iter().collect()
}

/// promtool also shows the labels that say how the target is scraped.
fn active(target: &Target) -> Value {
    let url = target.url.to_string();
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let rest = rest.split('?').next().unwrap_or_default();
    let (address, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (interval, timeout) = (format_duration(target.interval_ms), format_duration(target.timeout_ms));
    let settings = [
        ("__address__", address),
        ("__metrics_path__", path),
        ("__scheme__", scheme),
        ("__scrape_interval__", &interval),
        ("__scrape_timeout__", &timeout),
    ];
    let labels = Labels::from_pairs(target.labels.iter().chain(settings));
    json!({ "discoveredLabels": object(&target.discovered_labels), "labels": object(&labels), "scrapeUrl": url })
}
