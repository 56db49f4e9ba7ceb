//! Estimates, limits, splitting by cost, logs, statistics, and the command line of Thanos' query frontend.

use koios_cluster_tests::binary::koios;
use koios_cluster_tests::push::ms;
use koios_cluster_tests::{Api, free_ports, peers, scratch};
use serde_json::json;

use super::*;

#[tokio::test]
async fn the_estimate_refuses_and_splits_queries() {
    let dir = scratch();
    (0..6).for_each(|n| write_block(dir.path(), n));
    let limits = [
        "--query.limit=samples=5000",
        "--query.limit=big:samples=0",
        "--query-range.split-samples=1000",
        "--query-range.max-query-length=1d",
    ];
    let a = started(&limits.into_iter().fold(over_blocks("a", dir.path()), NodeSpec::arg)).await;
    let b = started(&over_blocks("b", dir.path()).arg("--store.limits.request-series=3").join(&a.spec)).await;
    all_ready(&[&a, &b]).await;
    let panel = Panel("m{host='07'} / on () sum(m)", START_MS, START_MS + 12 * HOUR, MINUTE);
    let cost = panel.send(&a, "query_cost", &[]).await.unwrap()["data"].take();
    assert_eq!(
        json!([cost["series"], cost["samples"], cost["complete"], cost["selectors"][0]["selector"]]),
        json!([11, 7920, true, "m"])
    );
    let error = panel.ask(&a, &[]).await["error"].take();
    assert_eq!((&error, counter(&a, "fetched_bytes").await), (&cost["refusal"], 0));
    for part in ["7920 samples", "allows 5000", "selector is m,", "add label matchers"] {
        assert!(error.to_string().contains(part), "{error}");
    }
    assert!(panel.ask(&b, &[]).await["error"].to_string().contains("selector is m,"));

    let answer = panel.ask(&a, &[("THANOS-TENANT", "big")]).await;
    assert_eq!(counter(&a, "parts").await, 13, "one for each hour");
    assert_eq!(answer, panel.ask(&a, &[("THANOS-TENANT", "big"), NO_STORE[0]]).await);
    assert_eq!(Panel("1", 0, 25 * HOUR, HOUR).ask(&a, &[]).await["errorType"], "bad_data");

    push(&a, &[("__name__", "fresh")], &[(ms() - 2000, 1.0), (ms() - 1000, 1.0)]).await;
    let cost = a.api().data("/api/v1/query_cost", &[("query", "fresh")]).await.unwrap();
    let copies = cost["series"].as_i64().unwrap();
    assert!((1..=2).contains(&copies) && cost["samples"] == 2 * copies, "{cost}");
}

#[tokio::test]
async fn queries_are_logged_and_counted_with_their_callers() {
    let dir = scratch();
    write_block(dir.path(), 0);
    let spec = on_bucket(spec("n", dir.path(), "global: {query_log_file: q.log}"), dir.path());
    let node = started(&spec.arg("--query-frontend.log-queries-longer-than=-1s")).await;
    let panel = Panel("sum by(job)(rate(m[5m]))", START_MS, START_MS + HOUR, MINUTE);
    for user in ["ann", "ann", "ann", "bob"] {
        panel
            .ask(&node, &[("X-Dashboard-Uid", "hosts"), ("X-Panel-Id", "7"), ("X-Grafana-User", user)])
            .await;
    }
    let stats = node.api().data("/api/v1/cluster/query_stats", &[]).await.unwrap();
    let (query, rule) = (&stats["queries"][0], &stats["suggestions"][0]);
    assert!(query["count"] == 4 && query["cacheShare"] == 0.75 && query["fetchedBytes"] != 0, "{stats}");
    assert_eq!(query["callers"][0], json!({ "name": "user ann", "count": 3 }));
    assert!(stats["dashboards"][0]["panel"] == "7" && rule["record"] == "job:m:sum_rate5m", "{stats}");
    assert!(
        node.log().lines().any(|l| l.contains("slow query") && l.contains("grafana_dashboard_uid=hosts"))
    );

    // As logrotate does it.
    std::fs::rename(dir.path().join("q.log"), dir.path().join("q.log.1")).unwrap();
    assert_eq!(node.api().post_form("/-/reload", "").await.unwrap().0, 200);
    Panel("m + on () m", START_MS, START_MS, MINUTE).ask(&node, &[]).await;
    let read = || async {
        serde_json::from_slice(&std::fs::read(dir.path().join("q.log")).unwrap()).map_err(|e| e.to_string())
    };
    let line: Value = until("one line", TIMEOUT, read).await;
    let time = koios_model::timestamp::rfc3339(START_MS);
    assert_eq!(line["params"], json!({ "query": "m + on () m", "start": time, "end": time, "step": 60 }));
    assert_eq!(
        line["httpRequest"],
        json!({ "clientIP": "127.0.0.1", "method": "GET", "path": "/api/v1/query_range" })
    );
    assert!(
        line["error"].to_string().contains("duplicate series")
            && line["stats"]["timings"]["execTotalTime"].is_f64()
    );
}

#[tokio::test]
async fn the_command_line_of_thanos_passes_queries_on_or_joins() {
    let dir = scratch();
    write_block(dir.path(), 0);
    let querier = started(&over_blocks("q", dir.path())).await;
    let [grpc, gossip] = free_ports();
    let joining = format!(
        "--join=127.0.0.1:{} --grpc-address=127.0.0.1:{grpc} --cluster.listen-address=127.0.0.1:{gossip}",
        querier.spec.ports[2]
    );
    for (more, first_step) in [("", 7), (&*joining, 0)] {
        let [port] = free_ports();
        let line = format!(
            "query-frontend --http-address 127.0.0.1:{port} --storage.path={}/{port} --query-frontend.downstream-url=http://{} \
             --query-frontend.compress-responses --query-range.split-interval=12h --labels.split-interval=12h \
             --query-range.max-retries-per-request=10 --query-frontend.log-queries-longer-than=0 --log.level=info \
             --no-query-range.partial-response --labels.response-cache-config={{\"type\":\"IN-MEMORY\"}} {more}",
            dir.path().display(),
            querier.spec.http()
        );
        let _frontend = peers::start(
            koios().to_str().unwrap(),
            port,
            &line.split_whitespace().map(str::to_owned).collect::<Vec<_>>(),
        );
        let (api, start) = (Api::new(([127, 0, 0, 1], port).into()), START_MS / 1000);
        assert_eq!(until("it answers", TIMEOUT, || api.number("count(m)", start as f64)).await, 10.0);
        let form = format!("query=count(m)&start={0}&end={0}&step=60", start + 7);
        let (_, body) = api.post_form("/api/v1/query_range", &form).await.unwrap();
        assert!(body.contains(&format!("[[{},\"10\"]]", start + first_step)), "{body}");
    }
}

#[tokio::test]
async fn one_step_decides_whether_a_graph_has_an_ha_pair_or_is_split() {
    let (dir, start) = (scratch(), (ms() / MINUTE - 4) * MINUTE);
    let spec =
        spec("n", dir.path(), "").arg("--query.replica-label=copy").arg("--query-range.split-interval=1m");
    let node = started(&spec).await;
    for (name, host, copy, shift) in
        [("pair", "1", "a", 0), ("pair", "1", "b", 700), ("single", "1", "a", 0), ("single", "2", "b", 700)]
    {
        let samples = Vec::from_iter((0..12).map(|n| (start + n * 15_000 + shift, 1.0)));
        push(&node, &[("__name__", name), ("copy", copy), ("host", host)], &samples).await;
    }
    // A pair takes the newest step and the whole range. One that has ended shows only in the first part.
    for (query, minutes, parts) in [
        ("sum(pair)", 2, 1 + 1),
        ("sum(single)", 2, 3),
        ("max(pair)", 20, 1 + 1),
        ("max(max_over_time(pair[1m]))", 20, 1 + 1 + 1),
    ] {
        let before = counter(&node, "parts").await;
        let panel = Panel(query, start + MINUTE, start + (1 + minutes) * MINUTE, MINUTE);
        let answer = panel.ask(&node, &[]).await;
        assert_eq!(counter(&node, "parts").await - before, parts, "{query}");
        assert_eq!(answer, panel.ask(&node, &NO_STORE).await);
    }
    let before = counter(&node, "parts").await;
    let panel = Panel("sum(pair)", start, start + 3 * MINUTE - 1, MINUTE / 2);
    panel.send(&node, "query_range?dedup=false", &[]).await.unwrap();
    assert_eq!(counter(&node, "parts").await - before, 3);
}
