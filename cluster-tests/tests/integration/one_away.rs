//! One part of a cluster is away: answers go on from the others, complete and without a warning, and `/cluster` names
//! what is away.

use std::cell::Cell;
use std::future::ready;
use std::path::Path;
use std::time::{Duration, Instant};

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::generate::QueryRng;
use koios_cluster_tests::netns::write_checker::Writer;
use koios_cluster_tests::peers::{PeerProcess, prometheus_at};
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, free_ports, scratch, until};
use koios_testing::require;

const TIMEOUT: Duration = Duration::from_secs(60);
const SERIES: usize = 5;
/// Time between two rounds of queries.
const PAUSE: Duration = Duration::from_millis(500);

/// How long the remaining nodes are asked.
fn watched() -> Duration {
    Duration::from_secs(if koios_cluster_tests::all_cases() { 60 } else { 20 })
}

/// One Prometheus of the pair.
fn replica(dir: &Path, name: &str, target: &Exporter, port: u16) -> PeerProcess {
    let root = dir.join(name);
    std::fs::create_dir_all(&root).expect("a directory");
    let config = root.join("prometheus.yml");
    let text = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 1s, external_labels: {{cluster: eu, replica: {name}}}}}\n\
         scrape_configs: [{{job_name: made, static_configs: [{{targets: ['{}']}}]}}]\n",
        target.addr
    );
    std::fs::write(&config, text).expect("configuration");
    prometheus_at(port, &root.join("data"), &config, &[])
}

async fn answers(api: &Api) -> Result<(), String> {
    let found = api.number("count(probe_value) + 10 * sum(up{job=\"made\"})", now()).await?;
    let rate = api.number("min(rate(probe_value[5s])) > bool 0", now()).await?;
    match (found, rate) {
        (found, 1.0) if found == SERIES as f64 + 10.0 => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

#[tokio::test]
#[ignore = "needs prometheus"]
async fn a_prometheus_of_a_pair_stops_and_nobody_notices() {
    require(&["prometheus"]);
    let dir = scratch();
    let target = Exporter::start("made", Behaviour::Series(SERIES)).await;
    let ports = free_ports::<2>();
    let mut first = replica(dir.path(), "a", &target, ports[0]);
    let _second = replica(dir.path(), "b", &target, ports[1]);
    let config = dir.path().join("koios.yml");
    std::fs::write(&config, "scrape_configs: []\n").expect("configuration");
    let spec = |name: &str, port: u16| {
        NodeSpec::new(name, dir.path())
            .config(&config)
            .arg(format!("--prometheus.url=http://127.0.0.1:{port}"))
    };
    let n0 = spec("n0", ports[0]);
    let nodes: [Node; 2] = [n0.clone().start(), spec("n1", ports[1]).join(&n0).start()];
    for node in &nodes {
        let api = node.api();
        until("both nodes answer for both Prometheus", TIMEOUT, || async {
            api.all_ready(2).await?;
            answers(&api).await
        })
        .await;
    }
    // Queries of the last seconds lie within the time that both have seen.
    let begun = Instant::now();
    until("some seconds of data", TIMEOUT, || async {
        nodes[1].api().number("count_over_time(probe_value{n=\"0\"}[10s]) >= 9", now()).await.map(drop)
    })
    .await;
    eprintln!("10 s of data after {:?}", begun.elapsed());

    // It hangs before it ends. That must not cost a query its whole timeout of two minutes.
    first.signal("-STOP");
    let apis = nodes.each_ref().map(Node::api);
    assert_eq!(tokio::join!(answers(&apis[0]), answers(&apis[1])), (Ok(()), Ok(())));
    first.kill();
    let (stopped, mut asked) = (Instant::now(), 0);
    while stopped.elapsed() < watched() {
        for node in &nodes {
            let told = answers(&node.api()).await;
            assert_eq!(told, Ok(()), "{} after {:?}", node.spec.name, stopped.elapsed());
            asked += 2;
        }
        tokio::time::sleep(PAUSE).await;
    }
    for node in &nodes {
        let (_, status) = node.api().get("/api/v1/cluster", &[]).await.expect("the status");
        assert!(status.contains("the Prometheus of sidecar n0 does not respond"), "{status}");
        assert!(status.contains("its replica answers"), "{status}");
    }
    eprintln!("{asked} queries, none failed");
}

/// A moment at which one of three nodes is killed.
struct Killing {
    node: usize,
    /// How long after the last one returned, milliseconds.
    after_ms: u64,
}

/// The recent samples of the targets that were down or have missed a scrape, for the message of a failure.
async fn irregular(api: &Api) -> String {
    let query = "up{job=\"probe\"}[6s]";
    let data = api.query(query, now()).await.unwrap_or_default();
    let is_irregular = |series: &&serde_json::Value| {
        let values = series["values"].as_array().expect("samples");
        values.len() < 5 || values.iter().any(|sample| sample[1] != "1")
    };
    let all = data["result"].as_array().into_iter().flatten();
    format!("At {}: {}", now(), serde_json::Value::from_iter(all.filter(is_irregular).cloned()))
}

/// Asks the nodes until `is_over` is true of the time that has passed. Returns the number of queries.
async fn watch(nodes: &[&Node], targets: usize, is_over: impl Fn(Duration) -> bool) -> usize {
    let (begun, mut asked) = (Instant::now(), 0);
    while !is_over(begun.elapsed()) {
        for node in nodes {
            let sum = node.api().number("sum(up{job=\"probe\"})", now()).await;
            assert!(
                sum == Ok(targets as f64),
                "{}: {sum:?}. {}",
                node.spec.name,
                irregular(&node.api()).await
            );
            asked += 1;
        }
        tokio::time::sleep(PAUSE).await;
    }
    asked
}

/// Times at which the deduplicated series of all targets lack more than one scrape.
async fn gaps(api: &Api, range: &str) -> Vec<String> {
    let data = api.query(&format!("up{{job=\"probe\"}}[{range}]"), now()).await.expect("a complete answer");
    let mut found = Vec::new();
    for series in data["result"].as_array().expect("series") {
        let times: Vec<f64> =
            series["values"].as_array().expect("samples").iter().filter_map(|v| v[0].as_f64()).collect();
        let wide = times.windows(2).filter(|w| w[1] - w[0] > 2.001);
        found.extend(wide.map(|w| format!("{} from {} to {}", series["metric"]["instance"], w[0], w[1])));
    }
    found
}

/// Restarts the nodes one after the other as the manual says, while the others are asked. Returns what `watch` does.
async fn restart_all(nodes: &mut [Node], targets: usize) -> usize {
    let mut asked = 0;
    for _ in 0..nodes.len() {
        let (node, others) = nodes.split_first_mut().expect("nodes");
        let is_back = Cell::new(false);
        let restart = async {
            let api = node.api();
            until("it may stop", TIMEOUT, || async {
                let (status, why) = api.get("/-/safe-to-stop", &[("restart", "true")]).await?;
                if status == 200 { Ok(()) } else { Err(why) }
            })
            .await;
            node.terminate();
            until("it ends", TIMEOUT, || ready(if node.running() { Err("it runs".into()) } else { Ok(()) }))
                .await;
            *node = node.spec.start();
            node.ready().await;
            is_back.set(true);
        };
        let others: Vec<&Node> = others.iter().collect();
        let ((), seen) = tokio::join!(restart, watch(&others, targets, |_| is_back.get()));
        asked += seen;
        nodes.rotate_left(1);
    }
    asked
}

/// `kill -9` of any one node of three at random moments, then a rolling restart, while 200 targets (40 in the usual share)
/// are scraped and samples are pushed: no query fails or warns, no acknowledged sample is lost, and no series lacks more than one scrape.
// The targets need their own threads: killing a node checks its blocks, which can take longer than a scrape may.
#[tokio::test(flavor = "multi_thread")]
async fn any_node_dies_at_random_moments() {
    let all = koios_cluster_tests::all_cases();
    let (targets, moments) = if all { (200, 20) } else { (40, 3) };
    let dir = scratch();
    let mut probes = Vec::new();
    for i in 0..targets {
        probes.push(Exporter::start(&format!("t{i}"), Behaviour::Series(5)).await);
    }
    let list: Vec<String> = probes.iter().map(|t| format!("'{}'", t.addr)).collect();
    let config = dir.path().join("prometheus.yml");
    let text = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 1s}}\n\
         scrape_configs: [{{job_name: probe, static_configs: [{{targets: [{}]}}]}}]\n",
        list.join(", ")
    );
    std::fs::write(&config, text).expect("configuration");
    let first = NodeSpec::new("n0", dir.path()).config(&config);
    let next = |name: &str| NodeSpec::new(name, dir.path()).config(&config).join(&first);
    let mut nodes = vec![first.clone().start(), next("n1").start(), next("n2").start()];
    let api = nodes[0].api();
    until("three ready nodes that know all targets", TIMEOUT, || async {
        api.all_ready(3).await?;
        let up = api.number("sum(up{job=\"probe\"})", now()).await?;
        if up == targets as f64 { Ok(()) } else { Err(format!("{up} targets")) }
    })
    .await;
    let mut writer = Writer::start("pushed", 20, &nodes);
    let begun = Instant::now();
    let mut rng = QueryRng::new(20);
    let mut asked = 0;
    for moment in 0..moments {
        let killing = Killing { node: rng.below(3), after_ms: 1000 + rng.below(4000) as u64 };
        for api in nodes.iter().map(Node::api) {
            until("two copies of everything", TIMEOUT, || api.has_two_copies()).await;
        }
        let running: Vec<&Node> = nodes.iter().collect();
        let calm = watch(&running, targets, |t| t >= Duration::from_millis(killing.after_ms)).await;
        nodes[killing.node].kill();
        let others: Vec<&Node> =
            nodes.iter().enumerate().filter(|(i, _)| *i != killing.node).map(|(_, n)| n).collect();
        let away = watch(&others, targets, |t| t >= Duration::from_secs(10)).await;
        asked += calm + away;
        nodes[killing.node] = nodes[killing.node].spec.start();
        let api = nodes[(killing.node + 1) % 3].api();
        until(&format!("all are back after moment {moment}"), TIMEOUT, || api.all_ready(3)).await;
    }
    let rolling = restart_all(&mut nodes, targets).await;
    eprintln!("rolling restart: {rolling} queries, none failed");
    writer.stop().await;
    let range = format!("{}s", begun.elapsed().as_secs());
    for node in &nodes {
        let api = node.api();
        until("all acknowledged samples", TIMEOUT, || writer.whole(&api)).await;
        let gaps = gaps(&api, &range).await;
        assert!(gaps.is_empty(), "{} series lack scrapes: {:?}", gaps.len(), &gaps[..gaps.len().min(5)]);
    }
    let acked = writer.acked();
    eprintln!("{asked} queries, none failed; {acked} batches");
    koios_cluster_tests::report_share(moments, 20, "moments at which a node is killed");
}
