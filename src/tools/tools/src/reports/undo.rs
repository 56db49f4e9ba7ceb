//! `koios cluster undo`: lists the deletions, rewrites and changes of the retention that can be taken back, or takes one back.

use std::time::Duration;

use clap::Args;
use koios_model::format::counted;
use koios_model::timestamp::rfc3339;
use reqwest::Method;
use serde_json::Value;

use super::{fetch, list, print, send, table};
use crate::ToolResult;
use crate::client::ClientArgs;
use crate::output::printable;

const PATH: &str = "/api/v1/admin/tsdb/undo";
/// Each request asks all nodes, so they become rarer up to this pause.
const PAUSE_MAX: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
pub struct UndoArgs {
    /// The change to take back. Without it, the changes are listed.
    change: Option<String>,
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
}

impl UndoArgs {
    /// Returns false if some samples are not known to be back.
    pub(crate) async fn run(self, client: &ClientArgs) -> ToolResult<bool> {
        let Some(id) = &self.change else {
            return print(&text(&fetch(client, &self.url, PATH, &[]).await?)).map(|()| true);
        };
        let begun = send(Method::POST, client, &self.url, PATH, &[("change", id.clone())]).await?;
        let mut pause = Duration::from_millis(250);
        loop {
            let status = fetch(client, &self.url, PATH, &[]).await?;
            let change = &status["changes"][id];
            if let Some(why) = change["error"].as_str() {
                return Err(format!("{}. The nodes keep trying", printable(why)).into());
            }
            if change.is_null() || (change["kind"] == "retention" && change["returningBlocks"] == 0) {
                break;
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 5 / 4);
        }
        let undo = begun["undo"].as_str().unwrap_or_default().to_owned();
        let status = fetch(client, &self.url, PATH, &[("undo", undo)]).await?;
        let (is_whole, has_all_nodes) = (begun["isWhole"] == true, status["complete"] == true);
        print(&result_text(&status["returned"], is_whole, has_all_nodes))?;
        if begun["isRewrite"] == true {
            print(
                "The rewrite has ended. The series that it has made stay; delete them if you do not want them",
            )?;
        }
        Ok(is_whole && has_all_nodes)
    }
}

fn result_text(returned: &Value, is_whole: bool, has_all_nodes: bool) -> String {
    let [samples, series] = ["samples", "series"].map(|field| returned[field].as_u64().unwrap_or(0));
    let more = if returned["hasMoreSeries"] == true { " or more" } else { "" };
    let count = format!("{} of {series}{more} series", counted(samples, "sample"));
    let later = Vec::from_iter(returned["stillDeleted"].as_object().into_iter().flatten());
    let mut text = match (is_whole, has_all_nodes) {
        (false, _) => format!("Returned: {count}. Others were no longer kept. Restore them from a backup"),
        (true, false) => {
            format!("Returned: {count}. Nodes that did not answer bring back theirs when they return")
        }
        (true, true) if later.is_empty() => format!("The samples are back: {count}"),
        (true, true) => format!("Returned: {count}"),
    };
    for (id, selectors) in later {
        let selectors = Vec::from_iter(list(selectors).filter_map(Value::as_str)).join(" ");
        text += &format!("\nThe later deletion {} still holds for {}", printable(id), printable(&selectors));
    }
    text
}

fn text(status: &Value) -> String {
    let Some(changes) = status["changes"].as_object().filter(|all| !all.is_empty()) else {
        let is_known = status["complete"] == true;
        return if is_known {
            "There is nothing to take back"
        } else {
            "Nothing to take back was found so far"
        }
        .to_owned();
    };
    let row = |(id, change): (&String, &Value)| {
        let until_ms = change["until"].as_i64().unwrap_or(0);
        let selectors = Vec::from_iter(list(&change["selectors"]).filter_map(Value::as_str));
        let part = if change["lostBlocks"].as_u64() > Some(0) { " (in part)" } else { "" };
        [
            id.clone(),
            format!("{}{part}", change["kind"].as_str().unwrap_or_default()),
            rfc3339(until_ms - until_ms % 1000),
            selectors.join(" "),
        ]
    };
    table(["CHANGE", "KIND", "KEPT UNTIL", "SERIES"], changes.iter().map(row))
}
