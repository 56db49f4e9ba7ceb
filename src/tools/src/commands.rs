//! Dispatches the subcommands, and runs those that are a single request or a loop over files.

use std::path::PathBuf;
use std::process::ExitCode;

use reqwest::Method;

use crate::ToolResult;
use crate::bench;
use crate::bucket;
use crate::check_config;
use crate::cli::{CheckCommand, ClusterCommand, Command, QueryCommand, TestCommand};
use crate::client::ClientArgs;
use crate::tsdb;
use crate::{rule_backfill, rule_files, safe_to_stop};

/// Timeout for the response of a node.
const RESPONSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(150);

/// Runs a subcommand. `version` is the release of the program.
pub fn run(command: Command, version: &str) -> ExitCode {
    match command {
        Command::Check { what: CheckCommand::Config { files } } => check_config::run(&files),
        Command::Check { what: CheckCommand::WebConfig { files } } => check_config::web(&files),
        Command::Certs(args) => exit_code(crate::certs::run(args).map(|()| true)),
        Command::Cluster { what, client } => run_async(cluster(what, &client)),
        Command::Query { what, client } => run_async(query(what, &client)),
        Command::Test { what: TestCommand::Promql { files } } => test_promql(&files),
        Command::Test { what: TestCommand::Rules(args) } => rule_files::test(&args),
        Command::Check { what: CheckCommand::Rules(args) } => rule_files::check(&args),
        Command::Rules { what, client } => run_async(rule_backfill::run(what, &client)),
        Command::Import(args) => run_async(args.run()),
        Command::Export(args) => run_async(args.run()),
        Command::Compare(args) => args.run(),
        Command::Tsdb { what } => exit_code(tsdb::run(what).map(|()| true)),
        Command::Bucket { what } => exit_code(bucket::run(what).map(|()| true)),
        Command::Bench(args) => bench::run(&args, version),
    }
}

fn test_promql(files: &[PathBuf]) -> ExitCode {
    let (mut passed, mut failed) = (0, 0);
    for file in files {
        let text = match std::fs::read_to_string(file) {
            Ok(text) => text,
            Err(e) => {
                println!("{}: {e}", file.display());
                failed += 1;
                continue;
            }
        };
        let report = koios_promql::promqltest::run_script(&file.display().to_string(), &text);
        passed += report.passed;
        failed += report.failed.len();
        for f in &report.failed {
            println!(
                "{}:{}: {}\n  expected: {}\n  got:      {}",
                file.display(),
                f.line,
                f.query,
                f.expected,
                f.got
            );
        }
    }
    println!("{passed} passed, {failed} failed");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// `Ok(false)` is a failure that the command has reported itself.
fn exit_code(result: ToolResult<bool>) -> ExitCode {
    let succeeded = result.inspect_err(|why| eprintln!("koios: {why}")).unwrap_or(false);
    if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_async(command: impl Future<Output = ToolResult<bool>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    exit_code(runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(command)))
}

async fn cluster(what: ClusterCommand, client: &ClientArgs) -> ToolResult<bool> {
    let (method, url, path, params) = match what {
        ClusterCommand::SafeToStop(args) => return safe_to_stop::run(&args, client).await,
        ClusterCommand::Status { url, watch, node, time } => {
            let params = Vec::from_iter(
                [("node", node), ("time", time)].into_iter().filter_map(|(n, v)| Some((n, v?))),
            );
            if watch {
                return crate::cluster_watch::run(&url, &params, client).await;
            }
            (Method::GET, url, "/cluster", params)
        }
        ClusterCommand::Forget { name, url } => {
            (Method::POST, url, "/api/v1/cluster/forget", vec![("name", name)])
        }
        ClusterCommand::Explain { url, query, target, start, end } => {
            let given = [("query", query), ("target", target), ("start", start), ("end", end)];
            let params = given.into_iter().filter_map(|(n, v)| Some((n, v?))).collect();
            (Method::GET, url, "/api/v1/cluster/explain", params)
        }
    };
    let (status, text) = client.open(true)?.request(method, &url, path, &params, RESPONSE_TIMEOUT).await?;
    println!("{}", lines(&text).trim_end());
    Ok(status.is_success())
}

async fn query(what: QueryCommand, client: &ClientArgs) -> ToolResult<bool> {
    let (url, path, params) = match what {
        QueryCommand::Instant { url, time, expr } => {
            (url, "/api/v1/query", [("query", expr)].into_iter().chain(time.map(|t| ("time", t))).collect())
        }
        QueryCommand::Range { url, start, end, step, expr } => (
            url,
            "/api/v1/query_range",
            vec![("query", expr), ("start", start), ("end", end), ("step", step)],
        ),
    };
    let (status, text) =
        client.open(true)?.request(Method::GET, &url, path, &params, RESPONSE_TIMEOUT).await?;
    println!("{}", text.trim_end());
    Ok(status.is_success())
}

/// The lines of a JSON response, or its error.
fn lines(text: &str) -> String {
    let Ok(response) = serde_json::from_str::<serde_json::Value>(text) else { return text.to_owned() };
    let strings = |v: &serde_json::Value| -> Vec<String> {
        v.as_array().into_iter().flatten().filter_map(|l| l.as_str()).map(str::to_owned).collect()
    };
    match response["error"].as_str() {
        Some(error) => error.to_owned(),
        None => [strings(&response["data"]["lines"]), strings(&response["warnings"])].concat().join("\n"),
    }
}
