//! Running queries: listed and stopped from any node, logged after a crash, and no obstacle to rules.

use koios_cluster_tests::scratch;

use super::*;

/// Computes for minutes.
const ENDLESS: Panel = Panel("sum(mad_over_time(m[6h:100ms]))", START_MS, START_MS + 2 * HOUR, 1000);

/// Waits until exactly so many range queries are listed, of which one runs.
async fn listed(node: &Node, count: usize) -> Vec<Value> {
    until("the queries are listed", TIMEOUT, || async {
        let data = node.api().data("/api/v1/cluster/queries", &[]).await?;
        let all: Vec<Value> =
            data["queries"].as_array().unwrap().iter().filter(|q| q["kind"] == "range").cloned().collect();
        let running = all.iter().filter(|q| q["state"] == "running").count();
        if (all.len(), running) == (count, count.min(1)) { Ok(all) } else { Err(data.to_string()) }
    })
    .await
}

#[tokio::test]
async fn a_query_is_stopped_from_another_node_and_by_hanging_up() {
    let dir = scratch();
    write_block(dir.path(), 0);
    let a = started(&over_blocks("a", dir.path())).await;
    let b = started(&over_blocks("b", dir.path()).join(&a.spec)).await;
    all_ready(&[&a, &b]).await;
    let stop = async {
        let query = listed(&b, 1).await.remove(0);
        assert!(
            query["node"] == "a" && query["query"] == ENDLESS.0 && query["caller"]["dashboard"] == "d",
            "{query}"
        );
        let path = format!("/api/v1/cluster/queries/{}", query["id"].as_str().unwrap());
        assert_eq!(b.api().request("DELETE", &path, &[], &[]).await.unwrap().0, 200);
        path
    };
    let (answer, path) = tokio::join!(ENDLESS.ask(&a, &[("X-Dashboard-Uid", "d")]), stop);
    assert_eq!(answer["errorType"], "canceled");
    assert_eq!(b.api().request("DELETE", &path, &[], &[]).await.unwrap().0, 404);
    tokio::select! {
        answer = ENDLESS.ask(&a, &[]) => panic!("{answer}"),
        _ = listed(&b, 1) => {}
    }
    listed(&b, 0).await;
    for api in [a.api(), b.api()] {
        until("the node is idle", TIMEOUT / 3, || async {
            let before = api.metric("process_cpu_seconds_total").await?;
            tokio::time::sleep(Duration::from_millis(500)).await;
            let used = api.metric("process_cpu_seconds_total").await? - before;
            if used < 0.05 { Ok(()) } else { Err(used.to_string()) }
        })
        .await;
    }
}

#[tokio::test]
async fn rules_pass_a_full_queue_and_a_crash_leaves_the_queries_in_the_log() {
    let dir = scratch();
    write_block(dir.path(), 0);
    std::fs::write(
        dir.path().join("r.yml"),
        "groups: [{name: g, interval: 1s, rules: [{record: r, expr: vector(1)}]}]",
    )
    .unwrap();
    let spec = spec("n", dir.path(), "rule_files: [r.yml]\nglobal: {query_log_file: q.log}");
    let spec = on_bucket(spec, dir.path()).arg("--query.max-concurrency=1");
    let node = started(&spec).await;
    let of_rules =
        || std::fs::read_to_string(dir.path().join("q.log")).unwrap().matches("\"name\":\"g\"}}").count();
    let crash = async {
        listed(&node, 2).await;
        let before = of_rules();
        until("rules go on", TIMEOUT, || async {
            (of_rules() > before + 1).then_some(()).ok_or_else(String::new)
        })
        .await;
        let stats = node.api().data("/api/v1/cluster/query_stats", &[]).await.unwrap();
        assert_eq!(stats["rules"][0]["ruleGroup"], "g");
        node.signal("-KILL");
    };
    let ask = || ENDLESS.send(&node, "query_range", &NO_STORE);
    assert!(matches!(tokio::join!(ask(), ask(), crash), (Err(_), Err(_), ())));
    drop(node);
    let log = started(&spec).await.log();
    assert!(log.lines().any(|line| line.contains("did not finish") && line.contains(ENDLESS.0)), "{log}");
}
