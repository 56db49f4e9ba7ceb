//! Queries see every sample as soon as it is acknowledged. Tenants are kept to some nodes.

use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, scratch};
use koios_proto::prometheus::TimeSeries;
use serde_json::Value;

use super::{DEFAULT, cluster, get, send, shared_bucket, vector, write};

const NODES: usize = 6;

fn load(n: usize, t: i64) -> Vec<TimeSeries> {
    vec![series(&[("__name__", "load"), ("n", &n.to_string())], &[(t, 1.0)])]
}

async fn count(node: &Node, tenant: &str, query: &str) -> usize {
    vector(node, tenant, query).await.expect("a result").len()
}

/// The points of `load` in a minute that ends at `end_ms`.
async fn points(node: &Node, tenant: &str, end_ms: i64) -> usize {
    let (start, end) = ((end_ms / 1000 - 60).to_string(), (end_ms / 1000).to_string());
    let params = [("query", "load"), ("start", &start), ("end", &end), ("step", "60")];
    let (status, body) = get(node, tenant, "/api/v1/query_range", &params).await;
    assert_eq!(status, 200, "{body}");
    let json: Value = serde_json::from_str(&body).expect("JSON");
    let result = json["data"]["result"].as_array().expect("a matrix");
    result.iter().map(|series| series["values"].as_array().map_or(0, Vec::len)).sum()
}

#[tokio::test]
async fn every_node_sees_a_sample_at_once_after_its_acknowledgement() {
    let dir = scratch();
    let nodes = cluster(dir.path(), NODES, "", &[&shared_bucket(dir.path())]).await;

    // Empty heads take samples that are much older than the time range in gossip.
    let long_ago = ms() - 20 * 3_600_000;
    write(&nodes[0], "old", load(99, long_ago - 30_000)).await;
    for node in &nodes {
        assert_eq!(points(node, "old", long_ago).await, 1, "{}", node.spec.name);
    }

    for n in 0..2 * NODES {
        let tenant = if n < NODES { DEFAULT } else { &*format!("new-{n}").leak() };
        let (query, reader) = (format!("load{{n='{n}'}}"), n % NODES);
        assert_eq!(count(&nodes[reader], tenant, &query).await, 0);
        write(&nodes[(n + 1) % NODES], tenant, load(n, ms() - 1000)).await;
        for node in nodes.iter().cycle().skip(reader).take(NODES) {
            assert_eq!(count(node, tenant, &query).await, 1, "{tenant} {n} on {}", node.spec.name);
        }
    }

    // A cached result of the past, and late samples.
    let past = ms() - 300_000;
    for (n, node) in nodes.iter().enumerate() {
        for _ in 0..3 {
            assert_eq!(points(node, "late", past).await, n);
        }
        write(&nodes[0], "late", load(n, past - 30_000)).await;
        assert_eq!(points(node, "late", past).await, n + 1, "{}", node.spec.name);
    }

    // A node that misses the write.
    assert_eq!(count(&nodes[1], "paused", "load").await, 0);
    nodes[1].signal("-STOP");
    let reply = send(&nodes[0], "paused", Push::v1(load(0, ms() - 1000))).await;
    nodes[1].signal("-CONT");
    assert_eq!(reply.status, 204, "{}", reply.body);
    assert_eq!(count(&nodes[1], "paused", "load").await, 1);
}

#[tokio::test]
async fn a_tenant_is_kept_to_its_shard_and_loses_nothing_when_that_changes() {
    let dir = scratch();
    let nodes = cluster(dir.path(), NODES, "", &[&shared_bucket(dir.path())]).await;
    let set_size = async |size: usize| {
        let limits =
            format!("overrides: {{shop: {{ingestion_tenant_shard_size: {size}, head_series_limit: 200}}}}");
        std::fs::write(dir.path().join("limits.yml"), limits).expect("limits");
        let metric = r#"koios_tenant_limit{limit="ingestion_tenant_shard_size",tenant="shop"}"#;
        for node in &nodes {
            until_equal(size as f64, async || node.api().metric(metric).await).await;
        }
    };
    let holders = async || {
        let mut holders = 0;
        for node in &nodes {
            holders += usize::from(node.api().metric("prometheus_tsdb_head_series").await? > 0.0);
        }
        Ok::<_, String>(holders)
    };
    // More than a sixth of all copies is on each node.
    set_size(3).await;
    write(&nodes[0], "shop", (0..110).flat_map(|n| load(n, ms() - 1000)).collect()).await;
    until_equal(3, &holders).await;
    set_size(4).await;
    write(&nodes[1], "shop", (110..140).flat_map(|n| load(n, ms() - 1000)).collect()).await;
    for node in &nodes {
        assert_eq!(count(node, "shop", "load").await, 140, "{}", node.spec.name);
    }
    until_equal(4, &holders).await;
}
