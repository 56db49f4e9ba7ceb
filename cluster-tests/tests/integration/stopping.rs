//! Nodes leave one at a time: a "yes" from `/-/safe-to-stop` stays valid until the node has left, whichever other nodes
//! ask meanwhile. A node that leaves answers the connections that it has accepted.

use std::time::Duration;

use koios_cluster_tests::{Api, NodeSpec, scratch, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(40);

async fn ask(api: &Api) -> (u16, String) {
    api.get("/-/safe-to-stop", &[]).await.expect("an answer")
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_that_ask_at_the_same_moment_one_waits_for_the_other() {
    let root = scratch();
    let first = NodeSpec::new("n1", root.path());
    let others = ["n2", "n3", "n4"].map(|name| NodeSpec::new(name, root.path()).join(&first));
    let mut nodes: Vec<_> = std::iter::once(&first).chain(&others).map(NodeSpec::start).collect();
    for node in &nodes {
        let api = node.api();
        until("all are ready", TIMEOUT, || api.all_ready(4)).await;
    }
    let (a, b) = (nodes[2].api(), nodes[3].api());
    let (said_a, said_b) = tokio::join!(ask(&a), ask(&b));
    let (winner, loser) = if said_a.0 == 200 { (2, 3) } else { (3, 2) };
    let refused = if winner == 2 { &said_b } else { &said_a };
    let name = nodes[winner].spec.name.clone();
    assert_eq!((said_a.0.min(said_b.0), refused.0), (200, 409), "{said_a:?} {said_b:?}");
    assert!(refused.1.contains(&format!("{name} may stop first")), "{refused:?}");
    assert_eq!(ask(&nodes[winner].api()).await.0, 200, "asking again renews it");
    assert_eq!(ask(&nodes[loser].api()).await.0, 409);

    nodes[winner].terminate();
    let next = nodes[loser].api();
    until("the other has its turn", TIMEOUT, || async {
        let (status, text) = ask(&next).await;
        if status == 200 { Ok(()) } else { Err(text) }
    })
    .await;
    let log = nodes[winner].log();
    assert!(log.contains("the remaining nodes have all data of this node"), "no yes before that: {log}");
    let ended = nodes[winner].wait(TIMEOUT);
    assert!(ended.is_some_and(|s| s.success()), "{ended:?}");
}

#[tokio::test]
async fn a_request_that_is_on_its_way_when_the_port_closes_is_answered() {
    let root = scratch();
    let mut node = NodeSpec::new("n", root.path()).start();
    node.ready().await;
    let mut connection = TcpStream::connect(node.spec.http()).await.unwrap();
    // The node accepts connections in their order.
    node.ready().await;
    node.terminate();
    let closed = async {
        while TcpStream::connect(node.spec.http()).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, closed).await.expect("the port closes");
    connection.write_all(b"GET /-/healthy HTTP/1.1\r\nHost: n\r\n\r\n").await.unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response:?}");
    assert!(node.wait(TIMEOUT).is_some_and(|status| status.success()));
}
