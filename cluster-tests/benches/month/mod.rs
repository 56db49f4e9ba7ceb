//! The queries of a dashboard over a month in MinIO, beside `thanos store` and `thanos query` on the same bucket.
//!
//! | variable | meaning |
//! |---|---|
//! | `KOIOS_BENCH_MINIO` | the program, by default `minio` |
//! | `KOIOS_BENCH_THANOS` | the program; without it, Koios is measured alone |
//! | `KOIOS_BENCH_DIR` | a directory that keeps the bucket between runs, about 1.6 GiB |
//! | `KOIOS_BENCH_SERIES` | series at a time, at least 1000, by default 50000 |
//! | `KOIOS_BENCH_SOURCE` | `compactor` marks the blocks as those of Thanos; by default they are those of Koios |
//! | `KOIOS_BENCH_QUERY` | only the queries whose names contain this text |
//!
//! Each query gets new processes with empty directories. Both systems read the headers of all indexes when they
//! start. So the cold query is shown alone, and together with the start. The warm
//! one is the mean of further runs. No result cache is used. Requests and bytes are all that the S3 server answers.

mod data;
mod servers;

use std::path::PathBuf;

use koios_cluster_tests::recorded::differing;
use koios_cluster_tests::{Api, scratch};
use serde_json::{Value, json};

use crate::subject::cpu_ms;
use data::{DAY_MS, END_MS, INTERVAL_MS, METRICS, Pod};
use servers::System;

const WARM: usize = 5;

struct Query {
    name: &'static str,
    path: &'static str,
    params: Vec<(&'static str, String)>,
}

fn queries() -> Vec<Query> {
    let over = |name, path, days: i64, mut params: Vec<(&'static str, String)>| {
        params.extend(
            [("start", END_MS - days * DAY_MS), ("end", END_MS)].map(|(n, t)| (n, (t / 1000).to_string())),
        );
        Query { name, path, params }
    };
    let graph = |name, days: i64, step: &str, query: &str| {
        over(name, "query_range", days, vec![("query", query.to_owned()), ("step", step.to_owned())])
    };
    let matching = |selector: &str| vec![("match[]", selector.to_owned())];
    let pod = Pod::new(5, 20).labels();
    let rate = "rate(container_metric_3_total[30m])";
    let join =
        format!("sum by (image) ({rate} * on (namespace, pod) group_left (image) container_metric_0_bytes)");
    vec![
        graph("one pod, 30d", 30, "1h", &format!("container_metric_8_bytes{{pod={:?}}}", pod.value("pod"))),
        graph(
            "one deployment, 30d",
            30,
            "1h",
            r#"sum(rate(container_metric_7_total{pod=~"deploy-5-.*"}[1h]))"#,
        ),
        graph(
            "one namespace, 7d",
            7,
            "15m",
            r#"sum by (pod) (rate(container_metric_4_total{namespace="ns-7"}[30m]))"#,
        ),
        graph("sum by (rate), 7d", 7, "15m", &format!("sum by (namespace) ({rate})")),
        graph("join, 7d", 7, "15m", &join),
        over("values, 30d", "label/pod/values", 30, Vec::new()),
        over("matching values, 30d", "label/pod/values", 30, matching(r#"{namespace="ns-7"}"#)),
        over("series, 7d", "series", 7, matching(r#"container_metric_0_bytes{namespace="ns-7"}"#)),
    ]
}

/// CPU time in milliseconds, requests, and KiB.
type Cost = [f64; 3];

/// What the processes have cost since they began.
fn cost(system: &System) -> Cost {
    let (requests, bytes) = system.proxy.traffic();
    [system.pids.iter().map(|pid| cpu_ms(*pid)).sum(), requests as f64, bytes as f64 / 1024.0]
}

/// The costs of the cold query, of that with the start, and of a warm one; and the first answer.
async fn measure(system: &System, query: &Query) -> ([Cost; 3], Value) {
    // Without compression. Otherwise the figures for large responses would be those of gzip.
    let client = reqwest::Client::builder().no_proxy().no_gzip().build().expect("HTTP client");
    let url = format!("http://{}/api/v1/{}", system.addr, query.path);
    let url = reqwest::Url::parse_with_params(&url, &query.params).expect("URL");
    let ask = async || {
        let response = client.get(url.clone()).header("Cache-Control", "no-store").send().await;
        response
            .and_then(reqwest::Response::error_for_status)
            .expect("an answer")
            .bytes()
            .await
            .expect("a body")
    };
    let started = cost(system);
    let answer = ask().await;
    let cold = cost(system);
    for _ in 0..WARM {
        assert_eq!(
            ask().await.len(),
            answer.len(),
            "{}: the cold answer differs from a warm one",
            query.name
        );
    }
    let since = |from: Cost, to: Cost, runs: usize| std::array::from_fn(|i| (to[i] - from[i]) / runs as f64);
    let costs = [since(started, cold, 1), cold, since(cold, cost(system), WARM)];
    (costs, serde_json::from_slice(&answer).expect("JSON"))
}

fn print(name: &str, ours: &[Cost; 3], theirs: Option<&[Cost; 3]>) {
    for (row, state) in ["cold", "with start", "warm"].into_iter().enumerate() {
        let cell = |i: usize| match (ours[row][i], theirs.map(|theirs| theirs[row][i])) {
            (ours, Some(theirs)) => format!("{ours:9.1} {theirs:9.1} {:5.2}", ours / theirs),
            (ours, None) => format!("{ours:9.1}"),
        };
        println!("{name:21} {state:10} |{} |{} |{}", cell(0), cell(1), cell(2));
    }
}

pub async fn run() {
    let variable = |name: &str| std::env::var(format!("KOIOS_BENCH_{name}")).ok();
    let series: u64 =
        variable("SERIES").map_or(50_000, |n| n.parse().expect("KOIOS_BENCH_SERIES is a number"));
    let temporary = scratch();
    let dir =
        variable("DIR").map_or_else(|| temporary.path().to_owned(), PathBuf::from).join(series.to_string());
    let source = variable("SOURCE").unwrap_or_else(|| "koios".to_owned());
    let minio = variable("MINIO").unwrap_or_else(|| "minio".to_owned());
    let store = servers::minio(&minio, &dir, series / METRICS, &source).await;
    println!("{series} series with daily churn, a sample every {} s, blocks of {source}", INTERVAL_MS / 1000);
    println!("CPU ms | requests | KiB; each of Koios, of Thanos, and their ratio");
    let (only, mut wrong) = (variable("QUERY").unwrap_or_default(), Vec::new());
    for query in queries().iter().filter(|query| query.name.contains(&only)) {
        let root = scratch();
        let theirs = match variable("THANOS") {
            Some(program) => {
                Some(measure(&servers::thanos(&program, root.path(), store.port).await, query).await)
            }
            None => None,
        };
        let koios = servers::koios(root.path(), store.port).await;
        let (ours, answer) = measure(&koios, query).await;
        let found = answer.pointer("/data/result").unwrap_or(&answer["data"]);
        assert!(found.as_array().is_some_and(|all| !all.is_empty()), "{}: {answer}", query.name);
        print(query.name, &ours, theirs.as_ref().map(|(costs, _)| costs));
        if let Some((_, mut body)) = theirs {
            // Thanos adds this field to results, empty unless it is asked for.
            if let Some(data) = body["data"].as_object_mut() {
                data.remove("analysis");
            }
            let params: Value = query.params.iter().cloned().collect();
            let case = json!({"name": query.name, "path": query.path, "params": params, "status": 200, "body": body});
            wrong.extend(differing(&Api::new(koios.addr).uncached(), &[case]).await);
        }
    }
    assert!(wrong.is_empty(), "the answers differ from those of Thanos:\n{}", wrong.join("\n"));
}
