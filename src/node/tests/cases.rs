//! Runs the scripts in `cases`, which try what users bring: command lines, configurations, pages and requests.
//!
//! Each script starts the binary, and says at its top what it expects.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};

/// A script binds its ports later, so each gets its own. They are below those of outgoing connections.
static NEXT_PORT: AtomicU16 = AtomicU16::new(30_500);

macro_rules! cases {
    ($(#[ignore = $reason:tt] $($name:ident)*;)*) => {
        const NAMES: &[&str] = &[$($(stringify!($name),)*)*];
        $($(
            #[test]
            #[ignore = $reason]
            fn $name() {
                run(stringify!($name), $reason);
            }
        )*)*
    };
}

cases! {
    #[ignore = "needs bash"]
    check_config_reads_rule_files hint_for_renamed_field local_time_in_templates relabel_rules_with_defaults
    rule_file_with_empty_annotation;
    #[ignore = "needs bash, curl"]
    api_with_double_slash delete_series_with_offset file_sd_null_targets get_query_with_raw_characters
    query_in_a_multipart_form relabel_regex_without_value retention_in_file self_metrics usual_command_lines;
    #[ignore = "needs bash, curl, promtool"]
    backfill_into_data_directory;
    #[ignore = "needs bash, curl, python3"]
    empty_page endpoints_for_tools federate_names_as_asked federate_native_histogram
    histogram_option_by_target_label histogram_without_buckets honored_empty_label http_sd_empty_list
    https_to_a_plain_port legacy_names_asked_for oauth2_client_by_basic page_that_ends_in_nul
    rule_files_in_wildcard_directories scrape_on_closed_connection stored_rules_in_the_backup target_limit;
    #[ignore = "needs bash, curl, python3, openssl"]
    tls_self_signed_ca_file;
    #[ignore = "needs bash, iconv"]
    config_in_utf16;
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cases")
}

#[test]
fn every_script_has_a_test() {
    let dirs = std::fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path());
    for dir in dirs.filter(|dir| dir.join("run.sh").exists()) {
        let name = dir.file_name().unwrap().to_string_lossy().replace('-', "_");
        assert!(NAMES.contains(&name.as_str()), "{name} is not in the list of cases");
    }
}

fn free_port() -> String {
    loop {
        let address = ("127.0.0.1", NEXT_PORT.fetch_add(1, Ordering::Relaxed));
        // Not by binding: a process that another test starts meanwhile would hold the port for a moment.
        if TcpStream::connect(address).is_err() {
            return address.1.to_string();
        }
    }
}

/// `reason` lists the programs that the script needs.
fn run(name: &str, reason: &str) {
    let programs = reason.trim_start_matches("needs ").split(", ");
    koios_testing::require(&Vec::from_iter(programs.chain(["timeout"])));
    let koios = std::env::var_os("KOIOS_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_koios").into());
    let script = folder().join(name.replace('_', "-")).join("run.sh");
    let ended = Command::new("timeout")
        .args(["120", "bash"])
        .arg(&script)
        .env("KOIOS", koios)
        .env("PORTS", [(); 4].map(|()| free_port()).join(" "))
        .output()
        .expect("timeout runs");
    let output = [ended.stdout, ended.stderr].concat();
    assert!(ended.status.success(), "{}\n{}", script.display(), String::from_utf8_lossy(&output));
}
