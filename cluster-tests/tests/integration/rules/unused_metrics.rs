//! The report of unused metrics: every way of reading counts, on every node, for its tenant, and after restarts.

use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::store_api_client::{StoreApiClient, matcher};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{scratch, until};
use koios_proto::{prometheus, thanos};
use prost::Message;
use serde_json::json;

use super::api::command;
use super::*;

const PATH: &str = "/api/v1/cluster/unused-metrics";
const NAMES: &str =
    "by_federation by_labels by_pattern by_query by_read by_rule by_store by_template idle idle.2";
const RULES: &str = r#"groups: [{name: g, rules: [{record: "result", expr: by_rule},
  {alert: Never, expr: vector(0) > 1, annotations: {text: '{{ query "sum(by_template)" }}'}}]}]"#;

/// Writes series with a sample every 10 s: three for `idle`, and one for each other name.
async fn push(node: &Node, tenant: &'static str) {
    let now_ms = ms();
    let samples = Vec::from_iter((0..30).map(|n| (now_ms - 290_000 + n * 10_000, n as f64)));
    let names = NAMES.split(' ').map(|name| (name, "0")).chain([("idle", "1"), ("idle", "2")]);
    let all = names.map(|(name, i)| series(&[("__name__", name), ("i", i), ("job", name)], &samples));
    let mut request = Push::v1(all.collect());
    request.headers.push(("X-Scope-OrgID", tenant));
    assert_eq!(request.to(node.spec.http()).await.expect("an answer").status, 204);
}

async fn report(node: &Node, tenant: &str, params: &[(&str, &str)]) -> Result<Value, String> {
    let (_, body) = node.api().request("GET", PATH, params, &[("X-Scope-OrgID", tenant)]).await?;
    serde_json::from_str::<Value>(&body).ok().filter(|answer| answer["status"] == "success").ok_or(body)
}

/// The names in the lists `unused` and `matched`.
async fn lists(node: &Node, tenant: &str, params: &[(&str, &str)]) -> Result<[String; 2], String> {
    let data = report(node, tenant, params).await?["data"].take();
    let names =
        |field| Vec::from_iter(list(&data[field]["metrics"]).filter_map(|m| m["name"].as_str())).join(" ");
    Ok(["unused", "matched"].map(names))
}

async fn read_in_every_way(node: &Node) {
    let api = node.api();
    for (path, name, text) in [
        ("/api/v1/query", "query", "rate(by_query[5m])"),
        ("/api/v1/query", "query", "{__name__=~'by_pat.*', i='7'}"),
        // What the page of cardinalities asks is no use.
        ("/api/v1/query", "query", "count by (job) ({__name__=~'.+'})"),
        ("/api/v1/query", "query", "count by (__name__) ({__name__=~'idle|idle.2'})"),
        ("/api/v1/label/i/values", "match[]", "by_labels"),
        ("/api/v1/series", "match[]", "{job='idle'}"),
        ("/federate", "match[]", "{job='by_federation'}"),
    ] {
        assert_eq!(api.get(path, &[(name, text)]).await.expect("an answer").0, 200, "{text}");
    }
    let equal = |name: &str, value: &str| prometheus::LabelMatcher {
        r#type: 0,
        name: name.into(),
        value: value.into(),
    };
    // A reader outside the cluster may select by its external label.
    let query = prometheus::Query {
        end_timestamp_ms: ms(),
        matchers: vec![equal("job", "by_read"), equal("site", "x")],
        ..Default::default()
    };
    let read = prometheus::ReadRequest { queries: vec![query], ..Default::default() }.encode_to_vec();
    let read = Push { path: "/api/v1/read", ..Push::snappy("application/x-protobuf", &read) };
    assert_eq!(read.to(node.spec.http()).await.expect("an answer").status, 200);
    let matchers = vec![matcher(thanos::label_matcher::Type::Eq, "__name__", "by_store")];
    let request = thanos::SeriesRequest { max_time: i64::MAX, matchers, ..Default::default() };
    StoreApiClient::to(node).await.series(request).await.expect("series");
}

#[tokio::test]
async fn uses_count_on_all_nodes_for_their_tenant_and_outlive_the_node_that_saw_them() {
    let dir = scratch();
    let config = configure(dir.path(), RULES, "scrape_configs: [{job_name: none}]");
    let spec = |name| NodeSpec::new(name, dir.path()).config(&config).arg("--tenants.enabled");
    let first = spec("n0");
    let mut nodes = vec![first.start(), spec("n1").join(&first).start()];
    all_ready(&nodes).await;
    let (own, other) = ("default-tenant", "other");
    for tenant in [own, other] {
        push(&nodes[0], tenant).await;
    }
    read_in_every_way(&nodes[1]).await;
    let want = ["idle idle.2 result", "by_federation by_pattern by_read"];
    until_equal(want, async || lists(&nodes[0], own, &[]).await).await;
    // Only the request to the StoreAPI was for all tenants.
    let of_other = "idle by_federation by_labels by_pattern by_query by_read by_rule by_template idle.2";
    assert_eq!(lists(&nodes[0], other, &[]).await.expect("lists"), [of_other, ""]);
    let ignored =
        lists(&nodes[1], own, &[("ignore_selector[]", "{job=\"by_federation\"}"), ("limit", "2")]).await;
    assert_eq!(ignored.expect("lists"), ["idle by_federation", "by_pattern by_read"]);
    let before = report(&nodes[0], own, &[]).await.expect("a report");
    check_report(&before);
    let (code, text) = command(dir.path(), &format!("cluster unused-metrics --url=http://{}", first.http()));
    let has_row = text.lines().any(|line| line.split_whitespace().take(3).eq(["idle", "3", "0.30"]));
    assert!(
        code == 0 && has_row && text.contains("action: drop") && text.contains("warning: uses are known"),
        "{text}"
    );

    let file = first.dir.join("metric-usage.json");
    until("the record is saved", TIMEOUT, || async {
        std::fs::read_to_string(&file).ok().filter(|text| text.contains("by_store")).ok_or(String::new())
    })
    .await;
    nodes.iter_mut().for_each(Node::kill);
    nodes[0] = first.start();
    until_equal(want, async || lists(&nodes[0], own, &[]).await).await;
    let after = report(&nodes[0], own, &[]).await.expect("a report");
    assert_eq!(after["data"]["watchedSince"], before["data"]["watchedSince"]);

    nodes[0].kill();
    std::fs::write(&file, "damaged").expect("the file");
    nodes[0] = first.start();
    let damaged = until("a report", TIMEOUT, || report(&nodes[0], own, &[])).await;
    assert!(damaged["data"]["watchedSince"].as_str() > before["data"]["watchedSince"].as_str());
}

fn check_report(answer: &Value) {
    let (data, idle) = (&answer["data"], &answer["data"]["unused"]["metrics"][0]);
    assert_eq!(
        (&idle["series"], &idle["jobs"], &idle["lastUsed"]),
        (&json!(3), &json!(["idle"]), &Value::Null)
    );
    assert!((idle["samplesPerSecond"].as_f64().expect("a rate") - 0.3).abs() < 1e-9, "{idle}");
    let bytes_per_sample = idle["bytesPerDay"].as_f64().expect("bytes") / (0.3 * 86_400.0);
    assert!((0.5..4.0).contains(&bytes_per_sample), "{idle}");
    assert_eq!(
        (&data["unused"]["series"], &data["unused"]["metrics"][2]["recorded"]),
        (&json!(5), &json!(true))
    );
    let readers = Vec::from_iter(list(&data["selectors"]).filter_map(|s| s["reader"].as_str()));
    assert_eq!(readers, ["query", "federation", "remote_read"]);
    assert!(
        data["complete"] == false && answer["warnings"][0].to_string().contains("not for 30d"),
        "{answer}"
    );
    let rule: Value = serde_saphyr::from_str(data["relabelConfigs"].as_str().expect("YAML")).expect("YAML");
    let drop = json!({ "source_labels": ["__name__"], "regex": "idle|idle\\.2", "action": "drop" });
    assert_eq!(rule, json!({ "metric_relabel_configs": [drop] }));
}
