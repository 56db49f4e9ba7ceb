//! `koios receive` as a router, before a cluster and before separate nodes.

use std::net::SocketAddr;
use std::path::Path;

use koios_cluster_tests::api::now;
use koios_cluster_tests::push::{Push, V2, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, scratch};
use serde_json::json;

use super::receive::receive;
use super::started;

/// Writes the hash ring, and returns its flag.
fn ring(dir: &Path, nodes: &[NodeSpec]) -> String {
    let (file, endpoints) = (dir.join("hashrings.json"), Vec::from_iter(nodes.iter().map(endpoint)));
    std::fs::write(
        &file,
        json!([{"hashring": "default", "tenants": [], "endpoints": endpoints}]).to_string(),
    )
    .unwrap();
    format!("--receive.hashrings-file={}", file.display())
}

fn endpoint(node: &NodeSpec) -> String {
    format!("127.0.0.1:{}", node.ports[1])
}

fn router(dir: &Path, nodes: &[NodeSpec], flags: &str) -> (Node, SocketAddr) {
    let spec = NodeSpec::new("router", dir).arg(ring(dir, nodes)).arg("--label=receive=\"true\"");
    let (spec, writes) = receive(flags.split(' ').fold(spec, NodeSpec::arg).without_block_checks());
    (spec.start(), writes)
}

async fn until_status(want: u16, request: &Push, to: SocketAddr) {
    until_equal(want, async || Ok(request.clone().to(to).await?.status)).await;
}

#[tokio::test]
async fn a_router_passes_requests_to_a_cluster_that_loses_a_node() {
    let root = scratch();
    let (mut router, writes) = router(root.path(), &[], "--receive.replication-factor=3");
    let (t, specs) = (ms(), ["a", "b", "c"].map(|name| NodeSpec::new(name, root.path())));
    let sample = |value| Push { path: "/api/v1/receive", ..Push::v1(vec![named("routed", &[(t, value)])]) };
    until_status(503, &sample(1.0), writes).await;
    assert!(router.api().ready().await.is_err());

    let flag = ring(root.path(), &specs);
    let mut nodes = specs.map(|spec| {
        receive(spec.clone().arg(&flag).arg(format!("--receive.local-endpoint={}", endpoint(&spec))))
            .0
            .start()
    });
    for node in &nodes {
        until_equal((), async || node.api().all_ready(3).await.and(node.api().has_two_copies().await)).await;
    }
    router.ready().await;
    // The third copy is written after the response. A node that lacks it would store the other value.
    for node in &nodes {
        until_equal(1.0, async || {
            until_status(204, &sample(1.0), writes).await;
            node.api().metric("prometheus_tsdb_head_series").await
        })
        .await;
    }
    until_status(400, &sample(2.0), writes).await;
    assert_eq!(Push::snappy(V2, b"\x22\x00").to(writes).await.unwrap().written, [Some(0); 3]);

    let mut served = Vec::new();
    for node in &nodes {
        let metrics = node.api().metrics().await.unwrap();
        served.push(
            metrics.iter().any(|(name, n)| name.starts_with("koios_samples_received_total") && *n > 0.0),
        );
    }
    let used = served.iter().position(|has| *has).unwrap();
    nodes[used].kill();
    let metric = json!({"name": "by_otlp", "gauge": {"dataPoints": [{"timeUnixNano": format!("{t}000000"), "asDouble": 5}]}});
    let body = json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]}).to_string().into();
    until_status(
        200,
        &Push { path: "/api/v1/otlp", headers: vec![("content-type", "application/json")], body },
        writes,
    )
    .await;
    until_equal(6.0, async || nodes[(used + 1) % 3].api().number("sum(routed) + sum(by_otlp)", now()).await)
        .await;

    router.terminate();
    assert!(router.wait(std::time::Duration::from_secs(60)).is_some_and(|status| status.success()));
    assert_eq!(std::fs::read_dir(&router.spec.dir).unwrap().count(), 0, "it writes no file");
}

#[tokio::test]
async fn a_node_without_tenants_refuses_the_second_tenant_of_a_router() {
    let root = scratch();
    let node = NodeSpec::new("a", root.path()).start();
    node.ready().await;
    let (_router, writes) =
        router(root.path(), std::slice::from_ref(&node.spec), "--receive.replication-factor=1");
    let of = |tenant| {
        let mut push = Push::v1(vec![named("routed", &[(ms(), 1.0)])]);
        push.headers.push(("thanos-tenant", tenant));
        push
    };
    until_status(204, &of("shop"), writes).await;
    let reply = of("bank").to(writes).await.unwrap();
    assert!(reply.status == 503 && reply.body.contains("--tenants.enabled"), "{reply:?}");
    assert_eq!(of("shop").to(writes).await.unwrap().status, 204);
}

#[tokio::test]
async fn separate_nodes_get_their_copies_from_the_router() {
    let root = scratch();
    let specs = ["a", "b", "c"].map(|name| receive(NodeSpec::new(name, root.path())).0);
    let mut nodes = Vec::from_iter(specs.iter().map(NodeSpec::start));
    for node in &nodes {
        node.ready().await;
    }
    let (_router, writes) = router(root.path(), &specs, "--receive.replication-factor=3");
    for (name, want) in [("three", 204), ("two", 204), ("one", 503)] {
        until_status(want, &Push::v1(vec![named(name, &[(ms(), 1.0)])]), writes).await;
        for node in &nodes {
            assert_eq!(node.api().number(name, now()).await, Ok(1.0));
        }
        nodes.pop();
    }
}

#[tokio::test]
async fn the_node_checks_the_login_and_the_tenant_of_the_sender_over_tls() {
    let root = scratch();
    let dir = root.path();
    koios_testing::certs::authority(dir, "tls");
    let access = "{principals: [{name: shop, token_file: token, roles: [write], tenants: [shop]}]}";
    std::fs::write(dir.join("node.yml"), format!("koios: {{security: {{access: {access}}}}}")).unwrap();
    std::fs::write(dir.join("token"), "the-token-of-the-shop").unwrap();
    std::fs::write(dir.join("secret"), "0123456789abcdef".repeat(4)).unwrap();
    let flags = "--config.file=node.yml --tenants.enabled --cluster.secret-file=secret --grpc-server-tls-cert=tls.pem --grpc-server-tls-key=tls.key";
    let node = started(flags.split(' ').fold(NodeSpec::new("n", dir), NodeSpec::arg)).await;
    let flags = "--receive.tenant-header=X-Team --remote-write.client-tls-secure --remote-write.client-tls-ca=tls-ca.pem";
    let (_router, writes) = router(dir, std::slice::from_ref(&node.spec), flags);
    let login = ("authorization", "Bearer the-token-of-the-shop");
    for (headers, want) in [
        (&[login, ("x-team", "shop")][..], 204),
        (&[login], 204),
        (&[login, ("x-team", "other")], 403),
        (&[login, ("x-team", "shop"), ("x-scope-orgid", "other")], 400),
        (&[("x-team", "shop")], 401),
    ] {
        let mut request = Push::v1(vec![named("a", &[(ms(), 1.0)])]);
        request.headers.extend(headers);
        until_status(want, &request, writes).await;
    }
}
