//! A label with ever new values costs its own metric, and a node starts whatever its WAL holds.

use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::{Behaviour, Exporter};
use koios_cluster_tests::push::{Push, Reply, ms, series};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, scratch, until};

use crate::cluster_settings::page_says;

const TIMEOUT: Duration = Duration::from_secs(90);

fn spec(root: &Path, config: &str) -> NodeSpec {
    std::fs::write(root.join("koios.yml"), config).unwrap();
    NodeSpec::new("n1", root).config(&root.join("koios.yml"))
}

async fn started(spec: &NodeSpec) -> Node {
    let node = spec.start();
    node.ready().await;
    node
}

async fn push(node: &Node, name: &str, ids: std::ops::Range<usize>, t: i64) -> Reply {
    let one =
        |id: usize| series(&[("__name__", name), ("job", "shop"), ("user", &id.to_string())], &[(t, 1.0)]);
    Push::v1(ids.map(one).collect()).to(node.spec.http()).await.unwrap()
}

#[tokio::test]
async fn the_metric_that_grows_is_refused_and_named_and_its_ended_series_make_room() {
    let dir = scratch();
    let mut node = started(&spec(dir.path(), "scrape_configs: []")).await;
    let (api, mut sent) = (node.api(), 0);
    node.leave_memory(100 << 20);
    until("the new limit", TIMEOUT, || async {
        api.metric("koios_head_series_room")
            .await
            .and_then(|n| if n < 1e5 { Ok(()) } else { Err(n.to_string()) })
    })
    .await;
    // Series of this time count as ended in half a minute.
    let ended_ms = ms() - 270_000;
    let refusal = loop {
        let reply = push(&node, "logins_total", sent..sent + 1000, ended_ms).await;
        if reply.status == 400 {
            break reply.body;
        }
        sent += if reply.status == 204 { 1000 } else { 0 };
        assert!(sent < 200_000 && node.running(), "{}", node.log());
    };
    assert!(sent > 20_000 && refusal.contains("no memory for more series"), "{sent}: {refusal}");
    assert_eq!(push(&node, "orders_total", 0..300, ms()).await.status, 204);
    page_says(&node, "n1 refuses new series of the metric logins_total of the job shop").await;
    page_says(&node, r#"{source_labels: [__name__, "user"], regex: "logins_total;.+", action: drop}"#).await;
    until("an early cut", 2 * TIMEOUT, || async {
        let series = api.metric("prometheus_tsdb_head_series").await?;
        if series == 300.0 { Ok(()) } else { Err(node.log()) }
    })
    .await;
    node.kill();
    let node = started(&node.spec).await;
    let stored = node.api().number("count(logins_total)", ended_ms as f64 / 1000.0 + 1.0).await.unwrap();
    assert!((sent..sent + 1000).contains(&(stored as usize)), "{stored} of {sent}");
}

#[tokio::test]
async fn a_target_with_too_many_series_of_a_metric_stays_up() {
    let (dir, shop) = (scratch(), Exporter::start("shop", Behaviour::Series(3000)).await);
    // The interval is also the timeout, which no scrape may reach on a busy machine.
    let job =
        format!("{{job_name: shop, scrape_interval: 4s, static_configs: [{{targets: ['{}']}}]}}", shop.addr);
    let config = format!("scrape_configs: [{job}]\nkoios: {{storage: {{max_series_per_metric: 100}}}}");
    let node = started(&spec(dir.path(), &config)).await;
    let api = node.api();
    page_says(&node, "because the metric has its maximum number").await;
    let refused = r#"koios_head_refused_samples_total{reason="metric_limit"}"#;
    until_equal(true, async || Ok(api.metric(refused).await? >= 3.0 * 2900.0)).await;
    for (query, value) in [("count(probe_value)", 100.0), ("min_over_time(up[1m])", 1.0)] {
        assert_eq!(api.number(query, now()).await, Ok(value), "{query}");
    }
    let reply = push(&node, "logins_total", 0..150, ms()).await;
    assert!(reply.status == 400 && reply.body.contains("limit of series of the metric"), "{}", reply.body);
    assert_eq!(api.number("count(logins_total)", now()).await, Ok(100.0));
}

#[tokio::test]
async fn a_wal_that_is_larger_than_the_memory_becomes_blocks() {
    for has_bucket in [false, true] {
        let (dir, first_ms) = (scratch(), ms() - 10_000);
        let bucket =
            format!("{{type: FILESYSTEM, config: {{directory: {}}}}}", dir.path().join("shared").display());
        let node = |config| match spec(dir.path(), config) {
            spec if has_bucket => spec.arg(format!("--objstore.config={bucket}")),
            spec => spec,
        };
        let mut large = started(&node("scrape_configs: []")).await;
        for t in [first_ms, first_ms + 1000] {
            assert_eq!(push(&large, "logins_total", 0..3000, t).await.status, 204);
        }
        large.kill();
        let mut small = started(&node("scrape_configs: []\nkoios: {node: {reserved_memory: 100TB}}")).await;
        assert!(small.log().contains("do not fit into the memory"), "{}", small.log());
        assert_eq!(small.api().metric("prometheus_tsdb_head_series").await, Ok(0.0));
        small.kill();
        let again = started(&node("scrape_configs: []")).await;
        let api = again.api();
        until_equal(6000.0, async || api.number("sum(count_over_time(logins_total[1h]))", now()).await).await;
    }
}
