//! What credentials and headers give access to: every HTTP route, Thanos' APIs, rules and alerts.

use koios_auth::routes::{GRPC_METHODS, HTTP_ROUTES};
use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::push::{Push, ms, named, series};
use koios_cluster_tests::store_api_client::{StoreApiClient, matcher, shown};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, scratch};
use koios_proto::thanos as pb;
use prost::Message;

use super::{DEFAULT, HEADER, cluster, get, plain_spec, send, store_group, vector, write};

const POLICY: &str = "koios: {security: {access: {anonymous: {roles: [admin], trust_tenant_header: true}, principals: [\
    {name: o, token: token-of-the-first-team, roles: [admin, cluster], tenants: [ochre]}]}}}\n";
const OCHRE: (&str, &str) = ("authorization", "Bearer token-of-the-first-team");

/// Gives each tenant series, rules and an alert that contain its name.
async fn fill(nodes: &[Node]) {
    for (tenant, other, value) in [("ochre", "third", 1), ("violet", "ochre", 2)] {
        let labels = [("__name__", "load"), ("owner", tenant), ("__koios_tenant__", other)];
        write(&nodes[0], tenant, vec![series(&labels, &[(ms(), value.into())])]).await;
        let group = format!(
            "name: g\nrules:\n- {{record: total, expr: sum(load), labels: {{__koios_tenant__: {other}}}}}\n\
             - {{alert: of_{tenant}, expr: sum(load), labels: {{tenant_id: {other}}}, \
             annotations: {{all: '{{{{ query `sum(load)` | first | value }}}}'}}}}"
        );
        assert_eq!(store_group(&nodes[0], tenant, &group).await.status, 202);
        for node in nodes {
            until_equal([format!("{{}} {value}")], async || {
                vector(node, tenant, "sum(total) * sum(ALERTS)").await
            })
            .await;
        }
    }
}

/// A value for a segment of a route.
pub(super) fn example(segment: &str) -> &str {
    match segment {
        "{namespace}" => "team%2Frules",
        "{group}" => "g",
        _ if segment.starts_with("{kind") => "label_values",
        _ if segment.starts_with('{') => "owner",
        _ => segment,
    }
}

/// Calls a gRPC method. Returns its status and the bytes of its response as text.
pub(super) async fn call(
    node: &Node,
    method: &str,
    message: &[u8],
    header: (&str, &str),
) -> (String, String) {
    let client = reqwest::Client::builder().no_proxy().http2_prior_knowledge().build().expect("a client");
    let request = client
        .post(format!("http://127.0.0.1:{}{method}", node.spec.ports[1]))
        .header("content-type", "application/grpc");
    let body = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
    let response = request.header(header.0, header.1).body(body).send().await.expect("an answer");
    let status =
        response.headers().get("grpc-status").map_or("0", |v| v.to_str().expect("a number")).to_owned();
    (status, response.text().await.expect("a body"))
}

async fn check_grpc_methods(node: &Node, all: &pb::SeriesRequest) {
    for header in [OCHRE, ("thanos-tenant", "ochre")] {
        for (method, _) in GRPC_METHODS.iter().filter(|(method, _)| !method.starts_with("/grpc.")) {
            let message = match *method {
                "/thanos.Store/Series" => all.encode_to_vec(),
                "/thanos.Store/LabelValues" => {
                    pb::LabelValuesRequest { label: "tenant_id".into(), end: i64::MAX, ..Default::default() }
                        .encode_to_vec()
                }
                "/thanos.Query/Query" => pb::QueryRequest {
                    query: "load".into(),
                    time_seconds: ms() / 1000 + 1,
                    ..Default::default()
                }
                .encode_to_vec(),
                _ => Vec::new(),
            };
            let (status, body) = call(node, method, &message, header).await;
            assert!(
                !body.contains("violet") && body.contains("ochre") != message.is_empty(),
                "{method}: {status} {body}"
            );
            let is_served = ["Store/", "Query/", "Info/", "Site/", "MetricsService/"]
                .iter()
                .any(|service| method.contains(service));
            assert_eq!(!["7", "16"].contains(&&*status), is_served, "{method}: {status}");
        }
    }
}

#[tokio::test]
async fn no_route_or_method_shows_a_tenant_anything_of_another() {
    let dir = scratch();
    std::fs::write(dir.path().join("secret"), "the secret of the nodes of this test cluster")
        .expect("a secret");
    let nodes = cluster(dir.path(), 1, POLICY, &["--cluster.secret-file=secret"]).await;
    fill(&nodes).await;
    let (node, api, end) = (&nodes[0], nodes[0].api(), ms() / 1000 + 1);
    let (start, end) = ((end - 60).to_string(), end.to_string());
    let params = [
        ("query", "load"),
        ("match[]", "load"),
        // For the rules of both tenants.
        ("match[]", "{tenant_id!=''}"),
        ("label", "owner"),
        ("start", &start),
        ("end", &end),
        ("step", "1"),
        ("stats", "all"),
    ];
    let load = vec![matcher(pb::label_matcher::Type::Eq, "__name__", "load")];
    let all = pb::SeriesRequest { max_time: i64::MAX, matchers: load, ..Default::default() };
    check_grpc_methods(node, &all).await;
    let mut own = 0;
    // In this order, because the last ones delete the tenant's own data.
    for method in ["GET", "POST", "PUT", "DELETE"] {
        for (route, ..) in HTTP_ROUTES.iter().filter(|row| row.1.contains(method)) {
            let path = Vec::from_iter(route.split('/').map(example)).join("/");
            for (header, path) in [(OCHRE, &path), ((HEADER, "ochre"), &path.replace('t', "%74"))] {
                let (status, body) = api.request(method, path, &params, &[header]).await.expect("an answer");
                assert!(!body.contains("violet") && status < 500, "{method} {path}: {status} {body}");
                own += usize::from(header == OCHRE && method == "GET" && body.contains("ochre"));
            }
        }
    }
    assert!(own >= 12, "only {own} routes show the tenant's own data");
    assert!(get(node, "violet", "/config/v1/rules", &[]).await.1.contains("of_violet"));
    assert!(
        api.get("/api/v1/status/tsdb", &[("limit", "99")]).await.expect("an answer").1.contains("violet")
    );
    let left = shown(&StoreApiClient::to(node).await.series(all).await.expect("series").series);
    assert_eq!(
        left,
        [r#"load{exported___koios_tenant__="ochre", owner="violet", replica="0", tenant_id="violet"}"#]
    );
    for (tenant, status) in [("ochre", 200), ("violet", 403), ("ochre|violet", 403), ("../x", 400), ("", 400)]
    {
        let answer = api.request("GET", "/api/v1/labels", &[], &[OCHRE, (HEADER, tenant)]).await;
        assert_eq!(answer.expect("an answer").0, status, "{tenant}");
    }
    assert_eq!(send(node, "ochre|violet", Push::v1(vec![named("x", &[(ms(), 1.0)])])).await.status, 400);
}

#[tokio::test]
async fn rules_use_the_data_of_their_tenant_also_on_a_node_without_tenants() {
    let (dir, alertmanager) = (scratch(), HttpRecorder::start(200, "").await);
    let config = format!(
        "{POLICY}alerting: {{alertmanagers: [{{static_configs: [{{targets: ['{}']}}]}}]}}",
        alertmanager.addr
    );
    std::fs::write(dir.path().join("secret"), "the secret of the nodes of this test cluster")
        .expect("a secret");
    let secret = "--cluster.secret-file=secret";
    let nodes = cluster(dir.path(), 1, &config, &[secret, "--roles=receive,store,query"]).await;
    let plain = plain_spec("plain", dir.path(), &config).arg(secret).join(&nodes[0].spec).start();
    until_equal((), async || nodes[0].api().all_ready(2).await).await;
    fill(&nodes).await;
    for (tenant, own, value) in [("ochre", "third", "1"), ("violet", "ochre", "2")] {
        let sent = async || {
            let requests = alertmanager.requests.lock().clone();
            let mut alerts = requests.iter().flat_map(|(_, r)| {
                serde_json::from_slice::<Vec<serde_json::Value>>(&r.body).expect("alerts")
            });
            let alert = alerts.find(|a| a["labels"]["alertname"] == format!("of_{tenant}")).ok_or("none")?;
            let labels = &alert["labels"];
            Ok([&labels["tenant_id"], &labels["original_tenant_id"], &alert["annotations"]["all"]]
                .map(Clone::clone))
        };
        until_equal([tenant, own, value], sent).await;
    }
    for tenant in [DEFAULT, "third"] {
        assert_eq!(vector(&nodes[0], tenant, "{__name__=~'.+'}").await, Ok(Vec::new()));
        assert!(get(&nodes[0], tenant, "/api/v1/rules", &[]).await.1.contains("\"groups\":[]"));
    }
    for path in ["/api/v1/series", "/api/v1/query", "/api/v1/metadata", "/api/v1/rules", "/federate"] {
        let params = [("query", "load"), ("match[]", "load")];
        let (status, body) = plain.api().get(path, &params).await.expect("an answer");
        assert!(status == 200 && !body.contains("violet"), "{path}: {status} {body}");
        assert_eq!(get(&plain, "violet", path, &params).await.0, 503, "{path}");
    }
    assert_eq!(send(&plain, "violet", Push::v1(vec![named("x", &[(ms(), 1.0)])])).await.status, 503);
    assert_eq!(call(&plain, "/thanos.Store/LabelNames", &[], (HEADER, "violet")).await.0, "14");
    let (status, body) =
        plain.api().request("GET", "/api/v1/labels", &[], &[OCHRE]).await.expect("an answer");
    assert!(status == 403 && body.contains("--tenants.enabled"), "{status} {body}");
    assert_eq!(call(&plain, "/thanos.Store/LabelNames", &[], OCHRE).await.0, "7");
    until_equal(true, async || {
        Ok(nodes[0].api().get("/cluster", &[]).await?.1.contains("--tenants.enabled"))
    })
    .await;
}
