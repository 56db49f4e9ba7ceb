//! `koios cluster retention-preview`: what a retention would save, and who reads further back.

use std::path::PathBuf;

use clap::Args;
use koios_bucket_compaction::retention_list::rules_text;
use koios_config::Config;
use koios_config::cluster_settings::{CLUSTER_SETTINGS, RETENTION, RETENTION_BY_RESOLUTION};
use serde_json::Value;

use super::{duration, fetch, list, print, table};
use crate::ToolResult;
use crate::client::ClientArgs;

#[derive(Args, Debug)]
pub struct RetentionPreviewArgs {
    /// A configuration file with the planned retentions. Default: those in force.
    file: Option<PathBuf>,
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// Print the data of the API as JSON.
    #[arg(long)]
    json: bool,
}

impl RetentionPreviewArgs {
    pub(crate) async fn run(self, client: &ClientArgs) -> ToolResult {
        let params = self
            .file
            .as_deref()
            .map(koios_config::load)
            .transpose()?
            .map(|file| params(&file))
            .unwrap_or_default();
        let data = fetch(client, &self.url, "/api/v1/cluster/retention-preview", &params).await?;
        print(&if self.json { data.to_string() } else { text(&data) })
    }
}

/// The parameters that describe the retentions of a configuration file. The cluster has those that the file does not set.
pub(super) fn params(planned: &Config) -> Vec<(&'static str, String)> {
    let entries = &planned.koios.compact.retention_by_series;
    let is_set = |name: &str| {
        [RETENTION, RETENTION_BY_RESOLUTION].contains(&name) && planned.own_settings.contains(name)
    };
    let settings = CLUSTER_SETTINGS.iter().filter(|s| is_set(s.name)).map(|s| (s.name, (s.value)(planned)));
    vec![
        ("retention_by_series", if entries.is_empty() { "[]".to_owned() } else { rules_text(entries) }),
        ("settings", Value::from_iter(settings).to_string()),
    ]
}

fn entries_text(data: &Value) -> String {
    let row = |entry: &Value| {
        let kept = if entry["keptSeconds"].is_null() {
            "for ever".to_owned()
        } else {
            duration(&entry["keptSeconds"])
        };
        let series = format!("{}{}", entry["series"], if entry["hasMore"] == true { " or more" } else { "" });
        [kept, series, entry["selector"].as_str().unwrap_or_default().to_owned()]
    };
    match list(&data["entries"]).next() {
        Some(_) => format!(
            "\nThe entries apply to these series of the last 7 days:\n\n{}",
            table(["KEPT", "SERIES", "SELECTOR"], list(&data["entries"]).map(row))
        ),
        None => String::new(),
    }
}

pub(super) fn text(data: &Value) -> String {
    let [saved, stored] =
        ["savedBytes", "storedBytes"].map(|field| indicatif::HumanBytes(data[field].as_u64().unwrap_or(0)));
    let first = format!(
        "Saves about {saved} of {stored} in blocks ({}%){}",
        saved.0 * 100 / stored.0.max(1),
        entries_text(data)
    );
    if list(&data["readers"]).next().is_none() {
        return format!(
            "{first}\nNo rule reads further back, and no query is known that did in the last 30 days"
        );
    }
    let row = |reader: &Value| {
        let [kind, name, selector] =
            ["kind", "name", "selector"].map(|field| reader[field].as_str().unwrap_or_default());
        let kept = duration(&reader["keptSeconds"])
            + if reader["downsampled"] == true { ", then downsampled" } else { "" };
        [
            format!("{kind} {name}"),
            duration(&reader["readSeconds"]),
            kept,
            reader["series"].to_string(),
            selector.to_owned(),
        ]
    };
    format!(
        "{first}\nThese read further back:\n\n{}",
        table(["READER", "READS", "KEPT", "SERIES", "SELECTOR"], list(&data["readers"]).map(row))
    )
}
