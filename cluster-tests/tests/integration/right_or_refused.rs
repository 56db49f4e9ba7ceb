//! Through the loss of two nodes and of the bucket, a Prometheus that federates from Koios and reads from it stores nothing wrong,
//! nor do the rules of Koios, and an Alertmanager sees no alert end or begin.

use std::path::Path;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::netns::lab::TIMEOUT;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::test_blocks::{START_MS, samples, write_block};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, free_ports, peers, scratch, until};
use koios_model::Labels;
use koios_testing::require;
use serde_json::{Value, json};

const TARGETS: usize = 30;
/// Never falls. The offset is for scrapes that are on their way.
const SCRAPES: &str = r#"sum(count_over_time(up{job="shop"}[1h] offset 5s))"#;
const FIRING: [&str; 3] = ["AllUp", "OfHistory", "OfRecorded"];

/// Five series that only the bucket has.
fn old() -> String {
    format!("count(count_over_time(old[1h] @ {}))", START_MS / 1000 + 600)
}

fn write(dir: &Path, name: &str, content: &Value) -> std::path::PathBuf {
    std::fs::write(dir.join(name), content.to_string()).unwrap();
    dir.join(name)
}

fn groups(rules: &[Value]) -> Value {
    let group = |(n, rule)| json!({ "name": format!("g{n}"), "interval": "1s", "rules": [rule] });
    json!({ "groups": Vec::from_iter(rules.iter().enumerate().map(group)) })
}

fn configure(dir: &Path, target: &Exporter, alertmanager: u16) -> std::path::PathBuf {
    let rules = [
        json!({ "record": "shop:scrapes", "expr": SCRAPES }),
        json!({ "record": "old:count", "expr": old() }),
        json!({ "alert": "AllUp", "expr": format!(r#"count(up{{job="shop"}}) == {TARGETS}"#) }),
        json!({ "alert": "OfHistory", "expr": format!("{} == 5", old()), "annotations": { "a": "b" } }),
        // The window is longer than the time for which a recording rule waits for its data.
        json!({ "alert": "OfRecorded", "expr": "max_over_time(old:count[35s]) == 5" }),
        json!({ "alert": "Shown", "expr": format!("absent({}) or {SCRAPES} < 0 or max(broken) > 0", old()) }),
    ];
    write(dir, "rules.yml", &groups(&rules));
    let targets =
        (0..TARGETS).map(|n| json!({ "targets": [target.addr], "labels": { "instance": n.to_string() } }));
    let config = json!({
        "global": { "scrape_interval": "1s" },
        "rule_files": ["rules.yml"],
        "scrape_configs": [{ "job_name": "shop", "static_configs": Vec::from_iter(targets) }],
        "alerting": { "alertmanagers": [{ "static_configs": [{ "targets": [format!("127.0.0.1:{alertmanager}")] }] }] },
    });
    write(dir, "koios.yml", &config)
}

fn start_prometheus(dir: &Path, koios: &NodeSpec) -> peers::PeerProcess {
    let rules = [
        json!({ "record": "read:scrapes", "expr": SCRAPES }),
        json!({ "record": "read:old", "expr": old() }),
    ];
    write(dir, "reading.yml", &groups(&rules));
    let config = json!({
        "global": { "scrape_interval": "1s" },
        "rule_files": ["reading.yml"],
        "remote_read": [{ "url": format!("http://{}/api/v1/read", koios.http()), "read_recent": true,
                          "required_matchers": { "job": "shop" } },
                        { "url": format!("http://{}/api/v1/read", koios.http()), "read_recent": true,
                          "required_matchers": { "__name__": "old" } }],
        "scrape_configs": [{ "job_name": "federate", "metrics_path": "/federate", "params": { "match[]": ["up{job='shop'}"] },
                             "static_configs": [{ "targets": [koios.http()] }] }],
    });
    peers::prometheus(&dir.join("prometheus"), &write(dir, "prometheus.yml", &config))
}

/// The names of the alerts that the Alertmanager has.
async fn alerts(alertmanager: &Api) -> Result<Vec<String>, String> {
    let all: Vec<Value> =
        serde_json::from_str(&alertmanager.get("/api/v2/alerts", &[]).await?.1).map_err(|e| e.to_string())?;
    let mut names =
        Vec::from_iter(all.iter().filter_map(|a| a["labels"]["alertname"].as_str().map(str::to_owned)));
    names.sort();
    Ok(names)
}

/// Waits until a query has a result, whether it is complete or not. The alerts must stay as they are meanwhile.
async fn watch(alertmanager: &Api, server: &Api, query: &str) {
    until(query, TIMEOUT * 2, || async {
        assert_eq!(alerts(alertmanager).await?, FIRING);
        let (_, body) =
            server.get("/api/v1/query", &[("query", query), ("partial_response", "true")]).await?;
        body.contains(r#""value""#).then_some(()).ok_or(body)
    })
    .await;
}

async fn restart(node: &mut Node) {
    node.terminate();
    node.wait(TIMEOUT).expect("it stops");
    *node = node.spec.start();
    node.ready().await;
}

#[tokio::test]
#[ignore = "needs prometheus and prometheus-alertmanager"]
async fn nothing_wrong_is_stored_and_no_alert_ends() {
    require(&["prometheus", "prometheus-alertmanager"]);
    let (root, [port], target) =
        (scratch(), free_ports(), Exporter::start("shop", Behaviour::Series(1)).await);
    let (dir, bucket) = (root.path(), root.path().join("bucket"));
    let labels = |n: i64| Labels::from_pairs([("__name__", "old"), ("n", n.to_string().as_str())]);
    write_block(&bucket, (0..5).map(|n| (labels(n), samples(100, |_| 1.0))));
    let (_alertmanager, config) = (peers::lone_alertmanager(port, dir, &[]), configure(dir, &target, port));
    let store =
        format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}", bucket.display());
    let spec = |name: &str| NodeSpec::new(name, dir).config(&config).arg(&store);
    let first = spec("a");
    let mut nodes = [first.start(), spec("b").join(&first).start(), spec("c").join(&first).start()];
    let (koios, alertmanager) = (nodes[0].api(), Api::new(([127, 0, 0, 1], port).into()));
    until("three nodes", TIMEOUT, || koios.all_ready(3)).await;
    until_equal(FIRING.map(String::from).to_vec(), async || alerts(&alertmanager).await).await;
    let process = start_prometheus(dir, &first);
    let prometheus = Api::new(([127, 0, 0, 1], process.port).into());
    watch(&alertmanager, &prometheus, "count_over_time(read:scrapes[1h]) > 5 and on () read:old").await;

    let before = now();
    nodes[1..].iter_mut().for_each(Node::kill);
    watch(&alertmanager, &prometheus, r#"sum_over_time((up{job="federate"} == bool 0)[1h:1s]) > 15"#).await;
    let (status, body) = koios.get("/api/v1/query", &[("query", SCRAPES)]).await.unwrap();
    assert!(status == 503 && body.contains("b and c are") && body.contains("To fix it: start"), "{body}");
    assert!(koios.number(SCRAPES, before).await.is_err(), "the past is missing too");
    watch(&alertmanager, &koios, "absent_over_time(old:count[27s])").await;

    std::fs::rename(&bucket, dir.join("away")).unwrap();
    for node in &mut nodes[1..] {
        *node = node.spec.start();
    }
    until("three nodes", TIMEOUT, || koios.all_ready(3)).await;
    restart(&mut nodes[0]).await;
    watch(&alertmanager, &koios, "absent_over_time(old:count[65s])").await;
    assert_eq!(koios.get("/api/v1/query", &[("query", &old())]).await.unwrap().0, 503);
    let broken = named("broken", &[(ms(), 1.0)]);
    assert_eq!(Push::v1(vec![broken]).to(first.http()).await.unwrap().status, 204);
    until_equal(4, async || Ok(alerts(&alertmanager).await?.len())).await;

    std::fs::rename(dir.join("away"), &bucket).unwrap();
    until_equal(5.0, async || koios.number("max_over_time(old:count[3s])", now()).await).await;
    until_equal(5.0, async || prometheus.number("max_over_time(read:old[3s])", now()).await).await;
    assert_eq!(alerts(&alertmanager).await.unwrap()[..3], FIRING);
    let pages = r#"(scrape_samples_scraped{job="federate"} and up == 1)[1h:1s]"#;
    for (server, query, want) in [
        (&koios, "resets(shop:scrapes[1h])", 0),
        (&koios, "min_over_time(old:count[1h])", 5),
        (&prometheus, "resets(read:scrapes[1h])", 0),
        (&prometheus, "min_over_time(read:old[1h])", 5),
        (&prometheus, &format!("min_over_time({pages})"), TARGETS),
    ] {
        assert_eq!(until(query, TIMEOUT, || server.number(query, now())).await, want as f64, "{query}");
    }
}
