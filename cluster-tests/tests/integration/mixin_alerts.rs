//! Our own alerts on three nodes, with Debian's Alertmanager: after a rolling restart any node may be killed. No rule
//! fails, no result has a warning, and `KoiosNodeDown` arrives.
//!
//! One round with a bucket and one without; ten of each with `KOIOS_TEST_ALL_CASES=1`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::peers::lone_alertmanager;
use koios_cluster_tests::{Api, Node, NodeSpec, all_cases, free_ports, scratch, until};
use koios_testing::require;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Copies the rules of the mixin. Only the time for which `KoiosNodeDown` is pending is shortened.
fn copy_rules(to: &Path) {
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/mixin/rules");
    for name in ["koios-alerts.rules.yml", "koios-recording.rules.yml"] {
        let text = std::fs::read_to_string(rules.join(name)).expect("rules of the mixin");
        let pending = "last_over_time(koios_build_info[1d])\n        for: ";
        let text = text.replacen(&format!("{pending}10m"), &format!("{pending}20s"), 1);
        std::fs::write(to.join(name), text).expect("rules");
    }
}

fn configure(dir: &Path, specs: &[NodeSpec], alertmanager: u16) -> PathBuf {
    copy_rules(dir);
    let targets: Vec<String> = specs.iter().map(|spec| spec.http().to_string()).collect();
    let config = json!({
        "global": { "scrape_interval": "2s", "evaluation_interval": "4s" },
        "rule_files": ["*.rules.yml"],
        "alerting": { "alertmanagers": [{ "static_configs": [{ "targets": [format!("127.0.0.1:{alertmanager}")] }] }] },
        "scrape_configs": [{ "job_name": "koios", "static_configs": [{ "targets": targets }] }],
    });
    std::fs::write(dir.join("koios.yml"), config.to_string()).expect("configuration");
    dir.join("koios.yml")
}

async fn all_ready(nodes: &[Node]) {
    for api in nodes.iter().map(Node::api) {
        until("all are ready", TIMEOUT, || api.all_ready(3)).await;
    }
}

async fn restart(node: &mut Node) {
    let api = node.api();
    until("it may stop", TIMEOUT, || async {
        let (status, why) = api.get("/-/safe-to-stop", &[("restart", "true")]).await?;
        if status == 200 { Ok(()) } else { Err(why) }
    })
    .await;
    node.terminate();
    assert!(node.wait(TIMEOUT).is_some_and(|status| status.success()), "{}", node.log());
    *node = node.spec.start();
}

/// Checks that no evaluation since `since` has failed or warned, and that a result has no warning.
async fn assert_undisturbed(node: &Node, since: f64) {
    let (api, name) = (node.api(), &node.spec.name);
    let found = api.number("count(last_over_time(koios_build_info[1d]))", now()).await;
    assert_eq!(found, Ok(3.0), "{name}");
    let (_, text) = api.get("/api/v1/rules", &[]).await.expect("rules");
    let rules: Value = serde_json::from_str(&text).expect("JSON");
    let groups = rules["data"]["groups"].as_array().expect("groups");
    for rule in groups.iter().flat_map(|group| group["rules"].as_array().expect("rules")) {
        let at = rule["lastEvaluation"].as_str().and_then(koios_model::timestamp::parse_time).unwrap_or(0);
        let is_clean = rule["health"] != "err" && !rule.to_string().contains("may be missing because");
        assert!(is_clean || (at as f64) < since * 1000.0, "{name}: {rule}");
    }
}

/// Whether the Alertmanager has `KoiosNodeDown` for a node, sent after `since`.
async fn has_alert(alertmanager: &Api, node: &Node, since: f64) -> bool {
    let (_, text) = alertmanager.get("/api/v2/alerts", &[]).await.expect("alerts");
    let alerts: Vec<Value> = serde_json::from_str(&text).expect("a list");
    alerts.iter().any(|alert| {
        let at = alert["updatedAt"].as_str().and_then(koios_model::timestamp::parse_time).unwrap_or(0);
        let labels = &alert["labels"];
        let is_for_node = labels["instance"] == node.spec.http().to_string();
        labels["alertname"] == "KoiosNodeDown" && is_for_node && at as f64 > since * 1000.0
    })
}

async fn rounds(has_bucket: bool) {
    require(&["prometheus-alertmanager"]);
    let (dir, [port]) = (scratch(), free_ports());
    let _alertmanager = lone_alertmanager(port, dir.path(), &[]);
    let alertmanager = Api::new(([127, 0, 0, 1], port).into());
    let specs = ["n1", "n2", "n3"].map(|name| NodeSpec::new(name, dir.path()));
    let (config, bucket) = (configure(dir.path(), &specs, port), dir.path().join("bucket.yml"));
    std::fs::write(&bucket, "{type: FILESYSTEM, config: {directory: shared}}").expect("bucket file");
    let start = |spec: &NodeSpec| {
        let mut spec = spec.clone().config(&config);
        if spec.name != specs[0].name {
            spec = spec.join(&specs[0]);
        }
        spec.args.extend(has_bucket.then(|| format!("--objstore.config-file={}", bucket.display())));
        spec.start()
    };
    let mut nodes = specs.each_ref().map(start);
    for round in 0..if all_cases() { 10 } else { 1 } {
        all_ready(&nodes).await;
        for at in 0..nodes.len() {
            restart(&mut nodes[at]).await;
            all_ready(&nodes).await;
        }
        let restarted = now();
        for api in nodes.iter().map(Node::api) {
            until("everything has two copies", TIMEOUT, || api.has_two_copies()).await;
        }
        let (victim, killed) = (round % nodes.len(), now());
        nodes[victim].kill();
        until("KoiosNodeDown arrives", TIMEOUT, || async {
            for (_, node) in nodes.iter().enumerate().filter(|(at, _)| *at != victim) {
                assert_undisturbed(node, killed).await;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
            has_alert(&alertmanager, &nodes[victim], killed).await.then_some(()).ok_or_else(String::new)
        })
        .await;
        let (copied, alerted) = (killed - restarted, now() - killed);
        eprintln!(
            "bucket {has_bucket}, round {round}: two copies after {copied:.0} s, alert after {alerted:.0} s"
        );
        nodes[victim] = nodes[victim].spec.start();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus-alertmanager"]
async fn with_a_bucket() {
    rounds(true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus-alertmanager"]
async fn without_a_bucket() {
    rounds(false).await;
}
