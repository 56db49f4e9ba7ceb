//! The subcommands that ask a node for one report and print it as tables: `backtest` and `unused_metrics`.

pub mod backtest;
pub mod unused_metrics;

use std::time::Duration;

use koios_model::duration::format_duration;
use reqwest::Method;
use serde_json::Value;

use crate::ToolResult;
use crate::client::ClientArgs;
use crate::progress::Progress;

/// Longer than the timeout of queries, so that the node's own error arrives.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

/// `data` of the response. Its warnings go to standard error.
async fn fetch(client: &ClientArgs, url: &str, path: &str, params: &[(&str, String)]) -> ToolResult<Value> {
    let progress = Progress::new("waiting for the node", None);
    let (status, text) = client.open(true)?.request(Method::GET, url, path, params, RESPONSE_TIMEOUT).await?;
    drop(progress);
    let mut response: Value = serde_json::from_str(&text).unwrap_or_default();
    if response["status"] != "success" {
        let other =
            format!("{path} has status {status}. Give --url the HTTP address of a node of this version");
        return Err(response["error"].as_str().unwrap_or(&other).into());
    }
    list(&response["warnings"]).filter_map(Value::as_str).for_each(|warning| eprintln!("warning: {warning}"));
    Ok(response["data"].take())
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn milliseconds(seconds: &Value) -> Option<i64> {
    seconds.as_f64().map(|seconds| (seconds * 1000.0).round() as i64)
}

fn duration(seconds: &Value) -> String {
    format_duration(milliseconds(seconds).unwrap_or(0))
}

/// Padded columns. Control characters in the cells are escaped, because the texts come from targets and users.
fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let printable = |cell: String| match cell.contains(char::is_control) {
        true => cell.escape_debug().to_string(),
        false => cell,
    };
    let rows =
        Vec::from_iter([header.map(str::to_owned)].into_iter().chain(rows.map(|row| row.map(printable))));
    let widths: [usize; N] =
        std::array::from_fn(|at| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0));
    let line = |row: &[String; N]| {
        let cells = String::from_iter(row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  ")));
        format!("{}\n", cells.trim_end())
    };
    rows.iter().map(line).collect()
}

fn print(text: &str) -> ToolResult {
    crate::write_line(&mut std::io::stdout(), text.trim_end())
}
