//! Each loop and actor of three nodes panics once. It is back within seconds, and its work goes on.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::{Exporter, Node, NodeSpec, free_ports, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(90);

/// What runs in every cluster that scrapes and alerts.
const ALWAYS: &str = "alert-sender backfill bucket-identity catalogue config-follower config-loader departure discovery \
    endpoints event-watcher gossip grpc-health ha-tracker health-calls limit-watcher membership missed-deletions \
    node-removal operator-rules peer-checks peer-sidecars query-cache-expiry query-desk rule-assigner rules scrape-pool \
    scraper second-copies security-review self-check shard store uploader";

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
        "global: {{evaluation_interval: 1s, scrape_interval: 1s, external_labels: {{site: x}}}}\n\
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
    assert_all_panicked(&names, &[ALWAYS, "compactor surplus-copies"]);
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs a debug build")]
async fn with_a_bucket_and_tenants_all_work_goes_on_after_each_task_has_panicked() {
    let dir = scratch();
    let bucket =
        format!("{{type: FILESYSTEM, config: {{directory: {}}}}}", dir.path().join("shared").display());
    let flags = [format!("--objstore.config={bucket}"), "--tenants.enabled".to_owned()];
    let names = work_goes_on_after_panics(dir.path(), &flags).await;
    assert_all_panicked(&names, &[ALWAYS, "adopter deletion-mirror leader rule-mirror shipper tenant-usage"]);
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
    let store = format!(
        "{{bucket: b, endpoint: '127.0.0.1:{closed}', region: r, insecure: true, access_key: a, secret_key: s}}"
    );
    let cut_off = NodeSpec::new("cut-off", dir)
        .arg(format!("--cluster.static-peer=127.0.0.1:{closed}"))
        .arg(format!("--objstore.config={{type: S3, config: {store}}}"));
    for (spec, names) in [
        (secured, &["alertmanager-lookup", "certificate-renewal", "scrape-failure-log", "tenant-limits"][..]),
        (cut_off, &["block-cache", "bucket-connect", "static-peers"]),
    ] {
        let node = spec.start_for_panics();
        node.ready().await;
        node.runs_tasks(names).await;
        assert_all_panicked(&node.panic_each_task().await, names);
    }
}
