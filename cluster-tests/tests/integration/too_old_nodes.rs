//! Nodes whose versions are too far apart do not run in one cluster. This process plays the old node: it gossips and
//! answers handshakes, and never asks to be admitted.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::join::handshake::{self, Host};
use koios_cluster::join::peer_versions::OLDEST_PEER_VERSION;
use koios_cluster::join::received_calls::Callers;
use koios_cluster::{Gossip, GossipOptions, KeyRing, NodeRecord, NodeState};
use koios_cluster_tests::{Node, NodeSpec, scratch, until};
use koios_model::SystemClock;

const TIMEOUT: Duration = Duration::from_secs(60);
const SECRET: &str = "0123456789abcdef";
const VERSION: &str = "0.3.0";

fn spec(name: &str, root: &Path) -> NodeSpec {
    let secret = root.join("secret");
    std::fs::write(&secret, SECRET).unwrap();
    NodeSpec::new(name, root)
        .arg("--cluster.name=c")
        .arg(format!("--cluster.secret-file={}", secret.display()))
}

fn cluster_address(spec: &NodeSpec) -> SocketAddr {
    SocketAddr::new(spec.ip, spec.ports[2])
}

/// Makes the node of `spec` a ready one that is too old.
async fn old_node(spec: &NodeSpec, seeds: Vec<SocketAddr>) -> Gossip {
    let (address, clock) = (cluster_address(spec), SystemClock::shared());
    let ring = Arc::new(KeyRing::new("c", &[SECRET.to_owned()]));
    let host = Host {
        node: spec.name.clone(),
        generation: 1,
        ring: ring.clone(),
        known: Arc::new(|_: &str| None),
        callers: Arc::new(Callers::new(clock.clone())),
        tls_port: Arc::new(|| None),
        refused: Arc::new(drop),
    };
    tokio::spawn(handshake::serve(tokio::net::TcpListener::bind(address).await.unwrap(), host));
    let options = GossipOptions {
        node: spec.name.clone(),
        listen: address,
        advertise: address,
        seeds,
        interval: Duration::from_millis(200),
        phi: 8.0,
        dead_grace: Duration::from_secs(600),
        ring,
        state_dir: spec.dir.clone(),
        clock,
        tasks: koios_runtime::Tasks::current(),
        generation: 1,
        packet_drop: None,
    };
    let record = NodeRecord::new("z", SocketAddr::new(spec.ip, spec.ports[1]), spec.http());
    let record = NodeRecord { version: VERSION.to_owned(), state: NodeState::Ready, ..record };
    Gossip::start(options, record).await.unwrap()
}

fn names_node_and_fix(text: &str, old: &NodeSpec) -> bool {
    text.contains(&format!("{} ({}) runs {VERSION}", old.name, cluster_address(old)))
        && text.contains(&format!("to {OLDEST_PEER_VERSION} first"))
}

async fn reports(node: &Node, old: &NodeSpec, is_expected: bool) {
    until("the old node is reported while it runs", TIMEOUT, || async {
        let page = node.api().get("/cluster", &[]).await?.1;
        if names_node_and_fix(&page, old) == is_expected { Ok(()) } else { Err(page) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_node_is_refused_and_keeps_no_other_out() {
    let root = scratch();
    let (first, old) = (spec("n0", root.path()).start(), spec("old", root.path()));
    first.ready().await;
    let gossip = old_node(&old, vec![cluster_address(&first.spec)]).await;
    reports(&first, &old, true).await;
    assert!(names_node_and_fix(&first.log(), &old), "{}", first.log());

    let second = spec("n1", root.path()).join(&first.spec).start();
    second.ready().await;
    for node in [&first, &second] {
        reports(node, &old, true).await;
        let nodes = node.api().data("/api/v1/cluster/nodes", &[]).await.unwrap();
        let names = Vec::from_iter(nodes["nodes"].as_array().unwrap().iter().map(|node| &node["name"]));
        assert_eq!(names, ["n0", "n1"]);
    }
    drop(gossip);
    reports(&first, &old, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_does_not_join_a_cluster_of_old_nodes() {
    let root = scratch();
    let old = spec("old", root.path());
    let _gossip = old_node(&old, Vec::new()).await;
    let new = spec("n0", root.path()).join(&old);
    let (status, log) = tokio::task::spawn_blocking(move || new.run_to_end(TIMEOUT)).await.unwrap();
    assert!(status.is_some_and(|status| !status.success()), "{log}");
    assert!(log.lines().any(|line| line.contains("cannot join") && names_node_and_fix(line, &old)), "{log}");
}
