//! Dispatches the subcommands, and runs those that are a single request or a loop over files.

use std::path::PathBuf;
use std::process::ExitCode;

use reqwest::Method;

use crate::ToolResult;
use crate::bench;
use crate::bucket;
use crate::check_config;
use crate::cli::{CheckCommand, ClusterCommand, Command, ConfigCommand, PromqlCommand, TestCommand};
use crate::client::ClientArgs;
use crate::tsdb;
use crate::{check, debug_bundle, demo, doctor, help, output, query, times};
use crate::{rule_backfill, rule_files, safe_to_stop};

/// Timeout for the response of a node.
pub(crate) const RESPONSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(150);

/// What subcommands need to know of the program that has them.
pub struct Program<'a> {
    /// The release.
    pub version: &'a str,
    /// The whole command line.
    pub definition: &'a clap::Command,
    /// Reads the command line of a node, which begins with the name of the program.
    pub doctor_setup: &'a dyn Fn(Vec<std::ffi::OsString>) -> Result<doctor::NodeSetup, String>,
}

/// Runs a subcommand.
pub fn run(command: Command, program: &Program<'_>) -> ExitCode {
    output::finish(dispatch(command, program))
}

fn dispatch(command: Command, program: &Program<'_>) -> ExitCode {
    let version = program.version;
    match command {
        Command::Version => exit_code(help::version(program.definition)),
        Command::Completion { shell } => exit_code(help::completion(program.definition, shell)),
        Command::Man { directory } => exit_code(help::man(program.definition, directory.as_deref())),
        Command::Demo(args) => run_async(demo::run(&args)),
        Command::Doctor(args) => run_async(doctor::run(args, program)),
        Command::Debug { what, client } => run_async(debug_bundle::run(what, &client)),
        Command::Promql { what: PromqlCommand::Format { expr } } => exit_code(format_promql(expr)),
        Command::Check { what: CheckCommand::Metrics(args) } => check::metrics::run(&args),
        Command::Check { what: CheckCommand::ServiceDiscovery(args) } => {
            run_async(check::discovery::run(&args))
        }
        Command::Check { what: CheckCommand::Ready(args) } => run_async(check::probe(&args, "/-/ready")),
        Command::Check { what: CheckCommand::Healthy(args) } => run_async(check::probe(&args, "/-/healthy")),
        Command::Check { what: CheckCommand::Config { files, syntax_only } } => {
            check_config::run(&files, syntax_only)
        }
        Command::Check { what: CheckCommand::WebConfig { files } } => check_config::web(&files),
        Command::Certs(args) => exit_code(crate::certs::run(args).map(|()| true)),
        Command::Cluster { what, client } => run_async(cluster(what, &client)),
        Command::Config { what: ConfigCommand::Plan(args), client } => run_with_code(args.run(&client)),
        Command::Query(args) => run_async(query::run(args)),
        Command::Test { what: TestCommand::Promql { files } } => test_promql(&files),
        Command::Test { what: TestCommand::Rules(args) } => rule_files::test(&args),
        Command::Check { what: CheckCommand::Rules(args) } => rule_files::check(&args),
        Command::Rules { what, client } => run_async(rule_backfill::run(what, &client)),
        Command::Import(args) => run_with_code(args.run()),
        Command::Export(args) => run_with_code(args.run()),
        Command::Backup(args) => run_with_code(args.run()),
        Command::Restore(args) => run_with_code(args.run()),
        Command::Compare(args) => args.run(),
        Command::Tsdb { what } => exit_code(tsdb::run(what).map(|()| true)),
        Command::Bucket { what } => exit_code(bucket::run(what).map(|()| true)),
        Command::Bench(args) => bench::run(&args, version),
    }
}

fn test_promql(files: &[PathBuf]) -> ExitCode {
    let (mut passed, mut failed) = (0, 0);
    for file in files {
        let text = match koios_model::read_text(file) {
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
    let result = result.or_else(|why| if why.is::<output::ReaderLeft>() { Ok(true) } else { Err(why) });
    let succeeded = result.inspect_err(|why| eprintln!("koios: {why}")).unwrap_or(false);
    if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_async(command: impl Future<Output = ToolResult<bool>>) -> ExitCode {
    run_with_code(async { Ok(exit_code(command.await)) })
}

fn run_with_code(command: impl Future<Output = ToolResult<ExitCode>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(Into::into).and_then(|runtime| {
        let result = runtime.block_on(command);
        // A lookup of a name that has timed out would delay the end.
        runtime.shutdown_background();
        result
    });
    result.unwrap_or_else(|why| exit_code(Err(why)))
}

async fn cluster(what: ClusterCommand, client: &ClientArgs) -> ToolResult<bool> {
    let (method, url, path, params) = match what {
        ClusterCommand::UnusedMetrics(args) => return args.run(client).await.map(|()| true),
        ClusterCommand::Costs(args) => return args.run(client).await.map(|()| true),
        ClusterCommand::RetentionPreview(args) => return args.run(client).await.map(|()| true),
        ClusterCommand::Rewrite(args) => return args.run(client).await,
        ClusterCommand::Undo(args) => return args.run(client).await,
        ClusterCommand::Audit(args) => return args.run(client).await.map(|()| true),
        ClusterCommand::SafeToStop(args) => return safe_to_stop::run(&args, client).await,
        ClusterCommand::Status { url, watch, node, time } => {
            let params = Vec::from_iter(
                [("node", node), ("time", time.map(times::api_time))]
                    .into_iter()
                    .filter_map(|(n, v)| Some((n, v?))),
            );
            if watch {
                return crate::cluster_watch::run(&url, &params, client).await;
            }
            (Method::GET, url, "/cluster", params)
        }
        ClusterCommand::Forget { name, lost_data, url } => {
            let path = if lost_data { "/api/v1/cluster/forget_loss" } else { "/api/v1/cluster/forget" };
            (Method::POST, url, path, vec![("name", name)])
        }
        ClusterCommand::Explain { url, query, target, start, end } => {
            let (start, end) = (start.map(times::api_time), end.map(times::api_time));
            let given = [("query", query), ("target", target), ("start", start), ("end", end)];
            let params = given.into_iter().filter_map(|(n, v)| Some((n, v?))).collect();
            (Method::GET, url, "/api/v1/cluster/explain", params)
        }
    };
    let (status, text) = client.open(true)?.request(method, &url, path, &params, RESPONSE_TIMEOUT).await?;
    println!("{}", output::fitted(&lines(&text)).trim_end());
    Ok(status.is_success())
}

fn format_promql(expr: Option<String>) -> ToolResult<bool> {
    let text = expr.map_or_else(
        || koios_model::decode_text(check::read_input("-".as_ref())?).map_err(Into::into),
        ToolResult::Ok,
    )?;
    println!("{}", koios_promql::prettify(&koios_promql::parse(&text)?));
    Ok(true)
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
