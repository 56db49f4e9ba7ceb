//! Reads the flags for retention and endpoints.

use std::path::{Path, PathBuf};

use koios_compact::retention::Retention;
use koios_config::Config;
use koios_model::duration::parse_duration;
use koios_model::size::parse_size;
use koios_store::endpoints::spec::{EndpointSpec, EndpointTls, read_yaml};

use crate::settings::cli::RunArgs;

fn has_retention(config: &Config) -> bool {
    let file = &config.storage.tsdb;
    file.retention_time_ms.is_some() || file.retention_size.is_some() || file.retention_percentage.is_some()
}

/// A message for each flag for the retention that the file overrides.
pub fn unused_retention(args: &RunArgs, config: &Config, own_bucket: bool) -> Vec<String> {
    // The time has a message of its own with a shared bucket.
    let flags =
        [("time", args.retention_time.is_some() && own_bucket), ("size", args.retention_size.is_some())];
    let unused = flags.into_iter().filter(|(_, is_given)| *is_given && has_retention(config));
    let why = "the file has `storage.tsdb.retention`";
    unused
        .map(|(name, _)| format!("--storage.tsdb.retention.{name} has no effect here, because {why}"))
        .collect()
}

/// The retention from flags and configuration file. As in Prometheus 3, `storage.tsdb.retention` in the file replaces the
/// flags, also those that it does not set. Then come the flags, `koios.storage.retention` and 15 days. If only a size is
/// set, there is no limit of time.
///
/// # Errors
/// An error message for the terminal.
pub fn retention(args: &RunArgs, config: &Config) -> Result<Retention, String> {
    let file = &config.storage.tsdb;
    if has_retention(config) {
        return Ok(Retention {
            time_ms: file.retention_time_ms.unwrap_or(0),
            bytes: file.retention_size.unwrap_or(0),
            percentage: file.retention_percentage.unwrap_or(0.0),
        });
    }
    let bytes = match &args.retention_size {
        Some(text) => parse_size(text)
            .map_err(|e| format!("--storage.tsdb.retention.size: {e}. Write a size like 512MB"))?,
        None => 0,
    };
    let time_ms = match &args.retention_time {
        Some(text) => parse_duration(text)
            .map_err(|e| format!("--storage.tsdb.retention.time: {e}. Write a duration like 15d"))?,
        None => {
            let own = config.koios.storage.retention_ms;
            let default = Config::default().koios.storage.retention_ms;
            if own == default && bytes > 0 { 0 } else { own }
        }
    };
    Ok(Retention { time_ms, bytes, percentage: 0.0 })
}

/// The endpoints that the flags configure. Those of `endpoint_config_file` are only checked.
///
/// # Errors
/// The flag, the error and how to fix it.
pub fn endpoint_specs(args: &RunArgs) -> Result<Vec<EndpointSpec>, String> {
    let mut all = Vec::new();
    for (flag, addresses, is_group) in [
        ("endpoint", &args.endpoint, false),
        ("endpoint-strict", &args.endpoint_strict, false),
        ("endpoint-group", &args.endpoint_group, true),
        ("endpoint-group-strict", &args.endpoint_group_strict, true),
    ] {
        let parse = if is_group { EndpointSpec::parse_group } else { EndpointSpec::parse };
        for address in addresses {
            all.push(parse(address).map_err(|e| format!("--{flag}: {e}"))?);
        }
    }
    let tls = &args.endpoint_tls;
    for (flag, file) in [("ca", &tls.ca), ("cert", &tls.cert), ("key", &tls.key)] {
        let Some(file) = file else { continue };
        std::fs::read(file)
            .map_err(|e| format!("--grpc-client-tls-{flag} {}: {e}. Check the path", file.display()))?;
    }
    if let Some(text) = &args.endpoint_sd_config {
        all.extend(read_yaml(text, Path::new(".")).map_err(|e| format!("--endpoint.sd-config: {e}"))?);
    }
    if let Some(file) = &args.endpoint_sd_config_file {
        let named = |e: String| format!("--endpoint.sd-config-file {}: {e}", file.display());
        let text = koios_model::read_text(file).map_err(|e| named(format!("{e}. Check the path")))?;
        let specs =
            read_yaml(&text, file.parent().unwrap_or(Path::new("."))).map_err(|e| named(e.to_string()))?;
        if endpoint_config_file(args).is_none() {
            all.extend(specs);
        }
    }
    Ok(all)
}

/// The file of endpoints, unless it can be read only once, as a pipe.
pub fn endpoint_config_file(args: &RunArgs) -> Option<PathBuf> {
    args.endpoint_sd_config_file.clone().filter(|file| file.is_file())
}

/// TLS settings for endpoints that have none of their own.
pub fn endpoint_tls(args: &RunArgs) -> Option<EndpointTls> {
    let tls = args.endpoint_tls.clone();
    tls.secure.then_some(EndpointTls {
        ca_file: tls.ca,
        cert_file: tls.cert,
        key_file: tls.key,
        server_name: tls.server_name,
        insecure_skip_verify: tls.skips_verification,
        ..EndpointTls::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;
    use koios_bucket_compaction::policy::retention_text;

    fn read(flags: &[&str], yaml: &str) -> Result<String, String> {
        let args = crate::settings::cli::Cli::parse_from([&["koios"], flags].concat()).run;
        let config = koios_config::parse(yaml, "test").map_err(|e| e.to_string())?;
        let plan = |local_ms| koios_compact::series_changes::RetentionPlan { local_ms, ..Default::default() };
        retention(&args, &config).map(|r| retention_text(&plan(r.time_ms), r))
    }

    #[test]
    fn file_before_flag_before_default() {
        let file = "storage: {tsdb: {retention: {time: 30d, size: 100GB}}}";
        let share = "storage: {tsdb: {retention: {size: 1GB, percentage: 80}}}";
        for (flags, yaml, want) in [
            (&[][..], "", "15d"),
            (&[], "koios: {storage: {retention: 3d}}", "3d"),
            (&[], file, "30d or 100GiB"),
            (&["--storage.tsdb.retention.time=2h"], file, "30d or 100GiB"),
            (&["--storage.tsdb.retention.time=2h"], "storage: {tsdb: {retention: {size: 1GB}}}", "1GiB"),
            (&["--storage.tsdb.retention.time=0s", "--storage.tsdb.retention.size=0"], "", ""),
            (&["--storage.tsdb.retention.size=512MB"], "", "512MiB"),
            (&[], share, "80%"),
            (&["--storage.tsdb.retention.size=512MB"], share, "80%"),
            (&["--storage.tsdb.retention.size=512MB"], "koios: {storage: {retention: 3d}}", "3d or 512MiB"),
        ] {
            assert_eq!(read(flags, yaml).as_deref(), Ok(want), "{flags:?} {yaml}");
        }
        for flag in ["--storage.tsdb.retention.time=soon", "--storage.tsdb.retention.size=10"] {
            assert!(read(&[flag], "").unwrap_err().contains("Write a"));
        }
    }
}
