//! The flags for sending samples, and what `--agent` changes in the settings.

use clap::Args;
use koios_config::Config;

/// What an agent does unless `--roles` is given.
const ROLES: [&str; 4] = ["scrape", "receive", "store", "compact"];
const BLOCK_RANGE_MS: i64 = 30 * 60_000;
/// A receiver may be away for a day, and the backlog takes time too.
const RETENTION_MS: i64 = 2 * 86_400_000;

#[derive(Args, Clone, Debug)]
pub struct SendingArgs {
    /// Only scrape and send by remote write: no queries, no rules, and samples are kept for 2d.
    #[arg(long = "agent", overrides_with = "agent")]
    pub agent: bool,
    /// How long a node that stops waits for remote write. The rest is sent by another node, or after the next start.
    #[arg(long = "storage.remote.flush-deadline", default_value = "10s", value_name = "DURATION", value_parser = koios_model::duration::parse_duration)]
    pub flush_deadline_ms: i64,
}

/// Gives the settings that a file leaves alone the values for an agent, and refuses sections that need queries.
pub fn apply(config: &mut Config) -> Result<(), String> {
    let (default, k) = (Config::default().koios.storage, &mut config.koios);
    if k.node.roles.is_empty() {
        k.node.roles = ROLES.map(str::to_owned).into();
    }
    if k.storage.block_range_ms == default.block_range_ms {
        k.storage.block_range_ms = BLOCK_RANGE_MS;
    }
    if k.storage.retention_ms == default.retention_ms {
        k.storage.retention_ms = RETENTION_MS;
    }
    let sections = [
        ("rule_files", config.rule_files.len()),
        ("alerting", config.alerting.alertmanagers.len()),
        ("remote_read", config.remote_read.len()),
    ];
    let refused = sections.into_iter().find(|(_, entries)| *entries > 0 && config.file.is_some());
    refused.map_or(Ok(()), |(name, _)| {
        Err(format!("`{name}` is not allowed with --agent. Remove one of the two"))
    })
}
