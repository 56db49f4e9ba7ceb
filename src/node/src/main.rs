//! The `koios` binary.
//!
//! This crate has the command line and the settings (`settings`), the start sequence (`start`), the components and
//! their actors (`components`) and the shutdown sequence (`shutdown`). All other logic is in the library crates.

mod banner;
mod components;
mod config_check;
mod identity;
mod kubernetes_pod;
mod metrics;
mod node_api;
mod router;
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
    let args = Vec::from_iter(std::env::args_os());
    if let Some(help) = koios_flags::tools_help(&args) {
        println!("{help}");
        return ExitCode::SUCCESS;
    }
    let definition = koios_tools::help::arrange(cli::Cli::command(), &args);
    let cli = match parse(args, &definition) {
        Ok(cli) => cli,
        Err(why) => {
            eprintln!("koios: {why}");
            return ExitCode::from(2);
        }
    };
    koios_runtime::open_files::raise_limit();
    koios_runtime::allocator::prepare();
    #[cfg(debug_assertions)]
    koios_model::failpoint::arm_from_environment();
    // Two crypto providers may be compiled in through dependencies; without a default rustls would panic.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let doctor_setup = &|args| Ok(settings::Settings::read(parse(args, &definition)?.run)?.doctor_setup());
    let program = koios_tools::Program { version: version::VERSION, definition: &definition, doctor_setup };
    match cli.command {
        Some(command) => koios_tools::run(command, &program),
        None if cli.run.config_check => config_check::run(cli.run),
        None => start::run(&cli.run),
    }
}

fn parse(args: Vec<std::ffi::OsString>, definition: &clap::Command) -> Result<cli::Cli, String> {
    let line = koios_flags::accept(args, definition).map_err(|e| e.to_string())?;
    let matches =
        definition.clone().try_get_matches_from(line.args).unwrap_or_else(|e| koios_tools::help::exit(&e));
    let mut cli =
        cli::Cli::from_arg_matches(&matches).unwrap_or_else(|e| e.format(&mut definition.clone()).exit());
    cli.run.listed_flags = status_flags::from_command_line(definition, &matches);
    cli.run.changed_flags = status_flags::changed(definition, &matches);
    if cli.command.is_some() {
        line.notes.iter().for_each(|note| eprintln!("koios: {note}"));
    }
    cli.run.ignored_flags = [line.notes, koios_flags::unused_flags(definition, &matches)].concat();
    cli.run.replaces_thanos = line.is_of_thanos;
    cli.run.router = line.router;
    Ok(cli)
}
