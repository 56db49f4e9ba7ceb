//! OTLP metrics: the SDK for Python, responses, tenants, deltas in a cluster, and bodies that are made to cost much.

use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::push::ms;
use koios_cluster_tests::{Node, NodeSpec, binary, scratch, until};
use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);
const JSON: (&str, &str) = ("content-type", "application/json");
const PROTOBUF: (&str, &str) = ("content-type", "application/x-protobuf");
const METHOD: &str = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export";

#[test]
#[ignore = "needs python3 with the OpenTelemetry SDK"]
fn the_sdk_gives_the_series_of_prometheus_over_http_and_grpc() {
    koios_testing::require(&["python3"]);
    let mut python = Command::new("python3");
    python.arg(crate::tidy::root().join("cluster-tests/scripts/otlp.py")).env_remove("PROMETHEUS");
    let output =
        python.arg(binary::koios()).arg(koios_testing::data("otlp-series.json.gz")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

fn spec(name: &str, dir: &Path, config: &str) -> NodeSpec {
    std::fs::write(dir.join("config.yml"), format!("scrape_configs: [{{job_name: none}}]\n{config}"))
        .unwrap();
    NodeSpec::new(name, dir).config(&dir.join("config.yml"))
}

/// A request with one counter, which has a data point at each of these times.
fn counter(temporality: u8, times_ms: &[i64]) -> Vec<u8> {
    let points =
        Vec::from_iter(times_ms.iter().map(|t| json!({ "timeUnixNano": format!("{t}000000"), "asInt": 2 })));
    let sum = json!({ "aggregationTemporality": temporality, "isMonotonic": true, "dataPoints": points });
    json!({ "resourceMetrics": [{ "scopeMetrics": [{ "metrics": [{ "name": "a.b", "sum": sum }] }] }] })
        .to_string()
        .into()
}

async fn post(node: &Node, path: &str, headers: &[(&str, &str)], body: Vec<u8>) -> (u16, String) {
    let request = reqwest::Client::builder()
        .no_proxy()
        .build()
        .unwrap()
        .post(format!("http://{}{path}", node.spec.http()));
    let response = headers
        .iter()
        .fold(request, |r, (name, value)| r.header(*name, *value))
        .body(body)
        .send()
        .await
        .unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

/// Returns the gRPC status with its message.
async fn call(node: &Node, headers: &[(&str, &str)], message: &[u8]) -> String {
    let client = reqwest::Client::builder().no_proxy().http2_prior_knowledge().build().unwrap();
    let request = client.post(format!("http://127.0.0.1:{}{METHOD}", node.spec.ports[1]));
    let request =
        headers.iter().fold(request.header("content-type", "application/grpc"), |r, (n, v)| r.header(*n, *v));
    let is_compressed = headers.iter().any(|(name, _)| *name == "grpc-encoding");
    let body = [&[u8::from(is_compressed)][..], &(message.len() as u32).to_be_bytes(), message].concat();
    let status = tonic::Status::from_header_map(request.body(body).send().await.unwrap().headers());
    status.map_or("0".to_owned(), |status| format!("{} {}", status.code() as i32, status.message()))
}

/// `content` inside messages with these field numbers, the outermost first.
fn inside(numbers: &[u32], content: Vec<u8>) -> Vec<u8> {
    numbers.iter().rev().fold(content, |inner, number| {
        let mut outer = Vec::new();
        encode_key(*number, WireType::LengthDelimited, &mut outer);
        encode_varint(inner.len() as u64, &mut outer);
        [outer, inner].concat()
    })
}

/// A request in protobuf with the gauge `g`.
fn gauge(t_ms: i64) -> Vec<u8> {
    let point = [&[0x19][..], &(t_ms as u64 * 1_000_000).to_le_bytes()].concat();
    inside(&[1, 2, 2], [inside(&[1], b"g".to_vec()), inside(&[5, 1], point)].concat())
}

#[tokio::test]
async fn without_tenants_grpc_refuses_a_second_tenant() {
    let dir = scratch();
    let node = spec("n", dir.path(), "").start();
    node.ready().await;
    assert_eq!(call(&node, &[("x-scope-orgid", "a")], &gauge(ms())).await, "0");
    let refusal = call(&node, &[("x-scope-orgid", "b")], &gauge(ms())).await;
    assert!(refusal.starts_with("14 ") && refusal.contains("--tenants.enabled"), "{refusal}");
}

#[tokio::test]
async fn responses_say_what_is_stored_and_tenants_stay_apart() {
    let (dir, t) = (scratch(), ms() - 1000);
    std::fs::write(
        dir.path().join("limits.yml"),
        "overrides: {slow: {ingestion_rate: 1, ingestion_burst_size: 2}}",
    )
    .unwrap();
    let node =
        spec("n", dir.path(), "").arg("--tenants.enabled").arg("--tenants.limits-file=limits.yml").start();
    let off = spec("off", dir.path(), "").arg("--web.enable-remote-write-receiver=false").start();
    node.ready().await;
    for (at, path) in
        (0..).zip(["/v1/metrics", "/api/v1/otlp/v1/metrics", "/api/v1/otlp", "/otlp/v1/metrics"])
    {
        let headers = [
            ("content-type", "Application/JSON; charset=utf-8"),
            ("content-encoding", "zstd"),
            ("x-scope-orgid", "a"),
        ];
        let body = zstd::encode_all(&*counter(2, &[t + at]), 1).unwrap();
        assert_eq!(post(&node, path, &headers, body).await, (200, "{}".to_owned()));
    }
    assert_eq!(
        [call(&node, &[("x-scope-orgid", "b")], &gauge(t)).await, call(&node, &[], &gauge(t + 1)).await],
        ["0", "0"]
    );
    for (tenant, want) in
        [("a", r#"["a_b","a_b_total"]"#), ("b", r#"["g"]"#), ("default-tenant", r#"["g"]"#), ("c", "[]")]
    {
        let names = node
            .api()
            .request("GET", "/api/v1/label/__name__/values", &[], &[("x-scope-orgid", tenant)])
            .await;
        assert!(names.as_ref().unwrap().1.contains(want), "{tenant}: {names:?}");
    }
    let (status, body) =
        post(&node, "/v1/metrics", &[JSON], counter(2, &[t, t - 3 * 86_400_000, t + 86_400_000])).await;
    let partial = serde_json::from_str::<Value>(&body).unwrap()["partialSuccess"].take();
    assert_eq!((status, &partial["rejectedDataPoints"]), (200, &json!("2")), "{body}");
    assert!(body.contains("too far in the future") && body.contains("too old sample"), "{body}");
    assert!(
        node.api()
            .get("/api/v1/metadata", &[])
            .await
            .unwrap()
            .1
            .contains(r#""a_b_total":[{"type":"counter""#)
    );
    let slow = [JSON, ("x-scope-orgid", "slow")];
    for (headers, body, status, why) in [
        (&[JSON][..], counter(1, &[t]), 400, "otlp-deltatocumulative"),
        (&[PROTOBUF], counter(2, &[t]), 400, "Check Content-Type"),
        (&[("content-type", "text/plain")], Vec::new(), 415, "application/json"),
        (&[JSON, ("content-encoding", "br")], Vec::new(), 415, "gzip"),
        (&[JSON, ("content-encoding", "gzip")], counter(2, &[t]), 400, "not valid gzip"),
        (&slow, counter(2, &[t, t + 1, t + 2]), 413, "ingestion_burst_size"),
    ] {
        let got = post(&node, "/v1/metrics", headers, body).await;
        assert!(got.0 == status && got.1.contains(why), "{why}: {got:?}");
    }
    until("the rate limit", TIMEOUT, || async {
        let got = post(&node, "/v1/metrics", &slow, counter(2, &[t, t + 1])).await;
        if got.0 == 429 { Ok(()) } else { Err(got.1) }
    })
    .await;
    off.ready().await;
    assert_eq!(post(&off, "/v1/metrics", &[JSON], counter(2, &[t])).await.0, 404);
    assert!(call(&off, &[], &gauge(t)).await.starts_with("12 the OTLP receiver is off"));
}

#[tokio::test]
async fn deltas_add_up_whichever_node_gets_them_and_whichever_dies() {
    let (dir, start) = (scratch(), ms() - 100_000);
    let feature = "--enable-feature=otlp-deltatocumulative";
    let first = spec("n0", dir.path(), "otlp: {translation_strategy: NoTranslation}").arg(feature);
    // These have no file, so they translate as the first one does.
    let others = ["n1", "n2"].map(|name| NodeSpec::new(name, dir.path()).arg(feature).join(&first));
    let mut nodes = Vec::from_iter([&first].into_iter().chain(&others).map(NodeSpec::start));
    all_ready(&nodes).await;
    let mut sent = 0;
    for away in [None, Some(0), Some(1), Some(2)] {
        away.into_iter().for_each(|n: usize| nodes[n].kill());
        for node in (0..3).filter(|n| Some(*n) != away).map(|n| &nodes[n]) {
            sent += 1;
            // Senders repeat a request whose response is lost.
            for _ in 0..2 {
                until("the delta is stored", TIMEOUT, || async {
                    let got = post(node, "/v1/metrics", &[JSON], counter(1, &[start + sent * 1000])).await;
                    assert!([200, 503].contains(&got.0), "{got:?}");
                    if got.1 == "{}" { Ok(()) } else { Err(got.1) }
                })
                .await;
            }
        }
        away.into_iter().for_each(|n| nodes[n] = nodes[n].spec.start());
        all_ready(&nodes).await;
    }
    let stored =
        until("the totals", TIMEOUT, || async { nodes[0].api().query(r#"{"a.b"}[10m]"#, now()).await }).await;
    // Where a total is in doubt, it begins again after a zero.
    let totals = [vec![0], values(&stored)].concat();
    let steps = totals.windows(2).filter(|two| two[1] > 0).map(|two| two[1] - two[0]);
    assert_eq!(Vec::from_iter(steps), vec![2; sent as usize], "{totals:?}");
    let late = post(&nodes[1], "/v1/metrics", &[JSON], counter(1, &[start])).await;
    assert!(late.0 == 400 && late.1.contains("a later delta"), "{late:?}");
}

fn values(data: &Value) -> Vec<i64> {
    let samples = data["result"][0]["values"].as_array().unwrap();
    samples.iter().map(|sample| sample[1].as_str().unwrap().parse().unwrap()).collect()
}

#[tokio::test]
async fn after_a_kill_a_total_goes_on_or_shows_a_reset_and_refused_deltas_never_count() {
    let (dir, t) = (scratch(), ms() - 1000);
    std::fs::write(dir.path().join("limits.yml"), "limits: {ingestion_rate: 1000, ingestion_burst_size: 9}")
        .unwrap();
    std::fs::write(dir.path().join("relabel.yml"), "[{target_label: site, replacement: eu}]").unwrap();
    let spec =
        spec("n", dir.path(), "").arg("--enable-feature=otlp-deltatocumulative").arg("--tenants.enabled");
    let spec = spec.arg("--tenants.limits-file=limits.yml").arg("--receive.relabel-config-file=relabel.yml");
    let (mut node, headers) = (spec.start(), [JSON, ("x-scope-orgid", "a")]);
    for times in [[t - 2_000_100, t - 2_000_000], [t - 300, t - 200], [t - 200, t - 100]] {
        node.kill();
        node = spec.start();
        node.ready().await;
        until("the deltas are stored", TIMEOUT, || async {
            let got = post(&node, "/v1/metrics", &headers, counter(1, &times)).await;
            if got.1 == "{}" { Ok(()) } else { Err(got.1) }
        })
        .await;
    }
    for (times, status) in [(Vec::from_iter(t - 20..t), 413), (vec![t], 200), (vec![t, t], 400)] {
        let got = post(&node, "/v1/metrics", &headers, counter(1, &times)).await;
        assert_eq!(got.0, status, "{got:?}");
    }
    let (_, body) = node
        .api()
        .request("GET", "/api/v1/query", &[("query", "a_b_total[1h]")], &headers[1..])
        .await
        .unwrap();
    assert_eq!(values(&serde_json::from_str::<Value>(&body).unwrap()["data"]), [2, 4, 0, 2, 4, 6, 8]);
    let (_, metrics) = node.api().get("/metrics", &[]).await.unwrap();
    for drops in [r#"reason="refused_request"} 20"#, r#"reason="conflicting_delta"} 1"#] {
        assert!(metrics.contains(drops), "{drops}: {metrics}");
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn bodies_that_cost_much_are_refused_with_little_memory() {
    let dir = scratch();
    let node = spec("n", dir.path(), "").start();
    node.ready().await;
    assert_eq!(post(&node, "/v1/metrics", &[PROTOBUF], gauge(ms())).await.0, 200);
    node.leave_memory(256 << 20);
    let before = node.peak_memory();
    let zstd = |bytes: Vec<u8>| ("zstd", zstd::encode_all(&*bytes, 1).unwrap());
    for ((encoding, body), status, code, why) in [
        (("gzip", gzip(&[0; 1 << 20]).repeat(1024)), 413, "8", "after decompression"),
        (("zstd", zstd(vec![0; 1 << 20]).1.repeat(10_000)), 413, "8", "after decompression"),
        (zstd(inside(&[1, 2, 2, 10], b"\x0a\x00".repeat(3_000_000))), 413, "8", "bytes in memory"),
        (
            zstd(inside(&[1, 2, 2, 5, 1], inside(&[7, 1], b"k".to_vec()).repeat(1_000_000))),
            400,
            "3",
            "10000 attributes",
        ),
        (zstd(inside(&[1, 1, 1, 2], inside(&[5, 1].repeat(2000), Vec::new()))), 400, "3", "nested"),
        (zstd(gauge(ms() + 86_400_000)), 400, "3", "too far in the future"),
    ] {
        let by_grpc = call(&node, &[("grpc-encoding", encoding)], &body).await;
        assert!(by_grpc.starts_with(code) && by_grpc.contains(why), "{why}: {by_grpc}");
        let got = post(&node, "/v1/metrics", &[PROTOBUF, ("content-encoding", encoding)], body).await;
        assert!(got.0 == status && got.1.contains(why), "{why}: {got:?}");
    }
    let grown = node.peak_memory() - before;
    assert!(grown < 128 << 20, "{grown} bytes");
    assert_eq!(post(&node, "/v1/metrics", &[PROTOBUF], gauge(ms())).await.0, 200);
}
