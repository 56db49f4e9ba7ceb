//! Several installations in one bucket: each changes and recovers only its own data, and a querier reads all.

use std::path::Path;
use std::time::Duration;

use koios_block::{BlockMeta, list_blocks};
use koios_cluster_tests::api::now;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(90);
const DAY_MS: i64 = 86_400_000;
const TAKE_OVER: &str = "--objstore.take-over";
const RETENTION: &str = ", retention_raw: 2d, partial_upload_delete_delay: 1s";

/// The node `koios-0` of a site, in the directory `dir`. All sites have the same cluster name.
fn site(root: &Path, dir: &str, site: &str, compact: &str) -> NodeSpec {
    let config = root.join(format!("{dir}.yml"));
    let text = format!(
        "global: {{external_labels: {{site: {site}}}}}\nstorage: {{tsdb: {{out_of_order_time_window: 10d}}}}\n\
         koios: {{storage: {{wal_archive_interval: 200ms}}, compact: {{lease: 1s, downsampling: false{compact}}}}}\n"
    );
    std::fs::write(&config, text).unwrap();
    let bucket = format!("{{type: FILESYSTEM, config: {{directory: {}}}}}", root.join("bucket").display());
    let spec = NodeSpec { dir: root.join(dir), ..NodeSpec::new("koios-0", root) }.without_block_checks();
    spec.config(&config).arg(format!("--objstore.config={bucket}")).arg("--web.enable-admin-api")
}

async fn start(spec: &NodeSpec) -> Node {
    let node = spec.start();
    until("the node is ready", TIMEOUT, || async { node.api().ready().await }).await;
    node
}

async fn push(node: &Node, name: &str, age_ms: i64, value: f64) {
    let reply = Push::v1(vec![named(name, &[(ms() - age_ms, value)])]).to(node.spec.http()).await.unwrap();
    assert_eq!(reply.status, 204, "{}", reply.body);
}

/// Starts a site that has uploaded a sample of five days ago and one of a day ago, and has archived one of now.
async fn with_samples(spec: &NodeSpec, value: f64) -> Node {
    let mut node = start(spec).await;
    push(&node, "old", 5 * DAY_MS, value).await;
    push(&node, "recent", DAY_MS, value).await;
    node.terminate();
    assert!(node.wait(TIMEOUT).is_some_and(|status| status.success()), "{}", node.log());
    let node = start(spec).await;
    push(&node, "in_head", 0, value).await;
    push(&node, "never_deleted", 0, value).await;
    node.api().until_archived(TIMEOUT).await;
    node
}

/// The values of a metric, each after its label `site` if it has one.
async fn values(node: &Node, name: &str) -> Result<String, String> {
    let data = node.api().query(&format!("last_over_time({name}[10d])"), now()).await?;
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let series = data["result"].as_array().into_iter().flatten();
    let mut all = Vec::from_iter(series.map(|s| text(&s["metric"]["site"]) + &text(&s["value"][1])));
    all.sort();
    Ok(all.join(" "))
}

/// The sites of the blocks that a retention has marked.
fn expired(root: &Path) -> Vec<String> {
    let has_mark = |dir: &Path| {
        std::fs::read_to_string(dir.join("deletion-mark.json")).is_ok_and(|m| m.contains("retention"))
    };
    let marked = list_blocks(&root.join("bucket")).unwrap().into_iter().filter(|block| has_mark(&block.path));
    marked.map(|block| BlockMeta::read(&block.path).unwrap().external_labels()["site"].clone()).collect()
}

async fn store_rule(node: &Node, name: &str) {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = client.post(format!("http://{}/config/v1/rules/team", node.spec.http()));
    let reply =
        request.body(format!("{{name: {name}, rules: [{{alert: A, expr: absent_for_ever}}]}}")).send().await;
    assert_eq!(reply.unwrap().status(), 202);
}

async fn stored_rules(node: &Node) -> Result<String, String> {
    let (_, yaml) = node.api().get("/config/v1/rules", &[]).await?;
    Ok(Vec::from_iter(yaml.lines().filter_map(|line| line.strip_prefix("- name: "))).join(" "))
}

fn lose(mut node: Node) -> NodeSpec {
    node.kill();
    std::fs::remove_dir_all(&node.spec.dir).unwrap();
    node.spec.clone()
}

#[tokio::test]
async fn each_installation_changes_and_recovers_only_its_own_data() {
    let dir = scratch();
    let root = dir.path();
    let production = with_samples(&site(root, "a", "production", ""), 1.0).await;
    store_rule(&production, "of-production").await;
    let upload = root.join("bucket/01M81QKKHYQ2KWT8B13PVMK2BS/index");
    std::fs::create_dir_all(upload.parent().unwrap()).unwrap();
    std::fs::write(&upload, "a slow upload of production").unwrap();
    let test = with_samples(&site(root, "b", "test", RETENTION).arg("--cluster.name=test"), 2.0).await;
    store_rule(&test, "of-test").await;
    until_equal(["test"], async || Ok(expired(root))).await;

    let querier = start(&site(root, "q", "office", "").arg("--roles=query,store")).await;
    until_equal("production1 test2", async || values(&querier, "recent").await).await;
    until_equal("2 production1", async || values(&test, "recent").await).await;
    drop(querier);

    let deleted =
        test.api().post_form("/api/v1/admin/tsdb/delete_series", "match[]=recent&match[]=in_head").await;
    assert_eq!(deleted, Ok((204, String::new())));
    until_equal("production1", async || values(&test, "recent").await).await;
    // Deletions and rules must be in the bucket before the disks are lost.
    until_equal(true, async || Ok(root.join("bucket/_koios/stored/rules.json").exists())).await;
    let has_both = |entry: std::fs::DirEntry| {
        ["stored/deletions.json", "stored/rules.json"].iter().all(|file| entry.path().join(file).exists())
    };
    until_equal(true, async || {
        Ok(std::fs::read_dir(root.join("bucket/_koios/installations")).unwrap().flatten().any(has_both))
    })
    .await;

    let specs = [lose(production), lose(test)];
    let (production, test) = tokio::join!(start(&specs[0]), start(&specs[1]));
    for (node, rules) in [(&production, "of-production"), (&test, "of-test")] {
        until_equal(1.0, async || node.api().metric("koios_wal_recoveries_total").await).await;
        until_equal(rules, async || stored_rules(node).await).await;
    }
    for name in ["recent", "in_head"] {
        until_equal("1", async || values(&production, name).await).await;
        until_equal("production1", async || values(&test, name).await).await;
    }
    assert_eq!(expired(root), ["test"]);
    assert!(upload.exists(), "the delay of the test site is not for uploads of others");
}

#[tokio::test]
async fn the_same_labels_are_refused_while_their_cluster_lives() {
    let dir = scratch();
    let root = dir.path();
    let production = with_samples(&site(root, "a", "production", ""), 1.0).await;
    let is_refused = |spec: NodeSpec| {
        let (ended, log) = spec.run_to_end(TIMEOUT);
        assert!(ended.is_some_and(|status| !status.success()), "{log}");
        let error = log.lines().rfind(|line| line.starts_with("koios: ")).unwrap_or_default();
        assert!(
            ["site=\"production\"", "external_labels", "--join"].iter().all(|w| error.contains(w)),
            "{log}"
        );
    };
    is_refused(site(root, "b", "production", RETENTION));
    drop(start(&site(root, "c", "test", RETENTION)).await);
    is_refused(site(root, "c", "production", RETENTION));
    drop(production);
    is_refused(site(root, "b", "production", RETENTION));
    assert_eq!(expired(root), [""; 0]);

    // After a change of the labels and the loss of the disk, the history is still that of the installation.
    lose(start(&site(root, "a", "renamed", "")).await);
    let renamed = start(&site(root, "a", "renamed", RETENTION).arg(TAKE_OVER)).await;
    until_equal("1", async || values(&renamed, "recent").await).await;
    until_equal(["production"], async || Ok(expired(root))).await;
}

#[tokio::test]
async fn the_data_of_a_stopped_cluster_needs_its_secret() {
    let dir = scratch();
    let root = dir.path();
    drop(with_samples(&site(root, "a", "production", "").with_secret(true), 1.0).await);
    std::fs::write(root.join("other"), "the secret of a trial").unwrap();
    for trial in [
        site(root, "b", "production", RETENTION),
        site(root, "c", "production", RETENTION).arg("--cluster.secret-file=other"),
    ] {
        let (ended, log) = trial.run_to_end(TIMEOUT);
        assert!(ended.is_some_and(|status| !status.success()) && log.contains(TAKE_OVER), "{log}");
    }
    assert_eq!(expired(root), [""; 0]);
    let _successor = start(&site(root, "d", "production", RETENTION).with_secret(true)).await;
    until_equal(["production"], async || Ok(expired(root))).await;
}

#[tokio::test]
async fn the_data_of_a_stopped_cluster_without_a_secret_is_kept_until_it_is_taken_over() {
    let dir = scratch();
    let root = dir.path();
    drop(with_samples(&site(root, "a", "production", ""), 1.0).await);
    let spec = site(root, "b", "production", RETENTION);
    // The second start finds its own record.
    for _ in 0..2 {
        let trial = start(&spec).await;
        crate::cluster_settings::page_says(&trial, TAKE_OVER).await;
        // The compactor runs.
        let upload = root.join("bucket/01M81QKKHYQ2KWT8B13PVMK2BS/index");
        std::fs::create_dir_all(upload.parent().unwrap()).unwrap();
        std::fs::write(&upload, "an abandoned upload").unwrap();
        until_equal(false, async || Ok(upload.exists())).await;
        until_equal("1", async || values(&trial, "old").await).await;
        assert_eq!(expired(root), [""; 0]);
    }
    let _successor = start(&spec.arg(TAKE_OVER)).await;
    until_equal(["production"], async || Ok(expired(root))).await;
}

/// Earlier versions keep no record, so only their WAL archives and blocks tell whose the bucket is.
#[tokio::test]
async fn a_bucket_without_records_stays_with_the_installation_that_wrote_it() {
    let dir = scratch();
    let root = dir.path();
    let production = with_samples(&site(root, "a", "production", ""), 1.0).await;
    store_rule(&production, "of-production").await;
    until_equal(true, async || Ok(root.join("bucket/_koios/stored/rules.json").exists())).await;
    let spec = lose(production);
    std::fs::remove_dir_all(root.join("bucket/_koios/clusters")).unwrap();
    // An archive that was written lately would be watched for 40 s.
    for wal in std::fs::read_dir(root.join("bucket/_koios/wal/koios-0")).unwrap() {
        for object in std::fs::read_dir(wal.unwrap().path()).unwrap() {
            let file = std::fs::File::open(object.unwrap().path()).unwrap();
            file.set_modified(file.metadata().unwrap().modified().unwrap() - Duration::from_secs(3600))
                .unwrap();
        }
    }

    let test = with_samples(&site(root, "b", "test", RETENTION), 2.0).await;
    until_equal(["test"], async || Ok(expired(root))).await;
    assert_eq!(
        (stored_rules(&test).await, values(&test, "in_head").await),
        (Ok(String::new()), Ok("2".into()))
    );
    let production = start(&spec).await;
    until_equal("of-production", async || stored_rules(&production).await).await;
    until_equal("1", async || values(&production, "in_head").await).await;
    assert_eq!(expired(root), ["test"]);
}

#[tokio::test]
async fn a_querier_without_a_file_has_no_target_that_nobody_scrapes() {
    let dir = scratch();
    let querier = start(&NodeSpec::new("q", dir.path()).arg("--roles=query,store")).await;
    let pools = querier.api().data("/api/v1/scrape_pools", &[]).await;
    assert_eq!(pools, Ok(serde_json::json!({ "scrapePools": [] })));
    crate::cluster_settings::page_says(&querier, "healthy").await;
}
