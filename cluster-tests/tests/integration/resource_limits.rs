//! What a node needs for itself is never had by its clients: memory, files, connections and series.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use koios_cluster_tests::api::{Api, now};
use koios_cluster_tests::exporter::{Behaviour, Exporter};
use koios_cluster_tests::push::{Push, Reply, ms, series};
use koios_cluster_tests::{Node, NodeSpec, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A node that scrapes `target` every second, with a section `koios`.
fn node(root: &std::path::Path, target: Option<&Exporter>, koios: &str) -> NodeSpec {
    let jobs = target.map_or("[]".to_owned(), |t| {
        format!("[{{job_name: shop, static_configs: [{{targets: ['{}']}}]}}]", t.addr)
    });
    let text = format!("global: {{scrape_interval: 1s}}\nscrape_configs: {jobs}\nkoios: {koios}\n");
    let file = root.join("koios.yml");
    std::fs::write(&file, text).expect("configuration");
    NodeSpec::new("n1", root).config(&file)
}

/// Pushes one sample for each of `count` series of a metric.
async fn push(node: &Node, name: &str, count: usize, samples: &[(i64, f64)]) -> Reply {
    let all = (0..count).map(|n| series(&[("__name__", name), ("user", &format!("u{n:06}"))], samples));
    Push::v1(all.collect()).to(node.spec.http()).await.expect("a response")
}

async fn count(api: &Api, what: &str) -> Result<f64, String> {
    api.number(&format!("count({what})"), now()).await
}

/// The limit on series holds for the node. Targets with refused samples are down, `/cluster` names the metric
/// with the most series, and pushed samples are worth another try.
#[tokio::test]
async fn a_full_node_says_so() {
    let dir = scratch();
    let shop = Exporter::start("shop", Behaviour::Series(10)).await;
    let node = node(dir.path(), Some(&shop), "{storage: {max_head_series: 500}}").start();
    node.ready().await;
    let api = node.api();
    until("the first scrape", TIMEOUT, || async { count(&api, "up == 1").await }).await;
    let reply = push(&node, "logins_total", 2000, &[(ms(), 1.0)]).await;
    assert_eq!((reply.status, reply.retry_after.is_some()), (503, true), "{}", reply.body);
    let old = push(&node, "logins_total", 2000, &[(ms() - 300_000, 1.0)]).await;
    assert_eq!(old.status, 400, "samples for which no room came are dropped: {}", old.body);
    let logins = count(&api, "logins_total").await.expect("logins");
    assert!((400.0..=490.0).contains(&logins), "{logins} and the ten of the shop are at most 500");

    let new = Exporter::start("new", Behaviour::Series(10)).await;
    let text = std::fs::read_to_string(dir.path().join("koios.yml")).expect("configuration");
    let text = text.replace(&shop.addr.to_string(), &new.addr.to_string());
    std::fs::write(dir.path().join("koios.yml"), text).expect("configuration");
    node.signal("-HUP");
    let down = format!("up{{instance=\"{}\"}} == 0", new.addr);
    until("a new target that is down", TIMEOUT, || async { count(&api, &down).await }).await;
    for (path, words) in [("/api/v1/targets", "maximum of 500"), ("/api/v1/cluster", "broken")] {
        let names_the_cause = || async {
            let text = api.data(path, &[]).await?.to_string();
            if text.contains(words) && text.contains("logins_total") { Ok(()) } else { Err(text) }
        };
        until("the metric with the most series", TIMEOUT, names_the_cause).await;
    }
}

/// Clients that keep connections open cost neither scrapes nor other clients anything.
#[tokio::test(flavor = "multi_thread")]
async fn idle_clients_make_room() {
    let dir = scratch();
    let shop = Exporter::start("shop", Behaviour::Series(1)).await;
    let node = node(dir.path(), Some(&shop), "{}").start();
    node.ready().await;
    let status = std::fs::read_to_string(format!("/proc/{}/limits", node.pid())).expect("limits");
    let files = status.lines().find(|l| l.starts_with("Max open files")).expect("open files");
    let [soft, hard] = [3, 4].map(|at| files.split_whitespace().nth(at));
    assert_eq!(soft, hard, "the soft limit is raised");
    let connect = |_| {
        let mut client = TcpStream::connect(node.spec.http()).expect("a connection");
        client.set_read_timeout(Some(TIMEOUT)).expect("timeout");
        client.write_all(b"GET /-/ready HTTP/1.1\r\nHost: koios\r\n\r\n").expect("a request");
        assert!(client.read(&mut [0; 1024]).expect("a response") > 0);
        client
    };
    let idle: Vec<TcpStream> = tokio::task::block_in_place(|| (0..600).map(connect).collect());
    let open = node.api().metric("process_open_fds").await.expect("open files");
    assert!(open < 1300.0, "{open}");
    drop(idle);
}

/// Twelve unfinished bodies of 24 MiB need more than the 256 MiB of all writes.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_refuses_writes_for_unfinished_ones_says_so() {
    let dir = scratch();
    let node = node(dir.path(), None, "{}").start();
    node.ready().await;
    let body = vec![0; 24 << 20];
    let head =
        format!("POST /api/v1/write HTTP/1.1\r\nHost: koios\r\nContent-Length: {}\r\n\r\n", body.len() + 1);
    let begin = |_| {
        let mut client = TcpStream::connect(node.spec.http()).expect("a connection");
        client.set_write_timeout(Some(TIMEOUT)).expect("timeout");
        client.write_all(head.as_bytes()).and_then(|()| client.write_all(&body)).ok().map(|()| client)
    };
    let _unfinished: Vec<TcpStream> = tokio::task::block_in_place(|| (0..12).filter_map(begin).collect());
    until("the cause", TIMEOUT, || async {
        let text = node.api().data("/api/v1/cluster", &[]).await?.to_string();
        if text.contains("degraded") && text.contains("n1 refused writes with 503") {
            Ok(())
        } else {
            Err(text)
        }
    })
    .await;
}

/// Queries that need more memory than there is are refused, or wait for each other. The node lives.
#[tokio::test]
async fn large_queries_share_what_is_left() {
    let dir = scratch();
    let mut node = node(dir.path(), None, "{}").start();
    node.ready().await;
    let (api, end) = (node.api(), ms());
    let samples: Vec<(i64, f64)> = (0..200).map(|i| (end - (199 - i) * 5000, i as f64)).collect();
    for part in 0..10 {
        let all = (part * 1000..(part + 1) * 1000)
            .map(|n| series(&[("__name__", "load"), ("id", &format!("i{n}"))], &samples));
        let reply = Push::v1(all.collect()).to(node.spec.http()).await.expect("a response");
        assert_eq!(reply.status, 204, "{}", reply.body);
    }
    node.leave_memory(60 << 20);
    let (start, end) = (((end - 995_000) / 1000).to_string(), (end / 1000).to_string());
    let mut panels = tokio::task::JoinSet::new();
    for _ in 0..6 {
        let (api, start, end) = (api.clone(), start.clone(), end.clone());
        panels.spawn(async move {
            let params = [("query", "load"), ("start", &start), ("end", &end), ("step", "5")];
            api.get("/api/v1/query_range", &params).await
        });
    }
    for answer in panels.join_all().await {
        let (status, body) = answer.expect("the node answers");
        assert!(status == 200 || body.contains("koios.node.reserved_memory"), "{status}: {body:.300}");
    }
    let small = api.number("count(load{id=\"i7\"})", now()).await;
    assert_eq!((small, node.running()), (Ok(1.0), true));
}

/// Lists of series and of label values are charged like queries.
#[tokio::test]
async fn lists_for_which_there_is_no_memory_are_refused() {
    let dir = scratch();
    let mut first = node(dir.path(), None, "{}").start();
    first.ready().await;
    assert_eq!(push(&first, "logins_total", 20_000, &[(ms(), 1.0)]).await.status, 204);
    first.kill();
    let node = node(dir.path(), None, "{node: {reserved_memory: 100TB}}").start();
    node.ready().await;
    for path in ["/api/v1/series", "/api/v1/label/user/values", "/federate"] {
        let (status, body) = node.api().get(path, &[("match[]", "logins_total")]).await.expect("an answer");
        assert!(status == 503 && body.contains("not enough memory"), "{path} {status}: {body:.300}");
    }
    assert!(node.api().data("/api/v1/label/__name__/values", &[]).await.is_ok());
}
