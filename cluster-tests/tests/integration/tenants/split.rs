//! The tenant from a label of a pushed series.

use std::path::Path;

use koios_cluster_tests::push::{Push, Reply, V1, ms, series};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, scratch};
use koios_proto::prometheus as pb;
use prost::Message;
use serde_json::json;

use super::access::call;
use super::{DEFAULT, cluster, get, restart, store_group, vector};

const POLICY: &str = "koios: {security: {access: {anonymous: {roles: [admin], trust_tenant_header: true}, principals: [\
    {name: w, token: token-of-the-agents, roles: [write], tenants: [own, a, b, small]}, \
    {name: r, token: token-of-the-agents, roles: [read], tenants: [other]}]}}}\n";
const AGENT: (&str, &str) = ("authorization", "Bearer token-of-the-agents");

async fn start(dir: &Path, count: usize) -> Vec<Node> {
    std::fs::write(dir.join("secret"), "the secret of the nodes of this test cluster").unwrap();
    let flags = [
        "--cluster.secret-file=secret",
        "--receive.split-tenant-label-name=team",
        "--web.enable-otlp-receiver",
        "--enable-feature=exemplar-storage,otlp-deltatocumulative",
    ];
    cluster(dir, count, POLICY, &flags).await
}

/// A series for each team, with its position as the value of its sample and exemplar.
fn request(name: &str, teams: &[&str]) -> pb::WriteRequest {
    let one = |(team, at): (&&str, u8)| {
        let labels = [("__name__", name), ("team", team)];
        let (trace, now) = (vec![pb::Label { name: "trace".into(), value: format!("of-{team}") }], ms());
        let exemplars = vec![pb::Exemplar { labels: trace, value: at.into(), timestamp: now }];
        pb::TimeSeries {
            exemplars,
            ..series(&labels[..if team.is_empty() { 1 } else { 2 }], &[(now, at.into())])
        }
    };
    let metadata =
        vec![pb::MetricMetadata { r#type: 2, metric_family_name: name.into(), ..Default::default() }];
    pb::WriteRequest { timeseries: teams.iter().zip(0..).map(one).collect(), metadata }
}

async fn send(node: &Node, name: &str, teams: &[&str]) -> Reply {
    let mut push = Push::snappy(V1, &request(name, teams).encode_to_vec());
    push.headers.push(AGENT);
    push.to(node.spec.http()).await.unwrap()
}

async fn has(node: &Node, tenant: &str, name: &str, value: Option<u8>) {
    let want = Vec::from_iter(value.map(|value| format!("{{\"__name__\":\"{name}\"}} {value}")));
    until_equal(want, async || vector(node, tenant, name).await).await;
}

#[tokio::test]
async fn a_series_goes_to_the_tenant_in_its_label_if_the_sender_may_write_there() {
    let dir = scratch();
    let nodes = start(dir.path(), 3).await;
    let (node, reader) = (&nodes[0], &nodes[2]);
    // The second time, the node knows the series.
    for _ in 0..2 {
        let reply = send(node, "load", &["b", "other", "", "a", "../x", DEFAULT]).await;
        assert!(reply.status == 400 && reply.body.starts_with("3 refused, 3 stored"), "{reply:?}");
        assert!(reply.body.contains(r#"not allowed for these credentials: load{team="other"}"#), "{reply:?}");
        for (tenant, value) in
            [("b", Some(0)), ("own", Some(2)), ("a", Some(3)), ("other", None), (DEFAULT, None)]
        {
            has(reader, tenant, "load", value).await;
            assert_eq!(
                get(reader, tenant, "/api/v1/metadata", &[]).await.1.contains("load"),
                value.is_some()
            );
        }
    }
    let (_, exemplars) = get(reader, "a", "/api/v1/query_exemplars", &[("query", "load")]).await;
    assert!(exemplars.contains("of-a") && !exemplars.contains("of-b"), "{exemplars}");

    let forwarded = pb::WriteRequest { metadata: Vec::new(), ..request("routed", &["a", "other"]) };
    assert_eq!(
        call(node, "/thanos.WriteableStore/RemoteWrite", &forwarded.encode_to_vec(), AGENT).await.0,
        "6"
    );
    has(reader, "a", "routed", Some(0)).await;
    has(reader, "other", "routed", None).await;
    super::write(node, "a", request("trusted", &["other", DEFAULT]).timeseries).await;
    has(reader, "other", "trusted", Some(0)).await;
    has(reader, DEFAULT, "trusted", Some(1)).await;

    let group = "{name: g, rules: [{record: recorded, expr: vector(1), labels: {team: b}}]}";
    assert_eq!(store_group(node, "a", group).await.status, 202);
    until_equal(1, async || Ok(vector(reader, "a", "recorded{team='b'}").await?.len())).await;
    has(reader, "b", "recorded", None).await;

    let limits = "{ingestion_rate: 1, ingestion_burst_size: 1}";
    std::fs::write(dir.path().join("limits.yml"), format!("overrides: {{small: {limits}, own: {limits}}}"))
        .unwrap();
    until_equal(429, async || {
        send(node, "first", &["small"]).await;
        Ok(send(node, "second", &["small"]).await.status)
    })
    .await;
    let reply = send(node, "limited", &["small", "small", "a"]).await;
    assert!(reply.status == 400 && reply.body.contains("2 refused, 1 stored"), "{reply:?}");
    has(reader, "a", "limited", Some(2)).await;
}

#[tokio::test]
async fn otlp_deltas_go_on_from_the_total_in_their_tenant() {
    let (dir, begun) = (scratch(), ms() - 60_000);
    let mut nodes = start(dir.path(), 1).await;
    for round in 1..=2u8 {
        let nanos = |round: u8| ((begun + i64::from(round) * 1000) * 1_000_000).to_string();
        let point = |(team, value)| {
            json!({
                "startTimeUnixNano": nanos(round - 1), "timeUnixNano": nanos(round), "asDouble": value,
                "attributes": [{"key": "team", "value": {"stringValue": team}}],
            })
        };
        let points = [("a", 3), ("other", 4), ("b", 5)].map(point);
        let metric = json!({"name": "jobs", "sum": {"aggregationTemporality": 1, "isMonotonic": true, "dataPoints": points}});
        let body = json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]}).to_string().into();
        let push =
            Push { path: "/v1/metrics", headers: vec![AGENT, ("Content-Type", "application/json")], body };
        let reply = push.to(nodes[0].spec.http()).await.unwrap();
        assert!(reply.status == 200 && reply.body.contains("not allowed"), "{reply:?}");
        for (tenant, value) in
            [("a", Some(3 * round)), ("b", Some(5 * round)), ("other", None), ("own", None)]
        {
            has(&nodes[0], tenant, "jobs_total", value).await;
        }
        if round == 1 {
            restart(&mut nodes, "-TERM").await;
        }
    }
}
