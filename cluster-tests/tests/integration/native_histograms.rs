//! Native histograms from a target to a query result and through federation: exposed as native ones, and converted
//! from classic ones.

use std::time::Duration;

use koios_cluster_tests::api::{Api, now};
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Exporter, Node, NodeSpec, free_ports, peers, scratch, until};
use koios_testing::require;

/// A response with a content type and a body.
fn response(content_type: &str, body: &[u8]) -> Behaviour {
    let head =
        format!("HTTP/1.1 200 OK\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n\r\n", body.len());
    Behaviour::Raw([head.as_bytes(), body].concat())
}

/// `MetricFamily` "native" of type histogram: schema 0, four observations below 1, two more below 2.
const FAMILY: &[u8] = &[
    48, // bytes
    0x0a, 6, b'n', b'a', b't', b'i', b'v', b'e', 0x18, 4, // name, type
    0x22, 36, 0x3a, 34, // metric, histogram
    0x08, 6, 0x11, 0, 0, 0, 0, 0, 0, 0x1c, 0x40, // count 6, sum 7
    0x28, 0, 0x62, 4, 0x08, 0, 0x10, 2, // schema 0, span from 0 of 2
    0x6a, 2, 8, 3, 0x38, 0, // buckets +4 -2, zero count
    0x31, 0, 0, 0, 0, 0, 0, 0xf0,
    0x37, // the usual zero threshold, by which Prometheus 2.42 knows a native one
];

const CLASSIC: &str = r#"# TYPE classic histogram
classic_bucket{le="1"} 4 # {id="later"} 0.5 20
classic_bucket{le="2"} 6 # {id="earlier"} 1.5 10
classic_bucket{le="+Inf"} 6
classic_sum 7
classic_count 6
classic_bucket{a="inconsistent",le="1"} 2
classic_count{a="inconsistent"} 1
# EOF
"#;

#[tokio::test]
async fn native_and_converted_histograms_are_queried() {
    let dir = scratch();
    let (node, _targets) = scraping_node(&dir).await;
    let (_, text) =
        node.api().get("/federate", &[("match[]", "classic"), ("match[]", "native")]).await.unwrap();
    assert!(text.starts_with("# TYPE classic histogram\n") && !text.contains("native"), "{text}");
    assert!(text.contains("le=\"1\"} 4 ") && text.contains("le=\"+Inf\"} 6 "), "{text}");
    let api = node.api();
    until_equal(Some(2), async || {
        let series = api.data("/api/v1/query_exemplars", &[("query", "classic")]).await?;
        Ok(series[0]["exemplars"].as_array().map(Vec::len))
    })
    .await;
    let metrics = api.metrics().await.unwrap();
    assert!(metrics.iter().any(|(series, n)| series.contains("inconsistent_histogram") && *n > 0.0));
}

/// A node that answers with the histograms of its targets.
async fn scraping_node(dir: &tempfile::TempDir) -> (Node, [Exporter; 2]) {
    let delimited =
        "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited";
    let native = Exporter::start("native", response(delimited, FAMILY)).await;
    let classic =
        Exporter::start("classic", response("application/openmetrics-text", CLASSIC.as_bytes())).await;
    let config = dir.path().join("prometheus.yml");
    let job = |name: &str, option: &str, e: &Exporter| {
        format!("- {{job_name: {name}, {option}: true, static_configs: [{{targets: ['{}']}}]}}\n", e.addr)
    };
    let jobs = job("native", "scrape_native_histograms", &native)
        + &job("classic", "convert_classic_histograms_to_nhcb", &classic);
    std::fs::write(
        &config,
        format!("global: {{scrape_interval: 1s, scrape_timeout: 1s}}\nscrape_configs:\n{jobs}"),
    )
    .unwrap();
    let node = NodeSpec::new("n0", dir.path()).config(&config).start();
    let api = node.api();
    for (query, want) in [
        ("histogram_count(native)", 6.0),
        ("histogram_sum(native)", 7.0),
        ("histogram_quantile(0.5, native)", 2f64.powf(-0.25)),
        ("histogram_count(classic)", 6.0),
        ("histogram_quantile(0.5, classic)", 0.75),
        ("count({__name__=~\"classic_.+\"}) or vector(0)", 0.0),
    ] {
        let answer = || async {
            let got = api.number(query, now()).await?;
            if (got - want).abs() < 1e-9 {
                Ok(())
            } else {
                Err(format!("{query}: {got}, not {want}\n{}", node.log()))
            }
        };
        until("the histograms", Duration::from_secs(20), answer).await;
    }
    (node, [native, classic])
}

#[tokio::test]
#[ignore = "needs prometheus"]
async fn prometheus_federates_them_as_protobuf() {
    require(&["prometheus"]);
    let root = scratch();
    let (node, _targets) = scraping_node(&root).await;
    let dir = root.path();
    let job = format!(
        "scrape_configs: [{{job_name: above, scrape_interval: 1s, honor_labels: true, metrics_path: /federate, \
         params: {{'match[]': [native, classic, up]}}, static_configs: [{{targets: ['{}']}}]}}]",
        node.spec.http()
    );
    std::fs::write(dir.join("above.yml"), job).unwrap();
    let [port] = free_ports();
    let flags = ["--enable-feature=native-histograms", "--scrape.discovery-reload-interval=100ms"];
    let _above = peers::prometheus_at(port, &dir.join("above"), &dir.join("above.yml"), &flags);
    let api = Api::new(([127, 0, 0, 1], port).into());
    for (query, want) in [
        ("histogram_sum(native)", 7.0),
        ("histogram_fraction(1, 2, native) * histogram_count(native)", 2.0),
        ("histogram_quantile(0.5, classic_bucket)", 0.75),
        ("up{job=\"native\"}", 1.0),
    ] {
        assert_eq!(until(query, Duration::from_secs(30), || api.number(query, now())).await, want, "{query}");
    }
}
