//! Traces, the ids of requests, and the log of real nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::peers::{self, S3_SECRET, s3_yaml};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, scratch, until};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;

use crate::slow_store::{end, upload};

const TIMEOUT: Duration = Duration::from_secs(60);
const TRACE_ID: u128 = 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736;
const CALLER_ID: u64 = 0xf0_67aa_0ba9_02b7;

/// The spans that a collector has accepted, each with its node.
fn spans(collector: &HttpRecorder) -> Vec<(String, Span)> {
    let mut all = Vec::new();
    for (_, request) in collector.requests.lock().iter().filter(|(status, _)| *status == 200) {
        for sent in ExportTraceServiceRequest::decode(&*request.body).unwrap().resource_spans {
            let node = sent.resource.unwrap().attributes.into_iter().find(|a| a.key == "service.instance.id");
            let Some(Value::StringValue(node)) = node.unwrap().value.unwrap().value else {
                panic!("no node")
            };
            all.extend(
                sent.scope_spans.into_iter().flat_map(|scope| scope.spans).map(|span| (node.clone(), span)),
            );
        }
    }
    all
}

/// Node and name of a span and of its ancestors, from the top; `None` if they do not lead to the caller's span.
fn ancestry(all: &[(String, Span)], (node, span): &(String, Span)) -> Option<String> {
    let own = format!("{node}: {}", span.name);
    if span.parent_span_id == CALLER_ID.to_be_bytes() {
        return Some(own);
    }
    let parent = all.iter().find(|(_, other)| other.span_id == span.parent_span_id)?;
    Some(format!("{} > {own}", ancestry(all, parent)?))
}

/// Sends a query, and returns the id of the request and that of its trace.
async fn query(node: &Node, query: &str, time: f64, headers: &[(&str, &str)]) -> [Option<String>; 2] {
    let url = format!("http://{}/api/v1/query?query={query}&time={time}", node.spec.http());
    let request = reqwest::Client::builder().no_proxy().build().unwrap().get(url);
    let response =
        headers.iter().fold(request, |r, (name, value)| r.header(*name, *value)).send().await.unwrap();
    ["x-request-id", "x-thanos-trace-id"]
        .map(|name| Some(response.headers().get(name)?.to_str().ok()?.to_owned()))
}

#[tokio::test]
#[ignore = "needs moto_server"]
async fn one_trace_leads_from_the_caller_through_another_node_to_the_bucket() {
    let (dir, store, collector) = (scratch(), peers::s3().await, HttpRecorder::start(200, "").await);
    upload(dir.path(), &s3_yaml(store.port, ""), 1, 3).await;
    let config = format!(
        "scrape_configs: [{{job_name: none}}]\ntracing: {{endpoint: '{}', client_type: http, insecure: true}}",
        collector.addr
    );
    std::fs::write(dir.path().join("config.yml"), config).unwrap();
    let bucket = format!("--objstore.config={}", s3_yaml(store.port, ""));
    let asked = NodeSpec::new("asked", dir.path())
        .config(&dir.path().join("config.yml"))
        .arg("--roles=query")
        .arg(&bucket);
    // It has no file, so it sends traces as the other one does.
    let holder = NodeSpec::new("holder", dir.path()).arg(&bucket).join(&asked);
    let nodes = [asked, holder].map(|spec| spec.start_with(&[(S3_SECRET.0, S3_SECRET.1.to_owned())]));
    all_ready(&nodes).await;
    let parent = format!("00-{TRACE_ID:032x}-{CALLER_ID:016x}-01");
    let ids = query(
        &nodes[0],
        "sum_over_time(load[1h])",
        end(1),
        &[("traceparent", &parent), ("x-request-id", "mine")],
    )
    .await;
    assert_eq!(ids, [Some("mine".to_owned()), Some(format!("{TRACE_ID:032x}"))]);
    let want = "asked: GET /api/v1/query > asked: query > asked: fragment > holder: koios.peer.v1.Peer/Select > \
                holder: fetch from block > holder: bucket get range";
    until("the whole trace", TIMEOUT, || async {
        let all = spans(&collector);
        let paths = BTreeSet::from_iter(all.iter().map(|span| ancestry(&all, span).unwrap_or_default()));
        if paths.contains(want) && !paths.contains("") { Ok(()) } else { Err(format!("{paths:#?}")) }
    })
    .await;
    for (_, span) in spans(&collector) {
        assert_eq!(span.trace_id, TRACE_ID.to_be_bytes(), "nothing else is sampled: {span:?}");
        assert_eq!(span.name.contains('/'), format!("{span:?}").contains("\"mine\""), "{span:?}");
    }
}

#[tokio::test]
async fn traces_and_the_level_of_the_log_change_while_a_node_runs() {
    let (dir, collector) = (scratch(), HttpRecorder::start(503, "").await);
    let (config, flag_file) = (dir.path().join("config.yml"), dir.path().join("tracing.yml"));
    std::fs::write(&config, "koios: {node: {log_level: warn}}").unwrap();
    std::fs::write(&flag_file, "type: JAEGER").unwrap();
    let flags = [
        "--web.enable-lifecycle",
        "--tracing.config-file=tracing.yml",
        "--query-frontend.log-queries-longer-than=-1s",
    ];
    let node = flags.into_iter().fold(NodeSpec::new("n", dir.path()).config(&config), NodeSpec::arg).start();
    node.ready().await;
    let (api, forced) = (node.api(), [("x-thanos-force-tracing", "1")]);
    let [quiet_id, trace] = query(&node, "1", 0.0, &forced).await;
    assert_eq!(trace, None);
    assert!(node.log().contains("only by OTLP") && !node.log().contains("level=info"), "{}", node.log());

    assert_eq!(api.post_form("/-/log-level", "level=loud").await.unwrap().0, 400);
    assert_eq!(api.post_form("/-/log-level", "level=INFO").await.unwrap(), (200, "info\n".to_owned()));
    let [id, _] = query(&node, "2", 0.0, &[]).await;
    assert_ne!(id, quiet_id);
    until_equal(true, async || Ok(node.log().contains(&format!("request_id={}", id.as_deref().unwrap()))))
        .await;

    let otlp = format!(
        "{{client_type: http, endpoint: '{}', insecure: true, sampler_type: neversample}}",
        collector.addr
    );
    std::fs::write(&flag_file, format!("type: OTLP\nconfig: {otlp}")).unwrap();
    node.signal("-HUP");
    until_equal("warn\n", async || Ok(api.get("/-/log-level", &[]).await?.1)).await;
    assert_eq!(query(&node, "3", 0.0, &[]).await[1], None);
    assert!(query(&node, "4", 0.0, &forced).await[1].is_some());
    until_equal(true, async || Ok(node.log().contains("the collector answers 503"))).await;
    collector.response.lock().0 = 200;
    let names = async || Ok(Vec::from_iter(spans(&collector).into_iter().map(|(_, span)| span.name)));
    until_equal(["query", "GET /api/v1/query"], names).await;
}

#[tokio::test]
async fn each_flag_without_effect_gets_one_line() {
    let dir = scratch();
    std::fs::write(dir.path().join("config.yml"), "storage: {tsdb: {retention: {time: 1d}}}").unwrap();
    let unused = [
        "--tenants.max=3",
        "--rules.max-concurrent-evals=2",
        "--storage.tsdb.retention.time=2d",
        "--web.read-timeout=1m",
    ];
    let spec =
        NodeSpec::new("n", dir.path()).config(&dir.path().join("config.yml")).arg("--web.read-timeout=2m");
    let node = unused.into_iter().fold(spec, NodeSpec::arg).start();
    node.ready().await;
    let log = node.log();
    let counts =
        unused.map(|flag| log.matches(&format!("{} has no effect", flag.split('=').next().unwrap())).count());
    assert_eq!((counts, log.matches("has no effect").count()), ([1; 4], 4), "{log}");
}
