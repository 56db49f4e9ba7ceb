//! The same rules and target on a Prometheus and on three nodes. Ten minutes with `KOIOS_TEST_ALL_CASES`.

use std::collections::BTreeMap;

use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{all_cases, peers, report_share, scratch, until};
use koios_testing::require;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// Rules read 5 s back, so that it does not matter when each server scrapes. One group in 2,000 runs at whole even
/// seconds. Its range then begins at a sample, which only Prometheus 2 includes, so it records 0.
const GROUP: &str = r#"
- name: g$N
  interval: 2s
  rules:
  - {record: 'r:level$N', expr: 'sum without(instance)(level offset 5s)>2', labels: {from: rule}}
  - {record: 'r:top$N', expr: 'max(r:level$N)*2'}
  - {record: 'r:range$N', expr: 'sum_over_time(level[11s] offset 5s) * (time() % 2 != bool 0)'}
  - alert: High$N
    expr: r:level$N > 4
    for: 4s
    keep_firing_for: 3s
    labels: {team: 't{{ $labels.i }}'}
    annotations: {text: '{{ $value | humanize }} of {{ query "r:top$N" | first | value }} at {{ $externalLabels.site }}'}
  - {alert: Low$N, expr: 'level offset 5s < 2'}
"#;

/// A target whose values change every 4 s from `begin` to `end`, with their own timestamps.
async fn serve(listener: tokio::net::TcpListener, (begin, end): (f64, f64)) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let t = now() as u64 / 4 * 4;
        let value = |i: u64| xxhash_rust::xxh64::xxh64(&t.min(end as u64).to_le_bytes(), i) % 10;
        let lines = (0..12)
            .filter(|_| t as f64 >= begin)
            .map(|i| format!("level{{i=\"{i}\"}} {} {t}000\n", value(i)));
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nConnection: close\r\n\r\n";
        let _ = stream.read(&mut [0; 4096]).await;
        let _ = stream.write_all(format!("{head}{}", String::from_iter(lines)).as_bytes()).await;
    }
}

/// Removes durations and sorts alerts. `activeAt` is cut to milliseconds.
fn normalize(value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        // Prometheus 2 leaves out the empty labels of a recording rule, and Prometheus 3 has them.
        if fields.get("type").is_some_and(|kind| kind == "recording") {
            fields.entry("labels").or_insert(serde_json::json!({}));
        }
        for (name, field) in fields {
            normalize(field);
            match (name.as_str(), field) {
                ("evaluationTime" | "lastEvaluation", field) => *field = Value::Null,
                ("activeAt", field) => {
                    *field = field.as_str().and_then(koios_model::timestamp::parse_rfc3339).into()
                }
                ("alerts", Value::Array(alerts)) => alerts.sort_by_key(|a| a["labels"].to_string()),
                _ => {}
            }
        }
    }
    value.as_array_mut().into_iter().flatten().for_each(normalize);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs prometheus"]
async fn series_alerts_and_api_are_those_of_prometheus() {
    require(&["prometheus"]);
    let (dir, seconds) = (scratch(), if all_cases() { 600 } else { 24 });
    let target = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let jobs = format!(
        "scrape_configs: [{{job_name: t, static_configs: [{{targets: ['{}']}}]}}]",
        target.local_addr().expect("address")
    );
    let groups: String = (0..6).map(|n| GROUP.replace("$N", &n.to_string())).collect();
    let config = configure(dir.path(), &format!("groups:{groups}"), &jobs);
    let prometheus = peers::prometheus(&dir.path().join("prometheus"), &config);
    let (nodes, theirs) = (cluster(&config, 3).await, Api::new(([127, 0, 0, 1], prometheus.port).into()));
    until_equal(1.0, async || theirs.number("count(up)", now()).await).await;
    let ours = nodes[2].api();
    // Two nodes take the configuration from the first, so being ready does not mean that they scrape and evaluate.
    until_equal(1.0, async || ours.number("count(up)", now()).await).await;
    for api in [&ours, &theirs] {
        until("all groups are evaluated", TIMEOUT, || async {
            let data = api.data("/api/v1/rules", &[]).await?;
            let rules = list(&data["groups"]).flat_map(|group| list(&group["rules"]));
            let evaluated = rules.filter(|rule| rule["health"] == "ok").count();
            if evaluated == 30 { Ok(()) } else { Err(format!("{evaluated} of 30 rules")) }
        })
        .await;
    }
    let end = now() + 2.0 + seconds as f64;
    let _target = tokio::spawn(serve(target, (now() + 2.0, end)));
    for api in [&ours, &theirs] {
        // Each group has its own owner, and may be later than the others.
        let latest = Vec::from_iter((0..6).map(|n| format!("(min(timestamp(r:range{n})) > {})", end + 10.0)));
        let query = latest.join(" and ");
        until("the end", TIMEOUT + Duration::from_secs(seconds), || async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            api.number(&query, now()).await
        })
        .await;
    }
    // Steps between the samples show the staleness markers.
    for range in ["[1h]", "[1h:1s]"] {
        let series = async |api: &Api| {
            let data = api
                .query(&format!("{{__name__=~\"r:.*|ALERTS.*\"}}{range}"), end + 5.0)
                .await
                .expect("series");
            BTreeMap::from_iter(list(&data["result"]).map(|s| (s["metric"].to_string(), s["values"].clone())))
        };
        let (got, want) = (series(&ours).await, series(&theirs).await);
        assert!(want.keys().any(|labels| labels.contains("High") && labels.contains("firing")));
        want.iter()
            .for_each(|(labels, samples)| assert_eq!(got.get(labels), Some(samples), "{labels}{range}"));
        assert_eq!(got.len(), want.len());
        println!("{range}: {} series, {} samples", got.len(), got.values().flat_map(list).count());
    }
    for path in ["/api/v1/rules", "/api/v1/alerts"] {
        until(path, Duration::from_secs(30), || async {
            let mut both = [ours.data(path, &[]).await?, theirs.data(path, &[]).await?];
            both.iter_mut().for_each(normalize);
            if both[0] == both[1] { Ok(()) } else { Err(format!("\n{}\n{}", both[0], both[1])) }
        })
        .await;
    }
    report_share(seconds as usize, 600, "seconds of rules beside Prometheus");
}
