//! Each loop and actor of three nodes panics once. It is back within seconds, and its work goes on. A server that
//! ends takes the process with it.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::kubernetes::ApiServer;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::netns::namespace::{NetNamespace, OriginalNamespace};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::{Exporter, Node, NodeSpec, free_ports, scratch, until};
use koios_model::failpoint::PANIC_VARIABLE;
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(90);

/// What runs in every cluster that scrapes and alerts.
const ALWAYS: &str = "active-queries active-query-tracker alert-sender audit-follower audit-recorder audit-saver \
    backfill bucket-identity catalogue config-follower config-loader \
    departure discovery disk-watcher endpoints event-recorder event-watcher gossip grpc-health ha-tracker health-calls limit-watcher \
    load-recorder membership memory missed-deletions node-removal operator-rules peer-books peer-checks peer-sidecars query-cache-expiry query-log \
    remote-write-log rule-assigner rules scrape-pool scraper scrub second-copies security-review self-check shard shared-listing \
    series-retention settings-follower snapshots store traces uploader wal-sync \
    deletions loopback_claims metric_usage stored_rules versions";

fn assert_all_panicked(panicked: &BTreeSet<String>, names: &[&str]) {
    let missing = Vec::from_iter(
        names.iter().flat_map(|names| names.split(' ')).filter(|name| !panicked.contains(*name)),
    );
    assert!(missing.is_empty(), "{missing:?} are not among {panicked:?}");
}

/// Writes a configuration whose job, recorded series and alert all have the name `round`.
fn configure(dir: &Path, round: &str, target: &Exporter, alertmanager: &HttpRecorder) {
    let rules = format!(
        "groups: [{{name: {round}, rules: [{{record: {round}, expr: 'up{{job=\"{round}\"}}'}}, \
         {{alert: {round}, expr: {round}}}]}}]"
    );
    std::fs::write(dir.join("rules.yml"), rules).unwrap();
    let config = format!(
        "global: {{evaluation_interval: 1s, scrape_interval: 1s, external_labels: {{site: x}}, query_log_file: queries.log}}\n\
         rule_files: [rules.yml]\n\
         alerting: {{alertmanagers: [{{static_configs: [{{targets: ['{}']}}]}}]}}\n\
         scrape_configs: [{{job_name: {round}, static_configs: [{{targets: ['{}']}}]}}]",
        alertmanager.addr, target.addr
    );
    std::fs::write(dir.join("config.yml"), config).unwrap();
}

/// Waits until the job is scraped twice, its rule is evaluated, and its alert arrives.
async fn all_works(nodes: &[Node], round: &str, alertmanager: &HttpRecorder) {
    let since = now();
    for node in nodes {
        let api = node.api().uncached();
        until(&format!("{round} on {}", node.spec.name), TIMEOUT, || async {
            api.number(&format!("timestamp(up{{job=\"{round}\"}}) > {since}"), now()).await?;
            api.number(&format!("timestamp({round}) > {since}"), now()).await?;
            let (_, config) = api.get("/api/v1/status/config", &[]).await?;
            if config.contains(round) { Ok(()) } else { Err(config) }
        })
        .await;
    }
    until("the alert", TIMEOUT, || async {
        let requests = alertmanager.requests.lock();
        let has_alert =
            requests.iter().any(|(_, request)| String::from_utf8_lossy(&request.body).contains(round));
        if has_alert { Ok(()) } else { Err(format!("{} requests", requests.len())) }
    })
    .await;
}

async fn push(node: &Node, name: &str) {
    let reply = Push::v1(vec![named(name, &[(ms(), 1.0)])]).to(node.spec.http()).await.unwrap();
    assert_eq!(reply.status, 204, "{}", reply.body);
}

/// The flag for an object store on a port where nothing listens.
fn absent_bucket(port: u16) -> String {
    let store = format!(
        "{{bucket: b, endpoint: '127.0.0.1:{port}', region: r, insecure: true, access_key: a, secret_key: s}}"
    );
    format!("--objstore.config={{type: S3, config: {store}}}")
}

/// Starts a node and makes each of its tasks panic. The tasks in `names` must be among them.
async fn start_and_panic(spec: &NodeSpec, names: &[&str]) -> Node {
    let node = spec.start_for_panics();
    node.ready().await;
    node.runs_tasks(names).await;
    assert_all_panicked(&node.panic_each_task().await, names);
    node
}

async fn work_goes_on_after_panics(dir: &Path, flags: &[String]) -> BTreeSet<String> {
    let target = Exporter::start("target", Behaviour::Series(3)).await;
    let alertmanager = HttpRecorder::start(200, "").await;
    configure(dir, "before", &target, &alertmanager);
    let spec = |name| {
        let spec = NodeSpec::new(name, dir).arg("--web.enable-lifecycle").arg("--web.enable-admin-api");
        flags.iter().fold(spec, NodeSpec::arg)
    };
    let first = spec("n0").config(&dir.join("config.yml"));
    let specs = [spec("n1").join(&first), spec("n2").join(&first)];
    let mut nodes = Vec::from_iter([&first].into_iter().chain(&specs).map(NodeSpec::start_for_panics));
    all_ready(&nodes).await;
    all_works(&nodes, "before", &alertmanager).await;
    push(&nodes[0], "kept").await;
    push(&nodes[0], "deleted").await;

    let mut names = BTreeSet::new();
    for node in &nodes {
        names.extend(node.panic_each_task().await);
    }
    all_works(&nodes, "before", &alertmanager).await;
    configure(dir, "after", &target, &alertmanager);
    assert_eq!(nodes[0].api().post_form("/-/reload", "").await.unwrap().0, 200);
    all_works(&nodes, "after", &alertmanager).await;
    until("a line in the query log", TIMEOUT, || async {
        let log = std::fs::read_to_string(dir.join("queries.log")).map_err(|e| e.to_string())?;
        if log.contains("timestamp(after)") { Ok(()) } else { Err(format!("{} bytes", log.len())) }
    })
    .await;
    push(&nodes[1], "kept_too").await;
    let api = nodes[1].api().uncached();
    let deleted = api.post_form("/api/v1/admin/tsdb/delete_series", "match[]=deleted").await.unwrap();
    assert_eq!(deleted.0, 204, "{}", deleted.1);

    nodes[2].terminate();
    assert!(nodes[2].wait(TIMEOUT).is_some_and(|status| status.success()), "{}", nodes[2].log());
    let pushed = until("a complete answer", TIMEOUT, || api.vector("{job=\"push\"}", now())).await;
    assert!(pushed.len() == 2 && pushed.keys().all(|series| series.contains("kept")), "{pushed:?}");
    names
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs a debug build")]
async fn without_a_bucket_all_work_goes_on_after_each_task_has_panicked() {
    let dir = scratch();
    let names = work_goes_on_after_panics(dir.path(), &[]).await;
    assert_all_panicked(&names, &[ALWAYS, "compactor"]);
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs a debug build")]
async fn with_a_bucket_and_tenants_all_work_goes_on_after_each_task_has_panicked() {
    let dir = scratch();
    let bucket =
        format!("{{type: FILESYSTEM, config: {{directory: {}}}}}", dir.path().join("shared").display());
    let flags = [format!("--objstore.config={bucket}"), "--tenants.enabled".to_owned()];
    let names = work_goes_on_after_panics(dir.path(), &flags).await;
    assert_all_panicked(&names, &[ALWAYS, "shared-compactor tenant-usage wal-archiver wal-recovery"]);
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs a debug build")]
async fn the_tasks_of_optional_features_come_back() {
    let dir = scratch();
    let dir = dir.path();
    let [closed] = free_ports();
    let mut init = std::process::Command::new(koios_cluster_tests::binary::koios());
    assert!(init.args(["certs", "init"]).current_dir(dir).output().unwrap().status.success());
    std::fs::write(dir.join("limits.yml"), "limits: {ingestion_rate: 1000}").unwrap();
    let config = format!(
        "scrape_configs: [{{job_name: j, scrape_failure_log_file: failures.log, scrape_interval: 1s, \
         static_configs: [{{targets: ['127.0.0.1:{closed}']}}]}}]"
    );
    std::fs::write(dir.join("config.yml"), config).unwrap();
    let secured = NodeSpec::new("secured", dir)
        .config(&dir.join("config.yml"))
        .arg("--cluster.ca-dir=koios-ca")
        .arg("--cluster.secret-file=koios-ca/cluster-secret")
        .arg("--tenants.enabled")
        .arg("--tenants.limits-file=limits.yml")
        .arg(format!("--alertmanagers.url=dns+http://127.0.0.1:{closed}"));
    let cut_off = NodeSpec::new("cut-off", dir)
        .arg(format!("--cluster.static-peer=127.0.0.1:{closed}"))
        .arg("--config.auto-reload")
        .arg(absent_bucket(closed));
    let sidecar = NodeSpec::new("sidecar", dir)
        .arg(format!("--prometheus.url=http://127.0.0.1:{closed}"))
        .arg("--reloader.config-file=config.yml");
    for (spec, names) in [
        (secured, &["alertmanager-lookup", "certificate-renewal", "scrape-failure-log", "tenant-limits"][..]),
        (cut_off, &["auto-reload", "block-cache", "bucket-connect", "static-peers"]),
        (sidecar, &["sidecar-reloader"]),
    ] {
        start_and_panic(&spec, names).await;
    }
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs a debug build")]
async fn the_task_that_empties_a_former_bucket_comes_back() {
    let dir = scratch();
    let spec = NodeSpec::new("n0", dir.path());
    let mut node = spec.start();
    node.ready().await;
    push(&node, "kept").await;
    node.terminate();
    assert!(node.wait(TIMEOUT).is_some_and(|status| status.success()), "{}", node.log());
    drop(node);
    // The new bucket is away, so the task does not end.
    let [closed] = free_ports();
    start_and_panic(&spec.arg(absent_bucket(closed)), &["former-buckets"]).await;
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs a debug build")]
async fn a_secret_of_kubernetes_is_read_again_after_a_panic() {
    let dir = scratch();
    let (server, target) = (ApiServer::start().await, HttpRecorder::start(200, "").await);
    let metadata = json!({ "name": "login", "namespace": "shop", "uid": "1" });
    let job = json!({
        "scrapeInterval": "1s",
        "authorization": { "credentials": { "name": "login", "key": "token" } },
        "staticConfigs": [{ "targets": [target.addr] }],
    });
    server.put("scrapeconfigs", json!({ "metadata": metadata, "spec": job }));
    let spec = NodeSpec::new("n0", dir.path())
        .arg("--kubernetes.operator-objects")
        .arg(format!("--kubernetes.kubeconfig={}", server.kubeconfig(dir.path()).display()));
    let _node = start_and_panic(&spec, &["kubernetes-secret"]).await;
    server.put("secrets", json!({ "metadata": metadata, "data": { "token": "aHVudGVyMg==" } }));
    until("a scrape with the secret", TIMEOUT, || async {
        let requests = target.requests.lock();
        let has_token = requests.iter().any(|(_, request)| request.head.contains("Bearer hunter2"));
        if has_token { Ok(()) } else { Err(format!("{} requests", requests.len())) }
    })
    .await;
}

/// The task runs only on a node that listens on all addresses, so this node gets a network with nothing but loopback.
#[tokio::test]
#[ignore = "needs root"]
async fn the_task_that_chooses_the_advertised_addresses_comes_back() {
    koios_testing::require_namespaces(&["--net"]);
    let network = NetNamespace::next().unwrap();
    network.ip(&["link", "set", "lo", "up"]).unwrap();
    let _original = OriginalNamespace::here();
    network.enter();
    let dir = scratch();
    let spec = NodeSpec::at("n0", dir.path(), Ipv4Addr::UNSPECIFIED.into(), [9090, 10901, 7946]);
    start_and_panic(&spec, &["advertised-addresses"]).await;
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs a debug build")]
fn a_server_that_ends_takes_the_process_with_it() {
    let dir = scratch();
    for server in ["HTTP", "gRPC", "handshake"] {
        let spec = NodeSpec::new(&server.to_lowercase(), dir.path());
        let mut node = spec.start_with(&[(PANIC_VARIABLE, format!("{server}:1"))]);
        assert_eq!(node.wait(TIMEOUT).and_then(|status| status.code()), Some(1), "{}", node.log());
        assert!(node.log().contains(&format!("{server} server ended")), "{}", node.log());
    }
}
