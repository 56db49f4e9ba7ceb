//! Nodes that are killed, stopped or started together, in a separate network.

use std::time::{Duration, Instant};

use koios_cluster_tests::netns::{Lab, Writer, lab};
use koios_cluster_tests::push::{self, Push, ms};
use koios_cluster_tests::{Node, until};

async fn whole_everywhere(nodes: &[Node], writer: &Writer) {
    for node in nodes {
        let api = node.api();
        until(&format!("{} has all of it", node.spec.name), lab::TIMEOUT, || writer.whole(&api)).await;
    }
}

/// Fault: the only node is killed (SIGKILL) during pushes, five times, each time after a few more acknowledgements.
/// Expected: after each start every acknowledged sample exists exactly once, with its value. A torn end of the WAL is
/// dropped and logged. Observed: the log of acknowledgements compared with a query for all samples. No other node has a
/// replica that could hide a loss.
#[tokio::test]
#[ignore = "needs root"]
async fn killed_while_it_appends() {
    let lab = Lab::start(1, 1);
    let mut nodes = lab.whole().await;
    let mut writer = Writer::start("killed", 50, &nodes);
    for round in 0..5 {
        writer.goes_on(0, 8 + round, lab::TIMEOUT).await;
        // Kill it while a push is in progress, not between two pushes.
        let acked = writer.acked();
        tokio::time::sleep(Duration::from_millis(23 * (round as u64 + 1))).await;
        nodes[0].kill();
        nodes[0] = nodes[0].spec.start();
        nodes[0].ready().await;
        assert!(writer.acked() >= acked && nodes[0].log().contains("WAL replay completed"));
        writer.whole(&nodes[0].api()).await.expect("every acknowledged sample");
    }
    writer.stop().await;
    whole_everywhere(&nodes, &writer).await;
    eprintln!("1: {} of {} batches acknowledged over five kills", writer.acked(), writer.batches().len());
}

/// Fault: all five nodes are killed at once during pushes, and started again at once. Expected: all are ready within
/// two minutes, no acknowledged sample is lost, and every node returns the same result. Observed: time until each node
/// lists five ready nodes; the log of acknowledgements.
#[tokio::test]
#[ignore = "needs root"]
async fn all_nodes_start_again_at_once() {
    let lab = Lab::start(5, 38);
    let mut nodes = lab.whole().await;
    let mut writer = Writer::start("restarted", 100, &nodes);
    for at in 0..nodes.len() {
        writer.goes_on(at, 10, lab::TIMEOUT).await;
    }
    nodes.iter_mut().for_each(Node::kill);
    let begun = Instant::now();
    let mut nodes: Vec<Node> = nodes.iter().map(|n| n.spec.start()).collect();
    lab::all_ready(&nodes).await;
    let ready = begun.elapsed();
    assert!(ready < Duration::from_secs(120), "ready after {ready:?}");
    for at in 0..nodes.len() {
        writer.goes_on(at, 3, lab::TIMEOUT).await;
    }
    writer.stop().await;
    whole_everywhere(&nodes, &writer).await;
    eprintln!("38: five nodes ready {ready:?} after a kill of all, {} batches acknowledged", writer.acked());
    // Start without the first node, which is the seed of all others. Each node has known the others for at least a
    // second.
    nodes.iter_mut().for_each(Node::kill);
    let rest: Vec<Node> = nodes[1..].iter().map(|n| n.spec.start()).collect();
    for node in &rest {
        let api = node.api();
        until("four nodes find each other by their peer books", Duration::from_secs(120), || async {
            let states = api.nodes().await?;
            if states.values().filter(|s| *s == "ready").count() == 4 {
                Ok(())
            } else {
                Err(format!("{states:?}"))
            }
        })
        .await;
    }
}

/// Fault: three of four nodes are killed and restarted in turn, three times each within about a minute, during pushes.
/// Expected: no panic, every query result is correct, and what gossip remembers of dead nodes stays far below the limit
/// of a message. Observed: the write check after every restart; the number and size of gossip identities, and panics,
/// as every node counts them.
#[tokio::test]
#[ignore = "needs root"]
async fn ten_times_the_churn() {
    let lab = Lab::start(4, 37);
    let mut nodes = lab.whole().await;
    let mut writer = Writer::start("churned", 20, &nodes);
    let begun = Instant::now();
    for restart in 0..9 {
        writer.goes_on(0, 3, lab::TIMEOUT).await;
        let at = 1 + restart % 3;
        nodes[at].kill();
        nodes[at] = nodes[at].spec.start();
        nodes[at].ready().await;
        for node in &nodes {
            writer.check(&node.api()).await.unwrap_or_else(|why| panic!("{}: {why}", node.spec.name));
        }
    }
    let churned = begun.elapsed();
    lab::all_ready(&nodes).await;
    writer.stop().await;
    whole_everywhere(&nodes, &writer).await;
    for node in &nodes {
        let (_, text) = node.api().get("/metrics", &[]).await.expect("metrics");
        let metric = |name: &str| -> f64 {
            let line = text.lines().find_map(|l| l.strip_prefix(name)?.strip_prefix(' '));
            line.and_then(|n| n.trim().parse().ok()).unwrap_or_else(|| panic!("no {name}"))
        };
        let (ids, bytes) = (metric("koios_gossip_process_ids"), metric("koios_gossip_process_ids_bytes"));
        assert!(
            ids <= 13.0 && bytes < metric("koios_gossip_process_ids_limit_bytes") / 10.0,
            "{ids}, {bytes} B"
        );
        assert_eq!((metric("koios_panics_total"), metric("koios_gossip_task_restarts_total")), (0.0, 0.0));
        assert!(!node.log().contains("panicked"), "{}", node.spec.name);
    }
    eprintln!("37: nine restarts in {churned:?}, {} batches acknowledged", writer.acked());
}

/// Fault: the node that gets all pushes and queries is stopped (SIGSTOP) for ten seconds and continues with its old
/// gossip state and connections. Expected: the others report it dead and accept writes meanwhile. Samples that it
/// acknowledges late are kept. Nothing is lost and nothing is duplicated, not even a batch that was sent again because
/// no response came. Observed: the log of acknowledgements, a batch pushed to the stopped node and again to another
/// one, node lists. `KOIOS_STOP_SECONDS` sets another length. Five minutes are covered by the simulator, and here by
/// hand.
#[tokio::test]
#[ignore = "needs root"]
async fn stopped_for_ten_seconds() {
    let length = std::env::var("KOIOS_STOP_SECONDS").map_or(10, |s| s.parse().expect("a number of seconds"));
    let lab = Lab::start(3, 46);
    let nodes = lab.whole().await;
    lab::settled(&nodes).await;
    let mut writer = Writer::start("stopped", 20, &nodes);
    for at in 0..nodes.len() {
        writer.goes_on(at, 10, lab::TIMEOUT).await;
    }
    nodes[0].signal("-STOP");
    let stopped = Instant::now();
    let t = ms();
    let batch = || {
        Push::v1(
            (0..20)
                .map(|n| push::series(&[("__name__", "again"), ("n", &n.to_string())], &[(t, n as f64)]))
                .collect(),
        )
    };
    let (to, body) = (nodes[0].spec.http(), batch());
    let hanging = tokio::spawn(async move { body.to(to).await });
    lab::state_is(&nodes[1].api(), "n0", "dead").await;
    let reply = until("a write while one is stopped", lab::TIMEOUT, || async {
        let reply = batch().to(nodes[1].spec.http()).await?;
        if reply.status == 204 { Ok(reply) } else { Err(format!("{reply:?}")) }
    })
    .await;
    assert_eq!(reply.status, 204);
    writer.goes_on(1, 5, Duration::from_secs(30)).await;
    for node in &nodes[1..] {
        writer.check(&node.api()).await.expect("a true answer while one is stopped");
    }
    tokio::time::sleep(Duration::from_secs(length).saturating_sub(stopped.elapsed())).await;
    nodes[0].signal("-CONT");
    for _ in 0..10 {
        writer.check(&nodes[0].api()).await.expect("a true answer of the one that slept");
    }
    let late = hanging.await.expect("the task");
    lab::all_ready(&nodes).await;
    writer.goes_on(0, 5, lab::TIMEOUT).await;
    writer.stop().await;
    whole_everywhere(&nodes, &writer).await;
    for node in &nodes {
        let at = koios_cluster_tests::api::now();
        let counts = node.api().vector("count_over_time(again[1h])", at).await.unwrap();
        assert_eq!(counts.len(), 20);
        assert!(counts.values().all(|n| n == "1"), "{}: {counts:?}", node.spec.name);
    }
    eprintln!("46: stopped for {:?}, the push that hung got {late:?}", stopped.elapsed());
}
