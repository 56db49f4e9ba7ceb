//! `koios cluster rewrite`: changes the labels of stored series on a running cluster, and waits for the blocks.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use reqwest::Method;

use super::{fetch, list, print, send, table};
use crate::client::ClientArgs;
use crate::{ToolResult, times};

/// Each request for the status lists the bucket, so they become rarer up to this pause.
const PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(Args, Debug)]
pub struct ClusterRewriteArgs {
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// The series that the rules get, e.g. '{job="x"}'. Repeatable.
    #[arg(long = "match", value_name = "SELECTOR", required = true)]
    selectors: Vec<String>,
    /// File with a list of relabel rules.
    #[arg(long, value_name = "FILE", required_unless_present = "relabel_config")]
    relabel_config_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long, value_name = "YAML", conflicts_with = "relabel_config_file")]
    relabel_config: Option<String>,
    /// Start of the time range: RFC 3339, Unix seconds, or an age such as 7d. Default: no limit.
    #[arg(long, value_name = "TIME", value_parser = times::time)]
    start: Option<i64>,
    /// End of the time range. Default: now.
    #[arg(long, value_name = "TIME", value_parser = times::time)]
    end: Option<i64>,
    /// Merge series that become equal. Without this flag they are named, and nothing is changed.
    #[arg(long)]
    merge: bool,
    /// Do it. Without this flag the command only prints the changes.
    #[arg(long)]
    no_dry_run: bool,
    /// End as soon as the cluster has recorded the rewrite.
    #[arg(long)]
    no_wait: bool,
}

impl ClusterRewriteArgs {
    /// Returns false if some blocks are not known to be rewritten.
    pub(crate) async fn run(self, client: &ClientArgs) -> ToolResult<bool> {
        let rules = match &self.relabel_config_file {
            Some(file) => koios_model::read_text(file).map_err(|e| format!("{}: {e}", file.display()))?,
            None => self.relabel_config.unwrap_or_default(),
        };
        let mut params = vec![
            ("relabel_configs", rules),
            ("merge", self.merge.to_string()),
            ("apply", self.no_dry_run.to_string()),
        ];
        params.extend(self.selectors.into_iter().map(|selector| ("match[]", selector)));
        params.extend(
            [("start", self.start), ("end", self.end)]
                .into_iter()
                .filter_map(|(name, t)| Some((name, times::api_time(t?)))),
        );
        let data = send(Method::POST, client, &self.url, "/api/v1/admin/tsdb/rewrite", &params).await?;
        let [start, end] = ["start", "end"].map(|field| data[field].as_str().unwrap_or("the first sample"));
        let merged = if self.merge {
            "Series that are merged from several"
        } else {
            "Series that several would become, which needs --merge"
        };
        for (title, count, field) in [
            (&*format!("Series that change from {start} to {end}"), "changedSeries", "changes"),
            (merged, "mergedSeries", "merges"),
        ] {
            let rows = list(&data[field])
                .map(|one| ["from", "to"].map(|side| one[side].as_str().unwrap_or_default().to_owned()));
            if data[count] != 0 {
                print(&format!("{title}: {}\n{}", data[count], table(["FROM", "TO"], rows)))?;
            }
        }
        let Some(id) = data["id"].as_str() else {
            let dry = "dry run: nothing was changed. Add --no-dry-run to do it";
            return print(if data["changedSeries"] == 0 {
                "The rules change no selected series"
            } else {
                dry
            })
            .map(|()| true);
        };
        print(&format!("Rewrite {id} has begun. It goes on without this command"))?;
        if self.no_wait { Ok(true) } else { wait(client, &self.url, id).await }
    }
}

async fn wait(client: &ClientArgs, url: &str, id: &str) -> ToolResult<bool> {
    let (mut pause, mut shown) = (Duration::from_millis(500), None);
    loop {
        let status =
            fetch(client, url, "/api/v1/admin/tsdb/rewrite_status", &[("rewrite", id.to_owned())]).await?;
        let [pending, skipped] =
            ["pendingBlocks", "skippedBlocks"].map(|field| status[field].as_u64().unwrap_or(0));
        if pending == 0 {
            let is_complete = status["complete"] == true;
            print(&match (skipped, is_complete) {
                (0, true) => {
                    "All blocks are done. Samples that are still in a head follow when it is cut".to_owned()
                }
                (0, false) => {
                    "The nodes that did not answer rewrite their blocks when they are back".to_owned()
                }
                _ => format!(
                    "Blocks left out because they are protected, damaged or not compacted by this cluster: {skipped}"
                ),
            })?;
            return Ok(skipped == 0 && is_complete);
        }
        if shown.replace(pending) != Some(pending) {
            eprintln!("blocks that wait for compaction: {pending}");
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 5 / 4);
    }
}
