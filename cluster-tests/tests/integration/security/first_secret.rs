//! A cluster without a secret gets one node by node, under load, and is closed and encrypted afterwards.

use koios_cluster::KeyRing;
use koios_cluster_tests::netns::packet::TCP;
use koios_cluster_tests::netns::{Lab, Writer, lab};
use koios_cluster_tests::push::ms;

use super::zones::{METRIC, readable};
use super::*;

const CLOSED: &str = "all nodes use the cluster secret";

async fn is_open_to_strangers(node: &Node) -> bool {
    let token = KeyRing::new("default", &[]).rpc_token(ms());
    roles::grpc_status(node, "/koios.peer.v1.Peer/Call", Some(("x-koios-token", &token))).await != 401
}

async fn roll(lab: &Lab, specs: [NodeSpec; 3]) {
    let insecure = specs.clone().map(|spec| spec.with_secret(false).arg("--cluster.insecure"));
    let mut nodes = lab.cluster(&insecure).await;
    lab::settled(&nodes).await;
    assert!(is_open_to_strangers(&nodes[0]).await);
    // The first node restarts twice, the second time between peers of both kinds.
    for at in [0, 1, 0, 2] {
        let other = (at + 1) % 3;
        let mut writer = Writer::start(&format!("while_{}", ms()), 12, &nodes[other..=other]);
        writer.goes_on(0, 2, TIMEOUT).await;
        nodes[at].terminate();
        assert!(nodes[at].wait(TIMEOUT).is_some_and(|status| status.success()));
        nodes[at] = specs[at].start();
        lab::all_ready_after_restart(&nodes).await;
        assert!(!is_open_to_strangers(&nodes[at]).await, "only the machines of its peers need no secret");
        if at == 2 {
            for node in &nodes {
                until_contains(CLOSED, async || Ok(node.log())).await;
            }
        } else {
            shows(&nodes[at], "the cluster secret protects nothing until").await;
        }
        writer.goes_on(0, 2, TIMEOUT).await;
        writer.stop().await;
        assert_eq!(writer.acked(), writer.batches().len(), "no write fails");
        for node in &nodes {
            until_equal((), async || writer.whole(&node.api()).await).await;
        }
    }
    for node in &nodes {
        shows(node, "connections between nodes: encrypted with the cluster secret\n").await;
    }
    (0..3).for_each(|to| lab.net.router.tap(to, (TCP, lab::PORTS[1]), 5000));
    let writer = Writer::start(METRIC, 12, &nodes);
    for at in 0..3 {
        writer.goes_on(at, 2, TIMEOUT).await;
    }
    assert_eq!(readable(lab, 3), [].into());

    // The former key opens nothing any more, not even from the machine of a peer.
    nodes[2].kill();
    assert_refused(&insecure[2].clone().join(&specs[0]), "needs a secret");
}

#[tokio::test]
#[ignore = "needs root"]
async fn with_gossip() {
    let lab = Lab::start(3, 108);
    roll(&lab, [0, 1, 2].map(|id| lab.spec(id))).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn with_static_peers() {
    let lab = Lab::start(3, 109);
    let peers =
        Vec::from_iter(lab.hosts.iter().map(|host| format!("{}:{}", host.v4(), lab::PORTS[1]))).join(",");
    roll(&lab, [0, 1, 2].map(|id| lab.lone(id).arg(format!("--cluster.static-peer={peers}")))).await;
}
