//! `metrics.md`: from `/metrics` of two nodes that together use every feature with metrics.
//!
//! Many metrics appear only with their first event. So the nodes are read until they have shown every name in the
//! sources, and every name and label of the page. A metric of the sources that never appears fails the test: give the
//! nodes what it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::kubernetes::ApiServer;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::{Exporter, Node, NodeSpec, binary, scratch, within};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::literals;
use super::page::{Group, Page, code, code_list, grouped_tables, markdown};
use crate::tidy_structure::product_sources;

const TIMEOUT: Duration = Duration::from_secs(120);
const PREFIXES: [&str; 5] = ["grpc_server_", "koios_", "process_", "prometheus_", "thanos_"];

const METRIC_GROUPS: &[Group] = &[
    ("Node and process", &PREFIXES),
    ("Cluster", &["koios_cluster_", "koios_gossip_", "koios_peer_", "koios_safe_to_stop"]),
    ("Samples in and out", &["koios_samples_"]),
    ("Scraping", &["koios_scrape_", "prometheus_target_"]),
    ("Service discovery", &["koios_sd_", "prometheus_sd_"]),
    (
        "Remote write",
        &["koios_remote_write_", "koios_ha_", "prometheus_api_remote_write_", "prometheus_remote_storage_"],
    ),
    ("OTLP", &["koios_otlp_"]),
    ("Router", &["koios_router_", "thanos_receive_forward_"]),
    ("Head and WAL", &["koios_head_", "koios_wal_", "prometheus_tsdb_"]),
    (
        "Blocks and buckets",
        &[
            "koios_block_",
            "koios_bucket_",
            "koios_single_copy_",
            "koios_store_",
            "koios_uploads_",
            "prometheus_tsdb_blocks_",
            "prometheus_tsdb_reloads_",
            "prometheus_tsdb_storage_",
            "thanos_bucket_",
            "thanos_objstore_",
        ],
    ),
    (
        "Compaction and retention",
        &[
            "koios_compact_",
            "koios_local_blocks_",
            "prometheus_tsdb_compactions_",
            "prometheus_tsdb_retention_",
            "prometheus_tsdb_size_",
            "prometheus_tsdb_time_",
            "thanos_compact_",
        ],
    ),
    ("Queries", &["koios_query_", "koios_endpoint_", "koios_fragment_", "prometheus_engine_"]),
    ("Rules and alerts", &["koios_rule_", "prometheus_rule_", "prometheus_notifications_"]),
    ("Tenants", &["koios_tenant_"]),
    ("HTTP and security", &["grpc_server_", "koios_certificate_", "koios_security_", "prometheus_http_"]),
];

#[derive(Default)]
struct Family {
    kind: String,
    help: String,
    labels: BTreeSet<String>,
}

type Families = BTreeMap<String, Family>;

/// Adds what a text of `/metrics` shows.
fn add_families(text: &str, families: &mut Families) {
    for block in text.split("# HELP ").skip(1) {
        let mut lines = block.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let family = families.entry(name.to_owned()).or_default();
        family.help = help.to_owned();
        family.kind = lines.next().unwrap().rsplit(' ').next().unwrap().to_owned();
        for pairs in lines.filter_map(|line| Some(line.split_once('{')?.1)) {
            let names = pairs.split("\",").filter_map(|pair| Some(pair.split_once("=\"")?.0));
            family.labels.extend(names.filter(|name| !["le", "quantile"].contains(name)).map(str::to_owned));
        }
    }
}

/// The names of metrics in the sources. Of a name that is put together, this is the fixed beginning.
fn names_in_sources() -> BTreeSet<String> {
    let calls =
        ["counter(", "gauge(", "summary(", "histogram(", "counter_vec(", "gauge_vec(", "histogram_vec("];
    let in_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_{}".contains(c);
    let files = product_sources().filter(|(_, text)| calls.iter().any(|call| text.contains(call)));
    let names = files.flat_map(|(_, text)| literals(&text, in_name));
    let names = names.filter(|name| PREFIXES.iter().any(|prefix| name.starts_with(prefix)));
    names.map(|name| name.split('{').next().unwrap().to_owned()).collect()
}

fn write(dir: &Path, name: &str, content: &Value) -> String {
    fs::write(dir.join(name), content.to_string()).unwrap();
    dir.join(name).display().to_string()
}

/// A node with its own bucket directory that scrapes, discovers, alerts, elects senders and limits a tenant. `other`
/// is a server that answers every request with an empty list.
async fn busy_node(dir: &Path, target: &Exporter, kubernetes: &ApiServer, other: &HttpRecorder) -> Node {
    kubernetes.put("services", json!({ "metadata": { "namespace": "a", "name": "b" } }));
    let rules = json!({ "groups": [{ "name": "a", "rules": [{ "alert": "A", "expr": "vector(1)" }] }] });
    let config = json!({
        "global": { "scrape_interval": "1s", "evaluation_interval": "1s", "query_log_file": "queries.log" },
        "rule_files": [write(dir, "rules.yml", &rules)],
        "alerting": { "alertmanagers": [{ "static_configs": [{ "targets": [other.addr] }] }] },
        "scrape_configs": [{
            "job_name": "a",
            "static_configs": [{ "targets": [target.addr] }],
            "http_sd_configs": [{ "url": format!("http://{}", other.addr) }],
            "eureka_sd_configs": [{ "server": format!("http://{}", other.addr) }],
            "kubernetes_sd_configs": [kubernetes.entry(json!({ "role": "service" }))],
        }],
        "remote_write": [{
            "url": format!("http://{}", other.addr),
            "write_relabel_configs": [{ "source_labels": ["__name__"], "regex": "up", "action": "drop" }],
        }],
        "koios": {
            "receive": { "accept_ha_samples": true },
            "storage": {
                "max_series_per_metric": 1,
                "series_budgets": [{ "selector": "other", "series": 1 }],
                "cost_labels": ["job"],
            },
            "backup": { "directory": "backups" },
        },
    });
    let limits = json!({ "limits": { "max_global_series_per_user": 1 } });
    let node = NodeSpec::new("busy", dir)
        .arg(format!("--config.file={}", write(dir, "busy.yml", &config)))
        .arg("--tenants.enabled")
        .arg(format!("--tenants.limits-file={}", write(dir, "limits.yml", &limits)))
        .start();
    node.ready().await;
    let mut push = Push::v1(vec![named("a", &[(ms(), 1.0)]), named("b", &[(ms(), 1.0)])]);
    push.headers.push(("X-Scope-OrgID", "limited"));
    let reply = push.to(node.spec.http()).await.unwrap();
    assert_eq!(reply.status, 400, "{}", reply.body);
    // Not the default tenant, whose one series a rule may have taken.
    let mut push = Push::v1(vec![named("a", &[(ms(), 1.0)])]);
    push.headers.push(("X-Scope-OrgID", "second"));
    let reply = push.to(node.spec.http()).await.unwrap();
    assert!(reply.body.contains("limit of series of the metric"), "{}", reply.body);
    node
}

/// A node with a shared bucket, an endpoint, a certificate and roles, which has refused a request.
async fn secured_node(dir: &Path) -> Node {
    let made = Command::new(binary::koios()).args(["certs", "init"]).current_dir(dir).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let config = json!({ "koios": { "security": { "access": { "anonymous": { "roles": ["read"] } } } } });
    let bucket = json!({ "type": "FILESYSTEM", "config": { "directory": dir.join("bucket") } });
    let node = NodeSpec::new("secured", dir)
        .arg(format!("--config.file={}", write(dir, "secured.yml", &config)))
        .arg(format!("--objstore.config-file={}", write(dir, "bucket.yml", &bucket)))
        .arg("--cluster.ca-dir=koios-ca")
        .arg("--endpoint=127.0.0.1:1")
        .arg("--cluster.secret-file=koios-ca/cluster-secret")
        .start();
    node.ready().await;
    assert_eq!(node.api().post_form("/-/reload", "").await.unwrap().0, 401);
    node
}

/// A router that has failed to pass a request on.
async fn router(dir: &Path) -> Node {
    let spec = NodeSpec::new("router", dir).in_place_of("receive").arg("--remote-write.address=127.0.0.1:0");
    let ring = json!([{"endpoints": [format!("127.0.0.1:{}", spec.ports[1])]}]);
    let node = spec.arg(format!("--receive.hashrings={ring}")).start();
    node.ready().await;
    assert_eq!(node.api().post_form("/api/v1/receive", "").await.unwrap().0, 503);
    node
}

/// The names of the sources that no family has.
fn not_exported(in_sources: &BTreeSet<String>, families: &Families) -> Vec<String> {
    let is_exported = |start: &&String| families.keys().any(|name| name.starts_with(start.as_str()));
    in_sources.iter().filter(|start| !is_exported(start)).cloned().collect()
}

/// Whether the families have all names and labels that the page has now.
fn cover(page: &Page, families: &Families) -> bool {
    page.stored_rows("metrics").filter(|cells| cells[0].starts_with('`')).all(|cells| {
        let mut labels = cells[2].split('`').skip(1).step_by(2);
        families.get(cells[0].trim_matches('`')).is_some_and(|f| labels.all(|label| f.labels.contains(label)))
    })
}

#[tokio::test]
async fn the_page_has_every_metric() {
    let (root, mut page, in_sources) = (scratch(), Page::open("metrics.md"), names_in_sources());
    let target = Exporter::start("a", Behaviour::Series(1)).await;
    let (kubernetes, other) = (ApiServer::start().await, HttpRecorder::start(200, "[]").await);
    let nodes = [
        busy_node(root.path(), &target, &kubernetes, &other).await,
        secured_node(root.path()).await,
        router(root.path()).await,
    ];

    let families = Mutex::new(Families::new());
    // If a metric of the page was removed, the time runs out, and the comparison names the metric.
    let _ = within(TIMEOUT, || async {
        for node in &nodes {
            let (_, text) = node.api().get("/metrics", &[]).await?;
            add_families(&text, &mut families.lock());
        }
        let families = families.lock();
        let is_complete = not_exported(&in_sources, &families).is_empty() && cover(&page, &families);
        is_complete.then_some(()).ok_or_else(String::new)
    })
    .await;
    let families = families.into_inner();
    let missing = not_exported(&in_sources, &families);
    assert!(missing.is_empty(), "the nodes of this test never export {missing:?}");

    let row = |(name, Family { kind, help, labels }): (String, _)| {
        vec![code(&name), kind, code_list(labels), markdown(&help)]
    };
    let rows = Vec::from_iter(families.into_iter().map(row));
    page.fill("metrics", &grouped_tables(METRIC_GROUPS, &["metric", "type", "labels", "meaning"], &rows));
    page.finish();
}
