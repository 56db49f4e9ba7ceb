//! Protected nodes: the web configuration, roles, and certificates between nodes.

mod first_secret;
mod http2_client;
mod node_certificates;
mod prometheus_client;
mod protections;
mod roles;
mod secrets;
mod strangers;
mod web_config;
mod zones;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use koios_cluster_tests::binary::koios;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec};

const TIMEOUT: Duration = Duration::from_secs(120);
/// Of the password `secret`.
const HASH: &str = "$2b$04$vjgqqo3QTNzRbwx1VakDEukb8plqD57bRay78COhPHDmHgwA9dlsC";
/// The files of `certs::authority(dir, "ours")`.
const SERVER: &str = "cert_file: ours.pem, key_file: ours.key";

fn write(dir: &Path, name: &str, text: &str) {
    std::fs::write(dir.join(name), text).expect("a file");
}

/// Runs a command line without quotes in `dir`. Returns all its output, as an error if it fails.
fn run(dir: &Path, line: &str) -> Result<String, String> {
    let (program, args) = line.split_once(' ').expect("arguments");
    let mut command = if program == "koios" {
        Command::new(koios())
    } else {
        koios_testing::require(&[program]);
        Command::new(program)
    };
    let ended =
        command.args(args.split_whitespace()).env("no_proxy", "*").current_dir(dir).output().expect(program);
    let output = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
    if ended.status.success() { Ok(output) } else { Err(output) }
}

/// Headers and body of a response over HTTPS.
fn curl(node: &Node, path: &str, flags: &str) -> Result<String, String> {
    let line = format!("curl -sSig -m 60 --cacert ours-ca.pem {flags} https://{}{path}", node.spec.http());
    run(node.spec.dir.parent().expect("a directory"), &line)
}

/// The status of a response; 0 without one.
fn status(node: &Node, path: &str, flags: &str) -> u16 {
    curl(node, path, flags)
        .map_or(0, |text| text.split(' ').nth(1).and_then(|s| s.parse().ok()).expect(&text))
}

/// Starts a node with `web.yml` and waits until it is ready.
async fn start_https(spec: NodeSpec, flags: &str) -> Node {
    let node = spec.arg("--web.config.file=web.yml").start();
    until_equal(200, async || Ok(status(&node, "/-/ready", flags))).await;
    node
}

/// Starts a node that must end with this message.
fn assert_refused(spec: &NodeSpec, message: &str) {
    let (status, said) = spec.run_to_end(TIMEOUT);
    assert!(status.is_some_and(|s| !s.success()) && said.contains(message), "{message}: {said}");
}

/// Waits until `read` returns a text with this part.
async fn until_contains(part: &str, read: impl AsyncFn() -> Result<String, String>) {
    let check =
        || async { read().await.and_then(|text| if text.contains(part) { Ok(()) } else { Err(text) }) };
    koios_cluster_tests::until(part, TIMEOUT, check).await;
}

/// Waits until `/cluster` has this text.
async fn shows(node: &Node, part: &str) {
    until_contains(part, async || Ok(node.api().get("/cluster", &[]).await?.1)).await;
}
