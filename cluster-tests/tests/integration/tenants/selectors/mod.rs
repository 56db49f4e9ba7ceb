//! Access by label: no route and no gRPC method shows a name, a value or a count of a hidden series.

mod data;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use koios_auth::routes::{GRPC_METHODS, HTTP_ROUTES};
use koios_cluster_tests::push::{Push, V1, ms, series};
use koios_cluster_tests::store_api_client::matcher;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, binary, scratch};
use koios_proto::{prometheus, thanos as pb};
use prost::Message;
use serde_json::Value;

use super::access::{call, example};
use super::{DEFAULT, HEADER, cluster, write};
use data::{HEAD_SERIES, HIDDEN_VALUE, Teams};

const TEAM: &str = "Bearer token-of-one-team";
/// The anonymous client is an administrator.
const ADMIN: &str = "";

/// These must show the visible team, so that an empty answer does not pass.
const WITH_DATA: &str = "alerts backtest label/owner/values labels metadata query query_exemplars query_range rules scrape_pools \
    search/label_values series status/tsdb targets targets/metadata /federate /targets";

fn has_hidden(text: &str) -> bool {
    text.contains("violet") || text.contains(&HIDDEN_VALUE.to_string())
}

async fn data(node: &Node, who: &str, path: &str, params: &[(&str, &str)]) -> Value {
    let (status, body) = node
        .api()
        .request("GET", &format!("/api/v1/{path}"), params, &[("authorization", who)])
        .await
        .unwrap();
    assert_eq!(status, 200, "{path} {params:?}: {body}");
    serde_json::from_str::<Value>(&body).unwrap()["data"].take()
}

/// Removes what depends on the time of the request, and on which node was the fastest.
fn remove_changing(value: &mut Value) {
    const FIELDS: &str = "timings sources cache fallbacks peakSamples minTime maxTime evaluationTime lastEvaluation \
        lastScrape lastScrapeDuration scrapers health lastError";
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !FIELDS.split(' ').any(|field| field == name));
            fields.values_mut().for_each(remove_changing);
        }
        Value::Array(all) => all.iter_mut().for_each(remove_changing),
        _ => {}
    }
}

/// Sends every method of every route. Returns the data of the JSON answers.
async fn check_routes(teams: &Teams, who: &str) -> BTreeMap<String, Value> {
    let (api, start, end) = (
        teams.nodes[0].api(),
        (teams.time / 3600 * 3600 - 86_400).to_string(),
        (teams.time + 30).to_string(),
    );
    let (mut with_data, mut answers) = (BTreeSet::new(), BTreeMap::new());
    let params = [
        ("query", "load{n=~'.'}"),
        ("match[]", "{n='0'}"),
        ("label", "owner"),
        ("start", &start),
        ("end", &end),
        ("time", &end),
        ("step", "1800"),
        ("stats", "all"),
        ("limit", "999"),
    ];
    for (route, methods, rule) in HTTP_ROUTES {
        let path = Vec::from_iter(route.split('/').map(example)).join("/");
        let name = path.trim_start_matches("/api/v1/");
        // Rules are filtered by their own labels.
        let params = Vec::from_iter(params.into_iter().filter(|pair| (name, pair.0) != ("rules", "match[]")));
        if WITH_DATA.split(' ').any(|listed| listed == name) {
            // This also fills the caches.
            assert!(has_hidden(&api.get(&path, &params).await.unwrap().1), "{path} has nothing to hide");
        }
        for method in methods.split(' ') {
            let (status, body) =
                api.request(method, &path, &params, &[("authorization", who)]).await.unwrap();
            assert!(!has_hidden(&body) && status < 500, "{who} {method} {path}: {status} {body}");
            assert!(rule.only_reads() || status == 403, "{method} {path}: {status}");
            with_data.extend(body.contains("ochre").then(|| name.to_owned()));
            if let Ok(mut answer) = serde_json::from_str::<Value>(&body) {
                remove_changing(&mut answer);
                answers.insert(format!("{method} {path}"), answer["data"].take());
            }
        }
    }
    assert!(WITH_DATA.split(' ').all(|name| with_data.contains(name)), "{who} sees only {with_data:?}");
    answers
}

/// A request for everything. It is empty for the methods that are expected to show no series.
fn grpc_message(method: &str, time: i64) -> Vec<u8> {
    let (query, matchers) = ("load".to_owned(), vec![matcher(pb::label_matcher::Type::Neq, "__name__", "")]);
    match method {
        "/thanos.Store/Series" => {
            pb::SeriesRequest { max_time: i64::MAX, matchers, ..Default::default() }.encode_to_vec()
        }
        "/thanos.Store/LabelNames" => {
            pb::LabelNamesRequest { end: i64::MAX, ..Default::default() }.encode_to_vec()
        }
        "/thanos.Store/LabelValues" => {
            pb::LabelValuesRequest { label: "team".into(), end: i64::MAX, ..Default::default() }
                .encode_to_vec()
        }
        "/thanos.Query/Query" => {
            pb::QueryRequest { query, time_seconds: time, ..Default::default() }.encode_to_vec()
        }
        "/thanos.Query/QueryRange" => pb::QueryRangeRequest {
            query,
            start_time_seconds: time - 86_400,
            end_time_seconds: time,
            interval_seconds: 1800,
            ..Default::default()
        }
        .encode_to_vec(),
        _ => Vec::new(),
    }
}

async fn check_grpc_methods(teams: &Teams, who: &str) {
    for (method, _) in GRPC_METHODS.iter().filter(|(method, _)| !method.starts_with("/grpc.")) {
        let message = grpc_message(method, teams.time);
        let ask = async |who| call(&teams.nodes[1], method, &message, ("authorization", who)).await;
        let (status, body) = ask(who).await;
        assert!(
            !has_hidden(&body) && body.contains("ochre") != message.is_empty(),
            "{method}: {status} {body}"
        );
        if message.is_empty() && *method != "/thanos.info.Info/Info" {
            assert!(["7", "16"].contains(&&*status), "{method} is not refused: {status}");
        } else {
            assert!(status == "0" && has_hidden(&ask(ADMIN).await.1), "{method}: {status}");
            assert!(
                !has_hidden(&ask("Bearer token-of-one-site").await.1),
                "{method}: the external label counts"
            );
        }
    }
}

async fn check_remote_read_and_export(teams: &Teams, who: &str, dir: &Path) {
    let url = format!("http://{}", teams.nodes[2].spec.http());
    let matchers =
        vec![prometheus::LabelMatcher { r#type: 0, name: "__name__".into(), value: "load".into() }];
    let queries = vec![prometheus::Query { end_timestamp_ms: ms(), matchers, ..Default::default() }];
    let body =
        Push::snappy(V1, &prometheus::ReadRequest { queries, ..Default::default() }.encode_to_vec()).body;
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let answer =
        client.post(format!("{url}/api/v1/read")).header("authorization", who).body(body).send().await;
    let read = snap::raw::Decoder::new().decompress_vec(&answer.unwrap().bytes().await.unwrap()).unwrap();
    std::fs::write(dir.join("login.yml"), who.replace("Bearer", "bearer_token:")).unwrap();
    let mut export = Command::new(binary::koios());
    export
        .args(["export", "--url", &url, "--http.config.file=login.yml"])
        .arg(format!("--start={}", teams.time - 86_400));
    export.current_dir(dir).env("NO_PROXY", "*");
    // The targets of the nodes run on this thread.
    let exported = tokio::task::spawn_blocking(move || export.output()).await.unwrap().unwrap();
    assert!(exported.status.success(), "{}", String::from_utf8_lossy(&exported.stderr));
    for bytes in [read, [exported.stdout, exported.stderr].concat()] {
        let text = String::from_utf8_lossy(&bytes);
        assert!(
            !has_hidden(&text) && ["head", "block", "endpoint"].iter().all(|place| text.contains(place)),
            "{text}"
        );
    }
}

/// Compares queries with those of an administrator who writes the selectors out.
async fn check_queries(teams: &Teams, who: &str, selectors: &[&str]) {
    let (node, start, end) = (&teams.nodes[0], (teams.time - 86_400).to_string(), teams.time.to_string());
    let ask = async |who, query: &str| {
        data(
            node,
            who,
            "query_range",
            &[("query", query), ("start", &start), ("end", &end), ("step", "1800"), ("stats", "all")],
        )
        .await
    };
    // Without the endpoint, parts are evaluated on the nodes with the series.
    for (outer, inner) in [
        ("count by (place)", "load{zone='',@}"),
        ("sum by (place)", "count_over_time(load{zone='',@}[1h])"),
        ("sum by (place)", "count_over_time(load{@}[1h])"),
        ("", "load{zone='',@}"),
        ("count", "load{team='violet',@}"),
        ("count", "{__name__='load',owner=~'v.*|',@}"),
    ] {
        let query = format!("{outer}({})", inner.replace('@', ""));
        let written =
            Vec::from_iter(selectors.iter().map(|selector| inner.replace('@', selector))).join(" or ");
        let (all, want) = (ask(ADMIN, &query).await, ask(ADMIN, &format!("{outer}({written})")).await);
        assert_ne!(all["result"], want["result"], "{query}");
        assert_eq!(ask(who, &query).await["result"], want["result"], "{who} {query}");
    }
    let query = "count(load{zone='', place='head'})";
    let want = ask(who, query).await["result"].take();
    for who in [ADMIN, who] {
        until_equal(true, async || Ok(ask(who, query).await["stats"]["cache"]["cachedSteps"] != 0)).await;
        assert_eq!(ask(who, query).await["result"] == want, who != ADMIN);
    }
    until_equal(true, async || {
        let answer = data(node, who, "query", &[("query", query), ("time", &end), ("stats", "all")]).await;
        assert_eq!(answer["result"][0]["value"], want[0]["values"][0]);
        Ok(answer["stats"]["sources"].to_string().contains("pushdown"))
    })
    .await;
    let failing = [("query", "vector(1) + on () load{n='0', place=~'head|endpoint'}")];
    let (status, body) =
        node.api().request("GET", "/api/v1/query", &failing, &[("authorization", who)]).await.unwrap();
    assert!(status == 422 && body.contains("ochre") && !has_hidden(&body), "{status} {body}");
}

#[tokio::test]
async fn no_route_or_method_shows_anything_of_a_hidden_series() {
    let dir = scratch();
    let teams = Teams::start(dir.path()).await;
    for (who, selectors) in [
        (TEAM, &["team='ochre'"][..]),
        ("Bearer token-of-all-others", &["team!='violet'"]),
        (&teams.member, &["team='ochre', n!~'.*[13579]'", "owner='ochre', n=~'1.*'"]),
    ] {
        check_routes(&teams, who).await;
        check_grpc_methods(&teams, who).await;
        check_remote_read_and_export(&teams, who, dir.path()).await;
        check_queries(&teams, who, selectors).await;
    }
    let node = &teams.nodes[0];
    let alerts = data(node, TEAM, "alerts", &[]).await;
    assert_eq!(alerts["alerts"][0]["annotations"], serde_json::json!({"own": "of ochre"}));
    let statistics = data(node, TEAM, "status/tsdb", &[]).await;
    assert_eq!(statistics["seriesCountByMetricName"][0]["value"], HEAD_SERIES + 4);
    // No number in any answer depends on how many series are hidden. A loaded machine can change an answer too, but not
    // every time.
    let mut changed = Vec::new();
    for round in 0..5 {
        let before = check_routes(&teams, TEAM).await;
        data::push(node, &data::of_team("violet", &format!("round {round}"), 20), teams.time).await;
        changed = Vec::from_iter(
            check_routes(&teams, TEAM).await.into_iter().filter(|(route, now)| before[route] != *now),
        );
        if changed.is_empty() {
            break;
        }
    }
    assert_eq!(changed, []);
}

#[tokio::test]
async fn selectors_hold_only_for_the_tenants_of_their_entry() {
    let entries = [
        "tenants: [a], selectors: ['{n=\"1\"}']",
        "tenants: [b]",
        "selectors: ['{n=\"2\"}']",
        "trust_tenant_header: true, selectors: ['{n=\"3\"}']",
    ];
    let entries = entries
        .map(|fields| format!("{{name: t, token: token-of-one-team, roles: [read], {fields}}}"))
        .join(", ");
    let policy = format!(
        "koios: {{security: {{access: {{anonymous: {{roles: [admin], trust_tenant_header: true}}, principals: [{entries}]}}}}}}"
    );
    let dir = scratch();
    std::fs::write(dir.path().join("secret"), "the secret of the nodes of this test cluster").unwrap();
    let nodes = cluster(dir.path(), 1, &policy, &["--cluster.secret-file=secret"]).await;
    for tenant in ["a", "b", "c", DEFAULT] {
        let one = |n| {
            series(&[("__name__", "load"), ("n", n), ("team", &format!("{tenant:.1}{n}"))], &[(ms(), 1.0)])
        };
        write(&nodes[0], tenant, ["1", "2", "3"].map(one).into()).await;
    }
    let api = nodes[0].api();
    for (tenants, want) in [
        ("a", "a1a3"),
        ("b", "b1b2b3"),
        ("c", "c3"),
        (DEFAULT, "d2d3"),
        ("a|b|c|default-tenant", "a1a3b1b2b3c3d2d3"),
    ] {
        let headers = [("authorization", TEAM), (HEADER, tenants)];
        let (_, body) = api.request("GET", "/api/v1/query", &[("query", "load")], &headers).await.unwrap();
        let answer: Value = serde_json::from_str(&body).unwrap();
        let seen =
            answer["data"]["result"].as_array().unwrap().iter().filter_map(|s| s["metric"]["team"].as_str());
        assert_eq!(String::from_iter(BTreeSet::from_iter(seen)), want);
    }
    let method = "/thanos.Store/LabelValues";
    let (_, values) = call(&nodes[0], method, &grpc_message(method, 0), ("authorization", TEAM)).await;
    assert!(values.replace(char::is_control, "").ends_with("a1a3b1b2b3d2d3"), "{values:?}");
    for path in ["/api/v1/status/config", "/api/v1/cluster/unused-metrics", "/config/v1/rules", "/metrics"] {
        assert_eq!(api.request("GET", path, &[], &[("authorization", TEAM)]).await.unwrap().0, 403, "{path}");
    }
}
