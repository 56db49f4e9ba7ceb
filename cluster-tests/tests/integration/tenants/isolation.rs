//! One tenant cannot use the roles or the room of another, and its limits hold on every way.

use std::io::Write;
use std::net::TcpStream;

use koios_cluster_tests::push::{ms, named, series};
use koios_cluster_tests::scratch;
use koios_cluster_tests::wait::until_equal;

use super::{HEADER, cluster, get, store_group, vector, write};

#[tokio::test]
async fn a_role_holds_only_for_the_tenants_of_its_entry() {
    let entries = [
        ("member", "roles: [read], tenants: [billing]"),
        ("member", "roles: [admin], tenants: [shop]"),
        ("viewer", "roles: [read], trust_tenant_header: true"),
        ("viewer", "roles: [admin], tenants: [shop]"),
    ];
    let entry = |((token, grant), n)| format!("{{name: n{n}, token: {token}-0123456789abcdef, {grant}}}");
    let entries = Vec::from_iter(entries.into_iter().zip(0..).map(entry));
    let policy = format!(
        "koios: {{security: {{access: {{anonymous: {{roles: [read, cluster]}}, principals: [{}]}}}}}}",
        entries.join(", ")
    );
    let dir = scratch();
    std::fs::write(dir.path().join("secret"), "the secret of the nodes of this test cluster")
        .expect("a secret");
    let nodes = cluster(dir.path(), 1, &policy, &["--cluster.secret-file=secret"]).await;
    let (read, delete) = (("GET", "/api/v1/series"), ("POST", "/api/v1/admin/tsdb/delete_series"));
    for (who, (method, path), tenant, status) in [
        ("member", read, "billing", 200),
        ("member", read, "billing|shop", 200),
        ("member", delete, "shop", 204),
        ("member", delete, "billing", 403),
        ("member", delete, "", 403),
        ("member", ("POST", "/api/v1/write"), "billing", 403),
        ("member", ("DELETE", "/config/v1/rules/team"), "billing", 403),
        ("viewer", read, "billing", 200),
        ("viewer", ("GET", "/api/v1/targets"), "", 200),
        ("viewer", delete, "shop", 204),
        ("viewer", delete, "billing", 403),
        ("viewer", ("POST", "/-/reload"), "", 403),
    ] {
        let bearer = format!("Bearer {who}-0123456789abcdef");
        let headers = [("authorization", &*bearer), (HEADER, tenant)];
        let headers = &headers[..if tenant.is_empty() { 1 } else { 2 }];
        let (got, body) =
            nodes[0].api().request(method, path, &[("match[]", "x")], headers).await.expect("an answer");
        assert_eq!(got, status, "{who} {method} {path} for {tenant:?}: {body}");
    }
}

#[tokio::test]
async fn limits_hold_for_selectors_subqueries_and_rules() {
    let dir = scratch();
    let nodes = cluster(dir.path(), 1, "", &["--query.limit=slow:samples=1"]).await;
    let limits = "overrides: {shop: {max_total_query_length: 1d, max_label_value_length: 100}, \
                  slow: {ingestion_rate: 1, ingestion_burst_size: 2}}";
    std::fs::write(dir.path().join("limits.yml"), limits).expect("limits");
    let (node, end) = (&nodes[0], ms() / 1000);
    until_equal(400, async || Ok(get(node, "shop", "/api/v1/query", &[("query", "x[2d]")]).await.0)).await;
    for (tenants, query, hours, status) in [
        ("shop", "rate(x[1d])", 0, 200),
        ("shop", "x offset 30d", 0, 200),
        ("shop", "rate(x[5m])", 24, 200),
        ("shop", "rate(x[1d1m])", 0, 400),
        ("shop", "max_over_time(x[30d:1h])", 0, 400),
        ("shop", "rate(x[20h])", 20, 400),
        ("other|shop", "rate(x[30d])", 0, 400),
        ("other", "rate(x[30d])", 0, 200),
    ] {
        let (start, end) = ((end - hours * 3600).to_string(), end.to_string());
        let params = [("query", query), ("start", &start), ("end", &end), ("step", "1h")];
        let (got, body) = get(node, tenants, "/api/v1/query_range", &params).await;
        assert_eq!(got, status, "{query} over {hours} h for {tenants}: {body}");
    }
    write(node, "zebra", vec![named("x", &[(ms() - 2000, 1.0), (ms() - 1000, 1.0), (ms(), 1.0)])]).await;
    assert_eq!(get(node, "slow|zebra", "/api/v1/query", &[("query", "x[1m]")]).await.0, 422);

    let rule =
        |name: &str, value: &str| format!("{{record: {name}, expr: vector(1), labels: {{a: {value}}}}}");
    let three = ["a", "b", "c"].map(|name| rule(name, "x")).join(", ");
    for (tenant, rules, why) in [
        ("shop", rule("long", &"x".repeat(101)), "max_label_value_length"),
        ("other", rule("long", &"x".repeat(70_000)), "koios.receive"),
        ("slow", three, "ingestion_burst_size"),
    ] {
        assert_eq!(store_group(node, tenant, &format!("{{name: g, rules: [{rules}]}}")).await.status, 202);
        until_equal(true, async || Ok(get(node, tenant, "/api/v1/rules", &[]).await.1.contains(why))).await;
        assert_eq!(vector(node, tenant, "long").await, Ok(Vec::new()));
    }
    assert_eq!(store_group(node, "shop", "{name: g, interval: 1ms}").await.status, 400);
}

#[tokio::test]
async fn the_patterns_of_a_request_have_one_bound() {
    let dir = scratch();
    let nodes = cluster(dir.path(), 1, "", &[]).await;
    let matchers = Vec::from_iter((0..50).map(|n| format!("a=~`\\pL{{80}}{n}`")));
    let (one, each) = (
        format!("up{{{}}}", matchers.join(",")),
        Vec::from_iter(matchers.iter().map(|m| format!("{{{m}}}"))),
    );
    let several = |name| Vec::from_iter(each.iter().map(|selector| (name, selector.as_str())));
    for (path, params) in [
        ("/api/v1/query", vec![("query", &*one)]),
        ("/api/v1/query", vec![("query", &*each.join(" or "))]),
        ("/api/v1/query", [vec![("query", "1")], several("storeMatch[]")].concat()),
        ("/api/v1/query_exemplars", vec![("query", &*one)]),
        ("/api/v1/format_query", vec![("query", &*one)]),
        ("/api/v1/series", several("match[]")),
        ("/api/v1/rules", several("match[]")),
        ("/federate", several("match[]")),
    ] {
        let (status, body) = get(&nodes[0], "shop", path, &params).await;
        assert!(status == 400 && body.contains("fewer or simpler"), "{path}: {status} {body:.300}");
    }
    assert_eq!(vector(&nodes[0], "shop", &each[0]).await, Ok(Vec::new()));
}

#[tokio::test]
async fn requests_that_do_not_end_take_only_a_share_of_the_connections() {
    let dir = scratch();
    let nodes = cluster(dir.path(), 1, "", &[]).await;
    let node = &nodes[0];
    // A soft limit of 1,024 files would end the test before the node refuses.
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let all = rustix::process::Rlimit { current: files.maximum, ..files };
    rustix::process::setrlimit(rustix::process::Resource::Nofile, all).expect("more files");
    let head = "POST /api/v1/query HTTP/1.1\r\nHost: k\r\nX-Scope-OrgID: shop\r\nContent-Length: 9\r\n\
                Content-Type: application/x-www-form-urlencoded\r\n\r\nq";
    let mut open = Vec::new();
    while get(node, "shop", "/api/v1/query", &[("query", "1")]).await.0 != 503 {
        assert!(open.len() < 2000, "the tenant is never refused");
        open.extend((0..10).map(|_| {
            let mut stream = TcpStream::connect(node.spec.http()).expect("a connection");
            stream.write_all(head.as_bytes()).map(|()| stream).expect("a request")
        }));
    }
    for tenant in ["shop", "billing"] {
        write(node, tenant, vec![series(&[("__name__", "x")], &[(ms(), 1.0)])]).await;
    }
    assert_eq!(vector(node, "billing", "sum(x)").await, Ok(vec!["{} 1".to_owned()]));
    assert_eq!(node.api().get("/-/healthy", &[]).await.expect("an answer").0, 200);
    drop(open);
    until_equal(["{} 1"], async || vector(node, "shop", "sum(x)").await).await;
}
