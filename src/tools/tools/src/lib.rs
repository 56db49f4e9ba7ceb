//! The subcommands of `koios`, which do not run a node.
//!
//! `cli` has the subcommands and `commands` dispatches them. They work on files (`check_config`, `rule_files`, `tsdb`,
//! `certs`), on a bucket (`bucket`), through the HTTP API of a running node (`client`, `query`, `safe_to_stop`),
//! or start processes of their own (`bench`, `demo`). An error ends a subcommand with one line on standard error.

// First, so that its `println!` replaces that of the standard library in all other modules.
#[macro_use]
mod output;

mod bench;
mod bucket;
mod certs;
mod check;
mod check_config;
mod cli;
mod client;
mod cluster_watch;
mod commands;
mod debug_bundle;
mod demo;
pub mod doctor;
pub mod help;
pub mod progress;
mod query;
mod reports;
mod rule_backfill;
mod rule_files;
mod safe_to_stop;
#[cfg(test)]
mod testing;
mod times;
mod transfer;
mod tsdb;
mod unsupported_config;

pub use bucket::selector::SelectorArgs;
pub use check_config::named_files;
pub use cli::Command;
pub use commands::{Program, run};
pub use unsupported_config::unsupported_settings;

/// The result of a subcommand or of one of its steps. No caller tells the errors apart: they are only printed.
type ToolResult<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn write_line(out: &mut dyn std::io::Write, line: &str) -> ToolResult {
    writeln!(out, "{}", output::without_codes(line)).map_err(output_error)
}

fn output_error(error: std::io::Error) -> Box<dyn std::error::Error + Send + Sync> {
    if error.kind() == std::io::ErrorKind::BrokenPipe {
        return Box::new(output::ReaderLeft);
    }
    format!("output: {error}").into()
}
