//! A disk that hangs costs only what needs it, and `/cluster` names it.
//!
//! Named pipes stand in for it: a node that opens one for writing waits until somebody reads.

use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::netns::lab::{all_ready, state_is};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Exporter, Node, NodeSpec, scratch, until};
use rustix::fs::{CWD, Mode, mkfifoat};

const TIMEOUT: Duration = Duration::from_secs(60);

pub async fn hang_at(path: &Path) {
    until("no file in the way", TIMEOUT, || async {
        mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR).map_err(|e| e.to_string())
    })
    .await;
}

pub async fn health_says(node: &Node, words: &str, is_said: bool) {
    until(words, TIMEOUT, || async {
        let health = node.api().data("/api/v1/cluster", &[]).await?["health"].to_string();
        if health.contains(words) == is_said { Ok(()) } else { Err(health) }
    })
    .await;
}

#[tokio::test]
async fn a_node_whose_state_files_hang_follows_the_cluster_and_sends_its_alerts() {
    let (dir, alertmanager) = (scratch(), HttpRecorder::start(200, "{}").await);
    let config = dir.path().join("prometheus.yml");
    let text = format!(
        "global: {{evaluation_interval: 1s}}\nscrape_configs: []\nrule_files: [rules.yml]\n\
         alerting: {{alertmanagers: [{{static_configs: [{{targets: ['{}']}}]}}]}}\n",
        alertmanager.addr
    );
    std::fs::write(&config, text).unwrap();
    let groups = (0..12).map(|n| format!("- {{name: g{n}, rules: [{{alert: Alert{n}X, expr: m}}]}}\n"));
    std::fs::write(dir.path().join("rules.yml"), format!("groups:\n{}", String::from_iter(groups))).unwrap();
    let seed = NodeSpec::new("n0", dir.path()).config(&config);
    let other = |name| NodeSpec::new(name, dir.path()).config(&config).join(&seed).start();
    let mut nodes = vec![seed.start(), other("n1"), other("n2"), other("n3")];
    all_ready(&nodes).await;

    // The loss of a peer is written to the ledger, and a new peer to `peers`.
    hang_at(&seed.dir.join("cluster/ledger.tmp")).await;
    nodes[3].kill();
    state_is(&nodes[0].api(), "n3", "dead").await;
    hang_at(&seed.dir.join("cluster/peers.tmp")).await;
    nodes[3] = nodes[3].spec.start();
    nodes.push(other("n4"));
    all_ready(&nodes).await;

    assert_eq!(Push::v1(vec![named("m", &[(ms(), 1.0)])]).to(seed.http()).await.unwrap().status, 204);
    until("the alerts of all groups", TIMEOUT, || async {
        let requests = alertmanager.requests.lock();
        let sent =
            String::from_iter(requests.iter().map(|(_, request)| String::from_utf8_lossy(&request.body)));
        let missing = Vec::from_iter((0..12).filter(|n| !sent.contains(&format!("Alert{n}X"))));
        if missing.is_empty() { Ok(()) } else { Err(format!("{missing:?} are missing")) }
    })
    .await;
    until_equal(1.0, async || nodes[0].api().number("m", now()).await).await;
    nodes[4].kill();
    state_is(&nodes[0].api(), "n4", "dead").await;
}

#[tokio::test]
async fn a_sync_that_hangs_is_reported_until_it_ends() {
    let dir = scratch();
    let config = dir.path().join("prometheus.yml");
    std::fs::write(&config, "scrape_configs: []\n").unwrap();
    let node = NodeSpec::new("n", dir.path()).config(&config).arg("--web.enable-admin-api").start();
    node.ready().await;
    // The first sync creates this file.
    let synced = node.spec.dir.join("head/shard-0/wal/synced");
    hang_at(&synced).await;
    let series = (0..2000).map(|n| named(&format!("m{n}"), &[(ms(), 1.0)]));
    let (push, http) = (Push::v1(series.collect()), node.spec.http());
    tokio::spawn(async move { push.to(http).await });
    health_says(&node, "the WAL of n does not respond", true).await;
    let (status, body) =
        node.api().post_form("/api/v1/admin/tsdb/delete_series", "match[]=m7").await.unwrap();
    assert!(status == 503 && body.contains("its disk hangs"), "{status} {body}");
    assert_eq!(node.api().number("m7", now()).await, Ok(1.0));
    let _reader = std::fs::File::open(&synced).unwrap();
    std::fs::remove_file(&synced).unwrap();
    health_says(&node, "does not respond", false).await;
}

/// Pauses of the process stand in for slow syncs here.
#[tokio::test]
async fn scrapes_that_are_missed_again_and_again_are_counted_and_reported() {
    let (dir, target) = (scratch(), Exporter::start("t", Behaviour::Series(1)).await);
    let config = dir.path().join("prometheus.yml");
    let job =
        format!("{{job_name: j, scrape_interval: 1s, static_configs: [{{targets: ['{}']}}]}}", target.addr);
    std::fs::write(&config, format!("scrape_configs: [{job}]")).unwrap();
    let node = NodeSpec::new("n", dir.path()).config(&config).start();
    until_equal(1.0, async || node.api().number("count_over_time(up[1m]) > bool 2", now()).await).await;
    let missed = async || node.api().metric("koios_scrape_iterations_missed_total").await;
    for _ in 0..3 {
        let before = missed().await.unwrap();
        node.signal("-STOP");
        tokio::time::sleep(Duration::from_secs(3)).await;
        node.signal("-CONT");
        until_equal(true, async || missed().await.map(|count| count > before)).await;
    }
    health_says(&node, "n has missed scrapes", true).await;
}
