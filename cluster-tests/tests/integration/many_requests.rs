//! Many requests at a time between healthy nodes. They are independent: those that are given up harm no others, and
//! what comes at once waits for its turn.

use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::{Api, Node, NodeSpec, scratch, until};
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(40);
const SERIES: usize = 400;
const RACKS: usize = 8;

async fn three_nodes(dir: &std::path::Path) -> [Node; 3] {
    let first = NodeSpec::new("n0", dir);
    let next = |name: &str| NodeSpec::new(name, dir).join(&first);
    let nodes = [first.clone().start(), next("n1").start(), next("n2").start()];
    let api = nodes[0].api();
    until("three ready nodes", TIMEOUT, || api.all_ready(3)).await;
    let load = (0..SERIES).map(|i| {
        let samples: Vec<(i64, f64)> =
            (0..60).map(|k| (ms() - 300_000 + 5000 * k, (i as i64 * k) as f64)).collect();
        series(
            &[("__name__", "load"), ("host", &i.to_string()), ("rack", &(i % RACKS).to_string())],
            &samples,
        )
    });
    let reply = Push::v1(load.collect()).to(nodes[0].spec.http()).await.expect("an answer");
    assert_eq!(reply.status, 204, "{}", reply.body);
    nodes
}

/// A query with a select for each rack.
fn panel() -> String {
    let parts: Vec<String> = (0..RACKS).map(|k| format!("sum(rate(load{{rack=\"{k}\"}}[5m]))")).collect();
    parts.join(" + ")
}

/// Writes until `others` has ended. Every write must be accepted.
async fn write_beside(node: &Node, others: impl Future<Output = ()>) -> usize {
    let mut others = std::pin::pin!(others);
    let mut written = 0;
    loop {
        let sample = series(&[("__name__", "beside")], &[(ms(), 1.0)]);
        let reply = Push::v1(vec![sample]).to(node.spec.http()).await.expect("an answer");
        assert_eq!(reply.status, 204, "write {written}: {}", reply.body);
        written += 1;
        if tokio::time::timeout(Duration::from_millis(10), &mut others).await.is_ok() {
            return written;
        }
    }
}

async fn given_up(api: &Api) {
    let panel = panel();
    for round in 0..30 {
        let (start, end) = (now() - 300.0, now());
        let mut asked = JoinSet::new();
        for _ in 0..100 {
            let (api, panel, start, end) =
                (api.uncached(), panel.clone(), start.to_string(), end.to_string());
            asked.spawn(async move {
                let params = [("query", &*panel), ("start", &*start), ("end", &*end), ("step", "5")];
                api.get("/api/v1/query_range", &params).await
            });
        }
        // The clients go away while the node waits for its peers.
        let timeout = Duration::from_millis(20 + 5 * (round % 8));
        let _ = tokio::time::timeout(timeout, asked.join_all()).await;
        let (_, status) = api.get("/cluster", &[]).await.expect("the status");
        assert!(!status.contains("cannot be reached"), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_requests_do_not_affect_each_other() {
    let dir = scratch();
    let nodes = three_nodes(dir.path()).await;
    let written = write_beside(&nodes[0], given_up(&nodes[0].api())).await;
    eprintln!("{written} writes beside 3,000 queries that were given up");
    let panel = panel();
    let apis = [nodes[0].api(), nodes[1].api()];
    for _ in 0..5 {
        let mut asked = JoinSet::new();
        for i in 0..40 {
            let (api, panel) = (apis[i % 2].clone(), panel.clone());
            asked.spawn(async move { api.number(&panel, now()).await });
        }
        let failed: Vec<String> = asked.join_all().await.into_iter().filter_map(Result::err).collect();
        assert!(failed.is_empty(), "{} of 40 failed: {}", failed.len(), failed[0]);
    }
    for node in &nodes {
        assert_eq!(node.api().metric("koios_fragment_requests_rejected_total").await, Ok(0.0));
        assert!(!node.log().contains("reached limit"), "{}", node.spec.name);
    }
}
