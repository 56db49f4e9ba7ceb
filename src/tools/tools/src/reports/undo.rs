//! `koios cluster undo`: lists the deletions, rewrites and changes of the retention that can be taken back, or takes one back.

use std::time::Duration;

use clap::Args;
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
            return print(&text(&fetch(client, &self.url, PATH, &[]).await?["changes"])).map(|()| true);
        };
        let begun = send(Method::POST, client, &self.url, PATH, &[("change", id.clone())]).await?;
        let mut pause = Duration::from_millis(250);
        let is_complete = loop {
            let status = fetch(client, &self.url, PATH, &[]).await?;
            let change = &status["changes"][id];
            if let Some(why) = change["error"].as_str() {
                return Err(format!("{}. The nodes keep trying", printable(why)).into());
            }
            if change.is_null() {
                break status["complete"] == true;
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 5 / 4);
        };
        print(if is_complete {
            "The samples are back"
        } else {
            "The nodes that did not answer bring their samples back when they return"
        })?;
        if begun["isRewrite"] == true {
            print(
                "The rewrite has ended. The series that it has made stay; delete them if you do not want them",
            )?;
        }
        Ok(is_complete)
    }
}

fn text(changes: &Value) -> String {
    let Some(changes) = changes.as_object().filter(|all| !all.is_empty()) else {
        return "There is nothing to take back".to_owned();
    };
    let row = |(id, change): (&String, &Value)| {
        let until_ms = change["until"].as_i64().unwrap_or(0);
        let selectors = Vec::from_iter(list(&change["selectors"]).filter_map(Value::as_str));
        [
            id.clone(),
            change["kind"].as_str().unwrap_or_default().to_owned(),
            rfc3339(until_ms - until_ms % 1000),
            selectors.join(" "),
        ]
    };
    table(["CHANGE", "KIND", "KEPT UNTIL", "SERIES"], changes.iter().map(row))
}
