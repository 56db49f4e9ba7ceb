//! The subcommands that ask a node for one report and print it as tables.

pub mod audit;
pub mod backtest;
pub mod costs;
pub mod plan;
pub mod retention_preview;
pub mod rewrite;
pub mod undo;
pub mod unused_metrics;

use std::time::Duration;

use koios_model::duration::format_duration;
use reqwest::Method;
use serde_json::Value;

use crate::ToolResult;
use crate::client::ClientArgs;
use crate::output::printable;
use crate::progress::ProgressLine;

/// Longer than the timeout of queries, so that the node's own error arrives.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

/// `data` of the response. Its warnings go to standard error.
async fn fetch(client: &ClientArgs, url: &str, path: &str, params: &[(&str, String)]) -> ToolResult<Value> {
    send(Method::GET, client, url, path, params).await
}

async fn send(
    method: Method,
    client: &ClientArgs,
    url: &str,
    path: &str,
    params: &[(&str, String)],
) -> ToolResult<Value> {
    let progress = ProgressLine::new("waiting for the node", None);
    let (status, text) = client.open(true)?.request(method, url, path, params, RESPONSE_TIMEOUT).await?;
    drop(progress);
    let mut response: Value = serde_json::from_str(&text).unwrap_or_default();
    if response["status"] != "success" {
        let other =
            format!("{path} has status {status}. Give --url the HTTP address of a node of this version");
        return Err(printable_lines(response["error"].as_str().unwrap_or(&other)).into());
    }
    list(&response["warnings"])
        .filter_map(Value::as_str)
        .for_each(|warning| eprintln!("warning: {}", printable(warning)));
    Ok(response["data"].take())
}

/// A text of several lines, such as an expression, without the control characters that a terminal would execute.
fn printable_lines(text: &str) -> String {
    Vec::from_iter(text.lines().map(|line| printable(&line.replace('\t', "    ")))).join("\n")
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

fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let lines = crate::query::table::align(&header, rows.map(Vec::from), console::Alignment::Left);
    crate::output::fitted(&String::from_iter(lines.iter().flat_map(|line| [line.trim_end(), "\n"])))
}

fn print(text: &str) -> ToolResult {
    println!("{}", text.trim_end());
    Ok(())
}
