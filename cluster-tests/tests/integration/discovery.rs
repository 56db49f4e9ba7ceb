//! HTTP service discovery: the server gets one request per refresh interval, and no problem with it loses
//! targets.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, scratch, until};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

const REFRESH: Duration = Duration::from_secs(2);
const TARGETS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The response of the server, and the requests that it got.
#[derive(Default)]
struct ServerState {
    status: u16,
    content_type: &'static str,
    body: String,
    requests: Vec<String>,
}

/// A service discovery server; stopped on drop.
struct Server {
    addr: SocketAddr,
    state: Arc<Mutex<ServerState>>,
    task: JoinHandle<()>,
}

impl Server {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let addr = listener.local_addr().expect("its address");
        let state = Arc::new(Mutex::new(ServerState::default()));
        let held = state.clone();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, held.clone()));
            }
        });
        Self { addr, state, task }
    }

    fn tell(&self, status: u16, content_type: &'static str, body: &str) {
        let mut state = self.state.lock().expect("the lock");
        (state.status, state.content_type, state.body) = (status, content_type, body.to_owned());
    }

    fn requests(&self) -> usize {
        self.state.lock().expect("the lock").requests.len()
    }

    /// Waits for this many more requests and returns how long that took.
    async fn asked(&self, more: usize) -> Duration {
        let (start, wanted) = (Instant::now(), self.requests() + more);
        until("the server is asked", TIMEOUT, || async {
            let n = self.requests();
            if n >= wanted { Ok(()) } else { Err(format!("{n} requests, {wanted} wanted")) }
        })
        .await;
        start.elapsed()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(mut stream: TcpStream, state: Arc<Mutex<ServerState>>) {
    let (mut request, mut buf) = (Vec::new(), [0u8; 2048]);
    while !request.ends_with(b"\r\n\r\n") {
        match stream.read(&mut buf).await {
            Ok(n) if n > 0 => request.extend_from_slice(&buf[..n]),
            _ => return,
        }
    }
    let answer = {
        let mut state = state.lock().expect("the lock");
        state.requests.push(String::from_utf8_lossy(&request).into_owned());
        let (status, kind, body) = (state.status, state.content_type, &state.body);
        let length = body.len();
        format!(
            "HTTP/1.1 {status} X\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
        )
    };
    let _ = stream.write_all(answer.as_bytes()).await;
}

fn write_config(path: &Path, server: SocketAddr) {
    let refresh = REFRESH.as_secs();
    let text = format!(
        "global: {{scrape_interval: 5s, scrape_timeout: 5s}}\n\
         koios: {{cluster: {{gossip_interval: 200ms}}}}\n\
         scrape_configs:\n\
         - job_name: told\n  http_sd_configs: [{{url: 'http://{server}/targets', refresh_interval: {refresh}s, basic_auth: {{username: u, password: p}}}}]\n"
    );
    std::fs::write(path, text).expect("configuration");
}

/// Number of scraped targets in the cluster, as a node reports it.
async fn targets(api: &Api) -> Result<u64, String> {
    let data = api.data("/api/v1/cluster/scrape-assignments", &[]).await?;
    data["count"].as_u64().ok_or_else(|| data.to_string())
}

async fn until_targets(nodes: &[&Node], wanted: u64) {
    for n in nodes {
        let api = n.api();
        until("the targets are scraped", TIMEOUT, || async {
            match targets(&api).await? {
                n if n == wanted => Ok(()),
                n => Err(format!("{n} targets, {wanted} wanted")),
            }
        })
        .await;
    }
}

/// Value of a metric of this source.
async fn metric(api: &Api, name: &str) -> Result<f64, String> {
    let (_, text) = api.get("/metrics", &[]).await?;
    let line = text.lines().find(|l| l.starts_with(name) && l.contains("/targets\""));
    line.and_then(|l| l.rsplit(' ').next()?.parse().ok()).ok_or_else(|| format!("no {name}"))
}

/// Number of the node that polls the server.
async fn leader(nodes: &[&Node]) -> Result<usize, String> {
    let mut leaders = Vec::new();
    for (i, n) in nodes.iter().enumerate() {
        if metric(&n.api(), "koios_sd_leads").await? == 1.0 {
            leaders.push(i);
        }
    }
    if let [one] = leaders[..] { Ok(one) } else { Err(format!("leaders: {leaders:?}")) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_is_asked_once_for_all_zones_and_no_error_of_it_costs_a_target() {
    let root = scratch();
    let mut exporters = Vec::new();
    for i in 0..TARGETS {
        exporters.push(Exporter::start(&format!("t{i}"), Behaviour::Series(1)).await);
    }
    let addresses: Vec<String> = exporters.iter().map(|e| e.addr.to_string()).collect();
    let list = serde_json::json!([{ "targets": addresses, "labels": { "team": "x" } }]).to_string();
    let server = Server::start().await;
    server.tell(200, "application/json; charset=utf-8", &list);
    let config = root.path().join("prometheus.yml");
    write_config(&config, server.addr);
    let first = NodeSpec::new("a", root.path()).config(&config);
    let join = |name: &str| {
        NodeSpec::new(name, root.path()).config(&config).arg(format!("--zone={name}")).join(&first)
    };
    let mut nodes = vec![first.start(), join("b").start(), join("c").start()];
    for n in &nodes {
        let api = n.api();
        until("three ready nodes", TIMEOUT, || api.all_ready(3)).await;
    }
    let all: Vec<&Node> = nodes.iter().collect();
    until_targets(&all, TARGETS as u64).await;
    let leads = until("one of them leads", TIMEOUT, || leader(&all)).await;

    // One request per refresh interval, not three.
    let took = server.asked(5).await;
    assert!(took > REFRESH * 4 - REFRESH / 2, "five requests within {took:?}: more than one node asks");
    let request =
        server.state.lock().expect("the lock").requests.last().cloned().expect("a request").to_lowercase();
    for part in ["get /targets ", "x-prometheus-refresh-interval-seconds: 2\r\n", "authorization: basic dtpw"]
    {
        assert!(request.contains(part), "{part:?} is not in {request}");
    }

    // The leader dies while the server returns errors.
    server.tell(500, "text/plain", "away");
    nodes.remove(leads).kill();
    let all: Vec<&Node> = nodes.iter().collect();
    until("another leads", TIMEOUT, || leader(&all)).await;
    server.asked(2).await;
    server.tell(200, "text/html", &list.replace("x", "y"));
    server.asked(2).await;
    server.tell(200, "application/json", "[{\"targets\": [\"a:");
    server.asked(2).await;
    until_targets(&all, TARGETS as u64).await;
    let mut failures = 0.0;
    for node in &all {
        failures += metric(&node.api(), "prometheus_sd_refresh_failures_total").await.expect("metrics");
    }
    assert!(failures >= 5.0, "{failures} failures");

    // An empty list is an answer.
    server.tell(200, "application/json", "[]");
    until_targets(&all, 0).await;
    server.tell(200, "application/json", &list);
    until_targets(&all, TARGETS as u64).await;
    remembered(nodes, server, &addresses).await;
}

/// All nodes stop. After a restart they still know their targets, although the server is gone.
async fn remembered(nodes: Vec<Node>, server: Server, addresses: &[String]) {
    let specs: Vec<NodeSpec> = nodes.iter().map(|n| n.spec.clone()).collect();
    until("the lists are on disk", TIMEOUT, || async {
        let kept = |s: &NodeSpec| {
            let files = std::fs::read_dir(s.dir.join("discovery")).map_err(|e| e.to_string())?;
            // A temporary file has the list too, but the next start does not read it.
            let is_json = |file: &std::fs::DirEntry| file.path().extension().is_some_and(|e| e == "json");
            let file = files.flatten().find(is_json).ok_or("no list")?;
            let text = std::fs::read_to_string(file.path()).map_err(|e| e.to_string())?;
            if text.contains(&addresses[0]) { Ok(()) } else { Err(text) }
        };
        specs.iter().try_for_each(kept)
    })
    .await;
    drop(nodes);
    drop(server);
    let back: Vec<Node> = specs.iter().map(NodeSpec::start).collect();
    until_targets(&back.iter().collect::<Vec<_>>(), addresses.len() as u64).await;
}
