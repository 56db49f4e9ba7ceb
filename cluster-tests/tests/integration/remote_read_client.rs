//! `remote_read:`: queries include other servers, whichever type of response these give, and survive their faults.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use koios_cluster_tests::api::now;
use koios_cluster_tests::http_recorder::read_request;
use koios_cluster_tests::push::{Push, ms, named, series};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, free_ports, peers, scratch};
use koios_proto::prometheus as pb;
use koios_testing::require;
use parking_lot::Mutex;
use prost::Message;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

fn configure(dir: &Path, name: &str, remote: SocketAddr, fields: &str) {
    let entry = format!("{{name: far, url: 'http://{remote}/api/v1/read', read_recent: true, {fields}}}");
    fs::write(dir.join(format!("{name}.yml")), format!("remote_read: [{entry}]")).unwrap();
}

async fn start(spec: NodeSpec) -> Node {
    let node = spec.clone().config(&spec.dir.with_extension("yml")).arg("--web.enable-lifecycle").start();
    node.ready().await;
    node
}

async fn push(to: SocketAddr, series: Vec<pb::TimeSeries>) {
    assert_eq!(Push::v1(series).to(to).await.unwrap().status, 204);
}

async fn text(node: &Node, path: &str, query: &str) -> String {
    node.api().get(path, &[("query", query), ("match[]", query)]).await.unwrap().1
}

#[tokio::test]
async fn two_servers_read_each_other_and_count_each_sample_once() {
    let root = scratch();
    let specs = ["a", "b"].map(|name| NodeSpec::new(name, root.path()));
    configure(root.path(), "a", specs[1].http(), "");
    configure(root.path(), "b", specs[0].http(), "");
    let [a, b] = specs;
    let (a, mut b) = tokio::join!(start(a), start(b));
    let t = ms() - 30_000;
    push(a.spec.http(), vec![named("both", &[(t, 1.0), (t + 1000, 2.0)])]).await;
    push(
        b.spec.http(),
        vec![named("both", &[(t + 1000, 20.0), (t + 2000, 4.0)]), named("of_b", &[(t, 5.0)])],
    )
    .await;
    // Where both have a sample, the local one counts.
    assert_eq!(a.api().number("sum(sum_over_time(both[5m]))", now()).await, Ok(7.0));
    assert_eq!(b.api().number("sum(sum_over_time(both[5m]))", now()).await, Ok(25.0));
    assert!(text(&a, "/api/v1/series", "of_b").await.contains("of_b"));

    // A result is not taken from the cache, which knows nothing of the other server's changes.
    let (from, to) = ((t / 1000 + 10).to_string(), (t / 1000 + 20).to_string());
    let params = [("query", "sum(of_b)"), ("start", &from), ("end", &to), ("step", "5")];
    let first_value =
        async || Ok(a.api().data("/api/v1/query_range", &params).await?["result"][0]["values"][0][1].clone());
    assert_eq!(first_value().await, Ok::<_, String>("5".into()));
    push(b.spec.http(), vec![named("of_b", &[(t + 1000, 6.0)])]).await;
    assert_eq!(first_value().await, Ok("6".into()));

    let follower = NodeSpec::new("follower", root.path()).join(&a.spec).start();
    until_equal(6.0, async || follower.api().number("of_b", now()).await).await;

    b.kill();
    let answer = text(&a, "/api/v1/query", "both").await;
    assert!(answer.contains("unavailable") && answer.contains("far"), "{answer}");
    let reported =
        async || Ok(text(&a, "/api/v1/cluster", "").await.contains("remote_read far cannot be read"));
    until_equal(true, reported).await;
    configure(root.path(), "a", b.spec.http(), "required_matchers: {job: old}");
    assert_eq!(a.api().post_form("/-/reload", "").await.unwrap().0, 200);
    assert_eq!(a.api().number("both", now()).await, Ok(2.0), "the server is not asked");
    until_equal(false, reported).await;
}

#[tokio::test]
async fn a_server_that_hangs_is_reported_although_queries_end_before_its_timeout() {
    let root = scratch();
    let far = NodeSpec::new("far", root.path()).start();
    configure(root.path(), "n", far.spec.http(), "remote_timeout: 4s");
    let (node, ()) = tokio::join!(start(NodeSpec::new("n", root.path())), far.ready());
    push(far.spec.http(), vec![named("old", &[(ms() - 1000, 5.0)])]).await;
    let reported = async || {
        node.api().get("/api/v1/query", &[("query", "old"), ("timeout", "4s")]).await?;
        Ok(text(&node, "/api/v1/cluster", "").await.contains("remote_read far cannot be read"))
    };
    far.signal("-STOP");
    until_equal(true, reported).await;
    assert_eq!(node.api().request("POST", "/-/reload", &[], &[]).await.unwrap().0, 200);
    assert!(text(&node, "/api/v1/cluster", "").await.contains("remote_read far cannot be read"));
    far.signal("-CONT");
    until_equal(false, reported).await;
    assert_eq!(node.api().number("old", now()).await, Ok(5.0));
}

#[tokio::test]
async fn a_group_that_waits_for_a_server_is_reported_as_slow() {
    let (root, hanging) = (scratch(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    configure(root.path(), "n", hanging.local_addr().unwrap(), "remote_timeout: 1h");
    let rules =
        "groups: [{name: g, interval: 1s, partial_response_strategy: warn, rules: [{record: a, expr: b}]}]";
    fs::write(root.path().join("a.rules"), rules).unwrap();
    let spec = NodeSpec::new("n", root.path()).arg("--query.timeout=12s");
    let node = start(spec.arg(format!("--rule-file={}", root.path().join("a.rules").display()))).await;
    let reported =
        async || Ok(text(&node, "/api/v1/cluster", "").await.contains("takes longer than its interval"));
    until_equal(true, reported).await;
}

/// A server that answers every request with the same body. It keeps the head of the last request.
struct FixedServer {
    addr: SocketAddr,
    body: Arc<Mutex<Vec<u8>>>,
    /// Head and body of the last request.
    request: Arc<Mutex<(String, Vec<u8>)>>,
    _task: JoinSet<()>,
}

impl FixedServer {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (addr, mut task) = (listener.local_addr().unwrap(), JoinSet::new());
        let (body, request) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::default()));
        let (next, last) = (body.clone(), request.clone());
        task.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let Some(request) = read_request(&mut stream).await else { continue };
                *last.lock() = (request.head.to_lowercase(), request.body.to_vec());
                let body = next.lock().clone();
                let head =
                    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
                let _ = stream.write_all(&[head.as_bytes(), &body].concat()).await;
            }
        });
        Self { addr, body, request, _task: task }
    }
}

#[tokio::test]
async fn a_bad_row_costs_only_itself_and_requests_have_hints() {
    let (root, server) = (scratch(), FixedServer::start().await);
    configure(root.path(), "n", server.addr, "remote_timeout: 1m");
    let (node, t) = (start(NodeSpec::new("n", root.path())).await, ms() - 1000);
    let of = |shop: &str, rows: &[(i64, f64)]| series(&[("__name__", "old"), ("shop", shop)], rows);
    let mut damaged = of("c", &[(t, 100.0)]);
    damaged.histograms.push(pb::Histogram { schema: -100, timestamp: t - 1, ..Default::default() });
    let rows = [(t, 9.0), (t - 5, 1.0), (t - 5, 1.0), (t, 2.0)];
    let timeseries = vec![of("a", &rows), of("BAD", &[(t, 10.0)]), of("BAD", &[(t, 10.0)]), damaged];
    let mut response = pb::ReadResponse { results: vec![pb::QueryResult { timeseries }] }.encode_to_vec();
    while let Some(at) = response.windows(3).position(|bytes| bytes == b"BAD") {
        response[at] = 0xff;
    }
    *server.body.lock() = snap::raw::Encoder::new().compress_vec(&response).unwrap();
    let params = [("query", "sum(sum_over_time(old[1h]))"), ("partial_response", "true")];
    let (_, answer) = node.api().get("/api/v1/query", &params).await.unwrap();
    assert!(answer.contains(",\"113\"]") && answer.contains("1 sample left out as damaged"), "{answer}");

    let (head, body) = server.request.lock().clone();
    assert_eq!(head.matches("user-agent: koios/").count(), 1, "{head}");
    let body = snap::raw::Decoder::new().decompress_vec(&body).unwrap();
    let query = pb::ReadRequest::decode(&body[..]).unwrap().queries.remove(0);
    let (start_ms, end_ms) = (query.start_timestamp_ms, query.end_timestamp_ms);
    let want = pb::ReadHints {
        func: "sum_over_time".into(),
        range_ms: 3_600_000,
        start_ms,
        end_ms,
        ..Default::default()
    };
    assert_eq!(query.hints, Some(want));
    let (_, metrics) = node.api().get("/metrics", &[]).await.unwrap();
    for reason in ["conflict", "damaged"] {
        assert!(metrics.contains(&format!("path=\"remote_read\",reason=\"{reason}\"")), "{reason}");
    }
}

#[tokio::test]
async fn a_response_of_samples_is_read_and_a_harmful_one_is_missing_data() {
    let (root, server) = (scratch(), FixedServer::start().await);
    configure(root.path(), "n", server.addr, "headers: {X-Team: shop}, authorization: {credentials: word}");
    let node = start(NodeSpec::new("n", root.path()).arg("--tenants.enabled")).await;
    let found = vec![series(&[("__name__", "old")], &[(ms() - 1000, 3.0)])];
    let response = pb::ReadResponse { results: vec![pb::QueryResult { timeseries: found }] };
    let good = snap::raw::Encoder::new().compress_vec(&response.encode_to_vec()).unwrap();
    *server.body.lock() = good.clone();
    assert_eq!(node.api().number("old", now()).await, Ok(3.0));
    let head = server.request.lock().0.clone();
    assert!(head.contains("x-team: shop") && head.contains("authorization: bearer word"), "{head}");

    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let of_tenant = client.get(format!("http://{}/api/v1/query?query=old", node.spec.http()));
    let answer = of_tenant.header("X-Scope-OrgID", "shop").send().await.unwrap().text().await.unwrap();
    assert!(answer.contains("\"result\":[]"), "only the default tenant reads the server: {answer}");

    let claims_4_gb = b"\xff\xff\xff\xff\x0f\x00a".to_vec();
    for body in [claims_4_gb, good[..good.len() - 3].to_vec(), b"<html>".to_vec()] {
        *server.body.lock() = body;
        let why = node.api().query("old", now()).await.unwrap_err();
        assert!(why.contains("far") || why.contains("max_bytes"), "{why}");
    }
    *server.body.lock() = good;
    assert_eq!(node.api().number("old", now()).await, Ok(3.0));
}

#[tokio::test]
#[ignore = "needs prometheus"]
async fn a_prometheus_is_read_with_the_external_labels_of_the_node() {
    require(&["prometheus"]);
    let (root, [port]) = (scratch(), free_ports());
    let (dir, addr) = (root.path(), SocketAddr::from(([127, 0, 0, 1], port)));
    fs::write(dir.join("p.yml"), "").unwrap();
    let _prometheus = peers::prometheus_at(
        port,
        &dir.join("p"),
        &dir.join("p.yml"),
        &["--web.enable-remote-write-receiver"],
    );
    let config = format!(
        "global: {{external_labels: {{site: a}}}}\nremote_read: [{{url: 'http://{addr}/api/v1/read'}}]"
    );
    fs::write(dir.join("n.yml"), config).unwrap();
    let node = start(NodeSpec::new("n", dir)).await;
    let of_site = |site, value| series(&[("__name__", "old"), ("site", site)], &[(ms() - 1000, value)]);
    let request = Push::v1(vec![of_site("a", 1.0), of_site("b", 2.0)]);
    until_equal(204, async || Ok(request.clone().to(addr).await?.status)).await;
    assert_eq!(node.api().number("old", now()).await, Ok(1.0));
    assert_eq!(node.api().number("old{site=\"b\"}", now()).await, Ok(2.0));
}
