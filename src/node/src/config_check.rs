//! `--config.check`: whether a node would take this command line and its files. The Helm chart asks before an upgrade.
//!
//! What a start or a reload refuses is an error. What only `koios check config` refuses, such as a file that does not
//! exist yet, is a warning.

use std::error::Error;
use std::process::ExitCode;

use koios_cluster::join::identity::hostname;
use koios_model::SystemClock;
use koios_telemetry::{LogFormat, init_logging};

use crate::settings::Settings;
use crate::settings::cli::RunArgs;

/// Prints the result.
pub fn run(args: RunArgs) -> ExitCode {
    match check(args) {
        Ok(()) => {
            println!("ok: a node accepts these flags and files");
            ExitCode::SUCCESS
        }
        Err(why) => {
            eprintln!("koios: {why}");
            ExitCode::FAILURE
        }
    }
}

fn check(mut args: RunArgs) -> Result<(), Box<dyn Error>> {
    // A node may be running in the data directory, and the steps below can write a certificate.
    let storage = tempfile::tempdir()
        .map_err(|e| format!("--config.check: {e}. Set TMPDIR to a writable directory"))?;
    storage.path().clone_into(&mut args.storage_path);
    let settings = Settings::read_at_start(&args)?;
    settings.configuration.check_discovery()?;
    let name = settings.node_name.clone().unwrap_or_else(hostname);
    init_logging(LogFormat::Logfmt, settings.log_level(), &name, koios_traces::layer())?;
    crate::components::security::open(&settings, &name, SystemClock::shared())?;
    args.frontend.cache()?;
    let patterns = [&settings.config.rule_files[..], &args.rules.rule_files[..]].concat();
    for file in koios_config::expand_globs(&patterns).iter().filter(|file| file.is_file()) {
        koios_rules::read_rule_file(file)?;
    }
    let (_, faults) = koios_tools::named_files(&settings.config);
    for warning in faults.iter().chain(&koios_tools::unsupported_settings(&settings.config)) {
        eprintln!("warning: {warning}");
    }
    Ok(())
}
