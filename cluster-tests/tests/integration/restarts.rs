//! Restarts, damage, retention and deletions touch only what they must: what is accepted after a stop, what a
//! damaged log costs, blocks that were removed, and deletions that a node missed.

use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(30);

fn config(dir: &Path, text: &str) -> std::path::PathBuf {
    let path = dir.join("prometheus.yml");
    std::fs::write(&path, text).expect("the configuration");
    path
}

async fn push(node: &Node, name: &str, t: i64) -> u16 {
    Push::v1(vec![named(name, &[(t, 1.0)])]).to(node.spec.http()).await.expect("an answer").status
}

async fn count(api: &Api, name: &str) -> Result<f64, String> {
    api.number(&format!("sum(count_over_time({name}[1h])) or vector(0)"), now() + 1.0).await
}

fn stop(mut node: Node) {
    node.terminate();
    assert!(node.wait(TIMEOUT).is_some_and(|s| s.success()), "a clean stop\n{}", node.log());
}

/// Late samples come after each of several stops, for times that are in blocks already. All of them are kept.
#[tokio::test]
async fn late_samples_are_taken_after_each_stop() {
    let dir = scratch();
    let file = config(dir.path(), "storage: {tsdb: {out_of_order_time_window: 30m}}\n");
    let (spec, t) = (NodeSpec::new("n", dir.path()).config(&file), ms());
    let node = spec.start();
    node.ready().await;
    assert_eq!((push(&node, "a", t).await, push(&node, "b", t - 5000).await), (204, 204));
    stop(node);
    for round in 1..=3 {
        let node = spec.start();
        node.ready().await;
        for (name, late) in [("a", 60_000), ("b", 3000), ("b", 60_000), ("c", 60_000), ("d", 1_200_000)] {
            assert_eq!(push(&node, name, t - late + round).await, 204, "{name}, round {round}");
        }
        assert_eq!(push(&node, "a", t - 7_200_000).await, 400, "older than the window");
        let found =
            [count(&node.api(), "a").await, count(&node.api(), "c").await, count(&node.api(), "d").await];
        assert_eq!(found, [Ok(1.0 + round as f64), Ok(round as f64), Ok(round as f64)], "round {round}");
        stop(node);
    }
}

/// Each stop cuts the same range with one sample.
#[tokio::test]
async fn equally_many_late_samples_make_another_block() {
    let dir = scratch();
    let file = config(dir.path(), "storage: {tsdb: {out_of_order_time_window: 4h}}\n");
    let (spec, late) = (NodeSpec::new("n", dir.path()).config(&file), ms() - 3 * 3_600_000);
    for (round, (name, t)) in
        [("a", late), ("a", late + 1), ("b", late + 1), ("c", late)].into_iter().enumerate()
    {
        let node = spec.start();
        node.ready().await;
        assert_eq!((push(&node, "new", ms()).await, push(&node, name, t).await), (204, 204));
        let all = node.api().query("{__name__=~'a|b|c'}[4h]", now()).await.expect("samples");
        assert_eq!(all.to_string().matches("\"1\"]").count(), round + 1, "{all}");
        stop(node);
    }
}

/// An operator removes a block that was just cut. Its time has no samples any more, and everything else is
/// answered without a warning, as after a removal by the retention or a deletion.
#[tokio::test]
async fn a_removed_block_is_no_gap() {
    let dir = scratch();
    let target = Exporter::start("t", Behaviour::Series(20)).await;
    let text = format!(
        "global: {{scrape_interval: 200ms, scrape_timeout: 200ms}}\n\
         scrape_configs: [{{job_name: probe, static_configs: [{{targets: ['{}']}}]}}]\n\
         storage: {{tsdb: {{out_of_order_time_window: 0s, retention: {{time: 1h}}}}}}\nkoios: {{storage: {{block_range: 2s}}}}\n",
        target.addr
    );
    let spec = NodeSpec::new("n", dir.path()).config(&config(dir.path(), &text));
    let node = spec.start();
    node.ready().await;
    let api = node.api();
    let block = until("a block", TIMEOUT, || async {
        let blocks = std::fs::read_dir(spec.dir.join("bucket")).map_err(|e| e.to_string())?;
        let block = blocks.flatten().find(|b| b.path().join("meta.json").exists());
        block.map(|b| b.path()).ok_or_else(|| "none".to_owned())
    })
    .await;
    let name = block.file_name().unwrap().to_string_lossy().into_owned();
    // The time of an instant selector, but a scrape that exceeds its 200 ms does not hide the series.
    let query = "count(last_over_time(probe_value[5m]))";
    // A block that vanishes before it is open is missing until the next listing.
    until("the block is open", TIMEOUT, || async {
        let (_, answer) = api.get("/api/v1/query", &[("query", query), ("stats", "all")]).await?;
        if answer.contains(&name) { Ok(()) } else { Err(answer) }
    })
    .await;
    std::fs::remove_dir_all(&block).expect("the block is removed");
    until("the node noticed", TIMEOUT, || async {
        let whole = api.number(query, now()).await;
        assert_eq!(whole, Ok(20.0), "{}", node.log());
        let (_, blocks) = api.get("/api/v1/blocks", &[]).await?;
        if blocks.contains(&name) { Err("it is still listed".to_owned()) } else { Ok(()) }
    })
    .await;
    for _ in 0..5 {
        assert_eq!(api.number(query, now()).await, Ok(20.0));
    }
    let all = api.number("count(count_over_time(probe_value[1h]))", now()).await;
    assert_eq!(all, Ok(20.0), "nobody looks for the removed block");
}

/// One node deletes series while the other is down. That one has them in its log and answers without them.
#[tokio::test]
async fn a_node_that_was_away_deletes_what_it_missed() {
    let dir = scratch();
    let file = config(dir.path(), "scrape_configs: []\n");
    let allow = "--web.enable-admin-api";
    let first = NodeSpec::new("n0", dir.path()).config(&file).arg(allow);
    let second = NodeSpec::new("n1", dir.path()).config(&file).arg(allow).join(&first);
    let (mut n0, n1) = (first.start(), second.start());
    until("two ready nodes", TIMEOUT, || async { n1.api().all_ready(2).await }).await;
    until("the first node remembers the other one", TIMEOUT, || async {
        let book = std::fs::read_to_string(first.dir.join("cluster/peers.json")).unwrap_or_default();
        if book.contains("n1") { Ok(()) } else { Err(book) }
    })
    .await;
    let t = ms();
    for name in ["secret", "kept"] {
        assert_eq!((push(&n1, name, t - 2000).await, push(&n1, name, t - 1000).await), (204, 204));
    }
    n0.kill();
    let gone = |api: Api| async move {
        match api.nodes().await?.get("n0").map(String::as_str) {
            Some("ready") => Err("n0 still counts as ready".to_owned()),
            _ => Ok(()),
        }
    };
    until("the other one noticed", TIMEOUT, || gone(n1.api())).await;
    let done = n1.api().post_form("/api/v1/admin/tsdb/delete_series", "match[]=secret").await;
    assert_eq!(done.map(|d| d.0), Ok(204));
    drop(n1);

    let (n0, n1) = (first.start(), second.start());
    for node in [&n0, &n1] {
        until("two ready nodes again", TIMEOUT, || async { node.api().all_ready(2).await }).await;
    }
    for api in [n0.api(), n1.api()] {
        assert_eq!((count(&api, "secret").await, count(&api, "kept").await), (Ok(0.0), Ok(2.0)));
    }
    assert!(n0.log().contains("deleted while this node was away"), "{}", n0.log());
}

/// A part of the log is unreadable: what is left is answered, with a warning for the time that may lack
/// samples.
#[tokio::test]
async fn a_damaged_log_is_said_and_costs_only_its_time() {
    let dir = scratch();
    let spec = NodeSpec::new("n", dir.path()).config(&config(dir.path(), "scrape_configs: []\n"));
    let mut node = spec.start();
    node.ready().await;
    let t = ms();
    for i in (1..=20).rev() {
        assert_eq!(push(&node, "visits", t - i * 1000).await, 204);
    }
    node.kill();
    let logs = std::fs::read_dir(spec.dir.join("head")).unwrap().map(|d| d.unwrap().path().join("wal"));
    let log =
        logs.map(|d| d.join("00000001.wal")).max_by_key(|p| std::fs::metadata(p).map_or(0, |m| m.len()));
    let log = log.expect("a log");
    let mut bytes = std::fs::read(&log).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle..middle + 30].fill(0xa5);
    std::fs::write(&log, bytes).unwrap();

    let node = spec.start();
    node.ready().await;
    let api = node.api();
    let query = [("query", "count_over_time(visits[5m])"), ("partial_response", "true")];
    assert_eq!(api.get("/api/v1/query", &query[..1]).await.unwrap().0, 503);
    let (status, body) = api.get("/api/v1/query", &query).await.unwrap();
    assert!(status == 200 && body.contains("may be missing"), "{status} {body}");
    assert!(!body.contains("\"result\":[]"), "the records before the damage are kept: {body}");
    let (_, page) = api.get("/cluster", &[]).await.unwrap();
    assert!(page.contains("lost a part of its data"), "{page}");
    assert!(api.metric("prometheus_tsdb_wal_corruptions_total").await.unwrap() >= 1.0);
    let later = api.query("count_over_time(visits[1s])", now() + 60.0).await;
    assert!(later.is_ok(), "a question after that time: {later:?}");
}
