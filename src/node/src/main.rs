//! The `koios` binary.
//!
//! This crate has the command line and the settings (`settings`), the start sequence (`start`), the components and
//! their actors (`components`) and the shutdown sequence (`shutdown`). All other logic is in the library crates.

mod banner;
mod components;
mod identity;
mod kubernetes_pod;
mod metrics;
mod node_api;
mod servers;
mod settings;
mod shutdown;
mod start;
mod version;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};

use settings::{cli, status_flags};

#[global_allocator]
static ALLOCATOR: koios_runtime::allocator::ReserveAllocator = koios_runtime::allocator::ReserveAllocator;

fn main() -> ExitCode {
    let definition = cli::Cli::command();
    let line = match koios_flags::accept(std::env::args_os().collect(), &definition) {
        Ok(accepted) => accepted,
        Err(why) => {
            eprintln!("koios: {why}");
            return ExitCode::from(2);
        }
    };
    let matches = definition.clone().get_matches_from(line.args);
    let mut cli =
        cli::Cli::from_arg_matches(&matches).unwrap_or_else(|e| e.format(&mut definition.clone()).exit());
    cli.run.listed_flags = status_flags::from_command_line(&definition, &matches);
    cli.run.ignored_flags = line.notes;
    cli.run.replaces_thanos = line.is_of_thanos;
    servers::open_files::raise_limit();
    koios_runtime::allocator::prepare();
    #[cfg(debug_assertions)]
    koios_model::failpoint::arm_from_environment();
    // Two crypto providers may be compiled in through dependencies; without a default rustls would panic.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    match cli.command {
        Some(command) => koios_tools::run(command, version::VERSION),
        None => start::run(cli.run),
    }
}
