//! A request that a pause or its connection has delayed never gets a status 4xx, because senders drop their samples after one.

use std::time::Duration;

use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::{NodeSpec, scratch};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

async fn response(mut client: TcpStream) -> String {
    let mut text = String::new();
    let read = tokio::time::timeout(Duration::from_secs(30), client.read_to_string(&mut text)).await;
    read.expect("the end of the connection").expect("a response");
    text
}

#[tokio::test]
async fn a_paused_node_stores_what_was_sent_meanwhile_and_closes_unused_connections() {
    let dir = scratch();
    let node = NodeSpec::new("n", dir.path()).start();
    node.ready().await;
    let connect = || async { TcpStream::connect(node.spec.http()).await.unwrap() };
    let (unused, mut clients) = (connect().await, vec![connect().await]);
    // It has accepted these two when it answers a later one.
    node.ready().await;
    node.signal("-STOP");
    for _ in 0..20 {
        clients.push(connect().await);
    }
    for (n, client) in clients.iter_mut().enumerate() {
        let body = Push::v1(vec![named(&format!("m{n}"), &[(ms(), 1.0)])]).body;
        let head = format!(
            "POST /api/v1/write HTTP/1.1\r\nHost: k\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        client.write_all(&[head.as_bytes(), &body].concat()).await.unwrap();
    }
    // Longer than a new connection may stay without a request.
    tokio::time::sleep(Duration::from_secs(6)).await;
    node.signal("-CONT");
    for client in clients {
        let text = response(client).await;
        assert!(text.starts_with("HTTP/1.1 204"), "{text}");
    }
    assert_eq!(response(unused).await, "");
}
