//! Runs the shared cases about what users bring: command lines, configurations, pages and requests.
//!
//! Each is a script that starts the binary. The other shared cases need a release build and an idle machine;
//! `cluster-tests` has tests of the same behaviour.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};

/// The scripts draw their ports at random and bind them later, so two that run at once can get the same one. This takes
/// the place of their library and gives each its own.
const LIBRARY: &str = r#". "$SHARED_LIB"; read -r W G C E <<<"$PORTS"; URL=http://127.0.0.1:$W; WEB=($W)"#;
/// Below the ports that the scripts draw, and those of outgoing connections.
static NEXT_PORT: AtomicU16 = AtomicU16::new(30_500);

macro_rules! cases {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            run(&stringify!($name).replace('_', "-"));
        }
    )*};
}

cases! {
    api_with_double_slash backfill_into_data_directory check_config_reads_rule_files config_in_utf16
    delete_series_with_offset empty_page endpoints_for_tools federate_names_as_asked federate_native_histogram
    file_sd_null_targets get_query_with_raw_characters hint_for_renamed_field histogram_option_by_target_label
    histogram_without_buckets honored_empty_label http_sd_empty_list https_to_a_plain_port
    legacy_names_asked_for oauth2_client_by_basic page_that_ends_in_nul query_in_a_multipart_form
    relabel_regex_without_value relabel_rules_with_defaults retention_in_file rule_file_with_empty_annotation
    rule_files_in_wildcard_directories scrape_on_closed_connection self_metrics stored_rules_in_the_backup
    target_limit tls_self_signed_ca_file usual_command_lines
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

fn run(name: &str) {
    if Command::new("promtool").arg("--version").output().is_err() {
        assert!(
            std::env::var("CI").as_deref() != Ok("true"),
            "promtool is not installed, and CI must not skip"
        );
        eprintln!("NOT TESTED: promtool is not installed");
        return;
    }
    let path = |variable| std::env::var_os(variable).map(PathBuf::from);
    let shared =
        path("KOIOS_SHARED").unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared"));
    let koios = path("KOIOS_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_koios").into());
    let (case, library) = (shared.join("cases").join(name), tempfile::NamedTempFile::new().expect("a file"));
    std::fs::write(&library, LIBRARY).expect("a file");
    let ended = Command::new("timeout")
        .arg("120")
        .arg(case.join("run.sh"))
        .env("KOIOS", koios)
        .env("CASES_LIB", library.path())
        .env("SHARED_LIB", shared.join("cases/lib.sh"))
        .env("PORTS", [(); 4].map(|()| free_port()).join(" "))
        .output()
        .expect("timeout");
    let said =
        [ended.stdout, ended.stderr, std::fs::read(case.join("expected.txt")).expect("the shared cases")];
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&said.concat()));
}
