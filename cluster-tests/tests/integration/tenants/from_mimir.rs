//! What users of Mimir bring: its paths, its bucket, and the lists in its limits.

use std::path::Path;
use std::process::Command;

use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::test_blocks::{START_MS, samples, write_block_of};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, binary, scratch};
use koios_model::{Labels, SampleColumns};
use serde_json::{Value, json};

use super::{DEFAULT, cluster, get, send, shared_bucket, vector, write};

const LIMITS: &str = "
overrides:
  shop:
    blocked_queries:
    - {pattern: 'sum(load) by (a)', reason: Use the recorded series.}
    - {pattern: '.*secret.*', regex: true}
    - {pattern: '.*', regex: true, time_range_longer_than: 7d}
    metric_relabel_configs: [{action: drop, source_labels: [pod], regex: noisy}]
    drop_labels: [pod]
";

#[tokio::test]
async fn blocked_queries_and_relabelling_hold_for_their_tenant_on_every_node() {
    let dir = scratch();
    let nodes = cluster(dir.path(), 3, "", &[]).await;
    std::fs::write(dir.path().join("limits.yml"), LIMITS).unwrap();
    let ask =
        async |node, tenant, query| get(node, tenant, "/prometheus/api/v1/query", &[("query", query)]).await;
    for node in &nodes {
        until_equal(400, async || Ok(ask(node, "shop", "secret_keys").await.0)).await;
    }
    let (status, body) = ask(&nodes[0], "lab|shop", "sum by(a)( load )").await;
    assert!(status == 400 && body.contains("Use the recorded series."), "{body}");
    assert_eq!(ask(&nodes[0], "lab", "sum by (a) (load)").await.0, 200);
    for tenant in ["shop", "lab"] {
        let pods = ["noisy", "quiet"]
            .map(|pod| series(&[("__name__", "load"), ("a", pod), ("pod", pod)], &[(ms(), 1.0)]));
        write(&nodes[1], tenant, pods.into()).await;
    }
    assert_eq!(vector(&nodes[2], "shop", "load").await.unwrap(), [r#"{"__name__":"load","a":"quiet"} 1"#]);
    assert_eq!(vector(&nodes[2], "lab", "count(load{pod!=''})").await.unwrap(), ["{} 2"]);
    assert_eq!(get(&nodes[0], "lab", "/prometheus/api/v1/label/pod/values", &[]).await.0, 200);
    assert_ne!(get(&nodes[0], "lab", "/prometheus/api/v1/targets", &[]).await.0, 200);
}

/// Copies the folder `mimir` to the shared bucket, and returns the flag for that.
fn copy_history(dir: &Path) -> String {
    std::fs::create_dir_all(dir.join("shared")).unwrap();
    let target = shared_bucket(dir);
    let flags = [target.replace("/shared", "/mimir"), target.replace("--objstore.", "--objstore-to.")];
    let mut command = Command::new(binary::koios());
    command.args(["bucket", "replicate", "--single-run", "--tenant-folders"]).args(flags);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    target
}

#[tokio::test]
async fn a_bucket_with_a_folder_for_each_tenant_is_copied_whole() {
    let dir = scratch();
    let source = dir.path().join("mimir");
    // Two shards of one range, which have the same sources; one block that Mimir has replaced; and another tenant.
    for (n, tenant, is_marked) in
        [(0, "shop", false), (1, "shop", false), (2, "shop", true), (3, "lab", false)]
    {
        let labels = Labels::from_pairs([("__name__", "load"), ("n", &n.to_string())]);
        let shard = [("__compactor_shard_id__", &*format!("{}_of_4", n + 1))];
        let folder = source.join(tenant);
        let start = START_MS - n;
        write_block_of(
            &folder,
            (start, START_MS + 7_200_000),
            ("compactor", &shard),
            [(labels, samples(10, |_| 1.0))],
        );
        let id = koios_model::BlockId::from_parts(start as u64, 42).to_string();
        let file = folder.join(&id).join("meta.json");
        let mut meta: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        let sources = [1, 2].map(|n| koios_model::BlockId::from_parts(n, 1).to_string());
        meta["compaction"] =
            json!({ "level": 2, "sources": if is_marked { json!([id]) } else { json!(sources) } });
        std::fs::write(&file, meta.to_string()).unwrap();
        if is_marked {
            let mark = json!({ "id": id, "deletion_time": ms() / 1000, "version": 1 });
            std::fs::write(file.with_file_name("deletion-mark.json"), mark.to_string()).unwrap();
        }
    }
    std::fs::create_dir(source.join("__mimir_cluster")).unwrap();
    let target = copy_history(dir.path());
    assert_eq!(["", "lab", "shop"].map(|folder| source.join(folder).read_dir().unwrap().count()), [3, 1, 3]);

    let nodes = cluster(dir.path(), 1, "", &[&target]).await;
    let query = format!("count_over_time(load[1h] @ {})", START_MS / 1000 + 600);
    until_equal([r#"{"n":"0"} 10"#, r#"{"n":"1"} 10"#], async || vector(&nodes[0], "shop", &query).await)
        .await;
    assert_eq!(vector(&nodes[0], "lab", &query).await.unwrap(), [r#"{"n":"3"} 10"#]);
    // A series goes on where its history ends.
    write(&nodes[0], "lab", vec![series(&[("__name__", "load"), ("n", "3")], &[(ms(), 1.0)])]).await;
    assert_eq!(vector(&nodes[0], "lab", "count_over_time(load[20y])").await.unwrap(), [r#"{"n":"3"} 11"#]);
}

/// What a tenant gets for the samples at a time.
async fn answers(node: &Node, tenant: &str, at_ms: i64) -> Result<Vec<String>, String> {
    let (at, mut all) = (at_ms / 1000 + 1, Vec::new());
    for query in [
        "orders @ T",
        "sum(count_over_time(orders[1h] @ T))",
        "sum by (replica) (orders @ T)",
        "sum without (cluster) (orders{tenant_id!='a'} @ T)",
        "count(orders{tenant_id='a', replica=''} @ T)",
    ] {
        all.extend(vector(node, tenant, &query.replace('T', &at.to_string())).await?);
    }
    let (start, end) = ((at - 60).to_string(), at.to_string());
    for path in
        ["labels", "label/tenant_id/values", "label/replica/values", "label/__org_id__/values", "series"]
    {
        let params = [("match[]", "orders"), ("start", &start), ("end", &end)];
        all.push(get(node, tenant, &format!("/api/v1/{path}"), &params).await.1);
    }
    Ok(all)
}

#[tokio::test]
async fn copied_history_is_queried_merged_deleted_and_kept_like_pushed_data() {
    let (dir, old, now) = (scratch(), START_MS + 60_000, ms() / 1000 * 1000 - 60_000);
    let pairs = ["cluster", "replica", "tenant_id"].into_iter().flat_map(|name| [(name, "a"), (name, "b")]);
    let orders =
        Vec::from_iter(pairs.map(|pair| [("__name__", "orders"), pair]).zip([1., 2., 4., 8., 16., 32.]));
    // Each of three ingesters has uploaded the samples.
    for (n, tenant) in [(0, "shop"), (1, "shop"), (2, "shop"), (3, DEFAULT)] {
        let rows = orders.iter().map(|(labels, value)| {
            let mut columns = SampleColumns::default();
            columns.push(old, *value);
            (Labels::from_pairs(*labels), columns)
        });
        let range = (START_MS + n, START_MS + 7_200_000);
        write_block_of(&dir.path().join("mimir").join(tenant), range, ("receive", &[]), rows);
    }
    let config = "koios: {compact: {delete_delay: 1s, lease: 5s}}";
    let nodes = cluster(dir.path(), 2, config, &[&copy_history(dir.path())]).await;
    write(&nodes[0], "lab", orders.iter().map(|(labels, value)| series(labels, &[(now, *value)])).collect())
        .await;
    let pushed = answers(&nodes[1], "lab", now).await.unwrap();
    assert_eq!(pushed.len(), 6 + 1 + 3 + 4 + 1 + 5, "{pushed:?}");
    for (node, tenant) in [(0, "shop"), (1, "shop"), (1, DEFAULT)] {
        until_equal(pushed.clone(), async || answers(&nodes[node], tenant, old).await).await;
    }

    let live_blocks = async || {
        let all = koios_block::list_blocks(&dir.path().join("shared")).map_err(|e| e.to_string())?;
        Ok(all.iter().filter(|block| !block.path.join("deletion-mark.json").exists()).count())
    };
    until_equal(2, live_blocks).await;
    copy_history(dir.path());
    until_equal(2, live_blocks).await;
    assert_eq!(answers(&nodes[0], "shop", old).await.unwrap(), pushed);

    let path = "/api/v1/admin/tsdb/delete_series?match[]=%7Btenant_id=%22a%22%7D";
    assert_eq!(
        send(&nodes[0], "shop", Push { path, headers: Vec::new(), body: Vec::new() }).await.status,
        204
    );
    let sum = format!("sum(orders @ {})", old / 1000);
    until_equal(["{} 47"], async || vector(&nodes[1], "shop", &sum).await).await;

    let limits = "overrides: {shop: {compactor_blocks_retention_period: 30d}}";
    std::fs::write(dir.path().join("limits.yml"), limits).unwrap();
    until_equal(1, live_blocks).await;
    assert_eq!(answers(&nodes[0], DEFAULT, old).await.unwrap(), pushed);
}

const ORDERED_LIMITS: &str = "
overrides:
  shop:
    accept_ha_samples: true
    ha_cluster_label: pair
    ha_replica_label: member
    drop_labels: [pair, trace]
    metric_relabel_configs:
    - {source_labels: [__meta_tenant_id], target_label: team}
    - {source_labels: [__name__], regex: noise, action: drop}
    max_label_names_per_series: 2
    max_label_value_length: 20
    ingestion_rate: 1
    ingestion_burst_size: 10
    blocked_queries: [{pattern: has_read_the_file}]
";

#[tokio::test]
async fn pushed_series_are_elected_then_relabelled_then_checked_then_counted() {
    let dir = scratch();
    let nodes = cluster(dir.path(), 2, "", &[]).await;
    std::fs::write(dir.path().join("limits.yml"), ORDERED_LIMITS).unwrap();
    for node in &nodes {
        let ask =
            async || get(node, "shop", "/api/prom/api/v1/query", &[("query", "has_read_the_file")]).await;
        until_equal(400, async || Ok(ask().await.0)).await;
    }
    let (now, long) = (ms(), "x".repeat(100));
    for (node, member, late) in [(0, "a", 0), (1, "b", 1)] {
        let labels = [("__name__", "load"), ("member", member), ("pair", "p"), ("trace", &long)];
        let noise = (0..50).map(|n| series(&[("__name__", "noise"), ("n", &n.to_string())], &[(now, 1.0)]));
        let push = Push::v1(noise.chain([series(&labels, &[(now + late, 1.0)])]).collect());
        let reply = send(&nodes[node], "shop", Push { path: "/api/prom/push", ..push }).await;
        assert!(matches!(reply.status, 202 | 204), "{}", reply.body);
    }
    let stored = vector(&nodes[1], "shop", "count_over_time({team='shop'}[1h])").await;
    assert_eq!(stored.unwrap(), [r#"{"team":"shop"} 1"#]);
    for (name, status) in [("build_info", 204), ("build", 400)] {
        let push = Push::v1(vec![series(&[("__name__", name), ("a", "1")], &[(now, 1.0)])]);
        assert_eq!(send(&nodes[0], "shop", push).await.status, status, "{name}");
    }
}
