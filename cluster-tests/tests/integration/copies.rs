//! Nodes restore second copies by themselves, with and without a bucket: of what the first node of a cluster stored alone, of
//! what a lost disk had, and of what a node had that never comes back. Afterwards any node can be lost with its disk.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use koios_cluster_tests::ack_log::{self, AckLog};
use koios_cluster_tests::api::now;
use koios_cluster_tests::binary::koios;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, scratch, until};

const TARGETS: usize = 5;
const SERIES: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(60);
/// After gossip has forgotten a node, its last sign of life is known to a minute only.
const FORGOTTEN: Duration = Duration::from_secs(120);
/// No sample has one copy for longer. Counted from the moment when a second node is ready.
const ALONE_MAX: Duration = Duration::from_secs(30);

struct Cluster {
    nodes: Vec<Node>,
    log: AckLog,
    _targets: Vec<Exporter>,
    /// Dropped after the nodes, because their blocks are checked at their end.
    dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts the first node, which scrapes alone for `alone`, and then the others.
    async fn start(names: &[&str], koios: &str, alone: Duration) -> Self {
        let dir = scratch();
        let mut targets = Vec::new();
        for i in 0..TARGETS {
            targets.push(Exporter::start(&format!("t{i}"), Behaviour::Series(SERIES)).await);
        }
        let list: Vec<String> = targets.iter().map(|t| format!("'{}'", t.addr)).collect();
        let config = dir.path().join("prometheus.yml");
        let text = format!(
            "global: {{scrape_interval: 1s, scrape_timeout: 1s}}\n{koios}\n\
             scrape_configs: [{{job_name: probe, static_configs: [{{targets: [{}]}}]}}]\n",
            list.join(", ")
        );
        std::fs::write(&config, text).expect("configuration");
        let bucket =
            format!("{{type: FILESYSTEM, config: {{directory: {}}}}}", dir.path().join("shared").display());
        std::fs::write(dir.path().join("bucket.yml"), bucket).expect("bucket file");
        let root = dir.path().to_owned();
        let spec = |name: &str| NodeSpec::new(name, &root).config(&config).arg("--web.enable-lifecycle");
        let first = spec(names[0]);
        let mut it = Self { dir, nodes: vec![first.start()], log: AckLog::new(), _targets: targets };
        it.nodes[0].ready().await;
        it.scrape_for(alone).await;
        it.nodes.extend(names[1..].iter().map(|name| spec(name).join(&first).start()));
        all_ready(&it.nodes).await;
        it
    }

    /// Records what is acknowledged meanwhile.
    async fn scrape_for(&mut self, time: Duration) {
        let end = now() + time.as_secs_f64();
        while now() < end {
            for node in &self.nodes {
                for (target, times) in ack_log::of(&node.api()).await {
                    self.log.entry(target).or_default().extend(times);
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Kills a node and deletes its disk. Returns how to start it again.
    fn lose(&mut self, name: &str) -> NodeSpec {
        let at = self.nodes.iter().position(|n| n.spec.name == name).expect("a node");
        let mut node = self.nodes.remove(at);
        node.kill();
        std::fs::remove_dir_all(&node.spec.dir).expect("its disk");
        node.spec.clone()
    }

    /// Waits until no node declares that it holds something alone, or has lost something.
    async fn has_two_copies(&self, timeout: Duration) {
        for node in &self.nodes {
            let api = node.api();
            until("everything has two copies", timeout, || api.has_two_copies()).await;
        }
    }

    /// Asks every node again and again for `time`, or a minute when all cases run. All answers must be complete.
    async fn answers_for(&self, time: Duration) {
        let end = now() + if koios_cluster_tests::all_cases() { 60.0 } else { time.as_secs_f64() };
        while now() < end {
            for node in &self.nodes {
                let found = node.api().number("count(probe_value)", now()).await;
                assert_eq!(found, Ok((TARGETS * SERIES) as f64), "{}", node.spec.name);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Checks that every node returns each acknowledged sample once.
    async fn has_every_sample(&self) {
        for node in &self.nodes {
            let data = node.api().query("probe_value[15m]", now()).await.expect("a complete answer");
            let mut found: BTreeMap<&str, usize> = BTreeMap::new();
            for s in data["result"].as_array().expect("series") {
                let instance = s["metric"]["instance"].as_str().expect("instance");
                *found.entry(instance).or_default() += 1;
                let time = |v: &serde_json::Value| (v[0].as_f64().unwrap_or(0.0) * 1000.0).round() as i64;
                let times: Vec<i64> = s["values"].as_array().expect("values").iter().map(time).collect();
                assert!(times.is_sorted_by(|a, b| a < b), "a sample is doubled: {}", s["metric"]);
                let lost: Vec<&i64> =
                    self.log[instance].iter().filter(|t| times.binary_search(t).is_err()).collect();
                assert!(lost.is_empty(), "{} lacks {lost:?} of {}", node.spec.name, s["metric"]);
            }
            assert!(found.len() == TARGETS && found.values().all(|n| *n == SERIES), "{found:?}");
        }
        eprintln!("{} acknowledged scrapes are there", self.log.values().map(|t| t.len()).sum::<usize>());
    }
}

fn forget(what: &str, node: &Node) -> (bool, String) {
    let url = format!("--url=http://{}", node.spec.http());
    let done = Command::new(koios())
        .args(["cluster", "forget", &url])
        .args(what.split(' '))
        .output()
        .expect("koios runs");
    (done.status.success(), String::from_utf8_lossy(&done.stdout).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_node_is_lost_a_minute_after_the_others_joined() {
    let mut c = Cluster::start(&["n1", "n2", "n3"], "", Duration::from_secs(10)).await;
    let joined = now();
    c.has_two_copies(ALONE_MAX).await;
    eprintln!("two copies of everything after {:.1} s", now() - joined);
    c.scrape_for(Duration::from_secs(3)).await;
    c.lose("n1");
    c.answers_for(Duration::from_secs(25)).await;
    c.has_every_sample().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_disk_gets_its_second_copies_back() {
    let mut c = Cluster::start(&["n1", "n2", "n3"], "", Duration::from_secs(1)).await;
    c.has_two_copies(ALONE_MAX).await;
    c.scrape_for(Duration::from_secs(10)).await;
    let mut again = c.lose("n3");
    // A new path, so that the checks of its blocks know that this is another disk.
    again.dir = c.dir.path().join("n3-new");
    c.nodes.push(again.start());
    c.nodes[2].ready().await;
    all_ready(&c.nodes).await;
    c.has_two_copies(TIMEOUT).await;
    c.lose("n2");
    c.answers_for(Duration::from_secs(10)).await;
    c.has_every_sample().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_disks_that_are_lost_together_stay_missing_until_that_is_acknowledged() {
    let mut c = Cluster::start(&["n1", "n2", "n3"], "", Duration::from_secs(1)).await;
    c.has_two_copies(ALONE_MAX).await;
    let before = now() - 1.0;
    for mut again in [c.lose("n2"), c.lose("n3")] {
        again.dir.set_extension("new");
        c.nodes.push(again.start());
    }
    for node in &c.nodes {
        node.ready().await;
    }
    for api in c.nodes.iter().map(Node::api) {
        until("all are ready", TIMEOUT, || api.all_ready(3)).await;
        until("the rest is copied, and the disks are taken over", FORGOTTEN, || async {
            let data = api.data("/api/v1/cluster/nodes", &[]).await?;
            let has_no = |list: &str, n: usize| data["nodes"][n]["head"][list] == serde_json::json!([]);
            let is_taken_over =
                |n| data["nodes"][n]["head"]["lostRanges"] == data["nodes"][n]["head"]["unrecoverableRanges"];
            if (0..3).all(|n| has_no("singleCopyRanges", n) && is_taken_over(n)) {
                Ok(())
            } else {
                Err(data.to_string())
            }
        })
        .await;
        let found = api.number("count(probe_value)", before).await;
        assert!(found.as_ref().is_err_and(|why| why.contains("lost a part of its data")), "{found:?}");
        assert_ne!(api.data("/api/v1/cluster", &[]).await.unwrap()["health"]["level"], "healthy");
        assert_eq!(api.number("count(probe_value)", now()).await, Ok((TARGETS * SERIES) as f64));
    }
    assert!(!forget("n1 --lost-data", &c.nodes[0]).0, "it has lost nothing");
    // The first of the two had a second copy when it was lost. That may be either.
    let acknowledged = ["n2 --lost-data", "n3 --lost-data"].map(|what| forget(what, &c.nodes[0]));
    assert!(
        acknowledged.iter().any(|(is_done, text)| *is_done && text.contains("now answer without")),
        "{acknowledged:?}"
    );
    for api in c.nodes.iter().map(Node::api) {
        until("the warning ends", TIMEOUT, || api.query("count(probe_value)", before)).await;
        until("all has two copies", TIMEOUT, || api.has_two_copies()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_node_is_forgotten_by_itself_and_another_can_be_lost() {
    lose_two_nodes("koios: {cluster: {dead_node_retention: 10s}}").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_node_is_forgotten_by_itself_with_a_bucket_too() {
    lose_two_nodes(
        "koios: {cluster: {dead_node_retention: 10s}, storage: {objstore_config_file: bucket.yml}}",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_its_head_through_an_announced_restart() {
    let koios = "koios: {storage: {objstore_config_file: bucket.yml}}";
    let mut c = Cluster::start(&["n1", "n2", "n3"], koios, Duration::from_secs(1)).await;
    c.scrape_for(Duration::from_secs(5)).await;
    c.has_two_copies(ALONE_MAX).await;
    let mut node = c.nodes.pop().expect("a node");
    let api = node.api();
    until_equal(200, async || Ok(api.get("/-/safe-to-stop", &[("restart", "true")]).await?.0)).await;
    node.terminate();
    assert!(node.wait(TIMEOUT).is_some_and(|status| status.success()));
    assert!(!node.log().contains("head uploaded"), "{}", node.log());
    c.answers_for(Duration::from_secs(3)).await;

    c.nodes.push(node.spec.start());
    // A peer that does not know yet that the node is ready would rightly warn of two missing nodes.
    all_ready(&c.nodes).await;
    c.has_two_copies(TIMEOUT).await;
    c.lose("n1");
    c.answers_for(Duration::from_secs(3)).await;
    c.has_every_sample().await;
}

async fn lose_two_nodes(koios: &str) {
    let mut c = Cluster::start(&["n1", "n2", "n3"], koios, Duration::from_secs(1)).await;
    c.has_two_copies(ALONE_MAX).await;
    c.scrape_for(Duration::from_secs(10)).await;
    c.lose("n3");
    for node in &c.nodes {
        let api = node.api();
        until("two nodes are left", FORGOTTEN, || api.all_ready(2)).await;
    }
    c.has_two_copies(TIMEOUT).await;
    c.lose("n2");
    c.answers_for(Duration::from_secs(10)).await;
    c.has_every_sample().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_forgotten_by_command_also_by_nodes_that_were_down() {
    let mut c = Cluster::start(&["n1", "n2", "n3"], "", Duration::from_secs(5)).await;
    let refused = forget("n1", &c.nodes[1]);
    assert!(!refused.0 && refused.1.contains("n1 is alive (ready)"), "{refused:?}");
    assert!(forget("nobody", &c.nodes[1]).1.contains("there is no node \"nobody\""));
    // It has declared that what it stores now has no second copy yet.
    c.lose("n1");
    let down = c.nodes[1].spec.clone();
    c.nodes[1].kill();
    let api = c.nodes[0].api();
    until("both are dead", TIMEOUT, || async {
        let states = api.nodes().await?;
        if states["n1"] == "dead" && states["n3"] == "dead" { Ok(()) } else { Err(format!("{states:?}")) }
    })
    .await;
    assert!(api.number("count(probe_value)", now()).await.is_err(), "data is missing");
    let done = forget("n1", &c.nodes[0]);
    assert!(done.0 && done.1.contains("n1 is forgotten"), "{done:?}");
    until("it is no longer listed", TIMEOUT, || async {
        let states = api.nodes().await?;
        if states.contains_key("n1") { Err(format!("{states:?}")) } else { Ok(()) }
    })
    .await;
    c.nodes[1] = down.start();
    for node in &c.nodes {
        let api = node.api();
        until("two nodes are left", TIMEOUT, || api.all_ready(2)).await;
        until("answers are complete", TIMEOUT, || api.number("count(probe_value)", now())).await;
    }
    c.has_two_copies(TIMEOUT).await;
    c.nodes[1].kill();
    c.nodes[1] = down.start();
    let api = c.nodes[1].api();
    until("the list is kept on disk", TIMEOUT, || api.all_ready(2)).await;
    is_welcome_again(&mut c, "n1", &down).await;
}

async fn is_welcome_again(c: &mut Cluster, name: &str, other: &NodeSpec) {
    let config = Path::new(c.dir.path()).join("prometheus.yml");
    c.nodes.push(NodeSpec::new(name, c.dir.path()).config(&config).join(other).start());
    for node in &c.nodes {
        let api: Api = node.api();
        until("three nodes again", TIMEOUT, || api.all_ready(3)).await;
    }
}
