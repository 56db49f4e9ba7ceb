//! One node watches, and no failure of a watch, the API server or that node loses a target.

use std::path::Path;
use std::time::{Duration, Instant};

use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::kubernetes::{ApiServer, TOKEN};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, all_cases, report_share, scratch};
use serde_json::json;

use super::objects::{object, small_pod};
use super::{target_labels, targets_mention, write_config};

const DISCOVERED: &str = r#"prometheus_sd_discovered_targets{config="pods",name="scrape"}"#;

/// A node in each of the zones. They scrape the pods whose name ends in 00.
async fn start(dir: &Path, server: &ApiServer, target: &HttpRecorder, zones: &[&str]) -> Vec<Node> {
    let job = json!({ "job_name": "pods", "kubernetes_sd_configs": [server.entry(json!({ "role": "pod" }))], "relabel_configs": [
        { "action": "keep", "source_labels": ["__meta_kubernetes_pod_name"], "regex": ".*00" },
        { "source_labels": ["__meta_kubernetes_pod_name"], "target_label": "pod" },
        { "target_label": "__address__", "replacement": target.addr },
    ] });
    let config = write_config(
        dir,
        &json!({ "scrape_configs": [job], "koios": { "cluster": { "gossip_interval": "200ms" } } }),
    );
    let mut nodes: Vec<Node> = Vec::new();
    for (i, zone) in zones.iter().enumerate() {
        let spec = NodeSpec::new(&format!("n{i}"), dir).config(&config).arg(format!("--zone={zone}"));
        nodes.push(if i == 0 { spec } else { spec.join(&nodes[0].spec) }.start());
    }
    for api in nodes.iter().map(Node::api) {
        until_equal((), async || api.all_ready(zones.len()).await).await;
    }
    nodes
}

fn add_pods(server: &ApiServer, numbers: std::ops::Range<usize>) {
    for i in numbers {
        server.put("pods", small_pod(&format!("p{i:05}"), "192.0.2.1"));
    }
}

async fn until_discovered(nodes: &[Node], want: u32) {
    for api in nodes.iter().map(Node::api) {
        until_equal(Some(f64::from(want)), async || Ok(api.metrics().await?.get(DISCOVERED).copied())).await;
    }
}

/// The one node of these that watches.
async fn leader(nodes: &[Node]) -> Result<usize, String> {
    let mut leaders = Vec::new();
    for (i, node) in nodes.iter().enumerate() {
        let metrics = node.api().metrics().await?;
        leaders.extend(
            metrics.iter().filter(|(name, v)| name.starts_with("koios_sd_leads") && **v == 1.0).map(|_| i),
        );
    }
    if let [only] = leaders[..] { Ok(only) } else { Err(format!("{leaders:?}")) }
}

#[tokio::test]
async fn a_cut_watch_goes_on_and_an_expired_one_lists_again() {
    let (dir, server, target) = (scratch(), ApiServer::start().await, HttpRecorder::start(200, "").await);
    add_pods(&server, 0..3);
    let nodes = start(dir.path(), &server, &target, &["a"]).await;
    until_discovered(&nodes, 3).await;
    // Only the bookmark has this version.
    let version = server.put("nodes", object("", "worker", json!({})));
    until_equal(version, async || Ok(server.state.lock().bookmark)).await;
    server.state.lock().compact();
    server.state.lock().cuts += 1;
    add_pods(&server, 3..4);
    until_discovered(&nodes, 4).await;
    assert_eq!(server.state.lock().lists, 1);

    server.state.lock().delete("pods", "shop", "p00000");
    server.state.lock().compact();
    until_discovered(&nodes, 3).await;
    assert_eq!(server.state.lock().lists, 2);
    assert_eq!(nodes[0].api().metric("prometheus_sd_kubernetes_failures_total").await, Ok(0.0));
}

#[tokio::test]
async fn one_node_of_all_zones_watches_and_another_takes_over() {
    let (dir, server, target) = (scratch(), ApiServer::start().await, HttpRecorder::start(200, "").await);
    let mut nodes = start(dir.path(), &server, &target, &["a", "b", "c"]).await;
    add_pods(&server, 0..3);
    until_discovered(&nodes, 3).await;
    until_equal(1, async || Ok(server.state.lock().watches)).await;
    let first = koios_cluster_tests::until("one leader", Duration::from_secs(120), || leader(&nodes)).await;
    nodes.remove(first).kill();
    server.state.lock().delete("pods", "shop", "p00001");
    until_discovered(&nodes, 2).await;
    until_equal(1, async || Ok(server.state.lock().watches)).await;
    add_pods(&server, 3..6);
    until_discovered(&nodes, 5).await;
}

#[tokio::test]
async fn targets_stay_while_the_api_server_is_away() {
    let (dir, server, target) = (scratch(), ApiServer::start().await, HttpRecorder::start(200, "").await);
    add_pods(&server, 0..3);
    let mut nodes = start(dir.path(), &server, &target, &["a", "a"]).await;
    until_discovered(&nodes, 3).await;
    for saved in nodes.iter().map(|node| node.spec.dir.join("discovery/kubernetes")) {
        let is_json = |file: std::fs::DirEntry| file.path().extension().is_some_and(|e| e == "json");
        until_equal(true, async || Ok(saved.read_dir().into_iter().flatten().flatten().any(is_json))).await;
    }
    server.state.lock().is_away = true;
    let (since, seconds) = (Instant::now(), if all_cases() { 600 } else { 5 });
    report_share(seconds, 600, "seconds without the API server");
    let api = nodes[0].api();
    until_equal(true, async || targets_mention(&api, "keeps its last targets").await).await;
    nodes.iter_mut().for_each(Node::kill);
    nodes = nodes.iter().map(|node| node.spec.start()).collect();
    until_discovered(&nodes, 3).await;
    until_equal(1, async || Ok(target_labels(&api).await?.len())).await;
    server.state.lock().delete("pods", "shop", "p00000");
    add_pods(&server, 100..102);
    let apis: Vec<_> = nodes.iter().map(Node::api).collect();
    while since.elapsed().as_secs() < seconds as u64 {
        for api in &apis {
            assert_eq!(api.metrics().await.unwrap()[DISCOVERED], 3.0);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    server.state.lock().is_away = false;
    until_discovered(&nodes, 4).await;
    until_equal(["p00100"], async || {
        Ok(Vec::from_iter(target_labels(&api).await?.iter().map(|t| t["pod"].clone())))
    })
    .await;
    until_equal(false, async || targets_mention(&api, "keeps its last targets").await).await;
    until_equal(1, async || Ok(server.state.lock().watches)).await;
    assert!(nodes.iter().all(|node| !node.log().contains(TOKEN)));
}

#[tokio::test]
async fn ten_thousand_pods_reach_every_node() {
    let (dir, server, target) = (scratch(), ApiServer::start().await, HttpRecorder::start(200, "").await);
    let nodes = start(dir.path(), &server, &target, &["a", "a"]).await;
    until_discovered(&nodes, 0).await;
    add_pods(&server, 0..10_000);
    // So they come as a list, in pages.
    server.state.lock().compact();
    until_discovered(&nodes, 10_000).await;
    server.state.lock().delete("pods", "shop", "p05000");
    until_discovered(&nodes, 9_999).await;
    let api = nodes[1].api();
    until_equal(99, async || Ok(api.data("/api/v1/cluster/scrape-assignments", &[]).await?["count"].take()))
        .await;
}

#[tokio::test]
async fn more_labels_than_fit_into_a_message_reach_the_peer_and_the_api() {
    let (dir, server, target) = (scratch(), ApiServer::start().await, HttpRecorder::start(200, "").await);
    let nodes = start(dir.path(), &server, &target, &["a", "a"]).await;
    for i in 0..70 {
        let mut pod = small_pod(&format!("p{i}"), "192.0.2.1");
        pod["metadata"]["annotations"]["large"] = "x".repeat(250_000).into();
        server.put("pods", pod);
    }
    until_discovered(&nodes, 70).await;
    // `data` fails on the warning about a peer without a report.
    let api = nodes[0].api();
    until_equal(70, async || {
        Ok(api.data("/api/v1/targets", &[]).await?["droppedTargetCounts"]["pods"].take())
    })
    .await;
}

#[tokio::test]
async fn an_api_server_that_is_away_is_logged_when_it_goes_and_when_it_is_back() {
    let (dir, server) = (scratch(), ApiServer::start().await);
    let jobs = ["pod", "node", "service"].map(
        |role| json!({ "job_name": role, "kubernetes_sd_configs": [server.entry(json!({ "role": role }))] }),
    );
    let node = NodeSpec::new("n", dir.path())
        .config(&write_config(dir.path(), &json!({ "scrape_configs": jobs })))
        .start();
    node.ready().await;
    for status in [502, 503] {
        server.state.lock().proxy_status = Some(status);
        server.state.lock().cuts += 1;
        until_equal(true, async || targets_mention(&node.api(), &format!("status {status}")).await).await;
    }
    server.state.lock().proxy_status = None;
    until_equal(true, async || Ok(node.log().contains("resolved: cannot read from the Kubernetes"))).await;
    assert_eq!(node.log().lines().filter(|line| line.contains("cannot read")).count(), 2, "{}", node.log());
}
