//! HA pairs that push: replica labels, the note about a label that nobody has named, and pairs that are stored once.

use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::{Node, NodeSpec, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(60);

fn spec(name: &str, root: &Path, koios: &str) -> NodeSpec {
    let file = root.join(format!("{name}.yml"));
    std::fs::write(&file, format!("scrape_configs: []\nkoios: {{{koios}}}\n")).unwrap();
    NodeSpec::new(name, root).config(&file)
}

async fn push(node: &Node, tenant: &'static str, labels: &[(&str, &str)], t: i64) {
    let labels = [&[("__name__", "m")], labels].concat();
    until("the sample is accepted", TIMEOUT, || async {
        let headers = [("X-Scope-OrgID", tenant)];
        let request =
            Push::v1(vec![series(&labels, &[(t, 1.0)])]).headers(&headers[..usize::from(!tenant.is_empty())]);
        let reply = request.to(node.spec.http()).await?;
        assert!(matches!(reply.status, 204 | 503), "{reply:?}");
        if reply.status == 204 { Ok(()) } else { Err(format!("{reply:?}")) }
    })
    .await;
}

#[tokio::test]
async fn a_pair_that_nobody_has_named_is_noted_and_merged_on_request() {
    let root = scratch();
    let node = spec("n", root.path(), "query: {self_check_interval: 200ms}").start();
    node.ready().await;
    let (api, now) = (node.api(), ms());
    for replica in ["a", "b"] {
        push(&node, "", &[("replica", replica)], now).await;
    }
    let health = until("the status has a note", TIMEOUT, || async {
        let health = api.data("/api/v1/cluster", &[]).await?["health"].take();
        if health.to_string().contains("--query.replica-label=replica") {
            Ok(health)
        } else {
            Err(health.to_string())
        }
    })
    .await;
    assert_eq!(health["level"], "healthy", "the label may be an application's");
    for (more, sum) in
        [(("dedup", "true"), "2"), (("replicaLabels[]", "replica"), "1"), (("dedup", "false"), "2")]
    {
        let data = api.data("/api/v1/query", &[("query", "sum(m)"), more]).await.unwrap();
        assert_eq!(data["result"][0]["value"][1], sum, "{more:?}");
    }
}

#[tokio::test]
async fn a_pair_is_stored_once_and_a_failover_leaves_no_gap() {
    let (root, koios) = (scratch(), "receive: {accept_ha_samples: true, ha_failover_timeout: 5s}");
    let first = spec("n0", root.path(), koios);
    let others = ["n1", "n2"].map(|name| spec(name, root.path(), koios).join(&first));
    let nodes = [&first, &others[0], &others[1]].map(NodeSpec::start);
    for api in nodes.iter().map(Node::api) {
        until("all nodes are ready", TIMEOUT, || api.all_ready(3)).await;
    }
    let start = ms() - 1_000_000;
    // Each request goes to another node, as behind a load balancer. The first sender stops after 10 samples.
    for round in 0..30 {
        for (replica, offset) in [("a", 0), ("b", 5000)].into_iter().skip(usize::from(round >= 10)) {
            let node = &nodes[(round + offset / 5000) as usize % 3];
            push(node, "", &[("__replica__", replica), ("cluster", "eu")], start + round * 15_000 + offset)
                .await;
        }
    }
    let api = nodes[1].api();
    let stored = until("the samples of the second sender are stored", TIMEOUT, || async {
        let result = api.data("/api/v1/query", &[("query", "m[1h]")]).await?["result"].take();
        let count = result[0]["values"].as_array().map_or(0, Vec::len);
        if count >= 30 { Ok(result) } else { Err(result.to_string()) }
    })
    .await;
    assert_eq!(stored.as_array().unwrap().len(), 1, "{stored}");
    assert_eq!(stored[0]["metric"], serde_json::json!({"__name__": "m", "cluster": "eu"}));
    let times =
        Vec::from_iter(stored[0]["values"].as_array().unwrap().iter().map(|s| s[0].as_f64().unwrap()));
    assert!(times.len() <= 31 && times.windows(2).all(|pair| pair[1] - pair[0] < 15.01), "{times:?}");
}

#[tokio::test]
async fn each_tenant_says_whether_and_by_which_labels_its_pairs_are_stored_once() {
    let root = scratch();
    let limits = root.path().join("limits.yml");
    let text = "limits: {ha_cluster_label: site}\noverrides: {one: {accept_ha_samples: true, ha_replica_label: sender}}";
    std::fs::write(&limits, text).unwrap();
    let flag = format!("--tenants.limits-file={}", limits.display());
    let node = spec("n", root.path(), "").arg("--tenants.enabled").arg(flag).start();
    node.ready().await;
    for (tenant, count) in [("one", 1), ("two", 2)] {
        for sender in ["a", "b"] {
            push(&node, tenant, &[("sender", sender), ("site", "eu")], ms()).await;
        }
        let (_, body) = node
            .api()
            .request("GET", "/api/v1/query", &[("query", "m")], &[("X-Scope-OrgID", tenant)])
            .await
            .unwrap();
        assert_eq!(body.matches("\"site\"").count(), count, "{tenant}: {body}");
    }
}
