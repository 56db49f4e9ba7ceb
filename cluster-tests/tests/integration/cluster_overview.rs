//! The figures, lanes and events of `/cluster` are those of the nodes, also when one hangs or is dead, and after all have
//! started again. `ui/tests/cluster.js` tests the page itself.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, binary, scratch, until};
use serde_json::{Value, json};

const PATH: &str = "/api/v1/cluster/overview";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Nodes that scrape nothing. The first one evaluates a rule group, which writes no series.
fn specs(dir: &Path, count: usize) -> Vec<NodeSpec> {
    let config = dir.join("config.yml");
    let text = "scrape_configs: [{job_name: none}]\nrule_files: [rules.yml]\nkoios: {cluster: {gossip_interval: 200ms}}";
    std::fs::write(&config, text).unwrap();
    std::fs::write(dir.join("rules.yml"), "groups: [{name: g, rules: [{record: r, expr: absent_series}]}]")
        .unwrap();
    let spec = |n| NodeSpec::new(&format!("n{n}"), dir).config(&config).arg("--web.enable-lifecycle");
    let first = spec(0);
    [first.clone()].into_iter().chain((1..count).map(|n| spec(n).join(&first))).collect()
}

async fn start(specs: &[NodeSpec]) -> Vec<Node> {
    let nodes = Vec::from_iter(specs.iter().map(NodeSpec::start));
    all_ready(&nodes).await;
    nodes
}

/// The value at a JSON pointer in each element of a list.
fn each(list: &Value, pointer: &str) -> Value {
    list.as_array()
        .into_iter()
        .flatten()
        .map(|one| one.pointer(pointer).cloned().unwrap_or_default())
        .collect()
}

async fn of_nodes(node: &Node, pointer: &str) -> Result<Value, String> {
    Ok(each(&node.api().data(PATH, &[]).await?["nodes"], pointer))
}

async fn events(node: &Node, filter: &[(&str, &str)]) -> Result<Value, String> {
    Ok(each(&node.api().data(PATH, filter).await?["history"]["events"], "/what"))
}

#[tokio::test(flavor = "multi_thread")]
async fn figures_are_those_of_the_nodes_and_many_pages_cost_one_round() {
    let dir = scratch();
    let nodes = start(&specs(dir.path(), 3)).await;
    let series = Vec::from_iter((0..7).map(|n| named(&format!("pushed_{n}"), &[(ms() - 60_000, 1.0)])));
    assert_eq!(Push::v1(series).to(nodes[0].spec.http()).await.unwrap().status, 204);
    until_equal(json!([7.0, 7.0, 7.0]), async || of_nodes(&nodes[1], "/load/series").await).await;
    until_equal(1.0, async || {
        let groups = of_nodes(&nodes[1], "/load/ruleGroups").await?;
        Ok(groups.as_array().unwrap().iter().filter_map(Value::as_f64).sum::<f64>())
    })
    .await;
    let (api, time) = (nodes[1].api(), (now() - 1.0).to_string());
    let data = api.data(PATH, &[("time", &time)]).await.unwrap();
    assert_eq!(
        each(&data["holdings"]["selected"]["answerers"], "/reads"),
        json!(["its head", "its head", "its head"])
    );
    let load = &data["nodes"][2]["load"];
    for (part, whole) in [("diskUsedBytes", "diskBytes"), ("memoryBytes", "memoryLimitBytes")] {
        assert!(load[part].as_f64() > Some(0.0) && load[part].as_f64() <= load[whole].as_f64(), "{load}");
    }

    let sent = async || nodes[2].api().metric("koios_peer_bytes_total{direction=\"sent\"}").await.unwrap();
    let (before, begun) = (sent().await, Instant::now());
    let mut pages = tokio::task::JoinSet::from_iter((0..100).map(|_| {
        let api = api.clone();
        async move { api.data(PATH, &[]).await.unwrap() }
    }));
    while pages.join_next().await.transpose().unwrap().is_some() {}
    // A report has about 8 kB.
    let (bytes, rounds) = (sent().await - before, begun.elapsed().as_secs_f64() / 2.0 + 2.0);
    assert!(bytes < rounds * 30_000.0, "{bytes} bytes in {rounds} rounds");

    // The answer of the page reserves nothing, and knows of a reservation.
    let verdicts = async || of_nodes(&nodes[1], "/mayStop/verdict").await;
    until_equal(false, async || Ok(verdicts().await?.as_array().unwrap().contains(&json!("no")))).await;
    until_equal(200, async || Ok(nodes[2].api().get("/-/safe-to-stop", &[]).await?.0)).await;
    until_equal([true, true, false], async || {
        let verdicts = verdicts().await?;
        Ok([0, 1, 2].map(|n| verdicts[n] == "no"))
    })
    .await;

    for (name, value, status) in
        [("kind", "x", 400), ("range", "0", 400), ("time", "-9e15", 400), ("node", "x", 404)]
    {
        assert_eq!(api.get(PATH, &[(name, value)]).await.unwrap().0, status, "{name}");
        assert_eq!(api.get("/cluster", &[(name, value)]).await.unwrap().0, status, "{name}");
    }

    nodes[2].signal("-STOP");
    until_equal(json!([7.0, 7.0, null]), async || of_nodes(&nodes[1], "/load/series").await).await;
    let text = api.get("/cluster", &[]).await.unwrap().1;
    assert!(text.lines().any(|line| line.starts_with("  n2 ") && line.contains("no figures: ")), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_outlive_their_node_and_a_restart_of_all() {
    let dir = scratch();
    let specs = specs(dir.path(), 4);
    let mut nodes = start(&specs[..3]).await;
    assert_eq!(nodes[2].api().post_form("/-/reload", "").await.unwrap().0, 200);
    let has = |n: usize, text: &str| {
        let events = std::fs::read_to_string(specs[n].dir.join("cluster/events.jsonl"));
        events.unwrap_or_default().contains(text)
    };
    // No page is open meanwhile.
    until_equal(true, async || Ok(has(0, "configuration reloaded") && has(1, "configuration reloaded")))
        .await;
    nodes.pop().unwrap().kill();
    until_equal(true, async || Ok(has(0, "n2 ready → dead") && has(1, "n2 ready → dead"))).await;
    nodes.iter_mut().for_each(Node::kill);

    let nodes = [0, 1, 3].map(|n| specs[n].start());
    for node in &nodes {
        until_equal(json!(["configuration reloaded"]), async || {
            events(node, &[("kind", "node"), ("about", "n2")]).await
        })
        .await;
        let deaths = [("level", "problem"), ("kind", "member"), ("words", "N2 DEAD")];
        until_equal(json!(["n2 ready → dead"]), async || events(node, &deaths).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a debug build"]
async fn the_page_of_a_node_says_why_an_actor_restarted_and_a_watch_goes_on() {
    binary::require_debug_build();
    let dir = scratch();
    let spec = specs(dir.path(), 1).remove(0);
    let mut node = spec.start_for_panics();
    node.ready().await;
    for name in ["catalogue", "load-recorder"] {
        std::fs::write(spec.dir.with_extension("panics").join(name), "").unwrap();
        let actor = until("the restart", TIMEOUT, || async {
            let data = node.api().data(PATH, &[("node", "n0")]).await?;
            let mut actors = data["nodes"][0]["actors"].as_array().into_iter().flatten();
            actors
                .find(|actor| actor["name"] == name && actor["restarts"] != 0)
                .cloned()
                .ok_or(data.to_string())
        })
        .await;
        assert_eq!(actor["lastError"], format!("panic: failpoint {name}: this task panics here"));
        assert_eq!((&actor["restarts"], actor["capacity"] != 0), (&json!(1), name == "catalogue"));
    }

    let mut watch = Command::new(binary::koios());
    watch
        .args(["cluster", "status", "--watch", &format!("--url=http://{}", spec.http())])
        .stdout(Stdio::piped());
    let mut watch = watch.spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line == "events, newest first"));
    node.kill();
    assert!(lines.any(|line| line.contains("cannot reach")));
    drop(lines);
    assert!(watch.wait().unwrap().success(), "it ends with its reader");
}
