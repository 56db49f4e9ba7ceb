//! `koios cluster retention-preview`: what a retention by series would save, and who reads further back.

use std::path::PathBuf;

use clap::Args;
use koios_bucket_compaction::series_retention::rules_text;
use serde_json::Value;

use super::{duration, fetch, list, print, table};
use crate::ToolResult;
use crate::client::ClientArgs;

#[derive(Args, Debug)]
pub struct RetentionPreviewArgs {
    /// A configuration file, of which only koios.compact.retention_by_series is used. Default: the list in force.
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
        let mut params = Vec::new();
        if let Some(file) = &self.file {
            let entries = koios_config::load(file)?.koios.compact.retention_by_series;
            if entries.is_empty() {
                eprintln!(
                    "warning: {} has no koios.compact.retention_by_series, and its other keys are not used",
                    file.display()
                );
            }
            params.push((
                "retention_by_series",
                if entries.is_empty() { "[]".to_owned() } else { rules_text(&entries) },
            ));
        }
        let data = fetch(client, &self.url, "/api/v1/cluster/retention-preview", &params).await?;
        print(&if self.json { data.to_string() } else { text(&data) })
    }
}

pub(super) fn text(data: &Value) -> String {
    let [saved, stored] =
        ["savedBytes", "storedBytes"].map(|field| indicatif::HumanBytes(data[field].as_u64().unwrap_or(0)));
    let first = format!("Saves about {saved} of {stored} in blocks ({}%)", saved.0 * 100 / stored.0.max(1));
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
