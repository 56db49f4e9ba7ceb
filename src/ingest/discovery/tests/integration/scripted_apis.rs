//! Providers whose servers cannot be installed. `tests/api_server.py` answers for them, from the `routes` in `tests/cases`.

use std::process::Command;

use serde_json::Value;

use crate::comparison::{COMPLETE_PROMETHEUS, compare, difference, provider, refresh, yaml};
use crate::isolation::{Server, isolated, this_test};

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");
/// The case that a child process is to run.
const CASE: &str = "KOIOS_TEST_CASE";

/// Starts the servers, and returns the cases of these files.
pub async fn serve(names: &[&str]) -> ([Server; 2], Vec<Value>) {
    let read = |name| yaml(&std::fs::read_to_string(format!("{TESTS}/cases/{name}.yml")).unwrap());
    let files: Vec<Value> = names.iter().map(read).collect();
    std::fs::write("script.json", serde_json::to_vec(&files).unwrap()).unwrap();
    let servers = [
        Server::dns("--address=/#/127.0.0.1 --local=/#/").await,
        Server::start(&format!("python3 '{TESTS}/api_server.py'"), 80).await,
    ];
    (servers, files.iter().flat_map(|file| file["cases"].as_array().unwrap().clone()).collect())
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, prometheus, moto_server"]
fn labels_are_those_of_prometheus() {
    // The Python of moto has the AWS library, with which the server checks signatures.
    isolated(&["prometheus", "moto_server"], async {
        let (_servers, cases) = serve(&["clouds", "docker", "hosting", "registries"]).await;
        compare("prometheus", &cases).await;
    });
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, prometheus-2.34, moto_server"]
fn labels_of_kuma_and_linode_are_those_of_prometheus() {
    isolated(&[COMPLETE_PROMETHEUS, "moto_server"], async {
        let (_servers, cases) = serve(&["kuma_linode"]).await;
        compare(COMPLETE_PROMETHEUS, &cases).await;
    });
}

/// A case has `labels` of all targets, or a part of the `error`. Each runs in a process of its own, with its `env`.
fn check_cases(file: &str) {
    isolated(&["moto_server"], async {
        if let Ok(case) = std::env::var(CASE) {
            let case: Value = serde_json::from_str(&case).unwrap();
            return match (refresh(&provider(&case)).await, case["error"].as_str()) {
                (Err(why), Some(part)) => assert!(why.contains(part) && !why.contains("hunter2"), "{why}"),
                (ours, _) => assert_eq!(
                    difference(&ours.unwrap(), &serde_json::from_value(case["labels"].clone()).unwrap()),
                    None
                ),
            };
        }
        let (_servers, mut failed) = serve(&[file]).await;
        failed.retain(|case| {
            let [program, arguments @ ..] = this_test();
            let env = case["env"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(name, value)| (name, value.as_str().unwrap()));
            let output =
                Command::new(program).args(arguments).envs(env).env(CASE, case.to_string()).output().unwrap();
            eprint!("{}", String::from_utf8_lossy(&output.stderr));
            !output.status.success()
        });
        assert!(failed.is_empty(), "{}", Value::from(failed));
    });
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, moto_server"]
fn what_no_peer_knows_has_the_documented_labels() {
    check_cases("without_peer");
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, moto_server"]
fn credentials_are_found_where_the_clouds_put_them() {
    check_cases("credentials");
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, moto_server"]
fn a_bad_answer_fails_the_refresh_and_shows_no_secret() {
    check_cases("bad_answers");
}
