//! `koios receive`: its port for writes, what a router forwards, relabelling, and hash rings.

use std::net::SocketAddr;

use koios_cluster_tests::api::now;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::store_api_client::StoreApiClient;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Node, NodeSpec, free_ports, scratch};
use koios_proto::prometheus::TimeSeries;
use koios_proto::thanos::WriteRequest;
use koios_proto::thanos::writeable_store_client::WriteableStoreClient;
use tonic::Code;

use super::started;

/// Returns the node, and its address for writes.
pub fn receive(spec: NodeSpec) -> (NodeSpec, SocketAddr) {
    let writes = SocketAddr::from(([127, 0, 0, 1], free_ports::<1>()[0]));
    (spec.in_place_of("receive").arg(format!("--remote-write.address={writes}")), writes)
}

/// Sends series as a router of Thanos does.
async fn forward(node: &Node, tenant: &str, timeseries: Vec<TimeSeries>) -> Code {
    let mut client = WriteableStoreClient::new(StoreApiClient::to(node).await.channel);
    let request = WriteRequest { timeseries, tenant: tenant.to_owned(), replica: 1 };
    client.remote_write(request).await.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[tokio::test]
async fn pushed_and_forwarded_series_are_relabelled_and_stored() {
    let root = scratch();
    let rules = "[{source_labels: [__name__], regex: unwanted, action: drop}, {target_label: via, replacement: receive}]";
    let (spec, writes) =
        receive(NodeSpec::new("n", root.path()).arg(format!("--receive.relabel-config={rules}")));
    let (node, t) = (started(spec).await, ms());
    let request = Push::v1(vec![named("pushed", &[(t, 1.0)]), named("unwanted", &[(t, 1.0)])]);
    assert_eq!(Push { path: "/api/v1/receive", ..request }.to(writes).await.unwrap().status, 204);
    assert_eq!(
        Api::new(writes).get("/api/v1/labels", &[]).await.unwrap().0,
        404,
        "that port takes only writes"
    );

    for (tenant, value, want) in [
        ("default-tenant", 2.0, Code::Ok),
        ("", 2.0, Code::Ok),
        ("default-tenant", 3.0, Code::AlreadyExists),
        ("shop", 4.0, Code::Unavailable),
    ] {
        assert_eq!(
            forward(&node, tenant, vec![named("forwarded", &[(t, value)])]).await,
            want,
            "{tenant} {value}"
        );
    }
    assert_eq!(node.api().number("sum({job=\"push\", via=\"receive\"})", now()).await, Ok(3.0));
    assert_eq!(node.api().number("count({job=\"push\"})", now()).await, Ok(2.0));
}

#[tokio::test]
async fn the_port_for_writes_has_no_route_prefix() {
    let root = scratch();
    let (spec, writes) = receive(NodeSpec::new("n", root.path()).arg("--web.route-prefix=/below"));
    let (_node, request) = (spec.start(), Push::v1(vec![named("a", &[(ms(), 1.0)])]));
    until_equal(204, async || Ok(request.clone().to(writes).await?.status)).await;
}

#[tokio::test]
async fn a_router_names_the_tenant() {
    let root = scratch();
    let node = started(receive(NodeSpec::new("n", root.path()).arg("--tenants.enabled")).0).await;
    for (tenant, value) in [("shop", 1.0), ("default-tenant", 2.0)] {
        assert_eq!(forward(&node, tenant, vec![named("a", &[(ms(), value)])]).await, Code::Ok);
    }
    assert_eq!(forward(&node, "../x", vec![named("a", &[(ms(), 3.0)])]).await, Code::InvalidArgument);
    assert_eq!(node.api().number("a", now()).await, Ok(2.0));
}

#[tokio::test]
async fn a_hash_ring_becomes_a_cluster_that_keeps_the_replication_factor() {
    let root = scratch();
    let specs = ["a", "b", "c"].map(|name| NodeSpec::new(name, root.path()));
    let endpoint = |spec: &NodeSpec| format!("127.0.0.1:{}", spec.ports[1]);
    let ring = format!("--receive.hashrings=[{{\"endpoints\": {:?}}}]", specs.each_ref().map(endpoint));
    let [(a, writes), (b, _), (c, _)] = specs.map(|spec| {
        let own = format!("--receive.local-endpoint={}", endpoint(&spec));
        receive(spec.arg(&ring).arg(own).arg("--receive.replication-factor=3"))
    });
    let request = Push::v1(vec![named("kept", &[(ms(), 1.0)])]);
    let status = async || Ok(request.clone().to(writes).await?.status);
    let mut first = a.start();
    until_equal(503, status).await;
    let (second, _third) = tokio::join!(started(b), started(c));
    // A node that is ready before its peers counts as the only holder of that time, until it has compared it.
    until_equal((), async || second.api().all_ready(3).await).await;
    until_equal((), async || second.api().has_two_copies().await).await;
    until_equal(204, status).await;
    first.kill();
    until_equal(1.0, async || second.api().number("kept", now()).await).await;
}
