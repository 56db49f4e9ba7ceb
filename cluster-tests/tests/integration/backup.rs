//! The commands of "Back up and restore", exactly as printed: a node is lost with all it has, and the backup brings its
//! samples back.

use std::net::SocketAddr;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::machines::{Machine, Running};
use koios_cluster_tests::netns::{Machines, Network};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::until;

use crate::readme_commands::printed;

const TIMEOUT: Duration = Duration::from_secs(90);
const SAMPLES: i64 = 360;

/// Runs the one code block of a section. Returns the node that its last command starts, if it does.
fn follow(machine: &Machine, section: &str) -> Option<Running> {
    let [commands] = &printed("docs/operate/backup-and-restore.md", section)[..] else {
        panic!("{section}: one code block")
    };
    let mut node = None;
    for command in commands {
        if command.starts_with("koios ") {
            node = Some(machine.run(&format!("target/release/{command}")));
        } else {
            let output = machine.output(&format!("{command} && echo succeeded"));
            assert!(output.ends_with("succeeded\n"), "{command}: {output}");
        }
    }
    node
}

/// Pushes a sample for each minute of the last six hours, so that some are in blocks and some in the head.
async fn fill(machine: &Machine) {
    let api = machine.api();
    until("the node is ready", TIMEOUT, || api.ready()).await;
    let end = ms();
    let samples: Vec<(i64, f64)> = (0..SAMPLES).rev().map(|n| (end - n * 60_000, 1.0)).collect();
    let reply = Push::v1(vec![named("orders", &samples)]).to(SocketAddr::new(machine.ip, 9090)).await;
    assert_eq!(reply.expect("a response").status, 204);
}

/// Waits for a result without a warning, which must have everything.
async fn has_everything(machine: &Machine) {
    let api = machine.api();
    let query = "sum(count_over_time(orders[7h])) or vector(0)";
    let found = until("a result without a warning", TIMEOUT, || api.number(query, now())).await;
    assert_eq!(found, SAMPLES as f64);
}

fn lose(machine: &Machine, node: Option<Running>, dirs: &[&str]) {
    drop(node.expect("a node"));
    dirs.iter().for_each(|dir| std::fs::remove_dir_all(machine.dir.join(dir)).expect(dir));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_shared_bucket_brings_everything_back() {
    let machines = Machines::start(1, Network::NoWayOut);
    let machine = &machines.all[0];
    let write = |name: &str, text: &str| std::fs::write(machine.dir.join(name), text).expect("a file");
    write("bucket.yml", "{type: FILESYSTEM, config: {directory: bucket}}");
    write("prometheus.yml", "koios: {storage: {wal_archive_interval: 200ms}}");
    let node = follow(machine, "Replace all nodes");
    fill(machine).await;
    machine.api().until_archived(TIMEOUT).await;
    lose(machine, node, &["data"]);
    follow(machine, "Back up a shared bucket");
    std::fs::remove_dir_all(machine.dir.join("bucket")).expect("the bucket");
    follow(machine, "Restore a shared bucket");
    let _node = follow(machine, "Replace all nodes");
    has_everything(machine).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_snapshot_brings_everything_back() {
    let machines = Machines::start(1, Network::NoWayOut);
    let machine = &machines.all[0];
    let node = Some(machine.run("target/release/koios --web.enable-admin-api"));
    fill(machine).await;
    follow(machine, "Take a snapshot");
    lose(machine, node, &["data"]);
    let _node = follow(machine, "Restore a snapshot");
    // The blocks of the snapshot are imported one after the other.
    let api = machine.api();
    koios_cluster_tests::wait::until_equal(SAMPLES as f64, async || {
        api.number("sum(count_over_time(orders[7h]))", now()).await
    })
    .await;
}
