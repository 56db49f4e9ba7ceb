//! What users of Mimir bring: its paths, its bucket, and the lists in its limits.

use std::process::Command;

use koios_cluster_tests::push::{ms, series};
use koios_cluster_tests::test_blocks::{START_MS, samples, write_block_of};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{binary, scratch};
use koios_model::Labels;
use serde_json::{Value, json};

use super::{cluster, get, shared_bucket, vector, write};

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
    for folder in [source.join("__mimir_cluster"), dir.path().join("shared")] {
        std::fs::create_dir(folder).unwrap();
    }
    let target = shared_bucket(dir.path());
    let flags = [target.replace("/shared", "/mimir"), target.replace("--objstore.", "--objstore-to.")];
    let mut command = Command::new(binary::koios());
    let output = command
        .args(["bucket", "replicate", "--single-run", "--tenant-folders"])
        .args(flags)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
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
