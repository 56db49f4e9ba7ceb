//! Subcommands that do not run a node.

use std::path::PathBuf;
use std::process::ExitCode;

use reqwest::Method;

use crate::bench;
use crate::blocks_tool;
use crate::check_config;
use crate::cli::{CheckCommand, ClusterCommand, Command, QueryCommand, TestCommand};
use crate::departure;
use crate::rules::{backfill_command, file_commands};
use crate::tsdb_tool;

/// Runs a subcommand.
pub fn run(command: Command) -> ExitCode {
    match command {
        Command::Check { what: CheckCommand::Config { files } } => check_config::run(&files),
        Command::Cluster { what: ClusterCommand::Status { url } } => print_from(&url, "/cluster", &[]),
        Command::Cluster { what: ClusterCommand::SafeToStop(args) } => {
            departure::safe_to_stop_command::run(&args)
        }
        Command::Cluster { what: ClusterCommand::Forget { name, url } } => {
            print_as(Method::POST, &url, "/api/v1/cluster/forget", &[("name", name)], &lines)
        }
        Command::Cluster { what: ClusterCommand::Explain { url, query, target, start, end } } => {
            let given = [("query", query), ("target", target), ("start", start), ("end", end)];
            let params: Vec<_> = given.into_iter().filter_map(|(n, v)| Some((n, v?))).collect();
            print_lines(&url, "/api/v1/cluster/explain", &params)
        }
        Command::Query { what: QueryCommand::Instant { url, time, expr } } => {
            let mut params = vec![("query", expr)];
            params.extend(time.map(|t| ("time", t)));
            print_from(&url, "/api/v1/query", &params)
        }
        Command::Query { what: QueryCommand::Range { url, start, end, step, expr } } => {
            let params = [("query", expr), ("start", start), ("end", end), ("step", step)];
            print_from(&url, "/api/v1/query_range", &params)
        }
        Command::Test { what: TestCommand::Promql { files } } => test_promql(&files),
        Command::Test { what: TestCommand::Rules(args) } => file_commands::test(&args),
        Command::Check { what: CheckCommand::Rules(args) } => file_commands::check(&args),
        Command::Rules { what } => backfill_command::run(what),
        Command::Tsdb { what } => tsdb_tool::run(what),
        Command::Bucket { what } => blocks_tool::run(what),
        Command::Bench(args) => bench::run(&args),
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

/// Sends a request to a running node and prints the response.
fn print_from(url: &str, path: &str, params: &[(&str, String)]) -> ExitCode {
    print_as(Method::GET, url, path, params, &|text| text.to_owned())
}

/// Sends a request to a running node and prints the lines of the response, or its error.
fn print_lines(url: &str, path: &str, params: &[(&str, String)]) -> ExitCode {
    print_as(Method::GET, url, path, params, &lines)
}

/// The lines of a JSON response, or its error.
fn lines(text: &str) -> String {
    let Ok(answer) = serde_json::from_str::<serde_json::Value>(text) else { return text.to_owned() };
    let words = |v: &serde_json::Value| -> Vec<String> {
        v.as_array().into_iter().flatten().filter_map(|l| l.as_str()).map(str::to_owned).collect()
    };
    match answer["error"].as_str() {
        Some(error) => error.to_owned(),
        None => [words(&answer["data"]["lines"]), words(&answer["warnings"])].concat().join("\n"),
    }
}

fn print_as(
    method: Method,
    url: &str,
    path: &str,
    params: &[(&str, String)],
    shape: &dyn Fn(&str) -> String,
) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => {
            eprintln!("koios: {e}");
            return ExitCode::FAILURE;
        }
    };
    let target = format!("{}{path}", url.trim_end_matches('/'));
    let asked = runtime.block_on(async {
        let url = reqwest::Url::parse_with_params(&target, params).map_err(|e| e.to_string())?;
        let request =
            reqwest::Client::new().request(method, url).timeout(std::time::Duration::from_secs(150));
        let response = request.send().await.map_err(|e| e.to_string())?;
        let ok = response.status().is_success();
        Ok::<_, String>((ok, response.text().await.map_err(|e| e.to_string())?))
    });
    match asked {
        Ok((ok, text)) => {
            println!("{}", shape(&text).trim_end());
            if ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(e) => {
            eprintln!("koios: cannot reach {target}: {e}. Give --url the HTTP address of a running node");
            ExitCode::FAILURE
        }
    }
}
